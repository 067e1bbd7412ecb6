//! Renews the locks of a client together: one request for all locks with the same leader.
//!
//! One task for each client sends the requests. When a lock is due, it also renews those with the same leader. After
//! that, all are due at the same time. So a client with thousands of locks sends a few requests a second, and the log
//! gets as few entries.
//!
//! A partition or a node that does not reply must not end the leases of other locks. If the reply about all locks of a
//! leader takes long, the task also sends one request for each partition, and repeats it until the leases end. A late
//! reply still counts: while disks are slow, there may be no other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::select_all;
use futures_util::stream::FuturesUnordered;
use tokio::sync::Notify;

use super::client::{Answer, Client, lock};
use super::guard::Held;
use crate::clock::{BoxFuture, SUSPEND_CHECK, millis};
use crate::limits;
use crate::lock::{Command, Outcome, Request};
use crate::types::Identity;

/// The limits of [`patience`].
const PATIENCE_MIN: Duration = Duration::from_millis(50);
const PATIENCE_MAX: Duration = Duration::from_secs(2);
/// A group is renewed as soon as its first lock is due within this part of the lease.
const EARLY_DIVISOR: u32 = 12;
/// The pause before a request for one partition or one lock is repeated: this part of the lease, within this limit.
const PAUSE_DIVISOR: u32 = 20;
const PAUSE_MAX: Duration = Duration::from_millis(50);
/// How often to check whether a late reply has renewed the locks.
const LATE_REPLY_CHECK: Duration = Duration::from_millis(50);

/// How long to wait for the reply about all locks of a leader, before requests for each partition follow.
fn patience(ttl: Duration, left: Duration) -> Duration {
    (ttl / 6).min(left / 3).clamp(PATIENCE_MIN, PATIENCE_MAX)
}

/// The locks of a client that are renewed.
#[derive(Default)]
pub struct Renewals {
    state: Mutex<State>,
    /// The task must look at the state: a lock is due earlier than all others, or none is left.
    changed: Notify,
}

#[derive(Default)]
struct State {
    locks: BTreeMap<u64, Arc<Held>>,
    /// The number of the newest lock.
    last: u64,
    /// When the task checks which locks are due.
    next: Duration,
    /// Points to something while the task exists. It ends when no lock is left. After a panic, the next lock starts it
    /// again.
    task: Weak<()>,
}

impl Renewals {
    /// Renews a lock from now on, and starts the task unless it exists. Returns the number for [`Renewals::remove`].
    pub fn add(&self, held: &Arc<Held>) -> u64 {
        let mut state = lock(&self.state);
        state.last += 1;
        let number = state.last;
        state.locks.insert(number, Arc::clone(held));
        if state.task.strong_count() > 0 {
            if held.renew_at() < state.next {
                state.next = held.renew_at();
                self.changed.notify_one();
            }
            return number;
        }
        let exists = Arc::new(());
        state.task = Arc::downgrade(&exists);
        state.next = Duration::ZERO;
        drop(state);
        let client = held.client.clone();
        let spawn = Arc::clone(&client.env().spawn);
        let task = Task {
            client,
            in_progress: BTreeSet::new(),
            by_partition: BTreeSet::new(),
            requests: FuturesUnordered::new(),
            _exists: exists,
        };
        spawn.spawn("client renewal", Box::pin(task.run()));
        number
    }

    /// Removes a lock that is not renewed any more.
    pub fn remove(&self, number: u64) {
        let mut state = lock(&self.state);
        state.locks.remove(&number);
        if state.locks.is_empty() {
            self.changed.notify_one();
        }
    }

    /// When to check which locks are due. `None` if no lock is left: the caller must end, and [`Renewals::add`]
    /// starts a new task.
    fn next_check(&self) -> Option<Duration> {
        let mut state = lock(&self.state);
        if state.locks.is_empty() {
            state.task = Weak::new();
            return None;
        }
        Some(state.next)
    }

    /// Makes the next check happen at `at` or earlier.
    fn check_by(&self, at: Duration) {
        let mut state = lock(&self.state);
        state.next = state.next.min(at);
    }

    /// Returns the held locks, and forgets the lost ones. The caller must set the next check.
    fn start_check(&self) -> Vec<Numbered> {
        let mut state = lock(&self.state);
        state.next = Duration::MAX;
        state.locks.retain(|_, held| !held.expires_in().is_zero());
        let numbered = |(number, held): (&u64, &Arc<Held>)| (*number, Arc::clone(held));
        state.locks.iter().map(numbered).collect()
    }
}

