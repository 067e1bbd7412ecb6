//! The requests to a leader: commands become log entries, queries become reads, and log time advances without requests.

use bytes::Bytes;

use super::Core;
use crate::error::{LeaderHint, NotLeader, Overloaded, PartitionError};
use crate::limits;
use crate::machine::{Answer, Growth};
use crate::partition::event::Reply;
use crate::partition::log_clock::{LogClock, Now, stamp_due};
use crate::partition::pending::Question;
use crate::raft::ProposeError;
use crate::types::{Index, LogTime};
use crate::wire::batch;

/// A leader proposes no more entries while this number of its writes is in progress.
const WRITES_UNDER_WAY_MAX: usize = 1;

impl Core {
    /// The refusal of a request that only the leader can execute. The node adds the leader's address.
    pub(super) fn not_leader(&self) -> NotLeader {
        let leader = self.raft.leader().filter(|leader| *leader != self.raft.id());
        NotLeader {
            partition: self.partition,
            partitions: self.partitions,
            leader: leader.map(|node| LeaderHint {
                node,
                term: self.raft.term(),
                address: String::new(),
            }),
        }
    }

    /// Starts the log time of a new leader, after it has applied the first entry of its term.
    pub(super) fn start_serving(&mut self, now: Now) {
        let passed = self.passed.log_time(self.log_time, now.monotonic);
        self.clock = Some(LogClock::start(passed, self.hlc, now.monotonic));
        self.watches.lead(now.monotonic + self.keeping.events_for);
        self.open_state(now);
        self.anchor_time(now);
    }

    /// Proposes the waiting commands, in as few entries as the size limits allow, stamped with log time.
    ///
    /// While a write of this replica is in progress, the leader collects commands instead: another entry would wait for
    /// the same sync, and many small entries cost more than a large one.
    pub(super) fn propose_commands(&mut self, now: Now) {
        if self.clock.is_some() && self.raft.log().writes_under_way() >= WRITES_UNDER_WAY_MAX {
            return;
        }
        if self.clock.is_some() && !self.commands.is_empty() {
            self.open_state(now);
        }
        while !self.commands.is_empty() {
            let batch = self.take_batch(now);
            if !batch.commands.is_empty() {
                self.propose(now, batch);
            }
        }
    }

    /// Takes as many waiting commands as fit into one entry, and refuses those that may not enter the log. Commands
    /// that change nothing get their answers as soon as a majority has confirmed that this replica leads.
    fn take_batch(&mut self, now: Now) -> Batch {
        let mut batch = Batch::default();
        let log_time = self.clock.as_mut().map(|clock| clock.stamp(now.monotonic));
        while let Some((command, reply)) = self.commands.pop_front_if(|(command, _)| batch.has_room(command)) {
            // Before it may serve, its state may be outdated.
            let serving_at = log_time.filter(|_| self.raft.may_serve());
            let earlier = self.pending.commands();
            if let Some(answer) = serving_at.and_then(|now| self.machine.preview(now, &command, earlier)) {
                self.questions.push((Question::Answered(answer), reply));
                continue;
            }
            match self.admit(&command, &reply, now, log_time) {
                Ok(growth) => {
                    self.pending.accept(command.clone());
                    batch.push(command, reply, growth);
                }
                Err(refusal) => reply.send(Err(refusal)),
            }
        }
        batch
    }

    /// Reserves what `command` needs, or returns the reason why the leader refuses it. A command can only be refused
    /// here: after it is in the log, it may take effect.
    fn admit(
        &mut self,
        command: &[u8],
        reply: &Reply,
        now: Now,
        log_time: Option<LogTime>,
    ) -> Result<Growth, PartitionError> {
        let Some(log_time) = log_time else {
            return Ok(Growth::default());
        };
        if reply.deadline() <= now.monotonic {
            return Err(PartitionError::Expired);
        }
        let growth = self
            .machine
            .admit(log_time, command, self.pending.commands(), self.share.left())?;
        self.share.grow(growth.bytes);
        Ok(growth)
    }

    fn propose(&mut self, now: Now, batch: Batch) {
        let Batch {
            commands,
            callers,
            growth,
            ..
        } = batch;
        match self.append(now, commands) {
            Ok(index) => self.pending.add_entry(index, now.monotonic, callers, growth),
            Err(error) => {
                self.pending.refuse_last(callers.len());
                let refusal = self.refusal(error);
                callers.into_iter().for_each(|reply| reply.send(Err(refusal.clone())));
            }
        }
    }

    /// Stamps the commands, and adds them to the log as one entry.
    fn append(&mut self, now: Now, commands: Vec<Bytes>) -> Result<Index, ProposeError> {
        let clock = self.clock.as_mut().ok_or(ProposeError::NotLeader)?;
        let stamped = clock.stamp(now.monotonic);
        let hlc = clock.stamp_hybrid(now.hybrid);
        let is_marked = self.watches.marks_entries(now.monotonic);
        let payload = batch::encode_batch(stamped, hlc, is_marked, commands);
        let index = self.raft.propose(vec![payload])?;
        self.watches.proposed(is_marked);
        Ok(index)
    }

    fn refusal(&self, error: ProposeError) -> PartitionError {
        match error {
            ProposeError::NotLeader | ProposeError::HandingOver => self.not_leader().into(),
            ProposeError::Overloaded => PartitionError::Overloaded(Overloaded {
                what: "the uncommitted bytes in the partition",
                limit: limits::UNCOMMITTED_BYTES_MAX,
            }),
        }
    }

