//! A small certificate authority in a folder, with keys of ECDSA P-256.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, date_time_ymd,
};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, ServerName};
use serde::{Deserialize, Serialize};
use x509_parser::extensions::GeneralName;
use x509_parser::{parse_x509_certificate, parse_x509_crl};

use super::files::{at, replace, replace_together};
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::note;
use crate::cli::seams::random_bytes;
use crate::clock::{Clock as _, SystemClock, millis};
use crate::security::{FileError, Identity, Tls, check_pem_lines, read_file};

const KEY: &str = "ca.key";
/// The list of all certificates, from which the list of the revoked ones is made.
const RECORDS: &str = "ca.json";
const END_OF_LIST: &str = "-----END X509 CRL-----";
const CA_VALID: Duration = Duration::from_hours(20 * 365 * 24);
/// A certificate begins that much earlier, for machines whose clocks are behind.
const BACKDATED: Duration = Duration::from_hours(1);

#[derive(Serialize, Deserialize)]
struct Record {
    name: String,
    is_node: bool,
    serial: String,
    /// Seconds since the Unix epoch.
    revoked_at: Option<u64>,
}

/// The revoked certificates of one name.
#[derive(Debug)]
pub struct Revoked {
    pub is_node: bool,
    pub count: usize,
}

pub struct Authority {
    folder: PathBuf,
    issuer: Issuer<'static, KeyPair>,
    certificate: CertificateDer<'static>,
    /// The names of the other CAs in `ca.crt`. There is one while a CA is replaced.
    other_cas: BTreeSet<String>,
    /// Other commands wait until this one has changed the records.
    _lock: File,
}

impl From<rcgen::Error> for Failure {
    fn from(error: rcgen::Error) -> Self {
        Self::new(Exit::No, format_args!("cannot create the certificate: {error}"))
    }
}

impl Authority {
    pub fn create(folder: &Path) -> Result<Self, Failure> {
        // During a change of the CA, nodes find the right revocation list by this name.
        let name = Tls::KAPU_CA_PREFIX.to_owned() + &hex::encode(random_bytes::<6>()?);
        let mut params = params_of(&name, &[], CA_VALID)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = new_key()?;
        replace(&folder.join(KEY), &key.serialize_pem())?;
        replace(&folder.join(Tls::CA), &params.self_signed(&key)?.pem())?;
        let authority = Self::open(folder)?;
        authority.save(&[])?;
        authority.publish_revoked(&[], SystemClock.wall())?;
        Ok(authority)
    }

    /// Looks for the records: the key may be kept elsewhere, and the folders of nodes have the certificate too.
    pub fn exists_in(folder: &Path) -> bool {
        folder.join(RECORDS).exists()
    }

