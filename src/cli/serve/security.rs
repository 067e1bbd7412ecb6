//! The security of `kapu serve`: reads its files, reloads them, and refuses open ports that were not asked for.

use std::net::ToSocketAddrs as _;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use crate::cli::exit::{Exit, Failure};
use crate::cli::fail_stop::FailStop;
use crate::cli::settings::ServeConfig;
use crate::cli::signals::Signals;
use crate::clock::{Clock as _, SystemClock};
use crate::env::{Spawn as _, TokioSpawn};
use crate::security::{AccessList, Credentials, FileError, Security, Tls, read_file};

/// How often the files are read. Notifications of the system would miss the links that Kubernetes exchanges.
const POLL: Duration = Duration::from_millis(500);
const DAY: Duration = Duration::from_hours(24);
/// A node warns once a day if its certificate ends within that many days.
const WARNING_DAYS: u64 = 30;

/// Reads the files, and starts to reload them. If there are any, SIGHUP reloads them and does not stop the node.
pub fn start(config: &ServeConfig, signals: &mut Signals) -> Result<Security, Failure> {
    check_exposure(config)?;
    let settings = &config.security;
    let tls = settings
        .tls_dir
        .as_ref()
        .map(|folder| Tls::load_for_node(folder, &settings.node_name))
        .transpose()?;
    if tls.is_none() && settings.access.is_none() {
        return Ok(Security::default());
    }
    let credentials = tls
        .clone()
        .map(|tls| Credentials::default().with_tls(tls))
        .unwrap_or_default();
    let mut reloader = Reloader {
        tls,
        access: settings.access.clone(),
        ..Reloader::default()
    };
    reloader.reload_access(true)?;
    let security = Security::new(credentials, reloader.list.clone());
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
    /// The text of the access file at the last read, and the text that is in use.
    read: String,
    applied: Option<String>,
    /// The days left of the certificate at the last warning.
    warned_days: Option<u64>,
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
            self.warn_of_expiry();
        }
    }

    /// Unless `is_requested`, a text counts only when it is read for the second time: half of a file may be valid.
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

    fn warn_of_expiry(&mut self) {
        let Some(expiry) = self.tls.as_ref().and_then(|tls| tls.certificate()?.expiry()) else {
            return;
        };
        let days = expiry
            .saturating_sub(SystemClock.wall())
            .as_secs()
            .div_ceil(DAY.as_secs());
        match days {
            _ if self.warned_days.replace(days) == Some(days) => {}
            0 => tracing::error!("the certificate of this node has expired; replace tls.crt and tls.key"),
            1..=WARNING_DAYS => tracing::warn!("the certificate of this node expires within {days} d; renew it"),
            _ => {}
        }
    }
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
