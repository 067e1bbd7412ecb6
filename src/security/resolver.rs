//! Finds the IP addresses of `host:port`, and opens a TCP connection to one of them.
//!
//! The lookup has its own timeout. If it shared the short one for connecting, slow DNS would prevent all connections.
//! No result is kept for a later connection: by then, the address may belong to another cluster.
//!
//! A name may have a bad address. If TCP fails there, the connection tries the next address. If a node accepts the
//! connection and then hangs, the next connection begins with another address. A client opens that next connection
//! already after [`limits::NEXT_ADDRESS_AFTER`].

use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::ready;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use tokio::net::{TcpStream, ToSocketAddrs, lookup_host};
use tower::ServiceExt as _;

use crate::clock::Clock;
use crate::limits;

/// Resolves names, and rotates their addresses, so that a node that hangs is not always tried first.
#[derive(Debug, Default)]
pub struct Resolver {
    /// The addresses with which connections have begun, the latest last.
    firsts: Mutex<VecDeque<SocketAddr>>,
    /// The number of calls of [`Resolver::resolve`] in progress.
    waiting: AtomicUsize,
}

/// The addresses of `host:port` for one connection, in the order in which it tries them.
#[derive(Clone)]
pub struct Destination {
    pub(super) uri: Uri,
    addresses: Vec<SocketAddr>,
    /// Whether no connection has begun with the second address yet.
    pub second_was_never_first: bool,
}

impl Resolver {
    /// Looks up `host:port` for one connection. Each call puts another address first.
    pub async fn resolve(&self, address: &str, clock: &dyn Clock) -> io::Result<Destination> {
        let uri: Uri = format!("http://{address}").parse().map_err(io::Error::other)?;
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let _waiting = Waiting::new(&self.waiting);
        let addresses = look_up((host, uri.port_u16().unwrap_or(80)), clock).await?;
        Ok(self.reorder(Destination {
            uri,
            addresses,
            second_was_never_first: false,
        }))
    }

    /// The same addresses for another connection, with another one first.
    pub fn reorder(&self, mut to: Destination) -> Destination {
        to.second_was_never_first = self.rotate(&mut to.addresses);
        to
    }

    /// Takes back the rotation for `to`, because its connection has worked. For callers that connect again and again.
    #[cfg(feature = "discovery")]
    pub fn keep_order(&self, to: &Destination) {
        let mut firsts = self.firsts.lock().unwrap_or_else(PoisonError::into_inner);
        firsts.retain(|known| Some(known) != to.addresses.first());
    }

    pub fn waits_for_dns(&self) -> bool {
        self.waiting.load(Relaxed) > 0
    }

    /// Begins with the address that was first longest ago. Returns whether the second one has never been first.
    fn rotate(&self, addresses: &mut [SocketAddr]) -> bool {
        let mut firsts = self.firsts.lock().unwrap_or_else(PoisonError::into_inner);
        addresses.sort_by_cached_key(|address| firsts.iter().position(|known| known == address));
        let [first, second, ..] = *addresses else { return false };
        firsts.retain(|known| *known != first);
        firsts.push_back(first);
        if firsts.len() > limits::FIRST_ADDRESSES_MAX {
            firsts.pop_front();
        }
        !firsts.contains(&second)
    }
}

/// Counts a lookup until it ends or is cancelled.
struct Waiting<'a>(&'a AtomicUsize);

