//! The transfer of snapshots to followers that need log entries which the leader has already removed.
//!
//! The receiver requests the rows after the last key that it has, and gets one message with rows. Several of
//! them may wait for its disk. So a slow receiver limits its own rate, and a lost message is requested again.
//! After a restart of either side, the transfer continues from the last key, as long as a leader offers the same state.
//! Heartbeats and votes wait behind the rows, so the receiver asks for smaller messages while they arrive late.
//!
//! ```text
//! leader    behind ─▶ Open ─▶ offer ···            rows ◀── Read ◀── request
//! follower            Receive ◀── offered ─▶ request ··· ─▶ Stage ─▶ staged ─▶ request .. ─▶ Install ─▶ Raft::install
//! ```
//!
//! This module only makes decisions: [`serve`] reads the rows, and [`receive`] writes them and builds the state
//! machine, each on its own thread.

pub mod receive;
pub mod serve;
mod shell;
#[cfg(test)]
mod tests;

pub use serve::Wanted;
pub use shell::{SnapshotShared, SnapshotTasks};

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::limits;
use crate::machine::StateMachine;
use crate::raft::{Body, Membership, Message, Position, Raft, SnapshotEnd, SnapshotRows};
use crate::storage::StateMark;
use crate::types::{Index, LogTime, NodeId};

/// A step that the actor executes for a snapshot.
pub enum Step {
    /// Open a consistent view of the saved rows; the result goes to [`Snapshots::opened`].
    Open,
    /// Close the view, which is not needed any more.
    Close,
    /// Read rows for a follower; the result goes to [`Snapshots::read`].
    Read(Wanted),
    /// Prepare to receive the state at this position; [`Snapshots::staged`] gets the last key that is already stored.
    Receive(Position),
    /// Store these rows; the result goes to [`Snapshots::staged`].
    Stage(SnapshotRows),
    /// Delete the received rows.
    Abandon,
    /// Free this state machine on another thread. With a million locks, that takes seconds.
    Discard(Box<dyn StateMachine>),
}

/// A completely received state.
pub struct Finished {
    /// The state machine with this state.
    pub machine: Box<dyn StateMachine>,
    /// The data that belongs to it in addition to its rows.
    pub end: SnapshotEnd,
}

/// The outgoing and the incoming snapshot of one partition.
#[derive(Default)]
pub struct Snapshots {
    outgoing: Outgoing,
    incoming: Option<Incoming>,
    /// Steps for the actor, in order.
    pub steps: Vec<Step>,
    /// Messages to send.
    pub send: Vec<(NodeId, Body)>,
}

#[derive(Default)]
struct Outgoing {
    open: Option<Position>,
    is_opening: bool,
    idle_ticks: u32,
    /// The followers that get an offer when the view is open.
    waiting: Vec<NodeId>,
    /// The followers that have got some rows of the open view, but not the last ones.
    unfinished: BTreeSet<NodeId>,
}

struct Incoming {
    from: NodeId,
    at: Position,
    /// Whether this is the empty state of a removed replica, which needs no messages.
    is_empty: bool,
    /// The last key that was received.
    after: Bytes,
    stage: Stage,
    /// Ticks since the last rows arrived.
    silent_ticks: u32,
    /// The interval between two requests for the same rows. It doubles with each repetition, and stays that long: the
    /// rows may only be late, and their copies would then delay the next rows even more.
    ask_again_ticks: u32,
    /// The size of the rows that the next request asks for.
    bytes_max: usize,
    /// The shortest time from a request to its rows. Only time beyond it shows that the link is full.
    round_trip_ticks: u32,
    requests_this_tick: u32,
}

enum Stage {
    /// Rows that were stored before are being read.
    Preparing,
    /// More rows are needed.
    Requesting {
        /// Whether they were requested.
        requested: bool,
    },
    /// Rows are being written.
    Staging,
    /// All rows are stored.
    Whole(Box<Finished>),
    /// The state is replacing the old one.
    Installing(Box<Finished>),
}

