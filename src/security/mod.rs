//! TLS, identities and permissions.
//!
//! A client or a node proves who it is with its [`Credentials`]. The node that it connects to verifies the certificate,
//! and passes it with the token to its `Authenticator`. That returns the `Access` of the client: its identity and its
//! permissions. SECURITY.md describes this for operators.
//!
//! All connections, also those without TLS, are a `Stream`. `resolver` finds their addresses, and `channel` opens those
//! of clients and peers.
//!
//! All nodes trust each other completely, as Raft requires. Nothing here is replicated: each node reads its own files.

#[cfg(feature = "node")]
mod access;
#[cfg(feature = "api")]
mod access_list;
#[cfg(feature = "node")]
mod authenticator;
mod certificate;
pub(crate) mod channel;
#[cfg(feature = "node")]
mod client_chain;
mod credentials;
mod file;
mod resolver;
mod stream;
mod tls;

pub use crate::error::Denied;
pub use crate::types::Identity;
#[cfg(feature = "node")]
pub use access::{Access, Permission};
#[cfg(feature = "api")]
pub use access_list::{ADMIN, AccessList, hash_token};
#[cfg(feature = "node")]
pub(crate) use authenticator::Authenticated;
#[cfg(feature = "node")]
pub use authenticator::{Authenticator, Evidence, Security};
pub use certificate::Certificate;
#[cfg(feature = "node")]
pub(crate) use client_chain::ClientChain;
pub use credentials::{Credentials, TOKEN_PREFIX, TOKEN_VARIABLE, Token};
pub use file::FileError;
#[cfg(feature = "cli")]
pub(crate) use file::check_pem_lines;
#[cfg(feature = "cli")]
pub(crate) use file::read as read_file;
#[cfg(feature = "discovery")]
pub(crate) use resolver::look_up;
pub(crate) use resolver::{Destination, Resolver};
pub(crate) use stream::{Stream, TlsFailure};
pub use tls::{NODE_NAME_DEFAULT, Tls};
