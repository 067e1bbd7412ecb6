//! Tests that compare the log with a simple model: vectors of entries with linear search.

use proptest::prelude::*;

use super::*;
use crate::raft::{Config, HardState, Raft};
use crate::types::NodeId;

/// A disk that contains all completed writes.
#[derive(Clone, Default)]
struct Shelf(std::sync::Arc<std::sync::Mutex<Vec<Entry>>>);

impl Shelf {
    fn write(&self, entries: &[Entry]) {
        let mut shelf = self.0.lock().unwrap();
        for entry in entries {
            shelf.retain(|kept| kept.index < entry.index);
            shelf.push(entry.clone());
        }
    }
}

impl EntryReader for Shelf {
    fn read(&self, first: Index, last: Index, bytes_max: usize) -> Vec<Entry> {
        let mut bytes = 0;
        let shelf = self.0.lock().unwrap();
        let wanted = shelf.iter().filter(|entry| (first..=last).contains(&entry.index));
        wanted
            .take_while(|entry| {
                let fits = bytes == 0 || bytes + entry.payload.len() <= bytes_max;
                bytes += entry.payload.len();
                fits
            })
            .cloned()
            .collect()
    }
}

fn entry(index: u64, term: u64, payload: Vec<u8>) -> Entry {
    Entry {
        index: Index(index),
        term: Term(term),
        payload: payload.into(),
    }
}

fn position(index: u64, term: u64) -> Position {
    Position {
        index: Index(index),
        term: Term(term),
    }
}

#[derive(Clone, Debug)]
enum Step {
    /// A leader of this term sends entries after this share of the log.
    Splice {
        keep: usize,
        term_step: u64,
        count: usize,
    },
    /// The oldest write completes.
    Persist,
    Commit(usize),
    Apply,
    Compact(usize),
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (0..6usize, 0..2u64, 1..5usize)
            .prop_map(|(keep, term_step, count)| Step::Splice { keep, term_step, count }),
        4 => Just(Step::Persist),
        2 => (0..6usize).prop_map(Step::Commit),
        2 => Just(Step::Apply),
        1 => (0..6usize).prop_map(Step::Compact),
        1 => Just(Step::Restart),
    ]
}

/// The log and its model, which receive the same operations.
struct Pair {
    log: Log,
    shelf: Shelf,
    model: Vec<Entry>,
    writes: VecDeque<(PersistId, Vec<Entry>)>,
    next_write: u64,
    term: u64,
}

impl Pair {
    fn new() -> Self {
        let shelf = Shelf::default();
        let log = Log::new(DurableLog::default(), Index(0), Arc::default(), Box::new(shelf.clone()));
        Self {
            log,
            shelf,
            model: Vec::new(),
            writes: VecDeque::new(),
            next_write: 1,
            term: 1,
        }
    }

    fn run(&mut self, step: &Step) {
        match *step {
            Step::Splice { keep, term_step, count } => self.splice(keep, term_step, count),
            Step::Persist => self.persist(),
            Step::Commit(back) => drop(
                self.log
                    .commit_to(Index(self.log.last().index.0.saturating_sub(back as u64))),
            ),
            Step::Apply => {
                for entry in self.log.take_unapplied() {
                    assert_eq!(entry, self.model[usize::try_from(entry.index.0).unwrap() - 1]);
                }
            }
            Step::Compact(back) => {
                let through = Index(self.log.applied().0.saturating_sub(back as u64));
                if through > self.log.base().index {
                    self.log.compact(through);
                }
            }
            Step::Restart => self.restart(),
        }
        self.compare();
    }

    fn splice(&mut self, keep: usize, term_step: u64, count: usize) {
        self.term += term_step;
        let floor = usize::try_from(self.log.commit().0).unwrap();
        let prev = self.model.len().saturating_sub(keep).max(floor);
        // The content depends only on the position, because each term has one leader.
        let size = if self.term.is_multiple_of(3) { 300_000 } else { 10 };
        let new = (0..count)
            .map(|i| entry((prev + i + 1) as u64, self.term, vec![7; size]))
            .collect::<Vec<_>>();
        let agree = |entry: &Entry| self.model.get(usize::try_from(entry.index.0).unwrap() - 1) == Some(entry);
        let expected_news = !new.iter().all(agree);
        if expected_news {
            let first = new.iter().position(|entry| !agree(entry)).unwrap();
            self.model.truncate(prev + first);
            self.model.extend(new[first..].iter().cloned());
        }
        assert_eq!(self.log.splice(new), expected_news);
        if self.log.has_unwritten() {
            let id = PersistId(self.next_write);
            self.next_write += 1;
            self.writes.push_back((id, self.log.take_unwritten(id)));
        }
    }