/// The methods of a leader.
impl Snapshots {
    /// Offers a snapshot to followers that need compacted log entries: the open one if it is recent enough, else a new
    /// one.
    pub fn offer(&mut self, behind: Vec<NodeId>, raft: &mut Raft) {
        // While a view was being opened, the log may have been compacted, or a received state may have been stored.
        let usable = raft.log().base().index..=raft.log().applied();
        match self.outgoing.open.filter(|at| usable.contains(&at.index)) {
            Some(at) => behind.into_iter().for_each(|peer| raft.offer_snapshot(peer, at)),
            None if behind.is_empty() => {}
            None => {
                // The new view replaces the old one. A later `close` of that would close the new one.
                (self.outgoing.open, self.outgoing.waiting) = (None, behind);
                if !std::mem::replace(&mut self.outgoing.is_opening, true) {
                    self.steps.push(Step::Open);
                }
            }
        }
    }

    /// A view of the saved state up to `at` is open.
    pub fn opened(&mut self, at: Position, raft: &mut Raft) {
        assert!(self.outgoing.is_opening, "a snapshot is opened only on request");
        self.outgoing.open = Some(at);
        self.outgoing.is_opening = false;
        self.outgoing.idle_ticks = 0;
        self.outgoing.unfinished.clear();
        let waiting = std::mem::take(&mut self.outgoing.waiting);
        self.offer(waiting, raft);
    }

    /// Handles a request for rows. If the requested state is not the open one, the follower will get an offer of the
    /// open one.
    pub fn requested(&mut self, at: Position, wanted: Wanted) {
        if self.outgoing.open == Some(at) {
            self.outgoing.idle_ticks = 0;
            self.steps.push(Step::Read(wanted));
        }
    }

    /// Sends the rows that a follower requested.
    pub fn read(&mut self, to: NodeId, rows: Box<SnapshotRows>) {
        match rows.end {
            None => self.outgoing.unfinished.insert(to),
            Some(_) => self.outgoing.unfinished.remove(&to),
        };
        self.send.push((to, Body::SnapshotRows(rows)));
    }

    /// Stops waiting for interrupted transfers if their followers would get no offer of the open snapshot again. While
    /// it is open, the state store cannot reuse its space.
    pub fn forget_hopeless_transfers(&mut self, leads: bool, log_base: Index) {
        if !leads || self.outgoing.open.is_some_and(|at| at.index < log_base) {
            self.outgoing.unfinished.clear();
        }
    }

    /// The position of the open snapshot while followers receive it: the log after it is kept for them.
    #[must_use]
    pub const fn pinned(&self) -> Option<Position> {
        self.outgoing.open
    }

    /// Closes the open snapshot, even if a follower is receiving it.
    pub fn close(&mut self) {
        if self.outgoing.open.take().is_some() {
            self.steps.push(Step::Close);
        }
    }
}

/// The methods of a follower.
impl Snapshots {
    /// Handles the offer of a state that this replica needs. A transfer in progress is replaced only if it has stalled.
    pub fn offered(&mut self, from: NodeId, at: Position) {
        match &mut self.incoming {
            Some(incoming) if incoming.at == at => incoming.from = from,
            Some(incoming) if !incoming.is_stuck() => {}
            _ => self.receive(from, at, false),
        }
    }

    /// Replaces the state with an empty one at the entry `at`, unless a transfer makes progress.
    pub fn receive_empty(&mut self, from: NodeId, at: Position) {
        if self.incoming.as_ref().is_none_or(Incoming::is_stuck) {
            self.receive(from, at, true);
        }
    }