type Numbered = (u64, Arc<Held>);

/// Locks that are renewed together.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Group {
    /// The locks with this ttl whose leader has this address, or whose leader the client does not know.
    Leader(Duration, Option<String>),
    /// The locks with this ttl in this partition, after an attempt for all locks of its leader has failed. `None` if
    /// the client does not know the number of partitions: the locks of all.
    Partition(Duration, Option<usize>),
    /// A lock with a lease of its own.
    Alone(u64),
}

/// The end of a request.
#[derive(Default)]
struct Done {
    locks: Vec<Numbered>,
    /// The locks that are not renewed.
    failed: Vec<u64>,
    /// The reply has not arrived yet. It may still renew the locks.
    late: Option<BoxFuture<'static, Self>>,
}

/// The task of a client that renews its locks.
struct Task {
    client: Client,
    /// The locks in `requests`.
    in_progress: BTreeSet<u64>,
    /// The locks whose last renewal has failed.
    by_partition: BTreeSet<u64>,
    requests: FuturesUnordered<BoxFuture<'static, Done>>,
    _exists: Arc<()>,
}

impl Task {
    async fn run(mut self) {
        let client = self.client.clone();
        while let Some(next) = client.renewals().next_check() {
            let left = next.saturating_sub(client.now());
            if left.is_zero() {
                self.send_due();
                continue;
            }
            tokio::select! {
                biased;
                Some(done) = self.requests.next() => self.finish(done),
                () = client.renewals().changed.notified() => {}
                () = client.env().clock.sleep(left.min(SUSPEND_CHECK)) => {}
            }
        }
    }

    /// Sends a request for each group with a lock that is due, or soon will be: then one check is enough for many
    /// groups.
    fn send_due(&mut self) {
        let (renewals, now) = (self.client.renewals(), self.client.now());
        let all = renewals.start_check();
        let is_held = |number: &u64| all.binary_search_by_key(number, |(number, _)| *number).is_ok();
        self.by_partition.retain(is_held);
        let mut groups = BTreeMap::<Group, Vec<Numbered>>::new();
        for (number, held) in all {
            if !self.in_progress.contains(&number) {
                groups
                    .entry(self.group(number, &held))
                    .or_default()
                    .push((number, held));
            }
        }
        for (group, locks) in groups {
            let due = locks.iter().map(|(_, held)| held.renew_at()).min();
            let due = due.expect("a group has a lock");
            if due > now + locks[0].1.grant.ttl / EARLY_DIVISOR {
                renewals.check_by(due);
                continue;
            }
            self.in_progress.extend(locks.iter().map(|(number, _)| number));
            for locks in split(locks) {
                self.requests.push(Box::pin(renew(group.clone(), locks)));
            }
        }
    }

    fn group(&self, number: u64, held: &Held) -> Group {
        let (ttl, resource) = (held.grant.ttl, &held.grant.resource);
        if held.is_in_at_least() {
            return Group::Alone(number);
        }
        match self.by_partition.contains(&number) {
            true => Group::Partition(ttl, self.client.partition_of(resource)),
            false => Group::Leader(ttl, self.client.leader_of(resource)),
        }
    }

    fn finish(&mut self, done: Done) {
        for (number, held) in done.locks {
            self.in_progress.remove(&number);
            self.by_partition.remove(&number);
            self.client.renewals().check_by(held.renew_at());
        }
        self.by_partition.extend(done.failed);
        self.requests.extend(done.late);
    }
}

/// Splits the locks into parts that each fit into one request. Each partition of a request costs an entry in a log, so
/// those of one partition stay together.
fn split(mut locks: Vec<Numbered>) -> Vec<Vec<Numbered>> {
    locks.sort_by_cached_key(|(_, held)| held.client.partition_of(&held.grant.resource));
    let (mut parts, mut bytes) = (vec![Vec::new()], 0);
    for numbered in locks {
        let size = limits::kept_alive_bytes(numbered.1.grant.resource.as_str());
        bytes += size;
        if bytes > limits::KEPT_ALIVE_BYTES_MAX {
            parts.push(Vec::new());
            bytes = size;
        }
        parts.last_mut().expect("it begins with one").push(numbered);
    }
    parts
}

