//! Leases of etcd and waiting calls of REST whose requests are delayed or lost.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use kapu::client::ClientError;
use kapu::client::proxy::{Proxy, ProxyPermits};
use kapu::clock::Clock as _;
use kapu::lock::{Bookmark, Outcome};
use kapu::types::{ClusterId, FencingToken, Full, Identity, Info, LeaseId, Permits, Revision};
use tokio::sync::{Semaphore, oneshot};
use tokio_util::sync::CancellationToken;

use super::*;

fn proxy_of(client: Client, partitions: u32) -> Proxy {
    proxy_with(CancellationToken::new(), 0, client, partitions)
}

fn proxy_with(stop: CancellationToken, tasks_running: usize, client: Client, partitions: u32) -> Proxy {
    let permits = ProxyPermits::default();
    permits.tasks.forget_permits(tasks_running);
    Proxy::new(client, partitions, Identity::default(), permits, stop)
}

/// Also returns what `run` has logged.
fn with_log<T>(run: impl FnOnce() -> T) -> (T, String) {
    let log = tempfile::NamedTempFile::new().unwrap();
    let logger = tracing_subscriber::fmt().with_writer(log.reopen().unwrap()).finish();
    let result = tracing::subscriber::with_default(logger, run);
    (result, std::fs::read_to_string(log).unwrap())
}

struct Setup {
    executor: Executor,
    cluster: Cluster,
    proxy: Proxy,
    lease: LeaseId,
    stop: CancellationToken,
}

impl Setup {
    /// Takes the lock `a` for a new lease, after some lost attempts. Returns one of them.
    fn with_lost_attempt() -> (Self, FencingToken, Request) {
        let (mut executor, cluster, client) = setup();
        let stop = CancellationToken::new();
        let proxy = proxy_with(stop.clone(), 0, client, 1);
        let own = proxy.clone();
        let lease = executor
            .block_on(async move { own.create_lease(600_000, |_| true).await })
            .unwrap();
        cluster.lock().faults.request_lost = 100;
        let (world, healed) = (executor.world.clone(), cluster.clone());
        let heal = async move {
            world.sleep(ms(100)).await;
            healed.lock().faults.request_lost = 0;
        };
        kapu::env::Spawn::spawn(&executor.world, "heal", Box::pin(heal));
        let mut setup = Self {
            executor,
            cluster,
            proxy,
            lease,
            stop,
        };
        let token = setup.lock();
        let (_, lost) = setup.cluster.lock().attempts.pop().unwrap();
        (setup, token, lost)
    }

    fn lock(&mut self) -> FencingToken {
        let (proxy, lease) = (self.proxy.clone(), self.lease);
        let lock = async move { proxy.lock(lease, Resource::new("a").unwrap(), Info::default()).await };
        self.executor.block_on(lock).unwrap().unwrap()
    }

    fn unlock(&mut self, token: FencingToken) {
        let (proxy, lease) = (self.proxy.clone(), self.lease);
        let unlock = async move { proxy.unlock(lease, Resource::new("a").unwrap(), token).await };
        assert!(self.executor.block_on(unlock).unwrap());
    }

    fn token_after_a_minute(mut self) -> Option<FencingToken> {
        self.executor.run_for(ms(60_000));
        self.cluster.holder("a").map(|(_, token)| token)
    }
}

/// Symptom: the lease took the lock again after its `Unlock`, and kept it as long as its program ran.
#[test]
fn a_hold_of_a_delayed_request_is_freed() {
    let (mut setup, token, lost) = Setup::with_lost_attempt();
    setup.unlock(token);
    setup.cluster.apply(&lost);
    assert!(setup.cluster.holder("a").is_some());
    assert_eq!(setup.token_after_a_minute(), None);
}

