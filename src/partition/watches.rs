//! The latest events of a partition, and the callers that watch for more.
//!
//! A watcher gets one answer, and asks again for what came later. Each answer says up to where it is complete, so
//! nothing is lost in between, and a slow watcher costs nothing.
//!
//! Each replica keeps the latest events in memory, so the next leader continues where the last one ended. If it has
//! restarted or received a snapshot a short time ago, it may lack older events, and answers `Compacted`.
//!
//! Creating events costs time at each replica. So the leader marks an entry (`keeps_events` in its `Batch`) only while
//! somebody watches, and for ten minutes after the last request of a watcher. Replicas create events only for marked
//! entries.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use crate::hlc::Hlc;
use crate::limits;
use crate::machine::{Answer, StateEvent};
use crate::partition::event::Reply;
use crate::partition::room::{Share, StateBytes};
use crate::raft::Position;
use crate::types::{Full, Index, Revision};

/// Watchers are answered up to this time before their deadline, so that many of them are answered together.
const EARLY: Duration = Duration::from_millis(100);

/// What a caller wants to know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchRequest {
    /// Only events whose keys begin with this text.
    pub prefix: String,
    /// Only events after this revision. `None` returns the current revision at once.
    pub after: Option<Revision>,
}

/// The answer to a watcher.
#[derive(Debug)]
pub enum Watched {
    /// All events that it asked for up to `revision`, in order; none if there were none before its deadline.
    Events {
        /// The events.
        events: Vec<KeptEvent>,
        /// The next request continues here.
        revision: Revision,
    },
    /// Some events after the requested revision are not kept any more, or the revision is not one of this partition.
    /// The next request continues after the revision in here.
    Compacted(Revision),
}

/// An event with its place in the log.
#[derive(Clone, Debug)]
pub struct KeptEvent {
    /// The revision after the event.
    pub revision: Revision,
    /// The hybrid time of its entry, for display.
    pub at: Option<Hlc>,
    /// The event.
    pub event: Arc<dyn StateEvent>,
}

impl KeptEvent {
    fn bytes(&self) -> usize {
        self.event.bytes() + limits::STATE_EVENT_COST_BYTES
    }
}

/// The events and the watchers of a partition.
///
/// - `kept` has all events after `forgotten`, in order.
/// - No kept event matches a watcher that waits.
pub struct Watches {
    kept: VecDeque<KeptEvent>,
    /// The size of the events, counted towards the limit of the node.
    share: Share,
    /// The size that this partition may always use.
    bytes_min: usize,
    forgotten: Revision,
    /// The first known entry of each term, from the term of `forgotten` on.
    terms: VecDeque<Position>,
    /// The waiting callers, by their prefixes.
    watchers: BTreeMap<String, Vec<Reply>>,
    /// Their number.
    waiting: usize,
    waiting_max: usize,
    /// No deadline of a watcher is earlier.
    first_deadline: Duration,
    /// Whether the last applied entry may have been marked. After a start or a snapshot, this is not known.
    last_was_marked: bool,
    /// Whether this leader has proposed a batch in its term, and the latest one was marked.
    last_proposed_is_marked: bool,
    /// Until then, a leader marks its entries.
    marks_until: Duration,
}

impl Watches {
    /// For a replica whose state contains the entries up to `applied`.
    #[must_use]
    pub fn new(applied: Position) -> Self {
        Self {
            kept: VecDeque::new(),
            share: StateBytes::new(limits::STATE_EVENTS_BYTES_MAX).share(),
            bytes_min: 0,
            forgotten: after(applied),
            terms: VecDeque::from([applied]),
            watchers: BTreeMap::new(),
            waiting: 0,
            waiting_max: limits::WATCHERS_MAX_DEFAULT,
            first_deadline: Duration::MAX,
            last_was_marked: applied.index > Index::default(),
            last_proposed_is_marked: false,
            marks_until: Duration::ZERO,
        }
    }

    /// Sets the limits: the size of the events on the node, of which this partition may always use `bytes_min`, and the
    /// number of watchers.
    pub fn limit(&mut self, all: &StateBytes, bytes_min: usize, waiting_max: usize) {
        (self.share, self.bytes_min, self.waiting_max) = (all.share(), bytes_min, waiting_max);
    }

    /// Whether the leader marks its entries, so that all replicas keep their events.
    #[must_use]
    pub fn marks_entries(&self, now: Duration) -> bool {
        self.waiting > 0 || now < self.marks_until
    }

