//! Tests of the limit on held locks: when it is reached, after a restart, and with another leader.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::time::Duration;

use super::super::*;
use super::{lock, send, try_lock, unlock, voter};
use crate::error::RequestError;
use crate::limits::HELD_LOCK_COST_BYTES;
use crate::lock::{Acquire, Command, HoldId, Outcome, Query, Request};
use crate::network::MemoryNetwork;
use crate::types::{AcquisitionId, FencingToken, Full, Info, NodeId, Owner, PartitionId, Resource};

const P: PartitionId = PartitionId(0);
/// The names in these tests have three bytes, the owners five.
const LOCK_BYTES: usize = HELD_LOCK_COST_BYTES + 3 + 5;
const LOCKS_MAX: usize = 10;

/// Three nodes, each with room for [`LOCKS_MAX`] locks.
struct Cluster {
    worlds: BTreeMap<NodeId, Env>,
    nodes: BTreeMap<NodeId, Node>,
    owner_locks_max: Option<u64>,
}

impl Cluster {
    async fn start(owner_locks_max: Option<u64>) -> Self {
        let network = MemoryNetwork::default();
        let ids = (1..=3).map(NodeId);
        let mut cluster = Self {
            worlds: ids.clone().map(|id| (id, Env::memory(&network).unwrap())).collect(),
            nodes: BTreeMap::new(),
            owner_locks_max,
        };
        for id in ids {
            cluster.run(id).await;
        }
        cluster
    }

    async fn run(&mut self, id: NodeId) {
        let config = NodeConfig {
            state_bytes_max: LOCKS_MAX * LOCK_BYTES,
            owner_locks_max: self.owner_locks_max,
            lock_waiters_max: NonZeroUsize::new(2).unwrap(),
            ..voter(id, 3)
        };
        let node = start(self.worlds[&id].clone(), config, FencingToken(1)).await.unwrap();
        self.nodes.insert(id, node);
    }

    async fn leader(&self) -> NodeId {
        let mut leader = *self.nodes.keys().next().unwrap();
        loop {
            let now = self.nodes[&leader].handle().wait_for_leader(P).await.unwrap();
            if now == leader {
                return leader;
            }
            // The leader may be a node that has stopped.
            leader = if self.nodes.contains_key(&now) {
                now
            } else {
                *self.nodes.keys().find(|id| **id != leader).unwrap()
            };
        }
    }

    async fn ask(&self, request: &Request) -> Result<Outcome, RequestError> {
        self.ask_for(request, Duration::MAX).await
    }

    async fn ask_for(&self, request: &Request, timeout: Duration) -> Result<Outcome, RequestError> {
        loop {
            let locks = LockHandle::new(self.nodes[&self.leader().await].handle());
            let (sender, answer) = tokio::sync::oneshot::channel();
            let reply = Box::new(move |answer| drop(sender.send(answer)));
            locks.submit(request.clone(), timeout, reply);
            match answer.await.unwrap() {
                Err(RequestError::NotLeader(_)) => {}
                answer => return answer,
            }
        }
    }

    async fn lock(&self, number: usize, owner: &str) -> Result<Outcome, RequestError> {
        self.ask(&Request::Command(Command::Lock(Acquire::new(
            resource(number),
            Owner::new(owner.as_bytes()).unwrap(),
            3_600_000,
            AcquisitionId::default(),
        ))))
        .await
    }

    async fn unlock(&self, number: usize, owner: &str) -> Result<Outcome, RequestError> {
        self.ask(&Request::Command(Command::Unlock {
            resource: resource(number),
            owner: Owner::new(owner.as_bytes()).unwrap(),
            hold: HoldId::Any,
        }))
        .await
    }

    /// Sends 900 requests of one owner at once, and returns how many locks are granted.
    async fn grants_at_once(&self) -> usize {
        let locks = LockHandle::new(self.nodes[&self.leader().await].handle());
        let (sender, mut answers) = tokio::sync::mpsc::unbounded_channel();
        for number in 0..900 {
            let request = Request::Command(Command::Lock(Acquire::new(
                resource(number),
                Owner::new(b"alice").unwrap(),
                3_600_000,
                AcquisitionId::default(),
            )));
            let sender = sender.clone();
            let reply = move |answer| sender.send(answer).unwrap();
            locks.submit(request, Duration::MAX, Box::new(reply));
        }
        let mut granted = 0;
        for _ in 0..900 {
            let answer = answers.recv().await.unwrap();
            assert!(
                is_locked(&answer) || matches!(answer, Err(RequestError::Full(_))),
                "{answer:?}"
            );
            granted += usize::from(is_locked(&answer));
        }
        granted
    }

