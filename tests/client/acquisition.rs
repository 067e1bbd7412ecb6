//! Acquisitions that return a guard, none, or an error, and the locks that they leave behind.

use std::collections::BTreeSet;

use kapu::client::{ClientError, LockGuard, Waiting};
use kapu::clock::Clock;
use kapu::env::Spawn;
use kapu::types::FencingToken;

use super::cluster::{Faults, Health};
use super::*;

type Acquired = Result<Option<LockGuard>, ClientError>;

fn acquire(executor: &mut Executor, lock: kapu::client::LockBuilder) -> Acquired {
    executor.block_on(lock.acquire_or_none())
}

fn owners(cluster: &Cluster) -> BTreeSet<Owner> {
    let owner = |request: &Request| match request {
        Request::Command(Command::Lock(wanted)) => wanted.owner.clone(),
        Request::Command(Command::Extend { owner, .. } | Command::Unlock { owner, .. }) => owner.clone(),
        other => panic!("an acquisition does not send {other:?}"),
    };
    cluster
        .lock()
        .attempts
        .iter()
        .map(|(_, request)| owner(request))
        .collect()
}

#[test]
fn a_free_lock_is_acquired_with_its_token_and_owner() {
    let (mut executor, cluster, client) = setup();
    let guard = acquire(&mut executor, client.lock("a")).unwrap().unwrap();
    assert_eq!(
        cluster.holder("a"),
        Some((guard.owner().clone(), guard.fencing_token()))
    );
    assert_eq!(guard.fencing_token(), FencingToken(1));
    assert!(guard.is_held());
    assert!(guard.expires_in() > ms(29_000) && guard.expires_in() < ms(30_000));
}

#[test]
fn new_owners_differ_and_are_text() {
    let (_, _, client) = setup();
    let owners: BTreeSet<_> = (0..1000).map(|_| client.new_owner()).collect();
    assert_eq!(owners.len(), 1000);
    let plain = |owner: &Owner| owner.as_bytes().iter().all(u8::is_ascii_alphanumeric);
    assert!(owners.iter().all(plain));
}

#[test]
fn a_busy_lock_is_tried_once_without_a_wait() {
    let (mut executor, cluster, client) = setup();
    cluster.apply(&try_lock("a", "other", 60_000));
    assert!(acquire(&mut executor, client.lock("a")).unwrap().is_none());
    assert_eq!(cluster.lock().attempts.len(), 1);
}

#[test]
fn a_lock_that_stays_busy_ends_in_none_when_the_wait_is_over() {
    let (mut executor, cluster, client) = setup();
    cluster.apply(&try_lock("a", "other", 60_000));
    assert!(
        acquire(&mut executor, client.lock("a").wait(ms(5000)))
            .unwrap()
            .is_none()
    );
    assert!(
        (ms(5000)..ms(5010)).contains(&executor.world.now()),
        "the last try is at the end of the wait, and not at {:?}",
        executor.world.now()
    );
    let count = cluster.lock().attempts.len();
    assert!((4..8).contains(&count), "{count} attempts in five seconds");
    assert_eq!(owners(&cluster).len(), 1, "one owner an acquisition");
}

#[test]
fn a_lock_that_becomes_free_is_acquired() {
    let (mut executor, cluster, client) = setup();
    cluster.apply(&try_lock("a", "other", 700));
    let guard = acquire(&mut executor, client.lock("a").wait(ms(5000)))
        .unwrap()
        .unwrap();
    assert!(executor.world.now() < ms(710), "{:?}", executor.world.now());
    assert_eq!(guard.fencing_token(), FencingToken(2));
}

/// Symptom: on a slow cluster, a wait for a free lock ended with an unknown outcome.
/// Cause: each attempt had the same timeout, which was shorter than the round trip.
#[test]
fn a_wait_succeeds_though_the_cluster_is_slower_than_its_first_attempt() {
    let (mut executor, cluster, client) = setup();
    cluster.lock().latency = ms(700);
    assert!(
        acquire(&mut executor, client.lock("a").wait(ms(60_000)))
            .unwrap()
            .is_some()
    );
}

