//! Locks that are shared, taken together, kept for a given time, or taken again by the same program.

use std::collections::BTreeSet;
use std::sync::Arc;

use kapu::client::{ClientError, LockGuard};
use kapu::clock::Clock;
use kapu::env::Spawn;
use kapu::limits;
use kapu::lock::Outcome;
use kapu::types::FencingToken;

use super::cluster::Health;
use super::*;

fn acquire(executor: &mut Executor, lock: kapu::client::LockBuilder) -> Option<LockGuard> {
    executor.block_on(lock.acquire_or_none()).unwrap()
}

/// Symptom: `let _guard = lock.acquire().await?;` continued without the lock, because a busy lock was `Ok(None)`.
#[test]
fn a_busy_lock_is_an_error_of_each_kind_of_acquire() {
    let (mut executor, cluster, client) = setup();
    let _held = executor.block_on(client.lock("b").acquire()).unwrap();
    let (reentrant, several) = (client.lock("b").reentrant(), client.lock_all(["a", "b"]));
    for error in [
        executor.block_on(client.lock("b").acquire()).unwrap_err(),
        executor.block_on(async move { reentrant.acquire().await }).unwrap_err(),
        executor.block_on(several.acquire()).unwrap_err(),
    ] {
        assert!(error.is_definite() && !error.is_retryable());
        assert!(matches!(error, ClientError::Busy { resource, .. } if resource == "b"));
    }
    assert_eq!(cluster.holder("a"), None);
}

#[test]
fn readers_share_a_lock_and_exclude_writers() {
    let (mut executor, _, client) = setup();
    let readers = [(); 3].map(|()| acquire(&mut executor, client.lock("a").shared()).unwrap());
    assert_eq!(readers.each_ref().map(LockGuard::slot), [0, 1, 2]);
    assert!(acquire(&mut executor, client.lock("a")).is_none());
    for reader in readers {
        assert!(executor.block_on(reader.release()).unwrap());
    }
    let writer = acquire(&mut executor, client.lock("a"));
    assert!(acquire(&mut executor, client.lock("a").shared()).is_none());
    drop(writer);
}

#[test]
fn a_semaphore_has_as_many_holders_as_permits() {
    let (mut executor, _, client) = setup();
    let semaphore = || client.lock("workers").permits(2);
    let first = acquire(&mut executor, semaphore()).unwrap();
    let second = acquire(&mut executor, semaphore()).unwrap();
    assert!(acquire(&mut executor, semaphore()).is_none());
    executor.block_on(first.release()).unwrap();
    assert_eq!(
        acquire(&mut executor, semaphore()).unwrap().slot(),
        0,
        "it is free again"
    );
    drop(second);
    // Symptom: a program computed a limit of zero, and one worker ran all the same.
    for permits in [0, 5000] {
        let refused = executor.block_on(client.lock("workers").permits(permits).acquire_or_none());
        assert!(matches!(refused, Err(ClientError::InvalidInput(_))), "{refused:?}");
    }
}

#[test]
fn several_locks_are_taken_all_or_none() {
    let (mut executor, cluster, client) = setup();
    cluster.apply(&try_lock("b", "other", 5000));
    let both = || client.lock_all(["b", "a", "b"]);
    assert!(executor.block_on(both().acquire_or_none()).unwrap().is_none());
    assert_eq!(cluster.holder("a"), None, "it is released again");
    let waits = both().each(|lock| lock.wait(ms(20_000)));
    let guards = executor.block_on(waits.acquire()).unwrap();
    let names: Vec<_> = guards.guards().iter().map(|guard| guard.resource().as_str()).collect();
    assert_eq!(names, ["b", "a"]);
    assert!(guards.is_held());
    cluster.force_unlock("a");
    executor.run_for(ms(10_010));
    assert!(!guards.is_held(), "one of them is lost");
    assert!(!executor.block_on(guards.release()).unwrap());
    assert_eq!(cluster.held(), 0);
}