    /// Proposes an empty batch to advance log time, if a lease ends or the last stamp is too old, and no entry in
    /// progress will advance it. Returns whether it did.
    pub(super) fn bring_time_forward(&mut self, now: Now) -> bool {
        let is_idle = self.raft.log().last().index == self.applied.index;
        let Some(clock) = self.clock.as_mut().filter(|_| is_idle) else {
            return false;
        };
        let Some(deadline) = self.machine.next_deadline() else {
            return false;
        };
        let due = stamp_due(self.log_time, self.commanded, deadline);
        if clock.stamp(now.monotonic) < due {
            return false;
        }
        self.propose(now, Batch::default());
        true
    }

    /// Proposes a stamp at the start of a term while leases are held. The log time of a new leader may be behind that
    /// of other replicas, because it got the last stamp later. Without a new stamp, it could report a longer
    /// remaining lease than the next leader would grant.
    pub(super) fn anchor_time(&mut self, now: Now) {
        if self.machine.next_deadline().is_some() {
            self.propose(now, Batch::default());
            self.anchor = self.raft.log().last().index;
        }
    }

    /// Proposes the opening command of the state machine. A new leader does not wait for a request with that, because
    /// the command may come from a setting that the next leader does not have.
    fn open_state(&mut self, now: Now) {
        if let Some(opening) = self.machine.opening() {
            let mut batch = Batch::default();
            self.pending.accept(opening.clone());
            batch.push(opening, Reply::new(drop), Growth::default());
            self.propose(now, batch);
        }
    }

    /// Answers the callers of applied commands, and the watchers, that have waited until their deadline.
    pub(super) fn expire_callers(&mut self, now: Now) {
        self.watches.expire(now.monotonic, self.applied);
        for (command, reply) in self.pending.expire(now.monotonic) {
            let clock = self.clock.as_mut().expect("only a leader has callers that wait");
            let log_time = clock.stamp(now.monotonic);
            reply.send(Ok(self.machine.interim(log_time, &command)));
        }
    }

    pub(super) fn begin_reads(&mut self, now: Now) {
        let questions = std::mem::take(&mut self.questions).into_iter();
        let questions: Vec<_> = questions
            .filter_map(|(question, reply)| match self.admit_question(&question, &reply, now) {
                Ok(()) => Some((question, reply)),
                Err(refusal) => {
                    reply.send(Err(refusal));
                    None
                }
            })
            .collect();
        if questions.is_empty() {
            return;
        }
        let context = self.pending.add_read(questions, self.raft.log().last().index);
        if !self.raft.may_serve() || self.raft.read_index(context).is_err() {
            let refusal = self.not_leader();
            self.pending.fail_read(context, &refusal.into());
        }
    }

    /// Refuses an expired question. For a watch, this may add an entry to the log, and the read must wait for it.
    fn admit_question(&mut self, question: &Question, reply: &Reply, now: Now) -> Result<(), PartitionError> {
        match question {
            _ if reply.deadline() <= now.monotonic => Err(PartitionError::Expired),
            Question::Watch(_) => self.ensure_marked_entry(now).map_err(|error| self.refusal(error)),
            _ => Ok(()),
        }
    }

    /// Makes sure that the last batch in the log is marked: it tells the next leader to mark its entries, too.
    /// Otherwise a watcher would get `Compacted` after a change of leader.
    fn ensure_marked_entry(&mut self, now: Now) -> Result<(), ProposeError> {
        self.watches.mark_until(now.monotonic + self.keeping.events_for);
        if !self.watches.last_proposed_is_marked() {
            let index = self.append(now, Vec::new())?;
            self.pending
                .add_entry(index, now.monotonic, Vec::new(), Growth::default());
        }
        Ok(())
    }

    /// Answers the questions that a majority has confirmed.
    pub(super) fn answer_reads(&mut self, now: Now) {
        if self.applied.index < self.anchor {
            return;
        }
        let questions = self.pending.take_answerable(self.applied.index);
        let Some(clock) = &mut self.clock else {
            // A majority confirmed these reads, but then leadership was lost. The next leader must report the remaining
            // leases.
            let refusal = PartitionError::from(self.not_leader());
            return questions
                .into_iter()
                .for_each(|(_, reply)| reply.send(Err(refusal.clone())));
        };
        let log_time = clock.stamp(now.monotonic);
        for (question, reply) in questions {
            let answer = match question {
                Question::Leads => Answer::new(()),
                Question::Query(query) => self.machine.query(log_time, &query),
                Question::Watch(watch) => {
                    self.watches.ask(watch, reply, self.applied);
                    continue;
                }
                Question::Answered(answer) => answer,
            };
            reply.send(Ok(answer));
        }
    }
}

/// The commands of one entry, and their callers.
#[derive(Default)]
struct Batch {
    commands: Vec<Bytes>,
    callers: Vec<Reply>,
    bytes: usize,
    growth: Growth,
}

impl Batch {
    /// Whether `command` fits into the entry. An empty batch accepts any command.
    fn has_room(&self, command: &Bytes) -> bool {
        let fits = self.bytes + command.len().max(1) <= limits::ENTRY_COMMAND_BYTES_MAX;
        self.commands.is_empty() || fits && self.commands.len() < limits::ENTRY_COMMANDS_MAX
    }

    fn push(&mut self, command: Bytes, caller: Reply, growth: Growth) {
        assert!(self.has_room(&command), "an entry is within its limits");
        self.bytes += command.len().max(1);
        self.growth.add(growth);
        self.commands.push(command);
        self.callers.push(caller);
    }
}
