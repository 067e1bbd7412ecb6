//! Renewal, loss and release of guards.

use std::sync::{Arc, Mutex};

use kapu::client::LockGuard;
use kapu::clock::Clock;
use kapu::env::Spawn;
use kapu::lock::ForcedRelease;
use kapu::types::{ClusterId, FencingToken};

use super::cluster::Health;
use super::*;

/// A guard of "a" with a lease of 3 s.
fn held() -> (Executor, Cluster, LockGuard) {
    let (mut executor, cluster, client) = setup();
    let guard = executor.block_on(client.lock("a").ttl(ms(3000)).acquire()).unwrap();
    (executor, cluster, guard)
}

/// Starts several tasks that wait for `lost` of the guard, and returns the times at which they completed.
fn watch(executor: &Executor, guard: &Arc<LockGuard>, waiters: usize) -> Arc<Mutex<Vec<Duration>>> {
    let times = Arc::new(Mutex::new(Vec::new()));
    for _ in 0..waiters {
        let (world, guard, times) = (executor.world.clone(), Arc::clone(guard), Arc::clone(&times));
        let wait = async move {
            guard.lost().await;
            times.lock().unwrap().push(world.now());
        };
        executor.world.spawn("waiter", Box::pin(wait));
    }
    times
}

#[test]
fn a_guard_is_renewed_after_each_third_of_the_ttl() {
    let (mut executor, cluster, guard) = held();
    let guard = Arc::new(guard);
    let lost = watch(&executor, &guard, 1);
    executor.run_for(ms(60_000));
    assert!(guard.is_held());
    assert!(lost.lock().unwrap().is_empty());
    assert_eq!(cluster.holder("a").unwrap().1, guard.fencing_token());
    assert!(
        (55..=61).contains(&cluster.renewals().len()),
        "{}",
        cluster.renewals().len()
    );
}

#[test]
fn a_lock_that_is_gone_at_the_server_is_lost_with_the_next_renewal() {
    let (mut executor, cluster, guard) = held();
    let guard = Arc::new(guard);
    let lost = watch(&executor, &guard, 3);
    cluster.force_unlock("a");
    executor.run_for(ms(1010));
    assert!(!guard.is_held());
    assert_eq!(guard.expires_in(), Duration::ZERO);
    let times = lost.lock().unwrap().clone();
    assert_eq!(times.len(), 3);
    assert!(times.iter().all(|time| *time < ms(1010)), "{times:?}");
    let late = watch(&executor, &guard, 1);
    executor.run_for(ms(0));
    assert_eq!(late.lock().unwrap().len(), 1, "later calls complete at once");
}

#[test]
fn a_lock_with_another_holder_is_lost() {
    let (mut executor, cluster, guard) = held();
    cluster.force_unlock("a");
    cluster.apply(&try_lock("a", "other", 60_000));
    executor.run_for(ms(1010));
    assert!(!guard.is_held());
    drop(guard);
    executor.run_for(ms(1000));
    assert_eq!(cluster.holder("a").unwrap().0, owner("other"));
}

#[test]
fn another_hold_of_the_same_owner_is_not_this_one() {
    let (mut executor, cluster, guard) = held();
    let name = String::from_utf8(guard.owner().as_bytes().to_vec()).unwrap();
    cluster.force_unlock("a");
    cluster.apply(&try_lock("a", &name, 60_000));
    executor.run_for(ms(1010));
    assert!(
        !guard.is_held(),
        "its token is {:?}, the guard's is {}",
        cluster.holder("a"),
        guard.fencing_token()
    );
}

#[test]
fn a_guard_that_is_cut_off_is_lost_before_its_lease_ends_at_the_server() {
    for health in [Health::Down, Health::Hung] {
        let (mut executor, cluster, guard) = held();
        let guard = Arc::new(guard);
        let lost = watch(&executor, &guard, 1);
        executor.run_for(ms(1500));
        assert!(guard.is_held());
        cluster.lock().health = vec![health; 3];
        while lost.lock().unwrap().is_empty() {
            assert!(guard.is_held(), "held until the loss is known");
            executor.run_for(ms(1));
        }
        assert!(!guard.is_held());
        assert!(cluster.holder("a").is_some(), "the lease has not ended yet");
        assert!(executor.world.now() > ms(3900), "it was kept while it was certain");
        executor.run_for(ms(60));
        assert!(cluster.holder("a").is_none());
    }
}

#[test]
fn a_short_outage_does_not_lose_the_lock() {
    let (mut executor, cluster, guard) = held();
    cluster.lock().health = vec![Health::Down; 3];
    executor.run_for(ms(2000));
    cluster.lock().health = vec![Health::Up; 3];
    executor.run_for(ms(5000));
    assert!(guard.is_held());
}