    fn persist(&mut self) {
        if let Some((id, entries)) = self.writes.pop_front() {
            self.shelf.write(&entries);
            self.log.persisted(id);
        }
    }

    /// Restarts: entries that were not durable are lost, and the others are read from the disk.
    fn restart(&mut self) {
        self.writes.clear();
        let durable = self.shelf.0.lock().unwrap().clone();
        let base = self.log.base();
        let mut runs: Vec<Position> = Vec::new();
        for entry in durable.iter().filter(|entry| entry.index > base.index) {
            if runs.last().is_none_or(|run| run.term != entry.term) {
                runs.push(Position {
                    index: entry.index,
                    term: entry.term,
                });
            }
        }
        let last = durable
            .last()
            .map_or(base, |entry| Position {
                index: entry.index,
                term: entry.term,
            })
            .max(base);
        let found = DurableLog {
            base,
            last,
            term_runs: runs,
            replaced: false,
        };
        self.log = Log::new(found, self.log.applied(), Arc::default(), Box::new(self.shelf.clone()));
        self.model = durable;
        self.term += 1;
    }

    fn compare(&self) {
        let base = self.log.base();
        let last = self.model.last().map_or(base, |entry| Position {
            index: entry.index,
            term: entry.term,
        });
        assert_eq!(self.log.last(), last);
        for entry in self.model.iter().filter(|entry| entry.index >= base.index) {
            assert_eq!(self.log.term_at(entry.index), Some(entry.term));
        }
        assert_eq!(self.log.term_at(last.index.next()), None);
        let shelf = self.shelf.0.lock().unwrap();
        let durable = &self.model[..usize::try_from(self.log.durable().0).unwrap()];
        assert!(
            durable.iter().all(|entry| shelf.contains(entry)),
            "what counts as durable is on the shelf"
        );
        self.compare_meeting_points(base);
    }

    fn compare_meeting_points(&self, base: Position) {
        for bound in [position(2, 1), position(5, 2), position(9, 3), position(40, 4)] {
            let fits =
                |entry: &&Entry| entry.index <= bound.index && entry.term <= bound.term && entry.index > base.index;
            let model = self.model.iter().rfind(fits);
            let model = model.map_or(base, |entry| Position {
                index: entry.index,
                term: entry.term,
            });
            assert_eq!(self.log.meeting_point(bound), model, "below {bound:?}");
        }
    }
}

proptest! {
    #[test]
    fn log_behaves_like_a_plain_vector(steps in prop::collection::vec(step(), 1..60)) {
        let mut pair = Pair::new();
        for step in &steps {
            pair.run(step);
        }
    }
}

fn written(log: &mut Log, id: u64) -> Vec<Entry> {
    log.take_unwritten(PersistId(id))
}

#[test]
fn late_completion_for_a_truncated_suffix_counts_for_nothing() {
    let mut log = Log::new(
        DurableLog::default(),
        Index(0),
        Arc::default(),
        Box::new(Shelf::default()),
    );
    log.splice(vec![entry(1, 1, vec![]), entry(2, 1, vec![]), entry(3, 1, vec![])]);
    assert_eq!(written(&mut log, 1).len(), 3);
    log.splice(vec![entry(2, 2, vec![]), entry(3, 2, vec![])]);
    assert_eq!(written(&mut log, 2).len(), 2);
    log.persisted(PersistId(1));
    assert_eq!(log.durable(), Index(1), "entries 2 and 3 of term 1 are overwritten");
    log.persisted(PersistId(2));
    assert_eq!(log.durable(), Index(3));
}

#[test]
fn matching_suffix_is_never_truncated() {
    let mut log = Log::new(
        DurableLog::default(),
        Index(0),
        Arc::default(),
        Box::new(Shelf::default()),
    );
    log.splice(vec![entry(1, 1, vec![]), entry(2, 1, vec![]), entry(3, 1, vec![])]);
    assert!(
        !log.splice(vec![entry(1, 1, vec![])]),
        "a delayed append brings nothing new"
    );
    assert_eq!(log.last(), position(3, 1));
}