/// Symptom: the `Unlock` of a foreign hold was a success without an effect, unless that hold was the first of its lock.
#[test]
fn an_unlock_notices_each_foreign_hold_of_a_semaphore() {
    let (mut executor, cluster, client) = setup();
    let take = |name, by| {
        let wanted = Acquire::new(
            Resource::new(name).unwrap(),
            owner(by),
            60_000,
            AcquisitionId::default(),
        );
        let permits = Permits(2);
        match cluster.apply(&Acquire { permits, ..wanted }.into()) {
            Outcome::Locked { fencing_token, .. } => fencing_token,
            other => panic!("{other:?}"),
        }
    };
    let tokens = [take("a", "first"), take("a", "second"), take("ab", "third")];
    let proxy = proxy_of(client, 1);
    let have_ended = executor.block_on(async move {
        join_all(tokens.map(|token| proxy.unlock(LeaseId(1), Resource::new("a").unwrap(), token))).await
    });
    assert_eq!(have_ended, [Ok(false), Ok(false), Ok(true)]);
}

#[test]
fn the_hold_of_the_call_stays() {
    let (setup, token, lost) = Setup::with_lost_attempt();
    setup.cluster.apply(&lost);
    assert_eq!(setup.token_after_a_minute(), Some(token));
}

#[test]
fn the_hold_of_the_call_stays_if_its_node_stops() {
    let (setup, token, _) = Setup::with_lost_attempt();
    setup.executor.world.drop_tasks("undo a late request");
    assert_eq!(setup.token_after_a_minute(), Some(token));
}

#[test]
fn a_node_warns_if_it_stops_before_a_lost_request_has_expired() {
    for (stops, unlocks) in [(false, false), (true, false), (true, true)] {
        let (mut setup, token, _) = Setup::with_lost_attempt();
        if unlocks {
            setup.unlock(token);
        }
        if stops {
            setup.stop.cancel();
        }
        let (held, said) = with_log(|| setup.token_after_a_minute());
        assert_eq!(held, (!unlocks).then_some(token));
        assert_eq!(said.matches("force-release").count(), usize::from(stops), "{said}");
    }
}

#[test]
fn a_node_warns_once_if_it_may_not_look_for_a_late_request_and_tries_again() {
    let (mut setup, token, lost) = Setup::with_lost_attempt();
    setup.unlock(token);
    setup.cluster.apply(&lost);
    // The first check fails for another reason.
    setup.cluster.lock().leaders.fill(None);
    setup.executor.run_for(ms(30_000));
    setup.cluster.lock().leaders.fill(Some(0));
    setup.cluster.lock().faults.forbidden = true;
    let ((), said) = with_log(|| setup.executor.run_for(ms(60_000)));
    assert_eq!(said.matches("lacks a permission").count(), 1, "{said}");
    assert!(setup.cluster.holder("a").is_some());
    setup.cluster.lock().faults.forbidden = false;
    assert_eq!(setup.token_after_a_minute(), None);
}

#[test]
fn a_hold_of_a_delayed_request_stays_if_a_later_call_has_returned_it() {
    let (mut setup, token, lost) = Setup::with_lost_attempt();
    setup.unlock(token);
    setup.cluster.apply(&lost);
    let later = setup.lock();
    assert_eq!(setup.token_after_a_minute(), Some(later));
}

/// Symptom: with slow disks, grants failed and left unused leases, because each attempt had only a part of the time.
#[test]
fn a_slow_grant_needs_one_attempt() {
    let (mut executor, cluster, client) = setup();
    let proxy = proxy_of(client, 1);
    let grant = || {
        let proxy = proxy.clone();
        async move { proxy.create_lease(600_000, |_| true).await }
    };
    // The client finds the cluster and its leader.
    executor.block_on(grant()).unwrap();
    cluster.lock().attempts.clear();
    cluster.lock().finds_leader = true;
    cluster.lock().latency = ms(3_000);
    executor.block_on(grant()).unwrap();
    assert_eq!(cluster.lock().attempts.len(), 1);
}

async fn lease_with_many_locks(proxy: &Proxy) -> LeaseId {
    let lease = proxy.create_lease(600_000, |home| home.0 == 0).await.unwrap();
    for number in 0..100 {
        let resource = Resource::new(&format!("{lease}/{number}")).unwrap();
        proxy.lock(lease, resource, Info::default()).await.unwrap().unwrap();
    }
    lease
}