#[test]
fn a_machine_that_slept_past_the_lease_knows_at_once() {
    let (mut executor, _, guard) = held();
    let guard = Arc::new(guard);
    let lost = watch(&executor, &guard, 1);
    executor.run_for(ms(100));
    executor.world.suspend(ms(60_000));
    assert!(!guard.is_held());
    executor.run_for(ms(500));
    assert_eq!(lost.lock().unwrap().len(), 1);
}

#[test]
fn a_lost_guard_is_not_revived_by_a_late_renewal() {
    let (mut executor, cluster, guard) = held();
    let guard = Arc::new(guard);
    let lost = watch(&executor, &guard, 1);
    cluster.lock().latency = ms(300);
    executor.run_for(ms(1400));
    assert_eq!(
        cluster.renewals().len(),
        1,
        "a renewal has taken effect, and its reply is under way"
    );
    executor.world.suspend(ms(1580));
    assert!(!guard.is_held());
    for _ in 0..100 {
        executor.run_for(ms(10));
        assert!(!guard.is_held());
    }
    assert_eq!(lost.lock().unwrap().len(), 1);
}

#[test]
fn a_release_frees_the_lock_and_says_that_it_was_held() {
    let (mut executor, cluster, guard) = held();
    assert_eq!(executor.block_on(guard.release()), Ok(true));
    assert_eq!(cluster.held(), 0);
    cluster.lock().attempts.clear();
    executor.run_for(ms(10_000));
    assert!(
        cluster.lock().attempts.is_empty(),
        "nothing is renewed or freed any more"
    );
}

#[test]
fn a_release_of_a_lost_lock_returns_false() {
    let (mut executor, cluster, guard) = held();
    cluster.force_unlock("a");
    assert_eq!(executor.block_on(guard.release()), Ok(false));
}

#[test]
fn a_release_of_a_guard_that_is_known_to_be_lost_returns_at_once() {
    let (mut executor, cluster, guard) = held();
    cluster.lock().health = vec![Health::Down; 3];
    executor.run_for(ms(3000));
    assert!(!guard.is_held());
    let before = executor.world.now();
    assert_eq!(executor.block_on(guard.release()), Ok(false));
    assert_eq!(executor.world.now(), before, "no request is awaited");
}

#[test]
fn a_guard_without_renewal_is_held_as_long_as_it_is_extended() {
    let (mut executor, cluster, client) = setup();
    let lock = client.lock("a").ttl(ms(3000)).without_renewal();
    let guard = Arc::new(executor.block_on(lock.acquire()).unwrap());
    for _ in 0..5 {
        executor.run_for(ms(2900));
        let held = Arc::clone(&guard);
        assert_eq!(executor.block_on(async move { held.extend().await }), Ok(true));
        assert!(guard.expires_in() > ms(2900));
    }
    assert_eq!(cluster.renewals().len(), 5, "nothing else renews it");
    executor.run_for(ms(3000));
    assert!(!guard.is_held());
    assert_eq!(executor.block_on(async move { guard.extend().await }), Ok(false));
    assert_eq!(cluster.renewals().len(), 5, "a lost lock is not extended");
}

#[test]
fn an_extend_finds_out_that_the_lock_is_gone() {
    let (mut executor, cluster, guard) = held();
    cluster.force_unlock("a");
    cluster.apply(&try_lock("a", "other", 60_000));
    let (extended, guard) = executor.block_on(async move { (guard.extend().await, guard) });
    assert_eq!(extended, Ok(false));
    assert!(!guard.is_held());
}

#[test]
fn an_extend_that_fails_leaves_the_lock_until_its_lease_ends() {
    let (mut executor, cluster, client) = setup();
    let lock = client.with_timeout(ms(500)).lock("a").ttl(ms(3000)).without_renewal();
    let guard = executor.block_on(lock.acquire()).unwrap();
    cluster.lock().health = vec![Health::Down; 3];
    let (extended, guard) = executor.block_on(async move { (guard.extend().await, guard) });
    assert!(extended.is_err());
    assert!(guard.is_held());
    executor.run_for(ms(3000));
    let (extended, guard) = executor.block_on(async move { (guard.extend().await, guard) });
    assert_eq!(extended, Ok(false), "the lease has ended");
    assert!(!guard.is_held());
}

#[test]
fn debug_output_names_what_a_person_looks_for() {
    let (mut executor, _, client) = setup();
    assert!(format!("{client:?}").contains("node-0:2070"), "{client:?}");
    let lock = client.lock("orders/42").owner(owner("billing"));
    assert!(format!("{lock:?}").contains("orders/42"), "{lock:?}");
    let guard = executor.block_on(lock.acquire()).unwrap();
    let text = format!("{guard:?}");
    for part in ["orders/42", "billing", "fencing_token", "expires_in"] {
        assert!(text.contains(part), "{text}");
    }
}

