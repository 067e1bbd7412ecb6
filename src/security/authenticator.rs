//! How a node decides who has connected to it.

use std::sync::{Arc, Mutex, PoisonError};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use http::HeaderValue;

use super::{Access, Certificate, Credentials, Denied, Identity, Token};

/// What a client or a peer has presented.
#[derive(Clone, Debug, Default)]
pub struct Evidence {
    /// The certificate of the connection. TLS has verified it.
    pub certificate: Option<Certificate>,
    /// The token of the call. Nothing has verified it.
    pub token: Option<Token>,
}

impl Evidence {
    /// Reads the header `Authorization`: a bearer token, or the password of `Basic` for clients such as Terraform.
    /// Another value becomes an empty token, so that the call does not silently get the identity of the certificate.
    #[must_use]
    pub fn new(certificate: Option<Certificate>, authorization: Option<&HeaderValue>) -> Self {
        let token = authorization.map(|value| token_of(value).unwrap_or_else(|| Token::new("")));
        Self { certificate, token }
    }
}

fn token_of(authorization: &HeaderValue) -> Option<Token> {
    let (scheme, value) = authorization.to_str().ok()?.split_once(' ')?;
    if scheme.eq_ignore_ascii_case("basic") {
        let pair = BASE64_STANDARD.decode(value).ok()?;
        return Some(Token::new(str::from_utf8(&pair).ok()?.split_once(':')?.1));
    }
    scheme.eq_ignore_ascii_case("bearer").then(|| Token::new(value))
}

/// Identifies clients and peers. Its methods run on the threads of the node, so they must not block.
///
/// ```no_run
/// use std::sync::Arc;
///
/// use kapu::node::{Env, GrpcNetwork, PeerProtocol};
/// use kapu::security::{Access, Authenticator, Credentials, Denied, Evidence, NODE_NAME_DEFAULT, Security, Tls};
///
/// /// Accepts the nodes of one zone, and no clients.
/// struct Zone;
///
/// impl Authenticator for Zone {
///     fn client(&self, _: &Evidence) -> Result<Arc<Access>, Denied> {
///         Err(Denied::Unauthenticated("this node has no clients".to_owned()))
///     }
///
///     fn peer(&self, evidence: &Evidence) -> Result<(), Denied> {
///         match &evidence.certificate {
///             Some(certificate) if certificate.has_dns_name("east.example.com") => Ok(()),
///             _ => Err(Denied::Unauthenticated("the node is not in the zone east".to_owned())),
///         }
///     }
/// }
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let tls = Tls::load_for_node("/etc/kapu/tls".as_ref(), NODE_NAME_DEFAULT)?;
/// let security = Security::new(Credentials::default().with_tls(tls.clone()), Arc::new(Zone));
/// let env = Env::system_with(GrpcNetwork::new(security, PeerProtocol::Grpc), "/var/lib/kapu".as_ref())?;
/// // Repeat this every few seconds, on a thread that may block.
/// tls.reload()?;
/// # Ok(())
/// # }
/// ```
pub trait Authenticator: Send + Sync {
    /// Identifies the sender of a call at the port for clients. A node that joins also calls this port, with a
    /// certificate for which [`Certificate::is_node`] is true. It needs [`Access::is_admin`].
    ///
    /// # Errors
    /// [`Denied`] if the client is not known. The client gets the text.
    fn client(&self, evidence: &Evidence) -> Result<Arc<Access>, Denied>;

    /// Accepts the sender of a call at the port for peers, before its first frame is read. With TLS, only the
    /// certificates of nodes arrive here. Without TLS, this is the only check.
    ///
    /// # Errors
    /// [`Denied`] if the sender is not a node of this cluster.
    fn peer(&self, evidence: &Evidence) -> Result<(), Denied>;

    /// A number that changes when an earlier result of [`Authenticator::client`] may have become wrong. Open streams of
    /// clients are then checked again, before their next request.
    fn revision(&self) -> u64 {
        0
    }
}

/// The security of both ports of a node. The default has none: no TLS, and each client may do everything.
#[derive(Clone, Default)]
pub struct Security {
    pub(crate) credentials: Credentials,
    pub(crate) authenticator: Option<Arc<dyn Authenticator>>,
}

impl Security {
    /// The node presents `credentials` to its peers. If they contain [`Tls`](super::Tls), both ports require TLS.
    #[must_use]
    pub fn new(credentials: Credentials, authenticator: Arc<dyn Authenticator>) -> Self {
        let authenticator = Some(authenticator);
        Self {
            credentials,
            authenticator,
        }
    }
}

/// A client that was known at the beginning of its call. Permissions can change during a stream, so each request checks
/// the revision of the authenticator.
pub(crate) struct Authenticated {
    authenticator: Arc<dyn Authenticator>,
    evidence: Evidence,
    /// The last result, with the revision of the authenticator.
    checked: Mutex<(u64, Arc<Access>)>,
    pub identity: Identity,
}

impl Authenticated {
    pub fn new(authenticator: Arc<dyn Authenticator>, evidence: Evidence) -> Result<Self, Denied> {
        // Read the revision first, so that a concurrent change causes another check.
        let revision = authenticator.revision();
        let access = authenticator.client(&evidence)?;
        Ok(Self {
            authenticator,
            evidence,
            identity: access.identity.clone(),
            checked: Mutex::new((revision, access)),
        })
    }

    /// Its present permissions.
    pub fn access(&self) -> Result<Arc<Access>, Denied> {
        let (revision, mut checked) = (
            self.authenticator.revision(),
            self.checked.lock().unwrap_or_else(PoisonError::into_inner),
        );
        if checked.0 != revision {
            let access = self.authenticator.client(&self.evidence)?;
            if access.identity != self.identity {
                return Err(Denied::Unauthenticated(
                    "the identity has changed; repeat the call".to_owned(),
                ));
            }
            *checked = (revision, access);
        }
        Ok(Arc::clone(&checked.1))
    }
}
