//! The simulated network between nodes and clients.
//!
//! It can lose, duplicate, reorder, delay or cut datagrams.
//!
//! Each direction of a link has its own random stream, so that more traffic on one link does not change another. A
//! timer delivers each datagram. madsim's own `Endpoint` is not used: it delays every datagram by a millisecond at each
//! end, and delivers only one datagram per millisecond to a receiver, unlike real networks.
//!
//! The links do not read the content of datagrams. There are no connections: a datagram to an address without a
//! listener is lost without an error.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::sync::mpsc;

use super::{after, true_ns, true_time};
use crate::trace::{Trace, source_of_client};

/// Minimum latency.
const LATENCY_US_MIN: u64 = 200;
/// Maximum latency without faults.
const LATENCY_US_MAX: u64 = 1_500;
/// Maximum additional latency of a reordered datagram.
const REORDER_US_MAX: u64 = 20_000;
/// Maximum number of datagrams that wait at one port. Further ones are lost, as with the full buffer of a socket.
const WAITING_MAX: usize = 8_192;

/// The source or destination of a datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place {
    /// A node, counted from one.
    Node(u64),
    /// A client, counted from zero.
    Client(u64),
}

/// Rates of network faults on all links, in datagrams per thousand.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LossRates {
    /// Lost datagrams.
    pub loss: u32,
    /// Duplicated datagrams.
    pub duplicate: u32,
    /// Reordered datagrams.
    pub reorder: u32,
}

impl LossRates {
    /// Rates in datagrams per thousand.
    #[must_use]
    pub const fn new(loss: u32, duplicate: u32, reorder: u32) -> Self {
        Self {
            loss,
            duplicate,
            reorder,
        }
    }
}

/// Counters of all datagrams.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Carried {
    /// Sent.
    pub sent: u64,
    /// Delivered.
    pub delivered: u64,
    /// Lost at random.
    pub lost: u64,
    /// Lost on a cut link.
    pub cut: u64,
    /// Duplicated.
    pub duplicated: u64,
    /// Reordered.
    pub reordered: u64,
}

/// All links. Cheap to clone.
#[derive(Clone)]
pub struct Links(Arc<Inner>);

struct Inner {
    seed: u64,
    trace: Trace,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    pairs: BTreeMap<(Place, Place), Pair>,
    loss_rates: Vec<(u64, LossRates)>,
    /// The places without new connections, once for each fault.
    refusing: Vec<Place>,
    ports: BTreeMap<SocketAddr, Bound>,
    bound: u64,
    carried: Carried,
}

/// One direction of a link.
struct Pair {
    rng: StdRng,
    cuts: u32,
    delay: Duration,
}

struct Bound {
    place: Place,
    number: u64,
    inbox: mpsc::Sender<(SocketAddr, Bytes)>,
}

impl Links {
    /// Creates the links. Faults are drawn from `seed`.
    #[must_use]
    pub fn new(seed: u64, trace: Trace) -> Self {
        Self(Arc::new(Inner {
            seed,
            trace,
            state: Mutex::default(),
        }))
    }

    /// Binds an address. If another port has it, that port loses it.
    #[must_use]
    pub fn bind(&self, place: Place, address: SocketAddr) -> Port {
        let (inbox, arrived) = mpsc::channel(WAITING_MAX);
        let mut state = self.lock();
        state.bound += 1;
        let number = state.bound;
        state.ports.insert(address, Bound { place, number, inbox });
        let links = self.clone();
        Port(Arc::new(Socket {
            links,
            address,
            number,
            arrived: tokio::sync::Mutex::new(arrived),
        }))
    }

    /// Frees all addresses of a place. Its old ports can no longer send.
    pub fn unbind_all(&self, place: Place) {
        self.lock().ports.retain(|_, bound| bound.place != place);
    }

    /// Cuts the link from one place to another, until [`Links::restore`] was called once for each cut.
    pub fn cut(&self, from: Place, to: Place) {
        self.lock().pair(self.0.seed, from, to).cuts += 1;
    }

    /// Removes one cut.
    pub fn restore(&self, from: Place, to: Place) {
        let mut state = self.lock();
        let pair = state.pair(self.0.seed, from, to);
        pair.cuts = pair.cuts.saturating_sub(1);
    }