#[test]
fn programs_that_name_the_same_locks_in_another_order_do_not_block_each_other() {
    let (mut executor, cluster, client) = setup();
    let (done, all) = std::sync::mpsc::channel();
    for number in 0..6 {
        let (client, done, world) = (client.clone(), done.clone(), executor.world.clone());
        let names = if number % 2 == 0 { ["a", "b"] } else { ["b", "a"] };
        let work = async move {
            for _ in 0..5 {
                let locks = client.lock_all(names).each(|lock| lock.wait(ms(60_000)));
                let guards = locks.acquire().await.unwrap();
                world.sleep(ms(10)).await;
                guards.release().await.unwrap();
                done.send(()).unwrap();
            }
        };
        executor.world.spawn("program", Box::pin(work));
    }
    executor.run_for(ms(2000));
    assert_eq!(all.try_iter().count(), 30);
    assert_eq!(cluster.held(), 0);
}

#[test]
fn a_short_job_keeps_its_lock_for_the_least_time() {
    let (mut executor, cluster, client) = setup();
    let job = || client.lock("nightly").ttl(ms(3000)).at_least(ms(60_000));
    let guard = acquire(&mut executor, job()).unwrap();
    assert!(executor.block_on(guard.release()).unwrap());
    executor.run_for(ms(50_000));
    assert!(acquire(&mut executor, job()).is_none());
    executor.run_for(ms(10_100));
    // A program that is killed neither renews nor releases it.
    executor.world.drop_tasks("client renewal");
    std::mem::forget(acquire(&mut executor, job()).unwrap());
    executor.run_for(ms(50_000));
    assert!(cluster.holder("nightly").is_some());
    executor.run_for(ms(10_100));
    assert!(cluster.holder("nightly").is_none());
}

#[test]
fn a_job_that_hangs_loses_its_lock_after_the_most_time() {
    let (mut executor, cluster, client) = setup();
    let guard = acquire(&mut executor, client.lock("a").ttl(ms(3000)).at_most(ms(20_000))).unwrap();
    executor.run_for(ms(19_900));
    assert!(guard.is_held());
    executor.run_for(ms(200));
    assert!(!guard.is_held());
    executor.run_for(ms(3000));
    assert_eq!(cluster.holder("a"), None, "nobody renews it");
}

#[test]
fn one_program_may_take_a_reentrant_lock_again() {
    let (mut executor, cluster, client) = setup();
    let lock = client.lock("a").reentrant();
    let again = lock.clone();
    let first = executor.block_on(async move { lock.acquire().await }).unwrap();
    let inner = again.clone();
    let second = executor.block_on(async move { inner.acquire().await }).unwrap();
    assert_eq!(first.fencing_token(), second.fencing_token());
    drop(first);
    executor.run_for(ms(100));
    assert!(cluster.holder("a").is_some());
    drop(second);
    executor.run_for(ms(100));
    assert_eq!(cluster.holder("a"), None);
    // Symptom: right after its release, the program was told that another one has the lock.
    let third = executor.block_on(async move {
        drop(again.acquire_or_none().await.unwrap());
        again.acquire_or_none().await.unwrap()
    });
    assert!(third.is_some_and(|guard| guard.is_held()));
}

/// Symptom: each task began its wait only after the task before it had given up.
#[test]
fn the_tasks_of_a_reentrant_lock_wait_at_the_same_time() {
    let (mut executor, cluster, client) = setup();
    cluster.apply(&try_lock("a", "other", 60_000));
    let lock = client.lock("a").wait(ms(1000)).reentrant();
    let all = async move { futures_util::future::join_all((0..5).map(|_| lock.acquire_or_none())).await };
    assert!(executor.block_on(all).iter().all(|result| matches!(result, Ok(None))));
    assert!(executor.world.now() < ms(1200), "{:?}", executor.world.now());
}

#[test]
fn a_holder_learns_who_waits_and_that_renewals_fail() {
    let (mut executor, cluster, client) = setup();
    let guard = Arc::new(acquire(&mut executor, client.lock("a").ttl(ms(9000))).unwrap());
    let waits = client.lock("a").wait(ms(60_000));
    executor
        .world
        .spawn("waiter", Box::pin(async move { drop(waits.acquire_or_none().await) }));
    executor.run_for(ms(3100));
    assert_eq!((guard.waiters(), guard.is_late()), (1, false));
    cluster.lock().health = vec![Health::Down; 3];
    executor.run_for(ms(8000));
    assert!(guard.is_late() && guard.is_held());
    executor.run_for(ms(1000));
    assert!(!guard.is_late() && !guard.is_held());
}