    pub fn open(folder: &Path) -> Result<Self, FileError> {
        let (key_path, ca_path) = (folder.join(KEY), folder.join(Tls::CA));
        #[expect(clippy::disallowed_methods, reason = "the file is not in a data directory")]
        let lock = File::open(&key_path)
            .map_err(|error| FileError::new(&key_path, format!("{error}; this command needs the key of the CA. Give the folder of `kapu certs init`, and put the key back if you have moved it")))?;
        lock.lock().map_err(at(&key_path))?;
        let key =
            KeyPair::from_pem(&read_file(&key_path)?).map_err(|_| FileError::new(&key_path, "it is not a key"))?;
        let cas = read_file(&ca_path)?;
        check_pem_lines(&ca_path, &cas)?;
        // While a CA is replaced, the file has both certificates.
        let has_key = |der: &CertificateDer<'_>| {
            parse_x509_certificate(der)
                .is_ok_and(|(_, ca)| ca.public_key().subject_public_key.data == key.public_key_raw())
        };
        let (own, others): (Vec<_>, Vec<_>) = CertificateDer::pem_slice_iter(cas.as_bytes())
            .flatten()
            .partition(has_key);
        let own = own
            .first()
            .ok_or_else(|| FileError::new(&ca_path, "it has no certificate for ca.key"))?;
        let subject = |der: &CertificateDer<'_>| Some(parse_x509_certificate(der).ok()?.1.subject().to_string());
        Ok(Self {
            folder: folder.to_owned(),
            issuer: Issuer::from_ca_cert_der(own, key).map_err(at(&ca_path))?,
            certificate: own.clone(),
            other_cas: others.iter().filter_map(subject).collect(),
            _lock: lock,
        })
    }

    pub const fn other_cas(&self) -> &BTreeSet<String> {
        &self.other_cas
    }

    /// Writes a new key and its certificate, and returns their folder. Only nodes have `hosts`.
    pub fn issue(&self, name: &str, hosts: &[String], valid: Duration) -> Result<PathBuf, Failure> {
        let (folder, is_node, mut records) = (self.folder.join(name), !hosts.is_empty(), self.records()?);
        if Identity::new(name).is_err() || !name.starts_with(char::is_alphanumeric) || folder.is_file() {
            return Err(invalid(format!(
                "{name:?} cannot be used as a name; give up to 64 letters, digits and hyphens"
            )));
        }
        if records
            .iter()
            .any(|record| record.name == name && record.is_node != is_node)
        {
            return Err(invalid(format!(
                "{name} is the name of a {}; choose another one",
                if is_node { "client" } else { "node" }
            )));
        }
        let (mut params, key, serial) = (params_of(name, hosts, valid)?, new_key()?, random_bytes::<16>()?);
        params.serial_number = Some(serial.to_vec().into());
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        params
            .extended_key_usages
            .extend(is_node.then_some(ExtendedKeyUsagePurpose::ServerAuth));
        let certificate = params.signed_by(&key, &self.issuer)?;
        records.push(Record {
            name: name.to_owned(),
            is_node,
            serial: hex::encode(serial),
            revoked_at: None,
        });
        self.save(&records)?;
        for shared in [Tls::CA, Tls::REVOKED] {
            replace(&folder.join(shared), &read_file(&self.folder.join(shared))?)?;
        }
        let old_hosts = hosts_in(&folder);
        replace_together(&[
            (&folder.join(Tls::KEY), &key.serialize_pem()),
            (&folder.join(Tls::CERTIFICATE), &certificate.pem()),
        ])?;
        for host in old_hosts
            .unwrap_or_default()
            .difference(&hosts_in(&folder).unwrap_or_default())
        {
            note(format_args!(
                "WARNING: the old certificate had the host {host}, and the new one does not. Clients such as curl will \
                 refuse the node there. If that is a mistake, run this command again with all --hosts"
            ));
        }
        Ok(folder)
    }

    /// Revokes all certificates of `name` that the records list.
    pub fn revoke(&self, name: &str) -> Result<Revoked, Failure> {
        let mut records = self.records()?;
        let Some(is_node) = records
            .iter()
            .find(|record| record.name == name)
            .map(|record| record.is_node)
        else {
            return Err(invalid(format!(
                "{name} has no certificate; {} has all names",
                self.folder.join(RECORDS).display()
            )));
        };
        self.check_lists_beside_key()?;
        let mut count = 0;
        for record in records.iter_mut().filter(|record| record.name == name) {
            record.revoked_at.get_or_insert(SystemClock.wall().as_secs());
            count += 1;
        }
        self.save(&records)?;
        self.publish_revoked(&records, SystemClock.wall())?;
        Ok(Revoked { is_node, count })
    }

    /// Also writes the list to the folders of all certificates, so that a later copy of one has no old list.
    fn publish_revoked(&self, records: &[Record], now: Duration) -> Result<(), Failure> {
        let of_records = records.iter().map(|record| self.folder.join(&record.name));
        let mut folders = BTreeSet::from_iter(of_records.filter(|folder| folder.is_dir()));
        folders.insert(self.folder.clone());
        let earlier = self.own_lists(&folders);
        let epoch = date_time_ymd(1970, 1, 1);
        let revoked = self.revoked(records, &earlier)?.into_iter();
        let revoked_certs = Vec::from_iter(revoked.map(|(serial, seconds)| RevokedCertParams {
            serial_number: serial.into(),
            revocation_time: epoch + Duration::from_secs(seconds).min(now),
            reason_code: None,
            invalidity_date: None,
        }));
        // Nodes refuse a list with a lower number, and the last list may come from a clock that was ahead.
        let last = earlier.iter().filter_map(|der| number_of(der)).max();
        let number = last.map_or(0, |last| last.saturating_add(1));
        let params = CertificateRevocationListParams {
            this_update: epoch + now - BACKDATED,
            next_update: epoch + now + CA_VALID,
            crl_number: number.max(millis(now)).into(),
            issuing_distribution_point: None,
            revoked_certs,
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let lists = params.signed_by(&self.issuer)?.pem()? + &self.lists_of_other_cas();
        // If one folder cannot be written, the others still get the list: `fold` goes on after an error.
        let write = |folder: &PathBuf| replace(&folder.join(Tls::REVOKED), &lists);
        Ok(folders.iter().map(write).fold(Ok(()), Result::and)?)
    }

    /// This file may be the only record of a revocation, also of another CA. So a damaged one must not be replaced.
    fn check_lists_beside_key(&self) -> Result<(), FileError> {
        let path = self.folder.join(Tls::REVOKED);
        if !path.exists() {
            return Ok(());
        }
        let text = read_file(&path)?;
        let lists = Vec::from_iter(lists_in(&text).filter(|list| parse_x509_crl(list).is_ok()));
        // A comment may follow the last list.
        let is_comment = |line: &str| line.trim().is_empty() || line.trim_start().starts_with('#');
        let sections = text
            .split_inclusive(END_OF_LIST)
            .filter(|part| !part.lines().all(is_comment));
        let is_complete = lists.len() == sections.count();
        if is_complete && lists.iter().any(|list| self.has_signed(list)) {
            return Ok(());
        }
        let reason = format!(
            "it is damaged, or has no list of this CA; nothing was revoked. Replace it with the {} of a node, and run this \
             command again. You may delete it only if {RECORDS} is the newest copy, and {} has only one CA",
            Tls::REVOKED,
            Tls::CA
        );
        Err(FileError::new(&path, reason))
    }

    /// The lists in `folders` that this CA has signed. The holder of a certificate could put a forged list into its
    /// folder.
    fn own_lists(&self, folders: &BTreeSet<PathBuf>) -> BTreeSet<Vec<u8>> {
        let paths = folders.iter().map(|folder| folder.join(Tls::REVOKED));
        let files = paths.filter(|path| path.is_file());
        let mut lists = BTreeSet::new();
        for text in files.filter_map(|path| read_file(&path).ok()) {
            lists.extend(lists_in(&text));
        }
        lists.retain(|der| self.has_signed(der));
        lists
    }

    fn has_signed(&self, list: &[u8]) -> bool {
        let (_, ca) = parse_x509_certificate(&self.certificate).expect("`open` has parsed it");
        parse_x509_crl(list).is_ok_and(|(_, list)| list.verify_signature(ca.public_key()).is_ok())
    }

    /// The serial numbers that the records or the `earlier` lists revoke, each with its time in seconds.
    fn revoked(&self, records: &[Record], earlier: &BTreeSet<Vec<u8>>) -> Result<BTreeMap<Vec<u8>, u64>, FileError> {
        let (path, mut revoked) = (self.folder.join(RECORDS), BTreeMap::new());
        let without_zeros = |serial: &[u8]| Vec::from_iter(serial.iter().copied().skip_while(|&byte| byte == 0));
        for record in records {
            let Some(seconds) = record.revoked_at else { continue };
            revoked.insert(without_zeros(&hex::decode(&record.serial).map_err(at(&path))?), seconds);
        }
        let in_records = revoked.len();
        for (_, list) in earlier.iter().flat_map(|der| parse_x509_crl(der)) {
            for entry in list.iter_revoked_certificates() {
                let seconds = entry.revocation_date.timestamp().try_into().unwrap_or_default();
                revoked.entry(without_zeros(entry.raw_serial())).or_insert(seconds);
            }
        }
        if revoked.len() > in_records {
            note(format_args!(
                "WARNING: {} seems to be an old copy: it lacks {} of the revocations in {}. These certificates stay revoked. But a \
                 certificate that is newer than this copy cannot be revoked. Put the newest copy back, and run this \
                 command again",
                path.display(),
                revoked.len() - in_records,
                Tls::REVOKED
            ));
        }
        Ok(revoked)
    }

    /// The part of `ca.crl` that the other CAs have signed. Without it, their revoked certificates would be valid
    /// again.
    fn lists_of_other_cas(&self) -> String {
        // The issuer of a list may be an intermediate CA, which is not in `ca.crt`.
        let is_foreign = |pem: &&str| {
            CertificateRevocationListDer::from_pem_slice(pem.as_bytes()).is_ok_and(|der| !self.has_signed(&der))
        };
        let text = read_file(&self.folder.join(Tls::REVOKED)).unwrap_or_default();
        let foreign = text.split_inclusive(END_OF_LIST).filter(is_foreign);
        let lists: String = foreign.map(|pem| pem.trim_start().to_owned() + "\n").collect();
        if self.other_cas.is_empty() && !lists.is_empty() {
            note(
                "WARNING: the list of another CA is removed from ca.crl, because ca.crt has no readable certificate of \
                 another CA. If your nodes still trust that CA, repair ca.crt, and append its list before you copy ca.crl",
            );
            return String::new();
        }
        lists
    }

    fn records(&self) -> Result<Vec<Record>, FileError> {
        let path = self.folder.join(RECORDS);
        serde_json::from_str(&std::fs::read_to_string(&path).map_err(at(&path))?).map_err(at(&path))
    }

    fn save(&self, records: &[Record]) -> Result<(), FileError> {
        replace(
            &self.folder.join(RECORDS),
            &serde_json::to_string_pretty(records).expect("records are JSON"),
        )
    }
}