    /// Records a request of a watcher: the leader marks its entries until `until`.
    pub const fn mark_until(&mut self, until: Duration) {
        self.marks_until = until;
    }

    /// Records that the leader has added a batch to its log.
    pub const fn proposed(&mut self, is_marked: bool) {
        self.last_proposed_is_marked = is_marked;
    }

    /// Whether this leader's latest batch in its term is marked. It has no meaning at a follower.
    #[must_use]
    pub const fn last_proposed_is_marked(&self) -> bool {
        self.last_proposed_is_marked
    }

    /// Called when this replica begins to serve as leader. If the last leader marked its entries, this one marks them
    /// until `until`.
    pub const fn lead(&mut self, until: Duration) {
        self.last_proposed_is_marked = false;
        self.marks_until = if self.last_was_marked { until } else { Duration::ZERO };
    }

    /// After an entry that was not marked: nobody watches any more.
    pub fn forget(&mut self, applied: Position) {
        self.restart(applied);
        self.last_was_marked = false;
    }

    /// Continues with a state that contains the entries up to `applied`. The events before that are not known.
    pub fn restart(&mut self, applied: Position) {
        self.last_was_marked = true;
        self.kept.clear();
        self.share.set(0);
        self.forgotten = after(applied);
        self.terms.clear();
        self.terms.push_back(applied);
        self.waiting = 0;
        for reply in std::mem::take(&mut self.watchers).into_values().flatten() {
            reply.send(Ok(Answer::new(Watched::Compacted(self.forgotten))));
        }
    }

    /// Each entry that is applied, also if it has no events.
    pub fn applied(&mut self, entry: Position) {
        if self.terms.back().is_none_or(|last| last.term < entry.term) {
            self.terms.push_back(entry);
        }
    }

    /// Whether a revision belongs to the history of this replica.
    fn is_known(&self, revision: Revision) -> bool {
        let last = entry_of(revision);
        let terms = self.terms.partition_point(|first| first.index <= last);
        let term = terms.checked_sub(1).map(|place| self.terms[place].term);
        revision >= self.forgotten && term == Some(revision.term)
    }

    /// Whether more than a quarter of the kept events are after a revision.
    fn is_old(&self, revision: Revision) -> bool {
        let later = self.kept.len() - self.kept.partition_point(|kept| kept.revision <= revision);
        later > self.kept.len() / 4
    }

    /// Adds the events of a marked entry, and answers those who watch for them.
    pub fn add(&mut self, entry: Position, at: Option<Hlc>, events: Vec<Arc<dyn StateEvent>>) {
        self.last_was_marked = true;
        if events.is_empty() {
            return;
        }
        let ready: Vec<_> = events
            .iter()
            .flat_map(|event| self.take_watchers(event.key()))
            .collect();
        for (number, event) in (1..).zip(events) {
            let Position { index, term } = entry;
            let revision = Revision { index, number, term };
            let kept = KeptEvent { revision, at, event };
            self.share.grow(kept.bytes());
            self.kept.push_back(kept);
        }
        let before = Revision {
            index: entry.index,
            ..Revision::default()
        };
        for (prefix, replies) in ready {
            let (events, revision) = self.events_after(before, &prefix, entry);
            for reply in replies {
                let events = events.clone();
                reply.send(Ok(Answer::new(Watched::Events { events, revision })));
            }
        }
        while self.share.left() == 0
            && self.share.own() > self.bytes_min
            && let Some(oldest) = self.kept.pop_front()
        {
            self.share.set(self.share.own() - oldest.bytes());
            self.forgotten = oldest.revision;
        }
        let oldest = entry_of(self.forgotten);
        while self.terms.get(1).is_some_and(|next| next.index <= oldest) {
            self.terms.pop_front();
        }
        assert!(
            self.is_known(self.forgotten),
            "the term of the oldest revision must be known"
        );
    }

    /// Removes and returns the watchers of `key`, with their prefixes. Needs one search for each prefix, and not for
    /// each watcher.
    fn take_watchers(&mut self, key: &str) -> Vec<(String, Vec<Reply>)> {
        let mut taken = Vec::new();
        let mut end = key;
        let range = |end| (Bound::Unbounded, Bound::Included(end));
        while let Some((nearest, _)) = self.watchers.range::<str, _>(range(end)).next_back() {
            let common = key.bytes().zip(nearest.bytes()).take_while(|(a, b)| a == b).count();
            if common == nearest.len() {
                taken.extend(self.watchers.remove_entry(&key[..common]));
            }
            // All other prefixes of the key are shorter.
            end = &key[..key.floor_char_boundary(common)];
        }
        self.waiting -= taken.iter().map(|(_, replies)| replies.len()).sum::<usize>();
        taken
    }

