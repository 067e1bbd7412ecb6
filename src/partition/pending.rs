//! The callers that wait until their command is answered or their read is confirmed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use crate::error::PartitionError;
use crate::machine::{Answer, Growth, Outbox, Ticket};
use crate::partition::event::Reply;
use crate::partition::watches::WatchRequest;
use crate::raft::ReadState;
use crate::types::Index;

/// The callers of one entry, in the order of its commands.
pub type Callers = Vec<Reply>;

/// What a caller wants to know from the applied state.
pub enum Question {
    /// Only whether this replica leads.
    Leads,
    /// The answer to a query.
    Query(Bytes),
    /// The events for a watcher. The answer waits for the last entry of the log, which may be the first marked one.
    Watch(WatchRequest),
    /// A command that changes nothing, with its answer. Only the confirmation is missing that this replica leads.
    Answered(Answer),
}

impl Question {
    /// Whether the answer must come from a state with all entries that the log had when the question was asked.
    const fn needs_last(&self) -> bool {
        matches!(self, Self::Watch(_))
    }
}

/// A question with its caller.
pub type Asked = (Question, Reply);

/// Questions that wait for the confirmation of a majority.
struct Read {
    /// The end of the log when they were asked.
    last: Index,
    questions: Vec<Asked>,
}

/// An entry that was proposed here and is not applied yet.
struct Proposed {
    index: Index,
    /// The monotonic time of the proposal.
    at: Duration,
    callers: Callers,
    growth: Growth,
}

/// A caller whose command is applied, but not answered yet.
struct Unanswered {
    reply: Reply,
    /// The command, if the caller gets an interim answer at its deadline.
    command: Option<Bytes>,
}

/// All waiting callers.
///
/// - Callers are stored by the index of their entry, in ascending order. An index is not used again while a caller
///   waits for it.
#[derive(Default)]
pub struct Pending {
    entries: VecDeque<Proposed>,
    /// The commands of these entries, and those that enter the log next, in order.
    commands: VecDeque<Bytes>,
    unanswered: BTreeMap<Ticket, Unanswered>,
    /// The deadlines of these callers.
    deadlines: BTreeSet<(Duration, Ticket)>,
    reads: BTreeMap<u64, Read>,
    /// The confirmed questions, by the entry that the state must have for their answers.
    confirmed: BTreeMap<Index, Vec<Asked>>,
    last_context: u64,
}

impl Pending {
    /// The commands that were accepted here and are not applied yet, in order.
    pub const fn commands(&self) -> &VecDeque<Bytes> {
        &self.commands
    }

    /// Adds a command to [`Pending::commands`]. It enters the log next.
    pub fn accept(&mut self, command: Bytes) {
        self.commands.push_back(command);
    }

    /// The last `count` accepted commands do not enter the log.
    pub fn refuse_last(&mut self, count: usize) {
        self.commands.truncate(self.commands.len() - count);
    }

    /// Adds the callers of the entry at `index`, and keeps `growth` until the entry is applied.
    pub fn add_entry(&mut self, index: Index, at: Duration, callers: Callers, growth: Growth) {
        assert!(
            self.entries.back().is_none_or(|last| last.index < index),
            "entries are proposed in order"
        );
        self.entries.push_back(Proposed {
            index,
            at,
            callers,
            growth,
        });
    }

    /// The number of bytes that the proposed entries may add to the state.
    pub fn growth(&self) -> usize {
        self.entries.iter().map(|entry| entry.growth.bytes).sum()
    }

    /// When the entry at `index`, which is applied next, was proposed here.
    pub fn proposed_at(&self, index: Index) -> Option<Duration> {
        self.entries
            .front()
            .filter(|first| first.index == index)
            .map(|first| first.at)
    }

    /// Removes and returns the callers of the entry at `index`, which is being applied.
    pub fn take_entry(&mut self, index: Index) -> Callers {
        let taken = self
            .entries
            .pop_front_if(|first| first.index == index)
            .map(|entry| entry.callers);
        assert!(
            self.entries.front().is_none_or(|first| first.index > index),
            "no caller is skipped"
        );
        let callers = taken.unwrap_or_default();
        self.commands.drain(..callers.len());
        callers
    }

    /// Whether any caller waits for the answer to a command.
    pub fn has_callers(&self) -> bool {
        !self.entries.is_empty() || self.has_unanswered()
    }

    /// Whether a later entry may answer a command that is already applied.
    pub fn has_unanswered(&self) -> bool {
        !self.unanswered.is_empty()
    }

    /// Before this time, [`Pending::expire`] has nothing to do.
    pub fn first_deadline(&self) -> Duration {
        self.deadlines.first().map_or(Duration::MAX, |(deadline, _)| *deadline)
    }

    /// Ends the waiting of callers whose command is applied, but was not answered before their deadline. Returns those
    /// that get an interim answer, with their commands; the others get an error.
    pub fn expire(&mut self, now: Duration) -> Vec<(Bytes, Reply)> {
        let mut waiting = Vec::new();
        while let Some((_, ticket)) = self.deadlines.first().copied().filter(|(deadline, _)| *deadline <= now) {
            self.deadlines.pop_first();
            let caller = self.unanswered.remove(&ticket).expect("each deadline has its caller");
            match caller.command {
                Some(command) => waiting.push((command, caller.reply)),
                None => caller.reply.send(Err(PartitionError::Unknown(
                    "the command is applied, but was not answered before the timeout",
                ))),
            }
        }
        waiting
    }