#[test]
#[should_panic(expected = "is committed")]
fn committed_entry_is_never_truncated() {
    let mut log = Log::new(
        DurableLog::default(),
        Index(0),
        Arc::default(),
        Box::new(Shelf::default()),
    );
    log.splice(vec![entry(1, 1, vec![]), entry(2, 1, vec![])]);
    log.commit_to(Index(1));
    log.truncate(Index(1));
}

#[test]
fn tail_stays_within_its_limit_once_applied() {
    let shelf = Shelf::default();
    let mut log = Log::new(DurableLog::default(), Index(0), Arc::default(), Box::new(shelf.clone()));
    for index in 1..=40 {
        log.splice(vec![entry(index, 1, vec![1; 256 * 1024])]);
        shelf.write(&written(&mut log, index));
        log.persisted(PersistId(index));
        log.commit_to(Index(index));
        while !log.take_unapplied().is_empty() {}
    }
    assert!(log.tail_bytes <= limits::LOG_TAIL_BYTES_MAX);
    assert_eq!(log.entries(Index(1), 1).len(), 1, "older entries are read back");
}

/// Three replicas whose writes complete at once. Node 1 leads. Their tests are here because they look at the tail.
struct Group {
    replicas: Vec<(Raft, Shelf)>,
    /// This node receives nothing.
    silent: Option<NodeId>,
}

impl Group {
    fn new() -> Self {
        let replica = |id| {
            let config = Config {
                id: NodeId(id),
                heartbeat_ticks: 1,
                election_ticks: 5,
                terms_skipped_max: 0,
            };
            let members = Membership::of_voters((1..=3).map(|node| (NodeId(node), format!("node-{node}:1"))));
            let (hard_state, log, shelf) = (HardState::default(), DurableLog::default(), Shelf::default());
            let (reader, rng) = (Box::new(shelf.clone()), crate::env::rng(id, "raft"));
            (
                Raft::new(config, hard_state, log, Index(0), members, reader, rng),
                shelf,
            )
        };
        let replicas = (1..=3).map(replica).collect();
        let mut group = Self { replicas, silent: None };
        while !group.replicas[0].0.may_serve() {
            group.heartbeat();
        }
        group
    }

    /// Commits `count` entries.
    fn commit(&mut self, count: usize) {
        for _ in 0..count {
            self.replicas[0].0.propose(vec!["entry".into()]).unwrap();
            self.settle();
        }
    }

    fn heartbeat(&mut self) {
        self.replicas[0].0.tick();
        self.settle();
    }

    fn settle(&mut self) {
        let work = |(raft, shelf): &mut (Raft, Shelf)| {
            let ready = Some(raft.ready()).filter(|ready| !ready.is_empty())?;
            if let Some(write) = ready.persist {
                shelf.write(&write.entries);
                raft.persisted(write.id);
            }
            for fetch in ready.fetch {
                let entries = shelf.read(fetch.first, fetch.last, limits::APPEND_BYTES_MAX);
                raft.fetched::<()>(fetch, Ok(entries)).unwrap();
            }
            Some(ready.send)
        };
        while let Some(messages) = self.replicas.iter_mut().find_map(work) {
            for message in messages.into_iter().filter(|message| Some(message.to) != self.silent) {
                self.replicas[message.to.0 as usize - 1].0.step(message);
            }
        }
    }

    /// The number of entries that each replica has in memory.
    fn in_memory(&self) -> Vec<usize> {
        self.replicas.iter().map(|(raft, _)| raft.log().tail.len()).collect()
    }
}

/// Symptom: half of the memory of a busy node was old entries that no peer needed.
#[test]
fn entries_that_all_replicas_have_leave_the_memory() {
    let mut group = Group::new();
    group.commit(100);
    group.heartbeat();
    // The followers apply the last entry only after this heartbeat.
    assert_eq!(group.in_memory(), [0, 1, 1]);
}

/// Symptom: after a change of leader, a node that returned needed seconds to catch up.
/// Cause: only the old leader had kept the entries for it, and the new one read each of them from a slow disk.
#[test]
fn all_replicas_keep_entries_in_memory_for_a_follower_that_is_down() {
    let mut group = Group::new();
    group.heartbeat();
    group.silent = Some(NodeId(3));
    group.commit(100);
    (0..20).for_each(|_| group.heartbeat());
    assert_eq!(group.in_memory()[..2], [100, 100]);
    group.silent = None;
    (0..5).for_each(|_| group.heartbeat());
    assert_eq!(group.in_memory(), [0, 0, 0]);
}