#[test]
fn a_client_renews_all_its_locks_with_few_requests() {
    let (mut executor, cluster, client) = setup();
    let guards: Vec<_> = (0..1000)
        .map(|number| acquire(&mut executor, client.lock(&format!("lock-{number}")).ttl(ms(9000))).unwrap())
        .collect();
    cluster.force_unlock("lock-7");
    executor.run_for(ms(60_000));
    let held = guards.iter().filter(|guard| guard.is_held()).count();
    assert_eq!((held, guards[7].is_held()), (999, false));
    let renewals = cluster.renewals();
    assert!(renewals.len() < 100, "{} requests", renewals.len());
    // Symptom: each part had one lock too many, nodes refused it, and the client renewed all locks one by one.
    for (_, request) in &cluster.lock().attempts {
        if let Request::Command(Command::KeepAlive { holds, .. }) = request {
            let size = |(name, _): &(Resource, _)| limits::KEPT_ALIVE_COST_BYTES + name.as_str().len();
            assert!(holds.iter().map(size).sum::<usize>() <= limits::KEPT_ALIVE_BYTES_MAX);
        }
    }
    drop(guards);
    executor.run_for(ms(100));
    assert_eq!(cluster.held(), 0);
}

#[test]
fn locks_of_several_partitions_are_renewed_together() {
    let mut executor = Executor::new();
    let cluster = Cluster::new(&executor.world, 4, 1);
    let client = client(&executor.world, &cluster, 1);
    let guards: Vec<_> = (0..40)
        .map(|number| acquire(&mut executor, client.lock(&format!("lock-{number}")).ttl(ms(3000))).unwrap())
        .collect();
    executor.run_for(ms(30_000));
    assert!(guards.iter().all(LockGuard::is_held));
    assert!(cluster.renewals().len() < 60, "{}", cluster.renewals().len());
}

/// Each partition of a request costs an entry in a log.
#[test]
fn locks_of_one_partition_are_renewed_together() {
    const PARTITIONS: u32 = 16;
    let mut executor = Executor::new();
    let cluster = Cluster::new(&executor.world, PARTITIONS as usize, 1);
    // The client learns the number of partitions when it is sent to another node.
    cluster.lock().leaders[0] = Some(1);
    let client = client(&executor.world, &cluster, 1);
    let guards: Vec<_> = (0..1000)
        .map(|number| acquire(&mut executor, client.lock(&format!("lock-{number}")).ttl(ms(9000))).unwrap())
        .collect();
    executor.run_for(ms(9000));
    let (mut requests, mut entries) = (0, 0);
    for (_, request) in &cluster.lock().attempts {
        if let Request::Command(Command::KeepAlive { holds, .. }) = request {
            let partitions: BTreeSet<_> = holds.iter().map(|(name, _)| name.partition(PARTITIONS)).collect();
            (requests, entries) = (requests + 1, entries + partitions.len());
        }
    }
    assert!(
        requests > 3 && entries < 8 * requests,
        "{requests} requests with {entries} entries"
    );
    drop(guards);
}

/// Symptom: the client renewed all locks of one leader in turn, and waited for those of a partition without a leader.
/// Then nearly all leases ended.
#[test]
fn a_partition_without_a_leader_costs_only_its_own_locks() {
    let mut executor = Executor::new();
    let cluster = Cluster::new(&executor.world, 4, 1);
    let client = client(&executor.world, &cluster, 1);
    let guards: Vec<_> = (0..600)
        .map(|number| acquire(&mut executor, client.lock(&format!("lock-{number}")).ttl(ms(9000))).unwrap())
        .collect();
    cluster.lock().leaders[1] = None;
    executor.run_for(ms(60_000));
    for guard in &guards {
        assert_eq!(guard.is_held(), guard.resource().partition(4).0 != 1, "{guard:?}");
    }
}

/// Symptom: after one late reply, the client renewed each of its locks by itself. A busy cluster got even more
/// requests, so most leases ended.
#[test]
fn a_failed_renewal_is_repeated_for_each_partition() {
    const PARTITIONS: usize = 16;
    let mut executor = Executor::new();
    let cluster = Cluster::new(&executor.world, PARTITIONS, 1);
    cluster.lock().leaders[0] = Some(1);
    let client = client(&executor.world, &cluster, 1);
    let guards: Vec<_> = (0..1000)
        .map(|number| acquire(&mut executor, client.lock(&format!("lock-{number}")).ttl(ms(9000))).unwrap())
        .collect();
    cluster.lock().latency = ms(2500);
    executor.run_for(ms(3500));
    cluster.lock().latency = ms(1);
    executor.run_for(ms(20_000));
    assert!(guards.iter().all(LockGuard::is_held));
    let renewals = cluster.renewals();
    assert!(renewals.len() < 20 * PARTITIONS, "{} requests", renewals.len());
}