    /// Answers a caller, or lets it wait for the next event. The last applied entry is `applied`, and contains
    /// everything that was committed before the request.
    pub fn ask(&mut self, watch: WatchRequest, mut reply: Reply, applied: Position) {
        let end = after(applied);
        let begin = watch.after.unwrap_or(end);
        if begin > end || !self.is_known(begin) {
            return reply.send(Ok(Answer::new(Watched::Compacted(end))));
        }
        let (events, revision) = self.events_after(begin, &watch.prefix, applied);
        if watch.after.is_none() || !events.is_empty() || revision < end {
            return reply.send(Ok(Answer::new(Watched::Events { events, revision })));
        }
        if self.waiting >= self.waiting_max {
            // `Full` contains no revision, so the revision of a refused watcher ages until it gets `Compacted`. Send a
            // newer one, but only if its revision is old: after a successful reply, the watcher retries at once.
            return reply.send(match self.is_old(begin) {
                true => Ok(Answer::new(Watched::Events { events, revision })),
                false => Err(Full::Watchers(self.waiting_max as u64).into()),
            });
        }
        reply.leave_mailbox();
        self.waiting += 1;
        self.first_deadline = self.first_deadline.min(reply.deadline());
        self.watchers.entry(watch.prefix).or_default().push(reply);
    }

    /// Before this time, [`Watches::expire`] has nothing to do.
    #[must_use]
    pub const fn first_deadline(&self) -> Duration {
        self.first_deadline
    }

    /// Answers the watchers whose deadline has come, or comes soon: there were no events for them.
    pub fn expire(&mut self, now: Duration, applied: Position) {
        if now < self.first_deadline {
            return;
        }
        let soon = now + EARLY;
        let mut expired = Vec::new();
        self.first_deadline = Duration::MAX;
        self.watchers.retain(|_, replies| {
            expired.extend(replies.extract_if(.., |reply| reply.deadline() <= soon));
            let first = replies.iter().map(Reply::deadline).min();
            self.first_deadline = self.first_deadline.min(first.unwrap_or(Duration::MAX));
            !replies.is_empty()
        });
        self.waiting -= expired.len();
        answer_without_events(expired, applied);
    }

    /// Sends all watchers away. They continue at the next leader, from the revision that they get here: an older one
    /// may be forgotten there.
    pub fn lose_leadership(&mut self, applied: Position) {
        self.waiting = 0;
        answer_without_events(std::mem::take(&mut self.watchers).into_values().flatten(), applied);
    }

    /// The first events after a revision whose keys begin with `prefix`, as many as fit into a reply, and the revision
    /// up to which these are all.
    fn events_after(&self, begin: Revision, prefix: &str, applied: Position) -> (Vec<KeptEvent>, Revision) {
        let first = self.kept.partition_point(|kept| kept.revision <= begin);
        let end = self.kept.len().min(first + limits::STATE_EVENTS_SEARCHED_MAX);
        let mut events = Vec::<KeptEvent>::new();
        let mut bytes = 0;
        let searched = self.kept.range(first..end);
        for kept in searched.filter(|kept| kept.event.key().starts_with(prefix)) {
            bytes += kept.bytes();
            if let Some(last) = events.last().filter(|_| bytes > limits::LIST_BYTES_MAX) {
                let revision = last.revision;
                return (events, revision);
            }
            events.push(kept.clone());
        }
        let is_complete = end == self.kept.len();
        let last = end
            .checked_sub(1)
            .filter(|_| !is_complete)
            .map(|last| self.kept[last].revision);
        (events, last.unwrap_or(after(applied)))
    }
}

/// The revision after all events up to this entry.
const fn after(entry: Position) -> Revision {
    Revision {
        index: entry.index.next(),
        number: 0,
        term: entry.term,
    }
}

/// The entry that `revision.term` belongs to. Number 0 means "before this index", so that is the previous entry.
fn entry_of(revision: Revision) -> Index {
    match revision.number {
        0 => revision.index.prev(),
        _ => revision.index,
    }
}

fn answer_without_events(replies: impl IntoIterator<Item = Reply>, applied: Position) {
    let revision = after(applied);
    for reply in replies {
        let events = Vec::new();
        reply.send(Ok(Answer::new(Watched::Events { events, revision })));
    }
}

#[cfg(test)]
mod tests;
