//! The latest accepted frames between this node and each peer.
//!
//! Every frame names the latest frame of its receiver that was accepted. So a sender knows whether its frames arrive at
//! the right node, and whether that node can connect back.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::limits;
use crate::types::{Incarnation, NodeId, list_nodes};
use crate::wire::FrameHeader;
use crate::wire::frame::FrameId;

/// The latest accepted frames, by peer.
#[derive(Default)]
pub struct AcceptedFrames {
    peers: Mutex<BTreeMap<NodeId, Accepted>>,
    /// The sequence number of the last frame that this node has sent. It grows over all peers and connections, so a
    /// late confirmation never counts for another connection.
    sent: AtomicU64,
}

#[derive(Clone, Copy, Default)]
struct Accepted {
    /// The frame of the peer that this node has accepted.
    from_peer: FrameId,
    /// The sequence number of the frame of this node that the peer has accepted.
    by_peer: u64,
    /// Whether this node is connected to the peer for some time, but has received no frame that confirms its own.
    is_unconfirmed: bool,
    /// Whether this node refuses the disk of the peer. That explains why it gets no confirmations.
    is_refused: bool,
}

impl AcceptedFrames {
    /// The sequence number of the last frame that was sent to any peer.
    #[must_use]
    pub fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    /// The sequence number of the next frame to send.
    pub fn next(&self) -> u64 {
        self.sent.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Records that a frame of a peer was accepted, and which frame of this node, in its `incarnation`, the peer has
    /// accepted.
    pub fn note(&self, header: &FrameHeader, incarnation: Incarnation) {
        self.change(header.from, |known| {
            known.is_refused = false;
            known.from_peer = FrameId {
                incarnation: header.node.incarnation,
                sequence: header.sequence,
            };
            if header.accepted.incarnation == incarnation {
                known.by_peer = known.by_peer.max(header.accepted.sequence);
            }
        });
    }

    /// Records that this node has refused the disk of a peer.
    pub fn note_refused(&self, peer: NodeId) {
        self.change(peer, |known| (known.is_refused, known.is_unconfirmed) = (true, false));
    }

    /// Records whether a peer confirms the frames that are sent to it. Returns whether this has changed.
    pub fn set_unconfirmed(&self, peer: NodeId, is_unconfirmed: bool) -> bool {
        self.change(peer, |known| {
            let is_unconfirmed = is_unconfirmed && !known.is_refused;
            std::mem::replace(&mut known.is_unconfirmed, is_unconfirmed) != is_unconfirmed
        })
    }

    /// The peers that this node is connected to, but that do not confirm its frames.
    #[must_use]
    pub fn unconfirmed(&self) -> Vec<NodeId> {
        let all = self.lock();
        let unconfirmed = all.iter().filter(|(_, known)| known.is_unconfirmed);
        unconfirmed.map(|(peer, _)| *peer).collect()
    }

    /// The latest frame of a peer that this node has accepted.
    #[must_use]
    pub fn last_from(&self, peer: NodeId) -> FrameId {
        self.lock().get(&peer).copied().unwrap_or_default().from_peer
    }

    /// The sequence number of the latest frame of this node that a peer has accepted.
    #[must_use]
    pub fn last_by(&self, peer: NodeId) -> u64 {
        self.lock().get(&peer).copied().unwrap_or_default().by_peer
    }

    fn change<T>(&self, peer: NodeId, change: impl FnOnce(&mut Accepted) -> T) -> T {
        let mut all = self.lock();
        if all.len() >= limits::PEERS_HEARD_MAX && !all.contains_key(&peer) {
            all.clear();
        }
        change(all.entry(peer).or_default())
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Accepted>> {
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What is wrong with a node at `address` if `peers` do not confirm its frames, and what to do. A text for users.
#[must_use]
pub fn describe_unconfirmed(peers: &[NodeId], address: &str) -> String {
    let dns = match address.parse::<SocketAddr>() {
        Ok(_) => "",
        Err(_) => " If this name has a new IP address, wait until the old one has expired in the DNS caches.",
    };
    format!(
        "is connected to node {}, but receives nothing from there. If that node runs, it cannot connect to this one at {address}: check the network and the \
         firewalls.{dns} If this address is wrong, correct it in --peers or --peer-advertise, and restart this node",
        list_nodes(peers)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Symptom: healthy nodes told the operator to correct their addresses while they refused the disk of a peer.
    #[test]
    fn a_peer_that_is_refused_does_not_count_as_unconfirmed() {
        let (frames, refused, silent) = (AcceptedFrames::default(), NodeId(1), NodeId(2));
        assert!(frames.set_unconfirmed(refused, true) && frames.set_unconfirmed(silent, true));
        frames.note_refused(refused);
        assert!(!frames.set_unconfirmed(refused, true));
        assert_eq!(frames.unconfirmed(), [silent]);
    }
}