/// Symptom: a client with a short timeout stopped waiting when the leader hung, although another node led at once.
/// Cause: the first attempt used up the time of the whole request.
#[test]
fn a_wait_survives_a_leader_that_hangs() {
    for timeout in [500, 2_000, 10_000] {
        let (mut executor, cluster, client) = setup();
        cluster.apply(&try_lock("a", "other", 20_000));
        let (world, state) = (executor.world.clone(), cluster.clone());
        let hang = async move {
            world.sleep(ms(3000)).await;
            let mut state = state.lock();
            state.health[0] = Health::Hung;
            state.leaders = vec![Some(1)];
        };
        kapu::env::Spawn::spawn(&executor.world, "hang", Box::pin(hang));
        let lock = client.with_timeout(ms(timeout)).lock("a").wait(ms(60_000));
        assert!(acquire(&mut executor, lock).unwrap().is_some(), "timeout {timeout} ms");
    }
}

/// Symptom: clients stopped waiting after ten seconds without a cluster, however long they wanted to wait.
#[test]
fn a_wait_survives_an_outage_that_is_longer_than_the_timeout() {
    let (mut executor, cluster, client) = setup();
    cluster.apply(&try_lock("a", "other", 20_000));
    let (world, state) = (executor.world.clone(), cluster.clone());
    let outage = async move {
        world.sleep(ms(3000)).await;
        state.lock().health = vec![Health::Down; 3];
        world.sleep(ms(25_000)).await;
        state.lock().health = vec![Health::Up; 3];
    };
    kapu::env::Spawn::spawn(&executor.world, "outage", Box::pin(outage));
    assert!(
        acquire(&mut executor, client.lock("a").wait(ms(60_000)))
            .unwrap()
            .is_some()
    );
    assert!(executor.world.now() < ms(30_000), "{:?}", executor.world.now());
}

#[test]
fn a_waiting_program_is_told_for_whom_it_waits() {
    let (mut executor, cluster, client) = setup();
    cluster.apply(&try_lock("a", "other", 20_000));
    let (tell, told) = std::sync::mpsc::channel();
    let lock = client.lock("a").wait(ms(60_000));
    let lock = lock.on_waiting(move |_, waiting| tell.send(waiting.clone()).unwrap());
    assert!(acquire(&mut executor, lock).unwrap().is_some());
    let told: Vec<_> = told.iter().collect();
    assert!((5..20).contains(&told.len()), "{told:?}");
    let left = told.iter().map(|waiting| match waiting {
        Waiting::InLine { ahead: 0, holder } if holder.owner == owner("other") => holder.expires_in_ms,
        other => panic!("{other:?}"),
    });
    assert!(left.is_sorted_by(|a, b| a > b), "{told:?}");
}

#[test]
fn a_holders_last_moment_is_not_slept_through_nor_spun_through() {
    let (mut executor, cluster, client) = setup();
    cluster.apply(&try_lock("a", "other", 8));
    let guard = acquire(&mut executor, client.lock("a").wait(ms(5000)))
        .unwrap()
        .unwrap();
    assert!(guard.is_held());
    assert!(executor.world.now() <= ms(20));
    assert!(cluster.lock().attempts.len() <= 4);
}

#[test]
fn a_try_that_took_effect_unseen_is_undone_when_the_acquisition_gives_up() {
    let (mut executor, cluster, client) = setup();
    cluster.lock().faults.reply_lost = 100;
    let client = client.with_timeout(ms(1000));
    let error = acquire(&mut executor, client.lock("a").ttl(ms(3_600_000)))
        .map(|_| ())
        .unwrap_err();
    assert!(matches!(error, ClientError::Unknown { .. }), "{error}");
    assert_eq!(cluster.held(), 0);
    assert_eq!(owners(&cluster).len(), 1);
}

#[test]
fn a_refused_acquisition_sends_no_unlock() {
    let (mut executor, cluster, client) = setup();
    cluster.lock().health = vec![Health::Down; 3];
    let client = client.with_timeout(ms(1000));
    let error = acquire(&mut executor, client.lock("a")).map(|_| ()).unwrap_err();
    assert!(matches!(error, ClientError::Unreachable { .. }), "{error}");
    cluster.lock().health = vec![Health::Up; 3];
    cluster.lock().attempts.clear();
    executor.run_for(ms(10_000));
    assert!(cluster.lock().attempts.is_empty());
}