/// Renews `locks` with one request.
async fn renew(group: Group, locks: Vec<Numbered>) -> Done {
    let held = &locks[0].1;
    let (client, ttl) = (held.client.clone(), held.grant.ttl);
    let left = locks
        .iter()
        .map(|(_, held)| held.expires_in())
        .min()
        .unwrap_or_default();
    let failed = match group {
        Group::Leader(..) => return renew_at_leader(locks, left).await,
        Group::Partition(..) => {
            let request = keep_alive(&locks);
            tokio::select! {
                biased;
                answer = client.perform(&request, left) => {
                    if let Err(error) = &answer {
                        locks.iter().for_each(|(_, held)| held.renewal_failed(error));
                    }
                    apply(&locks, answer.ok())
                }
                () = renewed(&locks) => Vec::new(),
                // The program has released a lock, and another attempt would prolong it. The next request is without
                // it.
                _ = select_all(locks.iter().map(|(_, held)| Box::pin(held.ended()))) => numbers(&locks),
            }
        }
        Group::Alone(number) => tokio::select! {
            biased;
            () = held.ended() => Vec::new(),
            result = held.extend(left) => result.err().map(|_| number).into_iter().collect(),
        },
    };
    if !failed.is_empty() {
        client.env().clock.sleep((ttl / PAUSE_DIVISOR).min(PAUSE_MAX)).await;
    }
    Done {
        locks,
        failed,
        late: None,
    }
}

/// Makes one attempt, which has as much time as is left of the leases. But if there is no reply soon, others may
/// follow.
async fn renew_at_leader(locks: Vec<Numbered>, left: Duration) -> Done {
    let (client, ttl) = (locks[0].1.client.clone(), locks[0].1.grant.ttl);
    let timer = client.env().clock.sleep(patience(ttl, left));
    let request = keep_alive(&locks);
    let mut answer: BoxFuture<'static, _> = Box::pin(async move { client.try_once(&request, left).await });
    tokio::select! {
        biased;
        answer = &mut answer => Done {
            failed: apply(&locks, answer),
            locks,
            late: None,
        },
        () = timer => {
            let late_locks = locks.clone();
            let late = async move {
                apply(&late_locks, answer.await);
                Done::default()
            };
            Done {
                failed: numbers(&locks),
                locks,
                late: Some(Box::pin(late)),
            }
        }
    }
}

fn numbers(locks: &[Numbered]) -> Vec<u64> {
    locks.iter().map(|(number, _)| *number).collect()
}

/// Completes when an earlier request, whose reply was late, has renewed all these locks.
async fn renewed(locks: &[Numbered]) {
    let due = locks.iter().map(|(_, held)| held.renew_at()).max();
    while locks.iter().any(|(_, held)| Some(held.renew_at()) <= due) {
        locks[0].1.client.env().clock.sleep(LATE_REPLY_CHECK).await;
    }
}

fn keep_alive(locks: &[Numbered]) -> Request {
    let hold = |(_, held): &Numbered| (held.grant.resource.clone(), held.grant.fencing_token);
    Request::Command(Command::KeepAlive {
        holds: locks.iter().map(hold).collect(),
        ttl_ms: millis(locks[0].1.grant.ttl),
        by: Identity::default(),
    })
}

/// Applies the answer to a keep-alive for `locks`. Returns those that it did not renew.
fn apply(locks: &[Numbered], answer: Option<Answer>) -> Vec<u64> {
    let (sent, outcome) = answer.map(|answer| (answer.sent, answer.outcome)).unzip();
    let (Some(sent), Some(Outcome::KeptAlive { lost, wanted, failed })) = (sent, outcome) else {
        return numbers(locks);
    };
    let (lost, failed): (BTreeSet<_>, BTreeSet<_>) = (lost.into_iter().collect(), failed.into_iter().collect());
    let wanted: BTreeMap<_, _> = wanted.into_iter().collect();
    for (place, (_, held)) in locks.iter().enumerate() {
        if lost.contains(&place) {
            held.lose();
        } else if !failed.contains(&place) {
            let waiters = wanted.get(&place).copied().unwrap_or_default();
            held.extended(sent, millis(held.grant.ttl), waiters);
        }
    }
    let failed = failed.into_iter().filter_map(|place| locks.get(place));
    failed.map(|(number, _)| *number).collect()
}