/// Symptom: a lock that was released stayed closed for another 300 s. Cause: a renewal that also contained another lock
/// was repeated until it succeeded.
#[test]
fn a_repeated_renewal_does_not_prolong_a_released_lock() {
    for seed in 0..10 {
        let mut executor = Executor::new();
        let cluster = Cluster::new(&executor.world, 1, seed);
        let client = client(&executor.world, &cluster, seed);
        let [a, b] = ["a", "b"].map(|name| acquire(&mut executor, client.lock(name).ttl(ms(300_000))).unwrap());
        executor.run_for(ms(90_000));
        cluster.lock().leaders[0] = None;
        executor.run_for(ms(20_000));
        let work = async move {
            a.hold_at_least(ms(20_000)).await;
            a.release().await.unwrap();
        };
        executor.world.spawn("program", Box::pin(work));
        executor.run_for(ms(5000));
        cluster.lock().leaders[0] = Some(0);
        executor.run_for(ms(30_000));
        assert!(cluster.holder("a").is_none() && b.is_held(), "seed {seed}");
    }
}

/// Symptom: if the second lock was busy, the first one stayed locked for the least time, although no work was done.
#[test]
fn the_least_and_the_most_time_begin_when_all_locks_are_held() {
    let (mut executor, cluster, client) = setup();
    cluster.apply(&try_lock("b", "other", 5000));
    let both = || {
        client
            .lock_all(["a", "b"])
            .each(|lock| lock.ttl(ms(3000)).at_least(ms(60_000)).at_most(ms(2000)))
    };
    assert!(executor.block_on(both().acquire_or_none()).unwrap().is_none());
    executor.run_for(ms(100));
    assert_eq!(cluster.holder("a"), None);
    let waits = both().each(|lock| lock.wait(ms(20_000)));
    let guards = executor.block_on(waits.acquire()).unwrap();
    assert!(guards.is_held() && guards.expires_in() > ms(1900));
}

/// A nightly job that holds its lock for a minute. The first request that extends its lease arrives 5 s late, and is
/// repeated meanwhile.
fn nightly_with_late_extend() -> (Executor, Cluster, LockGuard) {
    let (mut executor, cluster, client) = setup();
    acquire(&mut executor, client.lock("other")).unwrap();
    executor.run_for(ms(100));
    let (world, state) = (executor.world.clone(), cluster.clone());
    let slow = async move {
        world.sleep(Duration::from_micros(1500)).await;
        state.lock().latency = ms(5000);
        world.sleep(ms(100)).await;
        state.lock().latency = ms(1);
    };
    executor.world.spawn("slow network", Box::pin(slow));
    let job = client.lock("nightly").ttl(ms(9000)).lock_delay(ms(1));
    let guard = acquire(&mut executor, job.at_least(ms(60_000))).unwrap();
    (executor, cluster, guard)
}

/// Symptom: the job ran twice in one night. Cause: an extend set the lease to exactly its own ttl, so a delayed one
/// undid the extend for the least time.
#[test]
fn a_late_extend_does_not_cut_the_least_time() {
    let (mut executor, cluster, guard) = nightly_with_late_extend();
    assert!(executor.block_on(guard.release()).unwrap());
    executor.run_for(ms(20_000));
    assert!(cluster.holder("nightly").is_some(), "the lock is free after 20 s");
}

#[test]
fn a_late_extend_makes_no_guard_wrong() {
    let (mut executor, cluster, guard) = nightly_with_late_extend();
    cluster.lock().health = vec![Health::Down; 3];
    executor.run_for(ms(20_000));
    assert!(guard.is_held() && cluster.holder("nightly").is_some());
}

/// Symptom: with a lock delay, the release of a guard that was lost after its most time freed the lock at once.
#[test]
fn the_least_time_also_holds_after_the_most_time() {
    for lock_delay in [ms(0), ms(1000)] {
        let (mut executor, cluster, client) = setup();
        let job = client.lock("nightly").ttl(ms(3000)).lock_delay(lock_delay);
        let guard = acquire(&mut executor, job.at_least(ms(60_000)).at_most(ms(2000))).unwrap();
        executor.run_for(ms(2100));
        assert!(!executor.block_on(guard.release()).unwrap());
        executor.run_for(ms(50_000));
        assert!(
            cluster.holder("nightly").is_some(),
            "with a lock delay of {lock_delay:?}"
        );
    }
}