    async fn close(self) {
        for node in self.nodes.into_values() {
            node.close().await;
        }
    }
}

fn resource(number: usize) -> Resource {
    Resource::new(&format!("{number:03}")).unwrap()
}

fn is_locked(answer: &Result<Outcome, RequestError>) -> bool {
    matches!(answer, Ok(Outcome::Locked { .. }))
}

#[tokio::test]
async fn a_node_at_its_limit_grants_nothing_new_and_does_everything_else() {
    let cluster = Cluster::start(None).await;
    for number in 0..LOCKS_MAX {
        let answer = cluster.lock(number, "alice").await;
        assert!(is_locked(&answer), "lock {number}: {answer:?}");
    }
    let full = Err(Full::Node((LOCKS_MAX * LOCK_BYTES) as u64).into());
    assert_eq!(cluster.lock(LOCKS_MAX, "alice").await, full);
    assert!(is_locked(&cluster.lock(3, "alice").await), "a holder asks again");
    assert!(matches!(cluster.lock(3, "bobby").await, Ok(Outcome::Busy(_))));
    let extend = Request::Command(Command::Extend {
        resource: resource(3),
        owner: Owner::new(b"alice").unwrap(),
        ttl_ms: 1000,
        hold: HoldId::Any,
        is_final: false,
    });
    assert!(matches!(cluster.ask(&extend).await, Ok(Outcome::Extended { .. })));
    let get = Request::Query(Query::Get { resource: resource(3) });
    assert!(matches!(cluster.ask(&get).await, Ok(Outcome::Got { .. })));
    assert_eq!(cluster.unlock(4, "alice").await, Ok(Outcome::Unlocked));
    assert!(
        is_locked(&cluster.lock(LOCKS_MAX, "bobby").await),
        "there is room again"
    );
    assert_eq!(cluster.lock(4, "alice").await, full);
    cluster.close().await;
}

#[tokio::test]
async fn a_limit_outlives_its_leader_and_a_restart() {
    let mut cluster = Cluster::start(None).await;
    for number in 0..LOCKS_MAX {
        let answer = cluster.lock(number, "alice").await;
        assert!(is_locked(&answer), "lock {number}: {answer:?}");
    }
    let full = Err(Full::Node((LOCKS_MAX * LOCK_BYTES) as u64).into());
    for _ in 0..3 {
        let leader = cluster.leader().await;
        cluster.nodes.remove(&leader).unwrap().stop().await;
        assert_eq!(cluster.lock(LOCKS_MAX, "bobby").await, full);
        cluster.run(leader).await;
        let status = cluster.nodes[&leader].handle().status();
        assert!(status.partitions[0].state_bytes <= status.state_bytes_max);
    }
    assert_eq!(cluster.unlock(0, "alice").await, Ok(Outcome::Unlocked));
    assert!(is_locked(&cluster.lock(LOCKS_MAX, "bobby").await));
    cluster.close().await;
}

#[tokio::test]
async fn many_requests_at_once_do_not_go_beyond_the_limit() {
    let cluster = Cluster::start(None).await;
    assert_eq!(cluster.grants_at_once().await, LOCKS_MAX);
    cluster.close().await;
}

#[tokio::test]
async fn an_owner_at_its_limit_does_not_hinder_others() {
    let mut cluster = Cluster::start(Some(2)).await;
    assert!(is_locked(&cluster.lock(0, "alice").await));
    assert!(is_locked(&cluster.lock(1, "alice").await));
    let full = Err(Full::Owner(2).into());
    assert_eq!(cluster.lock(2, "alice").await, full);
    assert!(is_locked(&cluster.lock(1, "alice").await));
    assert!(is_locked(&cluster.lock(2, "bobby").await));
    let leader = cluster.leader().await;
    cluster.nodes.remove(&leader).unwrap().stop().await;
    assert_eq!(cluster.lock(3, "alice").await, full);
    cluster.run(leader).await;
    assert_eq!(cluster.unlock(1, "alice").await, Ok(Outcome::Unlocked));
    assert!(is_locked(&cluster.lock(3, "alice").await));
    cluster.close().await;
}

