//! The limits for opening a connection.

use std::time::Duration;

/// If DNS has not answered after this time, another lookup starts beside the first one. Then the time doubles.
pub const LOOKUP_REPEAT_AFTER: Duration = Duration::from_secs(1);
/// The maximum time for finding the addresses of a name. The other timeouts here begin after it. A name server that is
/// down costs 5 s for each domain that the system tries.
pub const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of IP addresses for which a resolver remembers when they were tried first.
pub const FIRST_ADDRESSES_MAX: usize = 1024;
/// The maximum time for a TCP connection to a node.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum time for a connection between nodes, with its TLS handshake.
pub const PEER_HANDSHAKE_TIMEOUT: Duration = CONNECT_TIMEOUT.saturating_mul(2);
/// The maximum time in which a new connection must start HTTP, in milliseconds. After that it is closed.
pub const CONNECTION_START_MS: u64 = 5000;
/// The number of TLS handshakes of a port that compute before other tasks get their turn.
pub const HANDSHAKES_MAX: usize = 8;
/// With TLS, this replaces [`CONNECTION_START_MS`] at the port for clients: thousands of them may connect at once.
pub const CLIENT_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(15);
/// After this time, a client also connects to the next address of the name, because the first node may hang. It does so
/// only while an address has never been first.
pub const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(750);
/// The number of such connections that are being opened at the same time. Each may cost the nodes a TLS handshake.
pub const ADDRESSES_AT_ONCE_MAX: usize = 3;
