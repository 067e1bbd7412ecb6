//! The accept loop of both ports: limits the number of connections, and closes those that do not start HTTP.
//!
//! Connections of clients must not use up the file descriptors that this node needs for its peers and files. Otherwise
//! it would lose its leader, and a restart would not help, because clients reconnect faster than peers. So each port
//! has a limit that follows from the descriptor limit of the process. Above it, connections are accepted and closed
//! immediately: the client can then try another node, while a connection in the listen queue would have to time out.

use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Resource, getrlimit};
use tokio::net::TcpListener;

use super::ConnectionState;
use super::connection::Connection;
use super::handshake::Handshakes;
use super::port_limits::PortLimits;
use super::slots::Slots;
use crate::clock::{Clock as _, SystemClock};
use crate::limits;
use crate::security::Security;
use crate::warning::RareWarning;

/// The pause after a failed accept. Usually there are no free descriptors, and the next attempt would fail too.
const PAUSE: Duration = Duration::from_millis(100);

/// The limit of open file descriptors of this process.
pub fn descriptors_max() -> usize {
    let limit = getrlimit(Resource::Nofile).current;
    limit.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX))
}

/// Which connections a port accepts.
#[derive(Clone)]
pub struct Bounds {
    /// The maximum number of open connections.
    pub connections_max: usize,
    /// The limit for the open gRPC streams of all clients. Those of peers do not count.
    pub streams_max: usize,
    /// The time that a connection has to start.
    pub start_max: Duration,
    /// Whether this is the port for peers. With TLS, it accepts only the certificates of nodes.
    pub is_for_peers: bool,
    /// Its certificates and its authenticator.
    pub security: Security,
}

impl Bounds {
    /// The bounds of the port for clients.
    pub fn for_clients(connections_max: usize, security: &Security) -> Self {
        Self {
            connections_max,
            streams_max: limits::STREAMS_MAX_DEFAULT,
            start_max: match security.credentials.tls {
                Some(_) => limits::CLIENT_HANDSHAKE_TIMEOUT,
                None => Duration::from_millis(limits::CONNECTION_START_MS),
            },
            is_for_peers: false,
            security: security.clone(),
        }
    }

    /// The bounds of the port for peers. It has few slots, so a connection without a call of a peer is soon closed.
    pub fn for_peers(connections_max: usize, security: &Security) -> Self {
        Self {
            is_for_peers: true,
            start_max: Duration::from_millis(limits::CONNECTION_START_MS),
            ..Self::for_clients(connections_max, security)
        }
    }
}

/// Accepts connections within `bounds`, and passes each to `serve`. Never returns.
pub async fn accept(listener: TcpListener, bounds: Bounds, serve: impl Fn(Connection)) {
    let reports = RareWarning::default();
    let (mut slots, handshakes) = (Slots::new(bounds.connections_max), Arc::new(Handshakes::new(&bounds)));
    let port = (!bounds.is_for_peers).then(|| PortLimits::new(bounds.streams_max));
    let mut accepted = 0;
    loop {
        let (socket, from) = match listener.accept().await {
            Ok(connection) => connection,
            Err(error) => {
                reports.warn(&SystemClock, format_args!("cannot accept a connection: {error}"));
                SystemClock.sleep(PAUSE).await;
                continue;
            }
        };
        let Some(slot) = slots.take(from.ip()).await else {
            if reports.try_acquire(&SystemClock) {
                tracing::warn!("{}", full_port_warning(&bounds, &slots));
            }
            continue;
        };
        let state = ConnectionState::new(from, port.as_ref());
        let mut deadline = SystemClock.sleep(bounds.start_max);
        match bounds.is_for_peers || bounds.security.authenticator.is_some() {
            true => deadline = slots.add_stranger(from.ip(), deadline),
            false => state.introduce(),
        }
        let opening = Box::pin(Arc::clone(&handshakes).open(socket, from, state.clone()));
        serve(Connection::new(opening, state, deadline, slot));
        accepted = (accepted + 1) % limits::ACCEPT_BATCH;
        if accepted == 0 {
            tokio::task::yield_now().await;
        }
    }
}

fn full_port_warning(bounds: &Bounds, slots: &Slots) -> String {
    let (max, users) = (
        bounds.connections_max,
        if bounds.is_for_peers { "peers" } else { "clients" },
    );
    let mut text = format!("the port for {users} has reached its limit of {max} connections; new ones are closed");
    if let Some((host, count)) = slots.busiest_host() {
        text += &format!(". The host {host} has the most: {count}");
    }
    if !bounds.is_for_peers {
        text += ". Check whether its programs close their connections, or raise `ulimit -n` to allow more";
    }
    text
}