#[test]
fn a_release_whose_first_reply_was_lost_counts_as_one() {
    let (mut executor, cluster, guard) = held();
    cluster.lock().faults.reply_lost = 100;
    let (world, later) = (executor.world.clone(), cluster.clone());
    let change = async move {
        world.sleep(ms(2)).await;
        later.lock().faults.reply_lost = 0;
    };
    executor.world.spawn("change", Box::pin(change));
    assert_eq!(executor.block_on(guard.release()), Ok(true));
}

#[test]
fn a_release_that_fails_goes_on_in_the_background() {
    let (mut executor, cluster, client) = setup();
    let client = client.with_timeout(ms(1000));
    let guard = executor
        .block_on(client.lock("a").ttl(ms(3_600_000)).acquire())
        .unwrap();
    cluster.lock().health = vec![Health::Down; 3];
    assert!(executor.block_on(guard.release()).is_err());
    assert_eq!(cluster.held(), 1);
    cluster.lock().health = vec![Health::Up; 3];
    executor.run_for(ms(1000));
    assert_eq!(cluster.held(), 0);
}

#[test]
fn a_dropped_guard_frees_the_lock_and_ends_its_renewal() {
    let (mut executor, cluster, guard) = held();
    drop(guard);
    executor.run_for(ms(10));
    assert_eq!(cluster.held(), 0);
    executor.run_for(ms(10_000));
    assert_eq!(cluster.renewals().len(), 0);
}

/// Symptom: a program dropped its guard and ended, and the lock stayed held for the whole lease.
#[test]
fn a_flush_waits_for_dropped_guards_and_cancelled_acquisitions() {
    let (mut executor, cluster, client) = setup();
    let world = executor.world.clone();
    executor.block_on(async move {
        let kept = client.lock("kept").acquire().await.unwrap();
        drop(client.lock("dropped").acquire_or_none().await.unwrap());
        assert_eq!(cluster.held(), 2);
        client.flush().await.unwrap();
        assert_eq!(cluster.held(), 1);

        let before_reply = cluster.lock().latency * 3 / 2;
        tokio::select! {
            biased;
            guard = client.lock("cancelled").acquire_or_none() => panic!("{guard:?}"),
            () = world.sleep(before_reply) => assert_eq!(cluster.held(), 2),
        }
        client.flush().await.unwrap();
        assert_eq!(cluster.held(), 1);
        assert!(kept.is_held());
    });
}

#[test]
fn a_flush_fails_after_the_timeout_and_the_unlock_continues() {
    let (mut executor, cluster, client) = setup();
    let world = executor.world.clone();
    executor.block_on(async move {
        let guard = client.lock("a").acquire_or_none().await.unwrap();
        cluster.lock().faults.request_lost = 100;
        drop(guard);
        let began = world.now();
        let error = client.with_timeout(ms(500)).flush().await.unwrap_err();
        assert!(
            error.to_string().contains("1 unlock(s) are still in progress"),
            "{error}"
        );
        assert_eq!((world.now() - began, cluster.held()), (ms(500), 1));
        cluster.lock().faults.request_lost = 0;
        client.flush().await.unwrap();
        assert_eq!(cluster.held(), 0);
    });
}

/// Drops a guard during an outage, and flushes 200 to 260 s later: the pauses of the unlock then last a minute.
/// The outage ends `outage_left` after the start of the flush, and the lease `lease_left` after it.
/// Returns the number of held locks after each flush.
fn flush_after_long_outage(outage_left: Duration, lease_left: Duration, timeout: Duration) -> Vec<usize> {
    let flush_after = |wait: Duration| {
        let (mut executor, cluster, client) = setup();
        let world = executor.world.clone();
        executor.block_on(async move {
            let guard = client.lock("a").ttl(wait + lease_left).acquire_or_none().await.unwrap();
            cluster.lock().faults.request_lost = 100;
            drop(guard);
            world.sleep(wait).await;
            let heal = async {
                world.sleep(outage_left).await;
                cluster.lock().faults.request_lost = 0;
            };
            let client = client.with_timeout(timeout);
            tokio::join!(client.flush(), heal).0.unwrap();
            cluster.held()
        })
    };
    (200..=260)
        .step_by(10)
        .map(Duration::from_secs)
        .map(flush_after)
        .collect()
}

#[test]
fn a_flush_shortens_the_pauses_of_an_unlock() {
    let hour = ms(3_600_000);
    assert_eq!(flush_after_long_outage(ms(0), hour, ms(10_000)), [0; 7]);
    assert_eq!(flush_after_long_outage(ms(21_000), hour, ms(30_000)), [0; 7]);
    assert_eq!(flush_after_long_outage(ms(290_000), hour, ms(305_000)), [0; 7]);
}