    /// Adds to the latency of the link from one place to another.
    pub fn delay(&self, from: Place, to: Place, by: Duration) {
        self.lock().pair(self.0.seed, from, to).delay += by;
    }

    /// Removes that additional latency.
    pub fn undelay(&self, from: Place, to: Place, by: Duration) {
        let mut state = self.lock();
        let pair = state.pair(self.0.seed, from, to);
        pair.delay = pair.delay.saturating_sub(by);
    }

    /// Adds faults on all links, until [`Links::remove_loss`] with the same number.
    pub fn add_loss(&self, number: u64, rates: LossRates) {
        self.lock().loss_rates.push((number, rates));
    }

    /// Removes the faults that were added with this number.
    pub fn remove_loss(&self, number: u64) {
        self.lock().loss_rates.retain(|(other, _)| *other != number);
    }

    /// Lets all attempts to connect to or from `place` fail, until [`Links::accept_connections`]. Datagrams of open
    /// connections still pass.
    pub fn refuse_connections(&self, place: Place) {
        self.lock().refusing.push(place);
    }

    /// Ends one [`Links::refuse_connections`].
    pub fn accept_connections(&self, place: Place) {
        let refusing = &mut self.lock().refusing;
        if let Some(at) = refusing.iter().position(|other| *other == place) {
            refusing.remove(at);
        }
    }

    /// Whether an attempt of `place` to connect to `address` fails immediately.
    #[must_use]
    pub fn is_refused(&self, place: Place, address: SocketAddr) -> bool {
        let state = self.lock();
        let other = state.ports.get(&address).map(|bound| bound.place);
        state.refusing.iter().any(|at| *at == place || Some(*at) == other)
    }

    /// Ends all faults.
    pub fn heal(&self) {
        let mut state = self.lock();
        state.loss_rates.clear();
        state.refusing.clear();
        for pair in state.pairs.values_mut() {
            pair.cuts = 0;
            pair.delay = Duration::ZERO;
        }
    }

    /// The number of the port that is bound to `address`. Each binding has a new number.
    #[must_use]
    pub fn listener(&self, address: SocketAddr) -> Option<u64> {
        self.lock().ports.get(&address).map(|bound| bound.number)
    }

    /// Whether both directions are open between `place` and the owner of `address`.
    #[must_use]
    pub fn is_open(&self, place: Place, address: SocketAddr) -> bool {
        let state = self.lock();
        let Some(other) = state.ports.get(&address).map(|bound| bound.place) else {
            return false;
        };
        let cut = |from, to| state.pairs.get(&(from, to)).is_some_and(|pair| pair.cuts > 0);
        !cut(place, other) && !cut(other, place)
    }

    /// Whether the link from one place to another is cut.
    #[must_use]
    pub fn is_cut(&self, from: Place, to: Place) -> bool {
        let state = self.lock();
        state.pairs.get(&(from, to)).is_some_and(|pair| pair.cuts > 0)
    }

    /// The counters so far.
    #[must_use]
    pub fn carried(&self) -> Carried {
        self.lock().carried
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().expect("no panic while it is locked")
    }

    fn send(&self, port: &Socket, to: SocketAddr, bytes: Bytes) {
        if true_time().is_none() {
            return;
        }
        let mut state = self.lock();
        let Some(from) = state.owner(port) else { return };
        self.0.trace.note(true_ns(), "send", number(from), &bytes);
        let latencies = state.draw_latencies(self.0.seed, from, to);
        drop(state);
        for latency in latencies.into_iter().flatten() {
            let (links, from, bytes) = (self.clone(), port.address, bytes.clone());
            after(latency, move || links.lock().deliver(from, to, bytes));
        }
    }
}

impl State {
    fn pair(&mut self, seed: u64, from: Place, to: Place) -> &mut Pair {
        self.pairs.entry((from, to)).or_insert_with(|| Pair {
            rng: kapu::env::rng(seed, &format!("datagrams from {from:?} to {to:?}")),
            cuts: 0,
            delay: Duration::ZERO,
        })
    }

    /// The place of this port, if the port still has its address.
    fn owner(&self, port: &Socket) -> Option<Place> {
        let bound = self.ports.get(&port.address)?;
        (bound.number == port.number).then_some(bound.place)
    }