/// Symptom: `LeaseTimeToLive` waited for one partition after the other.
#[test]
fn the_sessions_of_a_lease_are_read_at_the_same_time() {
    let mut executor = Executor::new();
    let (world, cluster) = (executor.world.clone(), Cluster::new(&executor.world, 32, 1));
    let proxy = proxy_of(client(&world, &cluster, 1), 32);
    executor.block_on(async move {
        let lease = lease_with_many_locks(&proxy).await;
        let (began, round_trip) = (world.now(), cluster.lock().latency * 2);
        assert!(proxy.time_to_live(lease).await.unwrap().unwrap().expires_in_ms > 0);
        assert_eq!(world.now() - began, round_trip * 4);
    });
}

/// In half round trips.
const AFTER_FIRST_READ: u32 = 3;

/// Cancels the revocation of a lease with locks in all of its partitions after some time. Returns the share of the
/// holds that remain, in percent.
fn percent_held_after_cancelled_revocation(tasks_running: usize, half_round_trips: u32) -> usize {
    let mut executor = Executor::new();
    let (world, cluster) = (executor.world.clone(), Cluster::new(&executor.world, 4, 1));
    let proxy = proxy_with(CancellationToken::new(), tasks_running, client(&world, &cluster, 1), 4);
    executor.block_on(async move {
        let lease = lease_with_many_locks(&proxy).await;
        let (held, latency) = (cluster.held(), cluster.lock().latency);
        tokio::select! {
            biased;
            revoked = proxy.revoke(lease) => assert!(revoked.unwrap()),
            () = world.sleep(latency * half_round_trips) => {}
        }
        world.sleep(ms(1_000)).await;
        (100 * cluster.held()).div_ceil(held)
    })
}

/// Symptom: a client ended during its `LeaseRevoke`, and some of its locks stayed held for the whole ttl.
#[test]
fn a_revocation_continues_after_its_first_read() {
    assert_eq!(percent_held_after_cancelled_revocation(0, 1), 100);
    for time in AFTER_FIRST_READ..16 {
        assert_eq!(percent_held_after_cancelled_revocation(0, time), 0, "{time}");
    }
}

#[test]
fn a_revocation_at_a_crowded_node_works_but_ends_with_its_call() {
    let limit = kapu::limits::PROXY_TASKS_REVOCATIONS_UNTIL;
    assert_eq!(percent_held_after_cancelled_revocation(limit - 1, AFTER_FIRST_READ), 0);
    assert_eq!(percent_held_after_cancelled_revocation(limit, AFTER_FIRST_READ), 100);
    assert_eq!(percent_held_after_cancelled_revocation(limit, 100), 0);
}

/// Leases with sessions in partitions that have no leader.
struct Stuck {
    cluster: Cluster,
    world: World,
    proxy: Proxy,
    leases: Vec<LeaseId>,
}

impl Stuck {
    const LEASES: usize = 3;
    /// Of each lease.
    const SESSIONS: usize = 7;
    /// For the requests of cancelled revocations.
    const PERMITS: usize = 8;

    async fn new(world: World) -> Self {
        let partitions = u32::try_from(1 + Self::SESSIONS).unwrap();
        let cluster = Cluster::new(&world, 1 + Self::SESSIONS, 1);
        let permits = ProxyPermits {
            cancelled_revocation_requests: Semaphore::new(Self::PERMITS).into(),
            ..ProxyPermits::default()
        };
        let (client, stop) = (client(&world, &cluster, 1), CancellationToken::new());
        let proxy = Proxy::new(client, partitions, Identity::default(), permits, stop);
        let mut leases = Vec::new();
        for _ in 0..Self::LEASES {
            leases.push(lease_with_many_locks(&proxy).await);
        }
        cluster.lock().leaders[1..].fill(None);
        Self {
            cluster,
            world,
            proxy,
            leases,
        }
    }

    /// The number of sessions that revocations try to close in the next second.
    async fn tried_sessions(&self) -> usize {
        self.cluster.lock().attempts.clear();
        self.world.sleep(ms(1_000)).await;
        let session = |(_, request): &(String, Request)| match request {
            Request::Command(Command::Unlock { resource, .. }) => Some(resource.clone()),
            _ => None,
        };
        BTreeSet::from_iter(self.cluster.lock().attempts.iter().filter_map(session)).len()
    }