    fn receive(&mut self, from: NodeId, at: Position, is_empty: bool) {
        self.incoming = Some(Incoming {
            from,
            at,
            is_empty,
            after: Bytes::new(),
            stage: Stage::Preparing,
            silent_ticks: 0,
            ask_again_ticks: limits::SNAPSHOT_ASK_AGAIN_TICKS,
            bytes_max: limits::SNAPSHOT_ROWS_BYTES_STEP,
            round_trip_ticks: limits::SNAPSHOT_ROUND_TRIP_TICKS_MAX,
            requests_this_tick: 0,
        });
        self.steps.push(Step::Receive(at));
    }

    /// Ends a stalled transfer after the entries have arrived in another way.
    pub fn abandon_if_needless(&mut self, raft: &Raft) {
        if self
            .incoming
            .take_if(|incoming| incoming.is_stuck() && !raft.needs_snapshot(incoming.at))
            .is_some()
        {
            self.steps.push(Step::Abandon);
        }
    }

    /// Records that all rows up to the key `after` are being stored. `finished` has the complete, durable state.
    pub fn staged(&mut self, at: Position, after: Bytes, finished: Option<Box<Finished>>) {
        let Some(incoming) = self.incoming.as_mut().filter(|incoming| incoming.at == at) else {
            return;
        };
        (incoming.after, incoming.silent_ticks) = (after, 0);
        incoming.stage = finished.map_or(Stage::Requesting { requested: false }, Stage::Whole);
        self.request_rows();
    }

    /// Handles received rows. Rows that were not requested last are outdated and are ignored.
    pub fn arrived(&mut self, rows: SnapshotRows) {
        let Some(incoming) = &mut self.incoming else { return };
        let wanted = matches!(incoming.stage, Stage::Requesting { .. })
            && rows.at == incoming.at
            && rows.after == incoming.after;
        if wanted && rows.checksum == rows.computed_checksum() {
            incoming.stage = Stage::Staging;
            incoming.adapt_size();
            incoming.silent_ticks = 0;
            self.steps.push(Step::Stage(rows));
        }
    }

    /// Ends the transfer of the state at `at`, which cannot be received.
    pub fn dropped(&mut self, at: Position) {
        self.incoming.take_if(|incoming| incoming.at == at);
    }

    /// Returns the complete state, if there is one and `raft` still needs it. After that, the partition must not change
    /// until the state is installed.
    pub fn begin_install(&mut self, raft: &Raft) -> Option<StateMark> {
        let is_whole =
            |incoming: &mut Incoming| matches!(incoming.stage, Stage::Whole(_)) && raft.hard_state_is_durable();
        let mut incoming = self.incoming.take_if(is_whole)?;
        let Stage::Whole(finished) = incoming.stage else {
            return None;
        };
        if !raft.needs_snapshot(incoming.at) {
            self.steps.extend([Step::Abandon, Step::Discard(finished.machine)]);
            return None;
        }
        let mark = StateMark {
            applied: incoming.at,
            log_time: finished.end.log_time,
            hlc: finished.end.hlc,
            membership: finished.end.membership.clone(),
        };
        assert!(
            incoming.at.index > raft.log().commit(),
            "a snapshot up to entry {} replaces nothing that this replica has committed",
            incoming.at.index
        );
        incoming.stage = Stage::Installing(finished);
        self.incoming = Some(incoming);
        Some(mark)
    }

    /// Whether a state is being installed.
    #[must_use]
    pub fn is_installing(&self) -> bool {
        let stage = self.incoming.as_ref().map(|incoming| &incoming.stage);
        matches!(stage, Some(Stage::Installing(_)))
    }

    /// Returns the state that was installed durably.
    ///
    /// # Panics
    /// If no state was being installed.
    pub fn finish_install(&mut self) -> (Position, Finished) {
        match self.incoming.take() {
            Some(Incoming {
                at,
                stage: Stage::Installing(finished),
                ..
            }) => (at, *finished),
            _ => panic!("no snapshot was being installed"),
        }
    }

