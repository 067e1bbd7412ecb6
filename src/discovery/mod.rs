//! Finds the addresses of nodes, so that a new node can ask their cluster for admission.
//!
//! Discovery never founds a cluster, and never decides who votes. Its results may be old, incomplete or forged, so the
//! caller must ask each address which cluster it belongs to. Only TLS makes that answer trustworthy.

mod dns;
mod etcd;
mod multicast;

use std::convert::Infallible;
use std::io;

pub use crate::clock::BoxFuture;
pub use dns::Dns;
#[cfg(feature = "dns-srv")]
pub use dns::DnsSrv;
pub use etcd::Etcd;
pub use multicast::Multicast;

/// One method to find nodes.
pub trait Discovery: Send + Sync {
    /// The addresses as `host:port`. Each call searches again. The caller limits the time.
    fn find(&self) -> BoxFuture<'_, io::Result<Vec<String>>>;

    /// Publishes the address of this node, until the future is dropped or fails. By default, this does nothing: another
    /// system, such as DNS, has the address.
    fn announce<'a>(&'a self, _address: &'a str) -> BoxFuture<'a, io::Result<Infallible>> {
        Box::pin(std::future::pending())
    }
}

/// A fixed list of addresses.
#[derive(Debug)]
pub struct Static(pub Vec<String>);

impl Discovery for Static {
    fn find(&self) -> BoxFuture<'_, io::Result<Vec<String>>> {
        Box::pin(async { Ok(self.0.clone()) })
    }
}