#[tokio::test]
async fn many_requests_at_once_do_not_go_beyond_the_limit_of_an_owner() {
    let cluster = Cluster::start(Some(10)).await;
    assert_eq!(cluster.grants_at_once().await, 10);
    cluster.close().await;
}

#[tokio::test]
async fn a_full_line_takes_no_new_waiters() {
    let cluster = Cluster::start(None).await;
    assert!(is_locked(&cluster.lock(0, "alice").await));
    let wait = |owner: &str| {
        let owner = Owner::new(owner.as_bytes()).unwrap();
        Acquire::new(resource(0), owner, 60_000, AcquisitionId(1)).waiting()
    };
    for owner in ["bobby", "carol", "bobby"] {
        let outcome = cluster.ask_for(&wait(owner).into(), Duration::from_millis(50)).await;
        assert!(matches!(outcome, Ok(Outcome::Waiting { .. })), "{owner}: {outcome:?}");
    }
    let refused = cluster.ask_for(&wait("david").into(), Duration::from_secs(9)).await;
    assert_eq!(refused, Err(Full::Line(2).into()));
    cluster.close().await;
}

#[tokio::test]
async fn a_full_session_takes_no_new_locks() {
    use crate::limits::SESSION_LOCKS_MAX;
    let (node, locks) = super::start_one_of(1, FencingToken(1)).await;
    locks.node().wait_for_leader(P).await.unwrap();
    let mut acquisitions = (1..).map(AcquisitionId);
    let mut take = |name: &str, owner: &str| {
        let (name, owner) = (Resource::new(name).unwrap(), Owner::new(owner.as_bytes()).unwrap());
        locks.request(Acquire::new(name, owner, 600_000, acquisitions.next().unwrap()).into())
    };
    let session = ".session/0/s";
    take(session, "alice").await.unwrap();
    let all = (0..SESSION_LOCKS_MAX).map(|number| take(&number.to_string(), session));
    assert!(futures_util::future::join_all(all).await.iter().all(is_locked));
    assert_eq!(
        take("new", session).await,
        Err(Full::Session(SESSION_LOCKS_MAX as u64).into())
    );
    assert!(is_locked(&take("0", session).await) && is_locked(&take("new", "alice").await));
    // A request sees the end of the session, also if it is sent before the reply.
    let close = Command::Unlock {
        resource: Resource::new(session).unwrap(),
        owner: Owner::new(b"alice").unwrap(),
        hold: HoldId::Any,
    };
    assert!(is_locked(
        &tokio::join!(locks.request(Request::Command(close)), take("0", "bobby")).1
    ));
    node.stop().await;
}

/// Symptom: of requests that came at the same moment, any number could wait.
#[tokio::test]
async fn a_line_has_a_limit_also_for_requests_at_the_same_moment() {
    let config = NodeConfig {
        lock_waiters_max: NonZeroUsize::new(2).unwrap(),
        ..voter(NodeId(1), 1)
    };
    let world = Env::memory(&MemoryNetwork::default()).unwrap();
    let node = start(world, config, FencingToken(1)).await.unwrap();
    let locks = LockHandle::new(node.handle());
    locks.node().wait_for_leader(PartitionId(0)).await.unwrap();
    let sent: Vec<_> = (0..50)
        .map(|owner| send(&locks, lock(&format!("{owner}")), Duration::from_millis(300)))
        .collect();
    let mut counts = BTreeMap::<_, usize>::new();
    for outcome in sent {
        let kind = match outcome.await.unwrap() {
            Ok(Outcome::Locked { .. }) => "locked",
            Ok(Outcome::Waiting { .. }) => "waiting",
            Err(RequestError::Full(Full::Line(2))) => "full",
            other => panic!("{other:?}"),
        };
        *counts.entry(kind).or_default() += 1;
    }
    assert_eq!(counts, BTreeMap::from([("full", 47), ("locked", 1), ("waiting", 2)]));
    node.stop().await;
}