    fn request_rows(&mut self) {
        let Some(incoming) = &mut self.incoming else { return };
        let Stage::Requesting { requested } = &mut incoming.stage else {
            return;
        };
        if incoming.is_empty {
            let end = SnapshotEnd {
                log_time: LogTime::default(),
                hlc: None,
                membership: Membership::vacated(),
            };
            incoming.stage = Stage::Staging;
            self.steps.push(Step::Stage(SnapshotRows {
                at: incoming.at,
                after: Bytes::new(),
                rows: Vec::new(),
                checksum: 0,
                end: Some(end),
            }));
        } else if incoming.requests_this_tick < limits::SNAPSHOT_MESSAGES_PER_TICK_MAX {
            incoming.requests_this_tick += 1;
            *requested = true;
            let body = Body::SnapshotRequest {
                at: incoming.at,
                after: incoming.after.clone(),
                bytes_max: incoming.bytes_max,
            };
            self.send.push((incoming.from, body));
        }
    }
}

impl Snapshots {
    /// Whether it needs ticks.
    #[must_use]
    pub const fn is_active(&self) -> bool {
        self.incoming.is_some() || self.outgoing.open.is_some()
    }

    /// Handles a tick: requests missing rows again, and ends what has been idle for too long.
    pub fn tick(&mut self) {
        self.outgoing.idle_ticks = self.outgoing.idle_ticks.saturating_add(1);
        let idle_ticks_max = match self.outgoing.unfinished.is_empty() {
            true => limits::SNAPSHOT_IDLE_TICKS_MAX,
            false => limits::SNAPSHOT_INTERRUPTED_TICKS_MAX,
        };
        if self.outgoing.idle_ticks >= idle_ticks_max {
            self.close();
        }
        let Some(incoming) = &mut self.incoming else { return };
        incoming.requests_this_tick = 0;
        incoming.silent_ticks = incoming.silent_ticks.saturating_add(1);
        if incoming.is_stuck() && incoming.silent_ticks >= limits::SNAPSHOT_ABANDON_TICKS {
            self.incoming = None;
            return self.steps.push(Step::Abandon);
        }
        match incoming.stage {
            Stage::Requesting { requested: false } => self.request_rows(),
            Stage::Requesting { .. } if incoming.silent_ticks.is_multiple_of(incoming.ask_again_ticks) => {
                incoming.ask_again_ticks = limits::SNAPSHOT_ASK_AGAIN_TICKS_MAX.min(2 * incoming.ask_again_ticks);
                self.request_rows();
            }
            _ => {}
        }
    }
}

impl Incoming {
    /// Chooses the next size when rows arrive. As in TCP, it grows slowly and falls fast, so transfers share a link.
    fn adapt_size(&mut self) {
        self.round_trip_ticks = self.round_trip_ticks.min(self.silent_ticks);
        let is_late = self.silent_ticks - self.round_trip_ticks >= limits::SNAPSHOT_LATE_TICKS;
        if is_late && self.bytes_max == limits::SNAPSHOT_ROWS_BYTES_STEP {
            // Even the smallest message is late, so the round trip may be longer than it once seemed.
            self.round_trip_ticks = limits::SNAPSHOT_ROUND_TRIP_TICKS_MAX.min(self.round_trip_ticks + 1);
        }
        let bytes = match is_late {
            true => self.bytes_max / 2,
            false => self.bytes_max + limits::SNAPSHOT_ROWS_BYTES_STEP,
        };
        self.bytes_max = bytes.clamp(limits::SNAPSHOT_ROWS_BYTES_STEP, limits::SNAPSHOT_ROWS_BYTES_MAX);
    }

    /// Whether the transfer has stalled: no rows have arrived for a long time.
    const fn is_stuck(&self) -> bool {
        matches!(self.stage, Stage::Requesting { .. }) && self.silent_ticks >= limits::SNAPSHOT_REPLACE_TICKS
    }
}

/// A message from this replica to `to`.
#[must_use]
pub fn message(raft: &Raft, to: NodeId, body: Body) -> Message {
    Message {
        from: raft.id(),
        to,
        term: raft.term(),
        body,
    }
}
