//! Linearizable reads without log entries: read-index (thesis, section 6.4).
//!
//! A read remembers the commit index. It is confirmed when a majority has replied to a message that was sent after the
//! read began: this proves that no later leader had committed newer entries by then. Messages contain the number of a
//! round, so that an old reply never confirms a new read. There is no leader lease, because that would depend on
//! clocks.

use std::collections::VecDeque;

use crate::raft::leader::ProposeError;
use crate::raft::ready::ReadState;
use crate::raft::replica::Raft;
use crate::types::Index;

/// The unconfirmed reads of a leader.
#[derive(Debug, Default)]
pub struct Reads {
    round: u64,
    needs_round: bool,
    waiting: VecDeque<Waiting>,
}

#[derive(Debug)]
struct Waiting {
    context: u64,
    round: u64,
    index: Index,
}

impl Reads {
    /// Whether no read waits.
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// The number of the latest round.
    pub const fn round(&self) -> u64 {
        self.round
    }

    /// Requests a new round, and returns its number. It begins with the next messages.
    pub const fn request_round(&mut self) -> u64 {
        self.needs_round = true;
        self.round + 1
    }
}

impl Raft {
    /// Starts a read. `context` identifies it when it is confirmed or fails.
    ///
    /// # Errors
    /// [`ProposeError::NotLeader`] if this replica is not the leader.
    pub fn read_index(&mut self, context: u64) -> Result<(), ProposeError> {
        let (leader, log) = self.leader_and_log().ok_or(ProposeError::NotLeader)?;
        let index = log.commit().max(leader.opening);
        let round = leader.reads.request_round();
        leader.reads.waiting.push_back(Waiting { context, round, index });
        Ok(())
    }

    /// Starts a round if one was requested. Returns whether it was started and must be sent to the followers.
    pub(super) fn begin_read_round(&mut self) -> bool {
        let Some((leader, _)) = self.leader_and_log() else {
            return false;
        };
        if !std::mem::take(&mut leader.reads.needs_round) {
            return false;
        }
        leader.reads.round += 1;
        self.confirm_reads();
        true
    }

    /// Returns the reads that a majority has confirmed, if an entry of this term is committed.
    pub(super) fn confirm_reads(&mut self) {
        let id = self.id();
        let Some((leader, log)) = self.leader_and_log() else {
            return;
        };
        let early = log.commit() < leader.opening;
        if leader.reads.waiting.is_empty() || early {
            return;
        }
        let (now, membership) = (leader.reads.round, log.memberships().newest());
        let confirmed = membership.reached(|node| if node == id { now } else { leader.progress[&node].round });
        let mut done = Vec::new();
        while let Some(read) = leader.reads.waiting.pop_front_if(|read| read.round <= confirmed) {
            done.push(ReadState {
                context: read.context,
                index: read.index,
            });
        }
        self.reads_confirmed.append(&mut done);
    }

    /// Fails all reads, because this replica is no longer the leader.
    pub(super) fn fail_reads(&mut self) {
        if let Some((leader, _)) = self.leader_and_log() {
            let failed: Vec<_> = leader.reads.waiting.drain(..).map(|read| read.context).collect();
            self.reads_failed.extend(failed);
        }
    }
}