/// Symptom: after a wait of 40 s, the error said that the client had tried for 10 s.
#[test]
fn the_error_after_a_wait_names_the_time_since_the_last_reply() {
    let (mut executor, cluster, client) = setup();
    cluster.apply(&try_lock("a", "other", 3_600_000));
    let world = executor.world.clone();
    let lock = client.with_timeout(ms(1000)).lock("a").wait(ms(60_000));
    let error = executor.block_on(async move {
        let faults = async {
            for health in [Health::Down, Health::Up, Health::Down] {
                cluster.lock().health = vec![health; 3];
                world.sleep(ms(15_000)).await;
            }
        };
        tokio::join!(lock.acquire_or_none(), faults).0.map(|_| ()).unwrap_err()
    });
    // The second outage begins after 30 s. The request that fails first may have waited in line for some seconds.
    let names = |seconds| error.to_string().contains(&format!("within {seconds}"));
    assert!((30..36).any(names), "{error}");
}

#[test]
fn a_dropped_acquisition_leaves_no_holder_wherever_it_stood() {
    for after_ms in 0..6 {
        let (mut executor, cluster, client) = setup();
        cluster.lock().leaders = vec![Some(1)];
        let world = executor.world.clone();
        executor.block_on(async move {
            let acquisition = client.lock("a").ttl(ms(3_600_000)).acquire_or_none();
            tokio::select! {
                biased;
                () = world.sleep(ms(after_ms)) => {}
                guard = acquisition => drop(guard),
            }
        });
        executor.run_for(ms(1000));
        assert_eq!(cluster.held(), 0, "dropped after {after_ms} ms");
    }
}

#[test]
fn a_busy_end_after_a_lost_try_still_undoes_it() {
    let (mut executor, cluster, client) = setup();
    cluster.apply(&try_lock("a", "other", 3_600_000));
    cluster.lock().faults.request_lost = 100;
    let (world, later) = (executor.world.clone(), cluster.clone());
    let change = async move {
        world.sleep(ms(2)).await;
        later.lock().faults.request_lost = 0;
    };
    kapu::env::Spawn::spawn(&executor.world, "change", Box::pin(change));
    assert!(acquire(&mut executor, client.lock("a")).unwrap().is_none());
    executor.run_for(ms(1000));
    let unlocks = |request: &Request| matches!(request, Request::Command(Command::Unlock { .. }));
    assert!(cluster.lock().attempts.iter().any(|(_, request)| unlocks(request)));
    assert_eq!(cluster.holder("a").unwrap().0, owner("other"));
}

/// Symptom: a job that tried again and again never ran. Cause: the unlock was sent in the background, and the process
/// ended before that. So each attempt waited for the remains of the last one.
#[test]
fn an_acquisition_leaves_the_line_before_it_says_so() {
    let (mut executor, cluster, client) = setup();
    cluster.apply(&try_lock("a", "other", 60_000));
    assert!(
        acquire(&mut executor, client.lock("a").wait(ms(500)))
            .unwrap()
            .is_none()
    );
    cluster.apply(&unlock("a", "other"));
    assert_eq!(cluster.held(), 0, "a waiter without a program got the lock");
}

/// Symptom: `kapu lock` said that the cluster had no leader, and the lock stayed held for an hour.
#[test]
fn an_acquisition_that_may_have_the_lock_does_not_end_with_a_definite_error() {
    let (mut executor, cluster, client) = setup();
    cluster.lock().faults.reply_lost = 100;
    let later = cluster.clone();
    let world = executor.world.clone();
    let fail = async move {
        world.sleep(ms(300)).await;
        later.lock().health = vec![Health::Down; 3];
    };
    executor.world.spawn("failure", Box::pin(fail));
    let client = client.with_timeout(ms(200));
    let lock = client.lock("a").wait(ms(2000));
    let error = acquire(&mut executor, lock).map(|_| ()).unwrap_err();
    assert!(matches!(error, ClientError::Unknown { .. }), "{error}");
}

/// Symptom: a waiter with a lease of a day was killed. It got the lock, and blocked all others for that day.
#[test]
fn a_place_in_the_line_has_a_short_lease_and_the_hold_has_the_whole_one() {
    let (mut executor, cluster, client) = setup();
    cluster.apply(&try_lock("a", "other", 70_000));
    let day = Duration::from_hours(24);
    let guard = acquire(&mut executor, client.lock("a").ttl(day).wait(day));
    assert!(guard.unwrap().unwrap().expires_in() > day / 24 * 23);
    for (_, request) in &cluster.lock().attempts {
        assert!(!matches!(request, Request::Command(Command::Lock(wanted)) if wanted.ttl_ms > 30_000));
    }
}

