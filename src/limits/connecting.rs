//! The limits for opening a connection.

use std::time::Duration;

/// If DNS has not answered after this time, another lookup starts beside the first one. Then the time doubles.
pub const LOOKUP_REPEAT_AFTER: Duration = Duration::from_secs(1);
/// The maximum time for finding the addresses of a name. The other timeouts here begin after it. A name server that is
/// down costs 5 s for each domain that the system tries.
pub const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of IP addresses for which a resolver remembers when they had their turn.
pub const ADDRESS_TURNS_MAX: usize = 1024;
/// The maximum time for a TCP connection to a node.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum time for a connection between nodes, with its TLS handshake.
pub const PEER_HANDSHAKE_TIMEOUT: Duration = CONNECT_TIMEOUT.saturating_mul(2);
/// With TLS, this replaces [`super::CONNECTION_START_MS`] at the port for clients: thousands of them may connect at
/// once.
pub const CLIENT_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(15);
/// If a connection to a name is not open after this time, a client also tries another of its addresses, unless all have
/// had their turn. The first node may hang.
pub const SECOND_ADDRESS_AFTER: Duration = Duration::from_millis(750);
