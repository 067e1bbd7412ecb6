//! The security of `kapu serve`: reads its files, reloads them, and refuses open ports that were not asked for.

use std::net::ToSocketAddrs as _;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

use crate::cli::audit_file;
use crate::cli::exit::{Exit, Failure};
use crate::cli::fail_stop::FailStop;
use crate::cli::settings::ServeConfig;
use crate::cli::signals::Signals;
use crate::cli::warnings::Warnings;
use crate::clock::{Clock as _, SystemClock};
use crate::env::{Spawn as _, TokioSpawn};
use crate::security::{AccessList, Credentials, FileError, Security, Tls, read_file};
use crate::status::Topic;

/// How often the files are read. Notifications of the system would miss the links that Kubernetes exchanges.
const POLL: Duration = Duration::from_millis(500);

/// Reads the files, and starts to reload them. With TLS, an access file or an audit log, SIGHUP does not stop the
/// node. It reloads the files.
pub fn start(config: &ServeConfig, signals: &mut Signals, warnings: Warnings) -> Result<Security, Failure> {
    check_exposure(config)?;
    let settings = &config.security;
    let tls = settings
        .tls_dir
        .as_ref()
        .map(|folder| Tls::load_for_node(folder, &settings.node_name))
        .transpose()?;
    let is_open = tls.is_none() && settings.access.is_none();
    if is_open && settings.audit_log.is_none() {
        return Ok(Security::default());
    }
    if tls.is_some() && settings.access.is_none() {
        tracing::warn!("without --access, this node refuses all clients except the certificate `admin`");
    }
    let credentials = tls
        .clone()
        .map(|tls| Credentials::default().with_tls(tls))
        .unwrap_or_default();
    // Without TLS, the operator has given --insecure.
    let list = Arc::new(if tls.is_some() {
        AccessList::default()
    } else {
        AccessList::accepting_any_peer()
    });
    let mut reloader = Reloader {
        list,
        tls,
        access: settings.access.clone(),
        warnings,
        ..Reloader::default()
    };
    reloader.reload_access(true)?;
    reloader.publish(false);
    let security = match is_open {
        true => Security::default(),
        false => Security::new(credentials, reloader.list.clone()),
    };
    let (mut hangups, (request, requests)) = (signals.take_hangups()?, mpsc::sync_channel(1));
    let forward = async move {
        while hangups.recv().await.is_some() {
            // If the channel is full, a reload follows anyway.
            let _ = request.try_send(());
        }
    };
    TokioSpawn.spawn("hangups", Box::pin(forward));
    FailStop(Arc::new(TokioSpawn)).spawn_blocking("reload", Box::pin(async move { reloader.run(&requests) }));
    Ok(security)
}

fn check_exposure(config: &ServeConfig) -> Result<(), Failure> {
    let settings = &config.security;
    if settings.tls_dir.is_some() {
        return Ok(());
    }
    // A name that cannot be resolved now may mean any address a moment later.
    let is_loopback = |address: &String| {
        address
            .to_socket_addrs()
            .is_ok_and(|mut all| all.all(|one| one.ip().is_loopback()))
    };
    let mut ports = [&config.listen].into_iter().chain(&config.node.peer_listen);
    let danger = match (ports.find(|address| !is_loopback(address)), &settings.access) {
        (_, Some(_)) => {
            "without TLS, tokens are not encrypted, and --access does not protect the port for peers".to_owned()
        }
        (Some(address), None) => format!("each machine that reaches {address} can free any lock and remove any node"),
        (None, None) => return Ok(()),
    };
    if !settings.is_insecure {
        let advice = "Give --tls-dir (see `kapu certs --help`), or accept that with --insecure";
        return Err(Failure::new(Exit::Usage, format_args!("{danger}. {advice}")));
    }
    tracing::warn!("this node runs with --insecure: {danger}");
    Ok(())
}

#[derive(Default)]
struct Reloader {
    tls: Option<Tls>,
    access: Option<PathBuf>,
    list: Arc<AccessList>,
    warnings: Warnings,
    /// The text of the access file at the last read, and the text that is in use.
    read: String,
    applied: Option<String>,
    /// The last warnings about the end of the certificate, missing or outdated revocation lists, and the audit log.
    expiry_warning: Option<String>,
    list_warning: Option<String>,
    outdated_warning: Option<String>,
    audit_warning: Option<String>,
}