/// Symptom: after a network failure, a lock with a long delay stayed closed, although its work had stopped.
#[test]
fn a_lost_lock_opens_when_its_client_is_back() {
    let (mut executor, cluster, client) = setup();
    let job = client.lock("nightly").ttl(ms(3000)).lock_delay(ms(3_600_000));
    let guard = acquire(&mut executor, job).unwrap();
    cluster.lock().health = vec![Health::Down; 3];
    executor.run_for(ms(5000));
    assert!(executor.block_on(guard.release()).is_err());
    executor.run_for(ms(300_000));
    assert!(cluster.holder("nightly").is_some());
    cluster.lock().health = vec![Health::Up; 3];
    executor.run_for(ms(75_000));
    assert!(cluster.holder("nightly").is_none());
}

/// Symptom: the client tried to release the lock only until the end of its lease, and the delay follows after that.
#[test]
fn a_released_lock_opens_when_its_client_is_back() {
    let (mut executor, cluster, client) = setup();
    let job = client.lock("nightly").ttl(ms(3000)).lock_delay(ms(3_600_000));
    let guard = acquire(&mut executor, job).unwrap();
    cluster.lock().health = vec![Health::Down; 3];
    assert!(executor.block_on(guard.release()).is_err());
    executor.run_for(ms(20_000));
    assert!(cluster.holder("nightly").is_some());
    cluster.lock().health = vec![Health::Up; 3];
    executor.run_for(ms(75_000));
    assert!(cluster.holder("nightly").is_none());
}

/// Symptom: after a forced release, the client asked for the rest of the least time instead of a release. That is
/// refused for a lost hold, so the lock stayed closed.
#[test]
fn a_lock_that_was_freed_by_force_opens_when_the_work_has_stopped() {
    for at_least in [ms(1), ms(600_000)] {
        let (mut executor, cluster, client) = setup();
        let job = client.lock("nightly").ttl(ms(3000)).lock_delay(ms(3_600_000));
        let guard = acquire(&mut executor, job.at_least(at_least)).unwrap();
        executor.run_for(ms(2000));
        let (_, fencing_token) = cluster.holder("nightly").unwrap();
        let force = Command::ForceRelease {
            resource: Resource::new("nightly").unwrap(),
            fencing_token,
            skips_delay: false,
            by: Default::default(),
        };
        assert_eq!(cluster.apply(&Request::Command(force)), Outcome::Unlocked);
        executor.run_for(ms(5000));
        assert!(!executor.block_on(guard.release()).unwrap());
        assert!(cluster.holder("nightly").is_none(), "at least {at_least:?}");
    }
}

/// Forces the release of a held lock, with its token plus `error`. The first reply is lost.
fn force_with_lost_reply(error: u64) -> Result<bool, ClientError> {
    let (mut executor, cluster, client) = setup();
    cluster.apply(&try_lock("a", "other", 600_000));
    let token = FencingToken(cluster.holder("a").unwrap().1.0 + error);
    cluster.lock().faults.reply_lost = 100;
    let (sender, results) = std::sync::mpsc::channel();
    let force = async move { sender.send(client.force_release("a", token).await).unwrap() };
    executor.world.spawn("operator", Box::pin(force));
    executor.run_for(ms(100));
    assert_eq!(cluster.holder("a").is_none(), error == 0);
    cluster.lock().faults.reply_lost = 0;
    executor.run_for(ms(20_000));
    results.try_recv().unwrap()
}

/// Symptom: `force_release` returned false although its first attempt had ended the hold.
#[test]
fn a_forced_release_whose_first_reply_was_lost_has_succeeded() {
    assert_eq!(force_with_lost_reply(0), Ok(true));
}

/// Symptom: `kapu force-release` with a mistyped token said "unlocked", but the lock was still held.
#[test]
fn a_forced_release_that_finds_another_hold_after_a_lost_reply_is_unknown() {
    assert!(matches!(force_with_lost_reply(1), Err(ClientError::Unknown { .. })));
}