/// Symptom: the extend that confirms a hold failed, and the program worked without its lock delay.
#[test]
fn a_lock_with_a_delay_is_not_used_before_the_delay_applies() {
    let (mut executor, cluster, client) = setup();
    cluster.lock().latency = ms(10);
    let (world, state) = (executor.world.clone(), cluster.clone());
    let fail_after_the_grant = async move {
        while state.holder("a").is_none() {
            world.sleep(ms(1)).await;
        }
        state.lock().leaders = vec![None];
    };
    executor.world.spawn("fault", Box::pin(fail_after_the_grant));
    let acquired = acquire(&mut executor, client.lock("a").lock_delay(ms(60_000)));
    assert!(cluster.holder("a").is_some());
    assert!(matches!(acquired, Err(ClientError::Unknown { .. })), "{acquired:?}");
}

/// Acquires a lock with a lease of 1 s and a delay of an hour. The first extend takes effect, but then the client gets
/// no reply for `outage`. Returns the result, and whether the lock is closed two minutes after the guard was dropped.
fn acquire_with_lost_confirmation(outage: Duration, wait: Duration) -> (Result<bool, ClientError>, bool) {
    let (mut executor, cluster, client) = setup();
    cluster.lock().latency = ms(10);
    let (world, state) = (executor.world.clone(), cluster.clone());
    let fault = async move {
        let is_extend = |(_, request): &(_, Request)| matches!(request, Request::Command(Command::Extend { .. }));
        while !state.lock().attempts.iter().any(is_extend) {
            world.sleep(ms(1)).await;
        }
        state.lock().faults.reply_lost = 100;
        world.sleep(ms(15)).await;
        state.lock().faults.request_lost = 100;
        world.sleep(outage).await;
        state.lock().faults = Faults::default();
    };
    executor.world.spawn("fault", Box::pin(fault));
    let lock = client.lock("a").ttl(ms(1_000)).lock_delay(ms(3_600_000)).wait(wait);
    let acquired = acquire(&mut executor, lock).map(|guard| guard.is_some_and(|guard| guard.is_held()));
    executor.run_for(ms(120_000));
    (acquired, cluster.holder("a").is_some())
}

/// Symptom: the acquisition waited behind its own lost hold for the whole lock delay.
#[test]
fn an_acquisition_frees_a_hold_that_it_could_not_confirm() {
    // The repeated extend is refused, or it times out.
    for outage in [ms(1_500), ms(20_000)] {
        let result = acquire_with_lost_confirmation(outage, ms(60_000));
        assert_eq!(result, (Ok(true), false), "{outage:?}");
    }
}

/// Symptom: the client gave up its unlock after the ttl, and the lock stayed closed although no work had begun.
#[test]
fn the_unlock_of_a_failed_acquisition_continues_during_the_lock_delay() {
    let result = acquire_with_lost_confirmation(ms(20_000), Duration::ZERO);
    assert!(
        matches!(result, (Err(ClientError::Unknown { .. }), false)),
        "{result:?}"
    );
}

#[test]
fn a_candidate_waits_until_the_leader_resigns() {
    let (mut executor, _, client) = setup();
    let leader = acquire(&mut executor, client.campaign("a", "first")).unwrap().unwrap();
    let world = executor.world.clone();
    let resign = async move {
        world.sleep(ms(100_000)).await;
        leader.release().await.unwrap();
    };
    executor.world.spawn("resign", Box::pin(resign));
    let _next = acquire(&mut executor, client.campaign("a", "second")).unwrap().unwrap();
    assert!(executor.world.now() >= ms(100_000));
    let holder = executor.block_on(async move { client.holder("a").await });
    assert_eq!(holder.unwrap().unwrap().info.as_str(), "second");
}

/// Symptom: the guard was lost at its first renewal. And until then it claimed the lock, also after its session ended.
#[test]
fn a_session_cannot_own_a_guard() {
    let (mut executor, cluster, client) = setup();
    cluster.apply(&try_lock(".session/0/s", "me", 60_000));
    let acquired = acquire(&mut executor, client.lock("a").owner(owner(".session/0/s")));
    assert!(acquired.unwrap_err().to_string().contains("is the name of a session"));
    assert_eq!(cluster.holder("a"), None);
}
