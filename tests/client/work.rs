//! Work under a lock, with `with_lock`: its result, and its end when the lock is lost.

use std::sync::atomic::{AtomicUsize, Ordering};

use kapu::clock::Clock;
use kapu::{ClientError, LockBuilder};

use super::cluster::Health;
use super::*;

/// Counts the steps of a piece of work, one every 100 ms, and whether it still exists.
#[derive(Clone, Default)]
struct Steps {
    count: Arc<AtomicUsize>,
    alive: Arc<()>,
}

impl Steps {
    async fn run(self, world: World, count: usize) -> usize {
        for _ in 0..count {
            world.sleep(ms(100)).await;
            self.count.fetch_add(1, Ordering::SeqCst);
        }
        count
    }

    fn count(&self) -> usize {
        self.count.load(Ordering::SeqCst)
    }

    fn is_dropped(&self) -> bool {
        Arc::strong_count(&self.alive) == 1
    }
}

fn lock(client: &Client) -> LockBuilder {
    client.lock("a").ttl(ms(3000))
}

#[test]
fn the_result_is_returned_and_the_lock_is_free() {
    let (mut executor, cluster, client) = setup();
    let (world, inside) = (executor.world.clone(), cluster.clone());
    let work = async move |token| {
        world.sleep(ms(10_000)).await;
        assert_eq!(inside.holder("a").unwrap().1, token, "it is renewed");
        "done"
    };
    assert_eq!(executor.block_on(lock(&client).with_lock(work)), Ok("done"));
    assert_eq!(cluster.held(), 0);
}

#[test]
fn nothing_runs_without_the_lock() {
    let (mut executor, cluster, client) = setup();
    cluster.apply(&try_lock("a", "other", 60_000));
    let work = async |_| panic!("another owner holds the lock");
    let result = executor.block_on(lock(&client).with_lock::<()>(work));
    assert!(matches!(result, Err(ClientError::Busy { .. })), "{result:?}");
}

#[test]
fn work_is_cancelled_when_the_lock_is_lost() {
    let (mut executor, cluster, client) = setup();
    let (world, steps) = (executor.world.clone(), Steps::default());
    let inside = steps.clone();
    let change = cluster.clone();
    let work = async move |_| {
        change.force_unlock("a");
        inside.run(world, 1000).await
    };
    let result = executor.block_on(lock(&client).with_lock(work));
    assert_eq!(result, Err(ClientError::LockLost));
    assert!(steps.is_dropped());
    assert!((9..=10).contains(&steps.count()), "{} steps", steps.count());
}

#[test]
fn work_does_not_continue_after_the_machine_slept_past_the_lease() {
    let (mut executor, _, client) = setup();
    let (world, steps) = (executor.world.clone(), Steps::default());
    let inside = steps.clone();
    let work = async move |_| {
        let long = inside.run(world.clone(), 5);
        long.await;
        world.suspend(ms(60_000));
        // Code between two awaits still runs.
        world.sleep(ms(1)).await;
        panic!("the lease has ended");
    };
    let result = executor.block_on(lock(&client).with_lock::<()>(work));
    assert_eq!(result, Err(ClientError::LockLost));
    assert_eq!(steps.count(), 5);
}

/// Symptom: work that blocked its thread until after the end of the lease was reported as a success.
#[test]
fn work_whose_last_step_outlasts_the_lease_has_lost_the_lock() {
    for (blocks_ms, expected) in [(2_000, Ok(())), (3_000, Err(ClientError::LockLost))] {
        let (mut executor, _, client) = setup();
        let world = executor.world.clone();
        let work = async move |_| world.suspend(ms(blocks_ms));
        assert_eq!(executor.block_on(lock(&client).with_lock(work)), expected);
    }
}

/// The lock delay protects work that may still run. Complete work does not need it.
#[test]
fn complete_work_ends_the_lock_delay_also_if_it_was_late() {
    let (mut executor, cluster, client) = setup();
    let world = executor.world.clone();
    let work = async move |_| world.suspend(ms(3_000));
    let result = executor.block_on(lock(&client).lock_delay(ms(3_600_000)).with_lock(work));
    assert_eq!(result, Err(ClientError::LockLost));
    executor.run_for(ms(60_000));
    assert!(cluster.holder("a").is_none());
}

#[test]
fn the_result_of_complete_work_is_returned_though_the_cluster_is_gone() {
    let (mut executor, cluster, client) = setup();
    let work = async move |_| cluster.lock().health = vec![Health::Down; 3];
    assert_eq!(executor.block_on(lock(&client).with_lock(work)), Ok(()));
}

#[test]
fn work_that_is_dropped_from_outside_frees_the_lock() {
    let (mut executor, cluster, client) = setup();
    let (world, steps) = (executor.world.clone(), Steps::default());
    let (inside, timer) = (steps.clone(), world.clone());
    executor.block_on(async move {
        tokio::select! {
            _ = lock(&client).with_lock(async |_| inside.run(world, 1000).await) => panic!("it is too long"),
            () = timer.sleep(ms(450)) => {}
        }
    });
    assert!(steps.is_dropped());
    executor.run_for(ms(100));
    assert_eq!(cluster.held(), 0);
}
