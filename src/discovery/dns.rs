//! Discovery by DNS: one name that returns all nodes.

use std::io;

use super::{BoxFuture, Discovery};
use crate::clock::SystemClock;
use crate::limits::DISCOVERED_MAX;
use crate::security::look_up;

/// All addresses of `name:port`, from the resolver of the system.
#[derive(Debug)]
pub struct Dns(pub String);

impl Discovery for Dns {
    fn find(&self) -> BoxFuture<'_, io::Result<Vec<String>>> {
        Box::pin(async {
            let found = look_up(&self.0, &SystemClock).await?.into_iter();
            Ok(found.take(DISCOVERED_MAX).map(|address| address.to_string()).collect())
        })
    }
}

/// The targets of the SRV records of a name, from the servers in `/etc/resolv.conf`.
#[cfg(feature = "dns-srv")]
#[derive(Debug)]
pub struct DnsSrv(pub String);

#[cfg(feature = "dns-srv")]
impl Discovery for DnsSrv {
    fn find(&self) -> BoxFuture<'_, io::Result<Vec<String>>> {
        use hickory_resolver::proto::rr::RData;
        Box::pin(async {
            // A new resolver has no cache.
            let resolver = hickory_resolver::Resolver::builder_tokio()
                .and_then(|builder| builder.build())
                .map_err(io::Error::other)?;
            let found = resolver.srv_lookup(&self.0).await.map_err(io::Error::other)?;
            let targets = found.answers().iter().filter_map(|record| match &record.data {
                RData::SRV(srv) => Some(format!("{}:{}", srv.target.to_ascii(), srv.port)),
                _ => None,
            });
            Ok(targets.take(DISCOVERED_MAX).collect())
        })
    }
}