    /// Revokes all leases, and cancels the calls after a second. Returns [`Self::tried_sessions`] of that second.
    async fn revoke_and_cancel(&self) -> usize {
        tokio::select! {
            biased;
            revoked = join_all(self.leases.iter().map(|lease| self.proxy.revoke(*lease))) => panic!("{revoked:?}"),
            tried = self.tried_sessions() => tried,
        }
    }
}

/// Symptom: in a burst, the last revocations sent one request at a time, and never reached their healthy partitions.
#[test]
fn only_cancelled_revocations_share_a_limit_of_the_node() {
    let mut executor = Executor::new();
    let world = executor.world.clone();
    executor.block_on(async move {
        let stuck = Stuck::new(world).await;
        assert_eq!(stuck.revoke_and_cancel().await, Stuck::LEASES * Stuck::SESSIONS);
        // Symptom: a partly revoked lease seemed to be alive.
        let lease = stuck.proxy.time_to_live(stuck.leases[0]).await.unwrap().unwrap();
        assert_eq!(lease.expires_in_ms, 0);
        // The limit of a connection is not enough: a client can cancel its revocations, connect again, and start more.
        assert_eq!(stuck.tried_sessions().await, Stuck::LEASES + Stuck::PERMITS);
    });
}

#[test]
fn only_a_cancelled_revocation_that_fails_is_logged() {
    let mut executor = Executor::new();
    let world = executor.world.clone();
    let revoke = async move {
        let stuck = Stuck::new(world).await;
        stuck.revoke_and_cancel().await;
        stuck.proxy.revoke(stuck.leases[0]).await.unwrap_err();
        stuck.world.sleep(ms(60_000)).await;
        stuck.leases
    };
    let (leases, log) = with_log(|| executor.block_on(revoke));
    assert_eq!(log.matches("etcdctl lease revoke").count(), Stuck::LEASES, "{log}");
    assert!(leases.iter().all(|lease| log.contains(&lease.to_string())), "{log}");
}

const SESSION: &str = ".session/0/s";

/// A call that has just begun to wait for the lock `a`, and its result.
fn waiting_call(owner: &str) -> (Executor, Cluster, oneshot::Receiver<Result<(), ClientError>>) {
    let (mut executor, cluster, client) = setup();
    let acquire = |name: &str, owner: &str| {
        let (name, owner) = (Resource::new(name).unwrap(), Owner::new(owner.as_bytes()).unwrap());
        Acquire::new(name, owner, 600_000, AcquisitionId(1))
    };
    for name in ["a", SESSION] {
        cluster.apply(&acquire(name, "holder").into());
    }
    let (proxy, wanted, (sender, result)) = (proxy_of(client, 1), acquire("a", owner), oneshot::channel());
    let call = async move {
        let _ = sender.send(proxy.wait_for_turn(&wanted, ms(600_000)).await);
    };
    kapu::env::Spawn::spawn(&executor.world, "call", Box::pin(call));
    executor.run_for(ms(100));
    (executor, cluster, result)
}

/// Symptom: the error came after the place had ended. And when the node reached the leader again, it took the client
/// out of the line, although that now waited at another node.
#[test]
fn a_call_at_a_node_that_is_cut_off_fails_in_time_and_keeps_its_place() {
    let (mut executor, cluster, mut result) = waiting_call("waiter");
    cluster.lock().faults.request_lost = 100;
    executor.run_for(ms(kapu::limits::KEPT_PLACE_TTL_MS_MAX - 1_000));
    assert!(result.try_recv().unwrap().unwrap_err().is_retryable());
    cluster.lock().attempts.clear();
    executor.run_for(ms(60_000));
    assert_eq!(cluster.lock().attempts, []);
}

/// Symptom: the node took its own stall for a time without a leader, and ended the call.
#[test]
fn a_call_goes_on_after_its_node_was_frozen() {
    let (mut executor, cluster, mut result) = waiting_call("waiter");
    cluster.lock().faults.reply_lost = 100;
    executor.run_for(ms(4_000));
    cluster.lock().faults.reply_lost = 0;
    executor.world.freeze(ms(8_000));
    executor.run_for(ms(5_000));
    cluster.force_unlock("a");
    executor.run_for(ms(100));
    result.try_recv().unwrap().unwrap();
}