    /// Draws the faults of a datagram. It arrives once after each latency: never, once or twice.
    fn draw_latencies(&mut self, seed: u64, from: Place, to: SocketAddr) -> [Option<Duration>; 2] {
        self.carried.sent += 1;
        let Some(receiver) = self.ports.get(&to).map(|bound| bound.place) else {
            return [None; 2];
        };
        let rates = self.current_loss_rates();
        let pair = self.pair(seed, from, receiver);
        let (cut, delay) = (pair.cuts > 0, pair.delay);
        let (lost, duplicated) = (
            chance(&mut pair.rng, rates.loss),
            chance(&mut pair.rng, rates.duplicate),
        );
        let mut reordered = 0;
        let mut latency = |rng: &mut StdRng| {
            let mut micros = rng.random_range(LATENCY_US_MIN..=LATENCY_US_MAX);
            if chance(rng, rates.reorder) {
                reordered += 1;
                micros += rng.random_range(0..=REORDER_US_MAX);
            }
            delay + Duration::from_micros(micros)
        };
        let (first, second) = (latency(&mut pair.rng), latency(&mut pair.rng));
        self.carried.reordered += reordered;
        if cut {
            self.carried.cut += 1;
        } else if lost {
            self.carried.lost += 1;
        } else {
            self.carried.duplicated += u64::from(duplicated);
            return [Some(first), duplicated.then_some(second)];
        }
        [None; 2]
    }

    fn current_loss_rates(&self) -> LossRates {
        let sum = |part: fn(&LossRates) -> u32| self.loss_rates.iter().map(|(_, rates)| part(rates)).sum();
        LossRates {
            loss: sum(|rates| rates.loss),
            duplicate: sum(|rates| rates.duplicate),
            reorder: sum(|rates| rates.reorder),
        }
    }

    /// Delivers a datagram. If no port has the address or its queue is full, it is lost.
    fn deliver(&mut self, from: SocketAddr, to: SocketAddr, bytes: Bytes) {
        let delivered = self.ports.get(&to).map(|port| port.inbox.try_send((from, bytes)));
        self.carried.delivered += u64::from(matches!(delivered, Some(Ok(()))));
    }
}

/// Returns true in `per_mille` of a thousand cases. Always draws a number, so that the stream does not depend on the
/// result.
fn chance(rng: &mut StdRng, per_mille: u32) -> bool {
    rng.random_range(0..1_000) < per_mille
}

/// A place as one number, for the trace.
const fn number(place: Place) -> u64 {
    match place {
        Place::Node(node) => node,
        Place::Client(client) => source_of_client(client),
    }
}

/// A bound address. Cheap to clone; the address is freed when the last clone is dropped.
#[derive(Clone)]
pub struct Port(Arc<Socket>);

struct Socket {
    links: Links,
    address: SocketAddr,
    number: u64,
    arrived: tokio::sync::Mutex<mpsc::Receiver<(SocketAddr, Bytes)>>,
}

impl Port {
    /// The bound address.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.0.address
    }

    /// Whether connections to `address` are refused.
    #[must_use]
    pub fn is_refused(&self, address: SocketAddr) -> bool {
        let place = self.0.links.lock().owner(&self.0);
        place.is_some_and(|place| self.0.links.is_refused(place, address))
    }

    /// Sends a datagram. Never blocks, and does not report whether it arrives.
    pub fn send(&self, to: SocketAddr, bytes: Bytes) {
        self.0.links.send(&self.0, to, bytes);
    }

    /// Waits for the next datagram. Never returns once another port has the address.
    pub async fn recv(&self) -> (SocketAddr, Bytes) {
        match self.0.arrived.lock().await.recv().await {
            Some(arrived) => arrived,
            None => std::future::pending().await,
        }
    }

    /// Returns a datagram that has already arrived, unless another task waits for one.
    #[must_use]
    pub fn try_recv(&self) -> Option<(SocketAddr, Bytes)> {
        self.0.arrived.try_lock().ok()?.try_recv().ok()
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        let mut state = self.links.lock();
        if state.owner(self).is_some() {
            state.ports.remove(&self.address);
        }
    }
}
