//! Tests of the events that are kept, and of their watchers.

use std::sync::mpsc::{Receiver, channel};

use super::*;
use crate::error::PartitionError;
use crate::types::{Index, Term};

#[derive(Debug)]
struct Touched(&'static str);

impl StateEvent for Touched {
    fn key(&self) -> &str {
        self.0
    }

    fn bytes(&self) -> usize {
        self.0.len()
    }
}

fn touched(keys: &[&'static str]) -> Vec<Arc<dyn StateEvent>> {
    keys.iter().map(|key| Arc::new(Touched(key)) as _).collect()
}

const fn revision(index: u64, number: u32) -> Revision {
    Revision {
        index: Index(index),
        number,
        term: Term(1),
    }
}

const fn at(index: u64) -> Position {
    Position {
        index: Index(index),
        term: Term(1),
    }
}

type Answers = Receiver<Result<Answer, PartitionError>>;

/// Watches for keys with `prefix` after a revision, if the last applied entry is `applied`.
fn ask(watches: &mut Watches, prefix: &str, after: Option<Revision>, applied: u64) -> Answers {
    let (sender, answers) = channel();
    // Some tests do not keep the receiver.
    let reply = Reply::new(move |answer| drop(sender.send(answer))).until(Duration::from_secs(9));
    let prefix = prefix.to_owned();
    watches.ask(WatchRequest { prefix, after }, reply, at(applied));
    answers
}

/// The keys and the revision of an answer; `None` if it is `Compacted`.
fn answer(answers: &Answers) -> Option<(Vec<String>, Revision)> {
    match answers.try_recv().unwrap().unwrap().open().unwrap() {
        Watched::Events { events, revision } => Some((
            events.iter().map(|kept| kept.event.key().to_owned()).collect(),
            revision,
        )),
        Watched::Compacted(_) => None,
    }
}

fn keys(keys: &[&str]) -> Vec<String> {
    keys.iter().copied().map(String::from).collect()
}

#[test]
fn a_watcher_gets_each_event_with_its_prefix_once() {
    let mut watches = Watches::new(at(4));
    let now = answer(&ask(&mut watches, "a", None, 4)).unwrap();
    assert_eq!(now, (Vec::new(), revision(5, 0)));
    let waits = ask(&mut watches, "a", Some(now.1), 4);
    watches.add(at(5), None, touched(&["b"]));
    assert!(waits.try_recv().is_err());
    watches.add(at(6), None, touched(&["a1", "b", "a2"]));
    assert_eq!(answer(&waits), Some((keys(&["a1", "a2"]), revision(7, 0))));
    watches.add(at(7), None, touched(&["a3"]));
    assert_eq!(
        answer(&ask(&mut watches, "a", Some(revision(6, 1)), 8)),
        Some((keys(&["a2", "a3"]), revision(9, 0)))
    );
    assert!(ask(&mut watches, "a", Some(revision(9, 0)), 8).try_recv().is_err());
}

#[test]
fn forgotten_and_future_revisions_are_compacted() {
    let cost = Touched("a").bytes() + limits::STATE_EVENT_COST_BYTES;
    let mut watches = Watches::new(at(4));
    let node = StateBytes::new(4 * cost);
    let mut others = node.share();
    others.set(2 * cost - 1);
    watches.limit(&node, cost, 9);
    let compacted = |watches: &mut Watches, after| answer(&ask(watches, "", Some(after), 6)).is_none();
    assert!(compacted(&mut watches, revision(4, 1)), "it began after entry 4");
    watches.add(at(5), None, touched(&["a", "a", "a"]));
    assert!(compacted(&mut watches, revision(5, 0)));
    assert!(!compacted(&mut watches, revision(5, 1)), "the oldest event was dropped");
    assert!(
        compacted(&mut watches, revision(7, 1)),
        "no event has this revision yet"
    );
    watches.restart(at(9));
    assert!(answer(&ask(&mut watches, "", Some(revision(9, 1)), 9)).is_none());
}

/// Symptom: after all nodes were restored from a backup, a watcher missed the first events.
#[test]
fn a_revision_of_another_history_is_compacted() {
    let mut watches = Watches::new(at(4));
    let later = Position { term: Term(3), ..at(6) };
    watches.applied(at(5));
    watches.applied(later);
    let mut ask = |revision| {
        let (sender, answers) = channel();
        let reply = Reply::new(move |answer| drop(sender.send(answer))).until(Duration::from_secs(9));
        let (prefix, after) = (String::new(), Some(revision));
        watches.ask(WatchRequest { prefix, after }, reply, later);
        answers.try_recv().is_err()
    };
    let term = Term(3);
    assert!(ask(revision(5, 0)) && ask(revision(6, 0)) && ask(Revision { term, ..revision(7, 0) }));
    assert!(!ask(revision(7, 0)) && !ask(Revision { term, ..revision(6, 0) }));
}

/// Symptom: a watcher of a quiet partition got `Compacted` from a restarted node that had all its events.
#[test]
fn the_oldest_revision_stays_known_if_a_new_term_begins_right_after_it() {
    let mut watches = Watches::new(at(4));
    let [opening, grant] = [at(5), at(6)].map(|entry| Position { term: Term(3), ..entry });
    watches.applied(opening);
    watches.applied(grant);
    watches.add(grant, None, touched(&["a"]));
    let answer = answer(&ask(&mut watches, "a", Some(revision(5, 0)), 6));
    assert_eq!(answer.map(|(keys, _)| keys), Some(keys(&["a"])));
}

#[test]
fn events_are_kept_from_the_first_watcher_to_a_while_after_the_last() {
    let [now, soon, late] = [1, 2, 3].map(Duration::from_secs);
    let mut watches = Watches::new(Position::default());
    assert!(!watches.marks_entries(now));
    watches.mark_until(late);
    assert!(watches.marks_entries(soon) && !watches.marks_entries(late));
    watches.lead(late);
    assert!(!watches.marks_entries(now), "no batch was marked");
    watches.applied(at(5));
    watches.add(at(5), None, Vec::new());
    watches.lead(late);
    assert!(watches.marks_entries(soon), "the last leader marked its batches");
    let _waits = ask(&mut watches, "a", Some(revision(6, 0)), 5);
    assert!(watches.marks_entries(late), "a watcher waits");
}

#[test]
fn a_batch_without_events_leaves_a_gap() {
    let mut watches = Watches::new(at(4));
    watches.add(at(5), None, touched(&["a"]));
    let waits = ask(&mut watches, "a", Some(revision(6, 0)), 5);
    watches.forget(at(6));
    watches.add(at(7), None, touched(&["a"]));
    assert_eq!(answer(&waits), None);
    assert_eq!(answer(&ask(&mut watches, "a", Some(revision(6, 0)), 7)), None);
    assert!(answer(&ask(&mut watches, "a", Some(revision(7, 0)), 7)).is_some());
}

#[test]
fn a_long_answer_ends_at_an_event_and_continues_there() {
    let mut watches = Watches::new(at(0));
    let all = 3 * limits::LIST_BYTES_MAX / limits::STATE_EVENT_COST_BYTES;
    watches.add(at(1), None, touched(&vec!["key"; all]));
    let (mut after, mut count, mut answers) = (revision(1, 0), 0, 0);
    while count < all {
        let (events, next) = answer(&ask(&mut watches, "", Some(after), 1)).unwrap();
        (after, count, answers) = (next, count + events.len(), answers + 1);
    }
    assert_eq!((after, count), (revision(2, 0), all));
    assert!(answers > 3);
}

/// Symptom: after a change of leader, thousands of quiet watchers blocked the new one for seconds.
#[test]
fn a_long_search_ends_early_and_continues() {
    let mut watches = Watches::new(at(0));
    let all = limits::STATE_EVENTS_SEARCHED_MAX + 2;
    watches.add(at(1), None, touched(&vec!["busy"; all]));
    watches.add(at(2), None, touched(&["quiet"]));
    let (events, next) = answer(&ask(&mut watches, "quiet", Some(revision(1, 0)), 2)).unwrap();
    assert_eq!((events.len(), next.index), (0, Index(1)));
    let (events, next) = answer(&ask(&mut watches, "quiet", Some(next), 2)).unwrap();
    assert_eq!((events.len(), next), (1, revision(3, 0)));
}

#[test]
fn a_watcher_ends_with_its_deadline_or_with_the_leadership() {
    let mut watches = Watches::new(at(4));
    let waits = ask(&mut watches, "a", Some(revision(5, 0)), 4);
    watches.expire(Duration::from_secs(8), at(6));
    assert!(waits.try_recv().is_err());
    watches.expire(Duration::from_secs(9), at(6));
    assert_eq!(answer(&waits), Some((Vec::new(), revision(7, 0))));
    let waits = ask(&mut watches, "a", Some(revision(7, 0)), 6);
    watches.lose_leadership(at(9));
    assert_eq!(answer(&waits), Some((Vec::new(), revision(10, 0))));
}

#[test]
fn watchers_over_the_limit_are_refused() {
    let mut watches = Watches::new(at(4));
    watches.limit(&StateBytes::new(10_000), 0, 3);
    let mut waits = || ask(&mut watches, "a", Some(revision(5, 0)), 4);
    let all: Vec<_> = (0..3).map(|_| waits()).collect();
    assert!(matches!(
        waits().try_recv(),
        Ok(Err(PartitionError::Full(Full::Watchers(3))))
    ));
    assert!(all.iter().all(|answers| answers.try_recv().is_err()));
    watches.add(at(5), None, touched(&["a"]));
    assert!(all.iter().all(|answers| answer(answers).is_some()));
    assert!(ask(&mut watches, "a", Some(revision(6, 0)), 5).try_recv().is_err());
}

/// Symptom: the watcher of a quiet lock in a busy partition got `Compacted`, and lost events that the node still had.
#[test]
fn the_revision_of_a_watcher_without_room_advances_before_it_is_forgotten() {
    let mut watches = Watches::new(at(0));
    watches.limit(&StateBytes::new(100 * limits::STATE_EVENT_COST_BYTES), 0, 0);
    let (mut bookmark, mut advances) = (revision(1, 0), 0);
    for index in 1..=1_000 {
        watches.add(at(index), None, touched(&["busy"]));
        match ask(&mut watches, "quiet", Some(bookmark), index).try_recv().unwrap() {
            Ok(answer) => {
                let Watched::Events { revision, .. } = answer.open().unwrap() else {
                    panic!("the revision is forgotten after entry {index}");
                };
                (bookmark, advances) = (revision, advances + 1);
            }
            Err(error) => assert_eq!(error, Full::Watchers(0).into()),
        }
    }
    assert!(advances < 100, "only a refusal makes a watcher pause: {advances}");
}

#[test]
fn an_event_reaches_exactly_the_watchers_of_its_prefixes() {
    let prefixes = ["", "a", "a/", "a/b", "a/bc", "a/bé", "a/bée", "a/c", "b", "á"];
    for key in ["a/b", "a/béc", "a/bée", "a", "á", "z", "a0"] {
        let mut watches = Watches::new(at(4));
        let mut waits = |prefix: &str| ask(&mut watches, prefix, Some(revision(5, 0)), 4);
        let answers = prefixes.map(|prefix| (prefix, waits(prefix), waits(prefix)));
        watches.add(at(5), None, touched(&[key]));
        for (prefix, one, two) in answers {
            let is_answered = [one.try_recv().is_ok(), two.try_recv().is_ok()];
            assert_eq!(is_answered, [key.starts_with(prefix); 2], "{prefix:?} of {key:?}");
        }
    }
}

/// Symptom: after a restart of all nodes, watchers lost events that had been kept. The new leader took it that nobody
/// had watched before.
#[test]
fn a_leader_that_does_not_know_whether_somebody_watched_marks_its_entries() {
    let (now, until) = (Duration::from_secs(1), Duration::from_secs(2));
    let leads = |mut watches: Watches| {
        watches.lead(until);
        watches.marks_entries(now)
    };
    assert!(leads(Watches::new(at(4))));
    assert!(
        !leads(Watches::new(Position::default())),
        "a new partition has no watchers"
    );
    let mut watches = Watches::new(at(4));
    watches.forget(at(5));
    assert!(!leads(watches), "the last leader had none");
    let mut watches = Watches::new(Position::default());
    watches.restart(at(9));
    assert!(leads(watches), "a snapshot does not tell");
}