/// Symptom: a session exceeded its limit if its requests arrived together.
#[tokio::test]
async fn a_session_has_a_limit_also_for_requests_at_the_same_moment() {
    let config = NodeConfig {
        session_locks_max: 3,
        ..voter(NodeId(1), 1)
    };
    let world = Env::memory(&MemoryNetwork::default()).unwrap();
    let node = start(world, config, FencingToken(1)).await.unwrap();
    let locks = LockHandle::new(node.handle());
    locks.node().wait_for_leader(P).await.unwrap();
    let take = |resource, owner: &str| {
        let owner = Owner::new(owner.as_bytes()).unwrap();
        let wanted = Acquire::new(resource, owner, 60_000, AcquisitionId::default());
        send(&locks, wanted.into(), Duration::MAX)
    };
    let session = ".session/0/s";
    assert!(is_locked(
        &take(Resource::new(session).unwrap(), "alice").await.unwrap()
    ));

    // A repeated request needs no further room.
    let numbers = [0, 0, 1, 2, 3, 1, 4];
    let mut granted = Vec::new();
    for (number, sent) in numbers.map(|number| (number, take(resource(number), session))) {
        match sent.await.unwrap() {
            Ok(Outcome::Locked { .. }) => granted.push(number),
            other => assert_eq!(other, Err(Full::Session(3).into())),
        }
    }
    assert_eq!(granted, [0, 0, 1, 2, 1]);
    node.stop().await;
}

/// A node with little memory, on which [`SESSION`] and each other owner may have one lock.
async fn start_with_low_limits() -> (Node, LockHandle) {
    let config = NodeConfig {
        state_bytes_max: LOCKS_MAX * LOCK_BYTES,
        session_locks_max: 1,
        owner_locks_max: Some(1),
        ..voter(NodeId(1), 1)
    };
    let world = Env::memory(&MemoryNetwork::default()).unwrap();
    let node = start(world, config, FencingToken(1)).await.unwrap();
    let locks = LockHandle::new(node.handle());
    locks.node().wait_for_leader(P).await.unwrap();
    assert!(is_locked(&locks.request(with_info(SESSION, "admin", 0)).await));
    (node, locks)
}

const SESSION: &str = ".session/0/s";

fn with_info(name: &str, owner: &str, info_bytes: usize) -> Request {
    let (name, owner) = (Resource::new(name).unwrap(), Owner::new(owner.as_bytes()).unwrap());
    Request::from(Acquire {
        info: Info::new(&"x".repeat(info_bytes)).unwrap(),
        ..Acquire::new(name, owner, 60_000, AcquisitionId::default())
    })
}

/// Symptom: no limit applied to a request that came right after an unlock, because the lock still looked busy.
#[tokio::test]
async fn the_limits_apply_to_a_lock_that_is_being_released() {
    let (node, locks) = start_with_low_limits().await;
    for (name, owner) in [("a", "alice"), ("b", SESSION)] {
        assert!(is_locked(&locks.request(with_info(name, owner, 0)).await));
    }
    let memory = Full::Node((LOCKS_MAX * LOCK_BYTES) as u64);
    for (owner, info_bytes, full) in [
        ("alice", 0, Full::Owner(1)),
        (SESSION, 0, Full::Session(1)),
        ("carol", 4096, memory),
        ("bobby", 4096, memory),
    ] {
        assert!(is_locked(&locks.request(try_lock("bobby")).await));
        let sent = [unlock("bobby"), with_info("name", owner, info_bytes)];
        let [unlocked, refused] = sent.map(|request| send(&locks, request, Duration::MAX));
        assert_eq!(unlocked.await.unwrap(), Ok(Outcome::Unlocked));
        assert_eq!(refused.await.unwrap(), Err(full.into()), "{owner}");
    }
    node.stop().await;
}

/// Symptom: a full session could not replace the information of its own lock.
#[tokio::test]
async fn a_repetition_with_longer_information_is_not_a_further_lock() {
    let (node, locks) = start_with_low_limits().await;
    for (name, owner) in [("a", "alice"), ("b", SESSION)] {
        for info_bytes in [0, 5] {
            assert!(
                is_locked(&locks.request(with_info(name, owner, info_bytes)).await),
                "{owner}"
            );
        }
    }
    // Only a session stores the new information, so others need no memory for it.
    let sent = [0, 4096].map(|info_bytes| send(&locks, with_info("a", "alice", info_bytes), Duration::MAX));
    for outcome in sent {
        assert!(is_locked(&outcome.await.unwrap()));
    }
    let full = Full::Node((LOCKS_MAX * LOCK_BYTES) as u64);
    assert_eq!(locks.request(with_info("b", SESSION, 4096)).await, Err(full.into()));
    node.stop().await;
}
