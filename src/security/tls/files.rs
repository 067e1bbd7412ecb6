//! The texts of the PEM files in a folder.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::Error;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use rustls::sign::CertifiedKey;

use super::Tls;
use crate::security::{FileError, file};

#[derive(Clone, PartialEq, Eq)]
pub struct Files {
    pub folder: PathBuf,
    pub ca: String,
    pub revoked: Option<String>,
    /// The certificate and its key. The other files count also if these cannot be read.
    pub pair: Option<Result<(String, String), FileError>>,
}

impl Files {
    pub fn read(folder: &Path) -> Result<Self, FileError> {
        if folder.is_file() {
            return Err(FileError::new(
                folder,
                "it is a file; give the folder that contains ca.crt",
            ));
        }
        let read = |name| file::read(&folder.join(name));
        let exists = |name| folder.join(name).symlink_metadata().is_ok();
        Ok(Self {
            folder: folder.to_owned(),
            ca: read(Tls::CA)?,
            revoked: exists(Tls::REVOKED).then(|| read(Tls::REVOKED)).transpose()?,
            pair: match exists(Tls::CERTIFICATE) || exists(Tls::KEY) {
                true => Some(read(Tls::CERTIFICATE).and_then(|chain| Ok((chain, read(Tls::KEY)?)))),
                false => None,
            },
        })
    }

    /// The parts of these files that may be valid alone, completed with the `old` ones. A wrong key or CA must not
    /// delay a revocation, and a wrong revocation list must not delay a renewal.
    pub fn parts(&self, old: &Self) -> [Self; 3] {
        [
            Self {
                pair: old.pair.clone(),
                ..self.clone()
            },
            Self {
                revoked: old.revoked.clone(),
                ..self.clone()
            },
            Self {
                revoked: self.revoked.clone(),
                ..old.clone()
            },
        ]
    }

    pub fn error(&self, name: &str, reason: impl Display) -> FileError {
        FileError::new(&self.folder.join(name), reason)
    }

    /// At least one item. The error of the parser is left out, because it may quote a key.
    pub fn parse<T: PemObject>(&self, name: &str, text: &str, what: &str) -> Result<Vec<T>, FileError> {
        file::check_pem_lines(&self.folder.join(name), text)?;
        let items: Option<Vec<_>> = T::pem_slice_iter(text.as_bytes()).map(Result::ok).collect();
        items
            .filter(|items| !items.is_empty())
            .ok_or_else(|| self.error(name, format!("it is not {what} in the format PEM")))
    }

    pub fn own(&self, provider: &CryptoProvider) -> Result<Option<Arc<CertifiedKey>>, FileError> {
        let Some((chain, key)) = &self.pair.clone().transpose()? else {
            return Ok(None);
        };
        let chain = self.parse(Tls::CERTIFICATE, chain, "a certificate")?;
        let key = self
            .parse::<PrivateKeyDer>(Tls::KEY, key, "a private key without a password")?
            .remove(0);
        match CertifiedKey::from_der(chain, key, provider) {
            Ok(own) => Ok(Some(Arc::new(own))),
            Err(Error::InconsistentKeys(_)) => Err(self.error(
                Tls::KEY,
                "it is not the key of tls.crt; replace both files together. It must be the key of the first certificate in tls.crt",
            )),
            Err(error @ Error::InvalidCertificate(_)) => {
                Err(self.error(Tls::CERTIFICATE, format!("it is not supported: {error}")))
            }
            Err(_) => Err(self.error(
                Tls::KEY,
                "its type is not supported, or it is damaged; use P-256, P-384, Ed25519, or RSA with 2048 to 4096 bits",
            )),
        }
    }
}
