//! Free ports of this machine.

use std::io;
use std::net::{Ipv4Addr, TcpListener, TcpStream};

use crate::limits::CONNECT_TIMEOUT;

/// Returns `count` different loopback addresses with free ports. Another process may take a port before it is used.
///
/// # Errors
/// If the system has no free ports.
pub fn free_addresses(count: usize) -> io::Result<Vec<String>> {
    // Bind all of them before the first one is closed, so that each port is returned only once.
    let listeners: Vec<_> = (0..count)
        .map(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))
        .collect::<io::Result<_>>()
        .map_err(|error| io::Error::new(error.kind(), format!("cannot listen at 127.0.0.1: {error}")))?;
    listeners.first().map_or(Ok(()), check_reachable)?;
    listeners
        .iter()
        .map(|listener| Ok(listener.local_addr()?.to_string()))
        .collect()
}

/// Linux lets a process listen at the loopback address even if that interface is down, as it is in a new sandbox.
fn check_reachable(listener: &TcpListener) -> io::Result<()> {
    match TcpStream::connect_timeout(&listener.local_addr()?, CONNECT_TIMEOUT) {
        Err(error) if error.kind() == io::ErrorKind::NetworkUnreachable => Err(io::Error::new(
            error.kind(),
            "127.0.0.1 is unreachable, so the loopback interface is probably down; run `ip link set lo up`",
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use super::*;
    use crate::clock::{Clock as _, SystemClock};

    #[test]
    fn free_addresses_differ_and_can_be_listened_on() {
        let addresses = free_addresses(6).unwrap();
        assert_eq!(addresses.iter().collect::<BTreeSet<_>>().len(), 6);
        // A child process of another test has a copy of each open socket, until it has started its program.
        let deadline = SystemClock.now() + Duration::from_secs(60);
        while !addresses.iter().all(|address| TcpListener::bind(address).is_ok()) {
            assert!(SystemClock.now() < deadline, "one of {addresses:?} stays in use");
        }
    }
}