impl<'a> Waiting<'a> {
    fn new(count: &'a AtomicUsize) -> Self {
        count.fetch_add(1, Relaxed);
        Self(count)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

/// All IP addresses of a name, within [`limits::LOOKUP_TIMEOUT`].
pub async fn look_up(address: impl ToSocketAddrs + Copy, clock: &dyn Clock) -> io::Result<Vec<SocketAddr>> {
    Ok(first_answer(|| lookup_host(address), clock).await?.collect())
}

/// Starts further lookups while none answers, because the system repeats a lost query only after 5 s. The earlier ones
/// continue, because all may be slow.
async fn first_answer<T, F>(look_up: impl Fn() -> F, clock: &dyn Clock) -> io::Result<T>
where
    F: Future<Output = io::Result<T>>,
{
    let (mut lookups, mut pause) = (FuturesUnordered::new(), limits::LOOKUP_REPEAT_AFTER);
    let mut timeout = clock.sleep(limits::LOOKUP_TIMEOUT);
    loop {
        lookups.push(look_up());
        tokio::select! {
            biased;
            Some(answer) = lookups.next() => return answer,
            () = &mut timeout => {
                let text = format!("DNS has not answered for {:?}", limits::LOOKUP_TIMEOUT);
                return Err(io::Error::new(io::ErrorKind::TimedOut, text));
            }
            () = clock.sleep(pause) => pause *= 2,
        }
    }
}

impl Destination {
    /// Some of the addresses may not answer. This connector also tries the others in time.
    pub(super) async fn connect(&self) -> io::Result<TcpStream> {
        let addresses = self.addresses.clone();
        let resolved = tower::service_fn(move |_| ready(Ok::<_, Infallible>(addresses.clone().into_iter())));
        let mut connector = HttpConnector::new_with_resolver(resolved);
        connector.set_connect_timeout(Some(limits::CONNECT_TIMEOUT));
        let connected = connector.oneshot(self.uri.clone()).await;
        Ok(connected.map_err(io::Error::other)?.into_inner())
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::time::Duration;

    use super::*;
    use crate::clock::SystemClock;

    fn addresses(ports: impl IntoIterator<Item = u16>) -> Vec<SocketAddr> {
        Vec::from_iter(ports.into_iter().map(|port| ([127, 0, 0, 1], port).into()))
    }

    #[test]
    fn each_address_has_its_turn_in_whatever_order_dns_gives_them() {
        let resolver = Resolver::default();
        let turns = [[2, 1, 3], [2, 3, 1], [3, 2, 1], [1, 3, 2]].map(|ports| {
            let mut addresses = addresses(ports);
            let second_was_never_first = resolver.rotate(&mut addresses);
            (addresses[0].port(), second_was_never_first)
        });
        assert_eq!(turns, [(2, true), (3, true), (1, false), (2, false)]);
    }

    /// Symptom: each second renewal in a registry went to a server that hung, and the lease there ended.
    #[cfg(feature = "discovery")]
    #[test]
    fn an_address_that_has_worked_stays_first() {
        let resolver = Resolver::default();
        let ports = [false, true, true].map(|works| {
            let to = resolver.reorder(Destination {
                uri: Uri::default(),
                addresses: addresses([1, 2, 3]),
                second_was_never_first: false,
            });
            if works {
                resolver.keep_order(&to);
            }
            to.addresses[0].port()
        });
        assert_eq!(ports, [1, 2, 2]);
    }

    #[test]
    fn the_oldest_turns_are_forgotten_at_the_limit() {
        let resolver = Resolver::default();
        for port in 1..=2000 {
            resolver.rotate(&mut addresses([port, 0]));
        }
        assert_eq!(resolver.firsts.lock().unwrap().len(), limits::FIRST_ADDRESSES_MAX);
    }

    /// The result and the number of lookups, if they take these numbers of seconds.
    async fn with_delays(seconds: [u64; 5]) -> (Option<usize>, usize) {
        let count = Cell::new(0);
        let look_up = || {
            let number = count.replace(count.get() + 1);
            async move {
                SystemClock.sleep(Duration::from_secs(seconds[number])).await;
                Ok(number)
            }
        };
        (first_answer(look_up, &SystemClock).await.ok(), count.get())
    }

    #[tokio::test(start_paused = true)]
    async fn slow_and_lost_lookups_get_an_answer_until_the_timeout() {
        assert_eq!(with_delays([0; 5]).await, (Some(0), 1));
        assert_eq!(with_delays([5, 0, 0, 0, 0]).await, (Some(1), 2));
        assert_eq!(with_delays([5; 5]).await, (Some(0), 3));
        assert_eq!(with_delays([31; 5]).await, (None, 5));
    }
}
