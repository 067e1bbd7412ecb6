//! Discovery by IPv4 multicast, within one network.
//!
//! Members only send, so they have no open port. A datagram is `kapu 1 CLUSTER ADDRESS`, followed by the 32 bytes of
//! its HMAC-SHA256. It can be replayed, and then names an address that a node once had.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use ring::digest::SHA256_OUTPUT_LEN;
use ring::hmac;
use socket2::{Domain, Socket, Type};
use tokio::net::UdpSocket;

use super::{BoxFuture, Discovery};
use crate::clock::{Clock as _, SystemClock};
use crate::limits::{ADDRESS_BYTES_MAX, DISCOVERED_MAX};

/// The time between two datagrams of a node. A search listens three times as long.
const INTERVAL: Duration = Duration::from_millis(500);

/// A multicast group in which the nodes of one cluster announce themselves.
#[derive(Debug)]
pub struct Multicast {
    group: SocketAddrV4,
    interface: Ipv4Addr,
    /// The text before the address.
    head: String,
    key: hmac::Key,
}

impl Multicast {
    /// Uses the network in which this machine has the address `interface`. All nodes need the same name and key.
    #[must_use]
    pub fn new(group: SocketAddrV4, interface: Ipv4Addr, cluster: &str, key: &[u8]) -> Self {
        Self {
            group,
            interface,
            head: format!("kapu 1 {cluster} "),
            key: hmac::Key::new(hmac::HMAC_SHA256, key),
        }
    }

    /// The datagram of a node.
    #[doc(hidden)]
    #[must_use]
    pub fn encode(&self, address: &str) -> Vec<u8> {
        let text = format!("{}{address}", self.head);
        [text.as_bytes(), hmac::sign(&self.key, text.as_bytes()).as_ref()].concat()
    }

    /// The address in a datagram, if it comes from this cluster.
    #[doc(hidden)]
    #[must_use]
    pub fn decode<'a>(&self, datagram: &'a [u8]) -> Option<&'a str> {
        let (text, tag) = datagram.split_last_chunk::<SHA256_OUTPUT_LEN>()?;
        hmac::verify(&self.key, text, tag).ok()?;
        str::from_utf8(text).ok()?.strip_prefix(&self.head)
    }

    fn open(&self, address: SocketAddrV4) -> io::Result<UdpSocket> {
        let socket = Socket::new(Domain::IPV4, Type::DGRAM, None)?;
        socket.set_reuse_address(true)?;
        socket.set_nonblocking(true)?;
        socket.set_multicast_if_v4(&self.interface)?;
        socket.bind(&address.into())?;
        UdpSocket::from_std(socket.into())
    }
}

impl Discovery for Multicast {
    fn find(&self) -> BoxFuture<'_, io::Result<Vec<String>>> {
        Box::pin(async {
            let socket = self.open(self.group)?;
            socket.join_multicast_v4(*self.group.ip(), self.interface)?;
            let mut datagram = vec![0; self.head.len() + ADDRESS_BYTES_MAX + SHA256_OUTPUT_LEN];
            let (mut found, mut has_received, mut end) = (BTreeSet::new(), false, SystemClock.sleep(3 * INTERVAL));
            while found.len() < DISCOVERED_MAX {
                let length = tokio::select! {
                    biased;
                    () = &mut end => break,
                    length = socket.recv(&mut datagram) => length?,
                };
                has_received = true;
                found.extend(self.decode(&datagram[..length]).map(str::to_owned));
            }
            match has_received && found.is_empty() {
                true => Err(io::Error::other(
                    "all datagrams have another key or another cluster name",
                )),
                false => Ok(found.into_iter().collect()),
            }
        })
    }

    fn announce<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Infallible>> {
        Box::pin(async move {
            let (socket, datagram) = (self.open(SocketAddrV4::new(self.interface, 0))?, self.encode(address));
            socket.connect(self.group).await?;
            loop {
                socket.send(&datagram).await?;
                SystemClock.sleep(INTERVAL).await;
            }
        })
    }
}