/// Symptom: after an outage of half a minute, the session got a lock that no caller knew of.
#[test]
fn a_failed_call_of_a_session_gives_up_its_place() {
    // After a long outage, the pause between two attempts is a minute.
    for (outage, time_to_leave) in [(15_000, 60_000), (300_000, 75_000)] {
        let (mut executor, cluster, mut result) = waiting_call(SESSION);
        cluster.lock().faults.request_lost = 100;
        executor.run_for(ms(outage));
        result.try_recv().unwrap().unwrap_err();
        cluster.lock().faults.request_lost = 0;
        executor.run_for(ms(time_to_leave));
        cluster.force_unlock("a");
        assert_eq!(cluster.holder("a"), None, "after an outage of {outage} ms");
    }
}

#[test]
fn after_lost_events_an_observer_reports_the_latest_holder_and_waits_for_room() {
    let (mut executor, cluster, client) = setup();
    let (world, proxy) = (executor.world.clone(), proxy_of(client, 1));
    executor.block_on(async move {
        let mut holders = proxy.holders(Resource::new("a").unwrap());
        cluster.apply(&try_lock("a", "first", 60_000));
        assert_eq!(holders.next().await.unwrap().owner, owner("first"));

        for by in ["skipped", "latest"] {
            cluster.force_unlock("a");
            cluster.apply(&try_lock("a", by, 60_000));
        }
        let next = Bookmark {
            cluster: ClusterId(5),
            revision: Revision::default(),
        };
        let replies = [Ok(Outcome::Compacted { next }), Err(Full::Watchers(1).into())];
        cluster.lock().watch_replies = replies.into();
        assert_eq!(holders.next().await.unwrap().owner, owner("latest"));

        tokio::select! {
            biased;
            result = holders.next() => panic!("{result:?}"),
            () = world.sleep(ms(3_000)) => assert!(cluster.lock().watch_replies.is_empty()),
        }
    });
}

/// Symptom: a lost attempt of `LeaseGrant` arrived after the end of the lease, and brought it back without its locks.
#[test]
fn a_lease_with_a_given_id_is_granted_only_after_its_lost_attempts_have_expired() {
    let (mut executor, cluster, client) = setup();
    let (timeout, started) = (ms(10_000), executor.world.now());
    let proxy = proxy_of(client.with_timeout(timeout), 1);
    cluster.lock().faults.request_lost = 100;
    let world = executor.world.clone();
    let heal = async move {
        world.sleep(ms(100)).await;
        cluster.lock().faults.request_lost = 0;
    };
    kapu::env::Spawn::spawn(&executor.world, "heal", Box::pin(heal));
    let lease = executor.block_on(async move {
        assert_eq!(proxy.create_lease_with_id(LeaseId(7), 5_000).await, Ok(true));
        proxy.time_to_live(LeaseId(7)).await
    });
    assert!(executor.world.now() > started + timeout);
    assert!(lease.unwrap().unwrap().expires_in_ms > 4_000);
}

/// Symptom: while `LeaseGrant` waited for its lost attempt, another client revoked the lease. It came back.
#[test]
fn a_lease_that_ends_during_its_grant_does_not_come_back() {
    for is_created_again in [false, true] {
        let (mut executor, cluster, client) = setup();
        let (proxy, world, id) = (
            proxy_of(client.with_timeout(ms(10_000)), 1),
            executor.world.clone(),
            LeaseId(7),
        );
        cluster.lock().faults.request_lost = 100;
        executor.block_on(async move {
            let other_client = async {
                world.sleep(ms(100)).await;
                cluster.lock().faults.request_lost = 0;
                world.sleep(ms(5_000)).await;
                assert_eq!(proxy.revoke(id).await, Ok(true));
                if is_created_again {
                    assert_eq!(proxy.create_lease_with_id(id, 60_000).await, Ok(true));
                }
            };
            let (granted, ()) = futures_util::future::join(proxy.create_lease_with_id(id, 60_000), other_client).await;
            assert!(!granted.unwrap_err().is_definite());
            let lease = proxy.time_to_live(id).await.unwrap();
            assert_eq!(lease.is_some(), is_created_again);
            assert!(
                lease.is_none_or(|lease| lease.expires_in_ms < 57_000),
                "the other lease was renewed"
            );
        });
    }
}