impl Reloader {
    fn run(&mut self, requests: &mpsc::Receiver<()>) {
        let (mut tls_error, mut access_error) = (None, None);
        loop {
            let is_requested = match requests.recv_timeout(POLL) {
                Err(mpsc::RecvTimeoutError::Disconnected) => return,
                received => received.is_ok(),
            };
            if is_requested {
                tracing::info!("SIGHUP: reading the certificates and the access file");
                (tls_error, access_error) = (None, None);
            }
            report(
                "certificates",
                self.tls.as_ref().map_or(Ok(false), Tls::reload),
                &mut tls_error,
            );
            report("permissions", self.reload_access(is_requested), &mut access_error);
            self.publish(tls_error.is_some() || access_error.is_some());
        }
    }

    /// A partly written file may be valid TOML. So a poll applies the file only after two equal reads.
    fn reload_access(&mut self, is_requested: bool) -> Result<bool, FileError> {
        let Some(path) = &self.access else { return Ok(false) };
        let before = std::mem::replace(&mut self.read, read_file(path)?);
        if self.applied.as_ref() == Some(&self.read) || (before != self.read && !is_requested) {
            return Ok(false);
        }
        let is_changed = self
            .list
            .replace(&self.read)
            .map_err(|reason| FileError::new(path, reason))?;
        self.applied = Some(self.read.clone());
        Ok(is_changed)
    }

    fn publish(&mut self, has_refused: bool) {
        let expiry = self.tls.as_ref().and_then(|tls| tls.expiry_warning(SystemClock.wall()));
        warn_once(expiry, &mut self.expiry_warning);
        let missing_list = self.tls.as_ref().and_then(Tls::ca_without_list).map(|ca| {
            format!("it lacks the list of {ca}, so it accepts revoked certificates; add the newest list of that CA to its ca.crl")
        });
        warn_once(missing_list, &mut self.list_warning);
        // This does not fail `kapu status --check`, because the last list of a replaced CA must stay in the file.
        warn_once(self.tls.as_ref().and_then(outdated_lists), &mut self.outdated_warning);
        let is_refused = self.tls.as_ref().is_some_and(Tls::is_refused);
        for (topic, applies, text) in [
            (
                Topic::RefusedCertificate,
                is_refused,
                "other nodes refuse its certificate; give it a new one",
            ),
            (
                Topic::RefusedFile,
                has_refused,
                "it has refused a new file, and uses the old one; see its log",
            ),
        ] {
            self.warnings.set(topic, applies.then_some(text));
        }
        self.warnings
            .set(Topic::CertificateEnds, self.expiry_warning.as_deref());
        warn_once(audit_file::warning().map(str::to_owned), &mut self.audit_warning);
        self.warnings.set(Topic::AuditLog, self.audit_warning.as_deref());
        self.warnings.set(Topic::RevocationList, self.list_warning.as_deref());
        let trust = self.tls.as_ref().map(Tls::trust);
        let in_use: String = trust.into_iter().chain(self.applied.clone()).collect();
        let hash = if in_use.is_empty() {
            0
        } else {
            xxh3_64(in_use.as_bytes())
        };
        self.warnings
            .findings
            .send_modify(|findings| findings.security_hash = hash);
    }
}

fn outdated_lists(tls: &Tls) -> Option<String> {
    let cas = tls.cas_with_outdated_list(SystemClock.wall()).join(" and of ");
    (!cas.is_empty()).then(|| {
        format!(
            "the list of {cas} is past its nextUpdate, so this node may miss revocations. Put the newest list in ca.crl, \
             unless that CA is replaced"
        )
    })
}

fn warn_once(warning: Option<String>, last: &mut Option<String>) {
    if let Some(text) = warning.as_ref().filter(|_| warning != *last) {
        tracing::warn!("{text}");
    }
    *last = warning;
}

/// Logs each change, and each error once.
fn report(what: &str, reloaded: Result<bool, FileError>, last_error: &mut Option<FileError>) {
    match &reloaded {
        Ok(true) => tracing::info!("the new {what} are in use"),
        Err(error) if last_error.as_ref() != Some(error) => tracing::error!("the old {what} stay in use: {error}"),
        _ => {}
    }
    *last_error = reloaded.err();
}