#[test]
fn a_flush_ends_with_the_lease() {
    flush_after_long_outage(ms(60_000), ms(3_000), ms(3_500));
}

#[test]
fn a_renewal_under_way_does_not_revive_a_released_lock() {
    let (mut executor, cluster, guard) = held();
    cluster.lock().latency = ms(50);
    executor.run_for(ms(1010));
    assert_eq!(cluster.renewals().len(), 1, "a renewal is under way");
    cluster.lock().latency = ms(10);
    assert_eq!(executor.block_on(guard.release()), Ok(true));
    executor.run_for(ms(100));
    assert_eq!(cluster.held(), 0);
}

/// Symptom: a program with a named owner dropped its guard and locked again at once, and another program got the lock
/// too. Cause: the unlock of the first guard named only the owner, arrived late, and released the second hold.
#[test]
fn an_owner_that_locks_again_keeps_its_second_hold_when_the_first_unlock_comes_late() {
    let (mut executor, cluster, client) = setup();
    cluster.lock().faults.reply_lost = 30;
    let mut again = 0;
    for _ in 0..200 {
        let lock = || client.lock("a").owner(owner("billing")).ttl(ms(3000)).wait(ms(5000));
        let first = executor.block_on(lock().acquire_or_none()).ok().flatten();
        drop(first);
        let Ok(Some(second)) = executor.block_on(lock().acquire_or_none()) else {
            continue;
        };
        again += 1;
        for _ in 0..50 {
            let holder = cluster.holder("a").map(|(_, token)| token);
            assert!(
                !second.is_held() || holder == Some(second.fencing_token()),
                "{holder:?}"
            );
            executor.run_for(ms(10));
        }
        drop(second);
    }
    assert!(again > 100, "it locked again {again} times");
}

#[test]
fn two_guards_of_one_owner_exclude_each_other() {
    let (mut executor, _, client) = setup();
    let lock = || client.lock("a").owner(owner("billing"));
    let first = executor.block_on(lock().acquire()).unwrap();
    assert!(executor.block_on(lock().acquire_or_none()).unwrap().is_none());
    assert_eq!(executor.block_on(first.release()), Ok(true));
    assert!(executor.block_on(lock().acquire_or_none()).unwrap().is_some());
}

/// Timers stop while a machine is suspended, but leases do not.
#[test]
fn a_machine_that_wakes_up_renews_its_leases_at_once() {
    let (mut executor, _, client) = setup();
    let guard = executor.block_on(client.lock("a").ttl(ms(30_000)).acquire_or_none());
    let guard = guard.unwrap().unwrap();
    executor.run_for(ms(1000));
    executor.world.suspend(ms(25_000));
    executor.run_for(ms(5000));
    assert!(guard.is_held());
}

/// Symptom: with syncs of 1.5 s, most leases of 10 s ended, although each renewal had taken effect. The client gave up
/// each attempt too early, and ignored its reply.
#[test]
fn a_late_reply_renews_a_lease() {
    for (locks, latency) in [(1, 850), (1, 2200), (5, 850), (5, 1200), (5, 2200)] {
        let (mut executor, cluster, client) = setup();
        let lock = |number| client.lock(&format!("lock-{number}")).ttl(ms(10_000));
        let guards: Vec<_> = (0..locks)
            .map(|number| executor.block_on(lock(number).acquire()).unwrap())
            .collect();
        cluster.lock().latency = ms(latency);
        executor.run_for(ms(60_000));
        assert!(guards.iter().all(LockGuard::is_held), "{locks} locks, {latency} ms");
    }
}

/// Symptoms: a forced release in one cluster stopped a command under a lock of another one, and a guard without
/// renewals was not told.
#[test]
fn a_forced_release_ends_the_guard_of_its_hold_and_no_other() {
    let (mut executor, cluster, client) = setup();
    let same = client.clone();
    let cluster_id = executor.block_on(async move { same.cluster().await });
    let cluster_id = cluster_id.unwrap().unwrap();
    for lock in [client.lock("a"), client.lock("b").without_renewal()] {
        let guard = executor.block_on(lock.ttl(ms(60_000)).acquire()).unwrap();
        let tell = |cluster_id: ClusterId, fencing_token: FencingToken| {
            let listener = cluster.lock().listener.as_ref().unwrap().upgrade().unwrap();
            listener.forced(&ForcedRelease {
                cluster: cluster_id,
                resource: guard.resource().clone(),
                fencing_token,
            });
        };
        tell(ClusterId(cluster_id.0 + 1), guard.fencing_token());
        tell(cluster_id, FencingToken(guard.fencing_token().0 + 1));
        assert!(guard.is_held());
        tell(cluster_id, guard.fencing_token());
        assert!(!guard.is_held());
    }
}