    /// Sends the answers that were given while the entry at `index` was applied. The callers of this entry without an
    /// answer keep waiting.
    pub fn answer(&mut self, index: Index, callers: Callers, mut out: Outbox) {
        let mut callers: Vec<_> = callers.into_iter().map(Some).collect();
        for (ticket, answer) in out.take() {
            assert!(
                ticket.index <= index,
                "the state machine answered entry {}, which is not applied yet",
                ticket.index
            );
            let reply = match ticket.index == index {
                true => callers.get_mut(ticket.number).and_then(Option::take),
                false => self.remove(ticket),
            };
            if let Some(reply) = reply {
                reply.send(Ok(answer));
            }
        }
        let mut waiting: BTreeMap<_, _> = out.take_waiting().into_iter().collect();
        for (number, caller) in callers.into_iter().enumerate() {
            let Some(mut reply) = caller else { continue };
            let ticket = Ticket { index, number };
            let command = waiting.remove(&ticket);
            if command.is_some() {
                reply.leave_mailbox();
            }
            self.deadlines.insert((reply.deadline(), ticket));
            self.unanswered.insert(ticket, Unanswered { reply, command });
        }
    }

    fn remove(&mut self, ticket: Ticket) -> Option<Reply> {
        let Unanswered { reply, .. } = self.unanswered.remove(&ticket)?;
        self.deadlines.remove(&(reply.deadline(), ticket));
        Some(reply)
    }

    /// Adds questions that wait for the confirmation of a majority. The log ends at `last` now. Returns the context
    /// that identifies them.
    pub fn add_read(&mut self, questions: Vec<Asked>, last: Index) -> u64 {
        self.last_context += 1;
        self.reads.insert(self.last_context, Read { last, questions });
        self.last_context
    }

    /// Records that a majority has confirmed a read. Queries are answered when `read.index` is applied. Watchers also
    /// wait for the entry that was the last one in the log when they asked.
    pub fn confirm(&mut self, read: ReadState) {
        let Some(Read { last, questions }) = self.reads.remove(&read.context) else {
            return;
        };
        for (question, reply) in questions {
            let index = match question.needs_last() {
                true => read.index.max(last),
                false => read.index,
            };
            self.confirmed.entry(index).or_default().push((question, reply));
        }
    }

    /// The confirmed queries that can be answered from a state with `applied` as the last applied entry.
    pub fn take_answerable(&mut self, applied: Index) -> Vec<Asked> {
        let mut answerable = Vec::new();
        while let Some(first) = self.confirmed.first_entry().filter(|first| *first.key() <= applied) {
            answerable.append(&mut first.remove());
        }
        answerable
    }

    /// Fails the read `context`, which will not be confirmed.
    pub fn fail_read(&mut self, context: u64, error: &PartitionError) {
        let questions = self.reads.remove(&context).map(|read| read.questions);
        for (_, reply) in questions.into_iter().flatten() {
            reply.send(Err(error.clone()));
        }
    }

    /// Fails all callers. Questions have no effect, so this is definite for them. For commands it is not known whether
    /// their entries will be committed, and another leader gives the later answers.
    pub fn lose_leadership(&mut self, not_leader: &PartitionError) {
        // They may wait for an entry that will not be committed.
        for (_, reply) in std::mem::take(&mut self.confirmed).into_values().flatten() {
            reply.send(Err(not_leader.clone()));
        }
        self.deadlines.clear();
        self.commands.clear();
        let unanswered = std::mem::take(&mut self.unanswered).into_values();
        let proposed = self.entries.drain(..).flat_map(|entry| entry.callers);
        for reply in proposed.chain(unanswered.map(|caller| caller.reply)) {
            reply.send(Err(PartitionError::Unknown(
                "leadership was lost before the outcome was known",
            )));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;
    use crate::types::PartitionId;

    fn watch() -> WatchRequest {
        WatchRequest {
            prefix: String::new(),
            after: None,
        }
    }

    /// Symptom: such a question waited for an entry that was never committed, and all later ones waited for it.
    #[test]
    fn a_confirmed_question_ends_with_the_leadership() {
        let (sender, answers) = mpsc::channel();
        let mut pending = Pending::default();
        let reply = Reply::new(move |answer| sender.send(answer.is_err()).unwrap());
        let context = pending.add_read(vec![(Question::Watch(watch()), reply)], Index(9));
        let index = Index(5);
        pending.confirm(ReadState { index, context });
        assert!(pending.take_answerable(Index(8)).is_empty());
        let partitions = 1;
        let partition = PartitionId(0);
        let leader = None;
        pending.lose_leadership(&PartitionError::from(crate::error::NotLeader {
            partition,
            partitions,
            leader,
        }));
        assert_eq!(answers.try_recv(), Ok(true));
        assert!(pending.take_answerable(Index(99)).is_empty());
    }

    /// Symptom: while the disk hung, nobody could query a lock as soon as somebody watched.
    #[test]
    fn a_query_does_not_wait_for_the_entry_that_a_watcher_needs() {
        let mut pending = Pending::default();
        let reply = || Reply::new(drop);
        let both = vec![
            (Question::Watch(watch()), reply()),
            (Question::Query(Bytes::new()), reply()),
        ];
        let context = pending.add_read(both, Index(9));
        let index = Index(5);
        pending.confirm(ReadState { index, context });
        assert!(matches!(pending.take_answerable(index)[..], [(Question::Query(_), _)]));
        assert!(matches!(
            pending.take_answerable(Index(9))[..],
            [(Question::Watch(_), _)]
        ));
    }
}