/// The revocation lists in a file, up to the first damaged one.
fn lists_in(text: &str) -> impl Iterator<Item = Vec<u8>> {
    CertificateRevocationListDer::pem_slice_iter(text.as_bytes()).map_while(|list| Some(list.ok()?.to_vec()))
}

fn number_of(list: &[u8]) -> Option<u64> {
    parse_x509_crl(list).ok()?.1.crl_number()?.try_into().ok()
}

/// The hosts of the certificate in `folder`; `None` if it has none, or cannot be read.
fn hosts_in(folder: &Path) -> Option<BTreeSet<String>> {
    let der = CertificateDer::from_pem_file(folder.join(Tls::CERTIFICATE)).ok()?;
    let (_, certificate) = parse_x509_certificate(&der).ok()?;
    let host = |name: &GeneralName<'_>| match *name {
        GeneralName::DNSName(name) => Some(name.to_lowercase()),
        GeneralName::IPAddress(&[a, b, c, d]) => Some(IpAddr::from([a, b, c, d]).to_string()),
        GeneralName::IPAddress(bytes) => Some(IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_string()),
        _ => None,
    };
    let names = certificate.subject_alternative_name().ok()??;
    Some(names.value.general_names.iter().filter_map(host).collect())
}

/// The default of rcgen is P-384, whose handshakes take several times as long.
fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

fn params_of(name: &str, hosts: &[String], valid: Duration) -> Result<CertificateParams, Failure> {
    if let Some(host) = hosts.iter().find(|host| ServerName::try_from(host.as_str()).is_err()) {
        return Err(invalid(format!(
            "{host:?} is not a host name or an IP address; write it like db1.example.com or 10.0.0.1, without a node id, a port or spaces"
        )));
    }
    if valid.is_zero() || valid > CA_VALID {
        return Err(invalid(format!(
            "--valid is {}; give 1s to 7300d",
            humantime::format_duration(valid)
        )));
    }
    let (mut params, now) = (
        CertificateParams::new(hosts)?,
        date_time_ymd(1970, 1, 1) + SystemClock.wall(),
    );
    params.distinguished_name.push(DnType::CommonName, name);
    (params.not_before, params.not_after) = (now - BACKDATED, now + valid);
    Ok(params)
}

fn invalid(message: String) -> Failure {
    Failure::new(Exit::Usage, message)
}

#[cfg(test)]
mod tests;
