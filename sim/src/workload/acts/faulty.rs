//! Acts of clients that are paused, crash, drop their guards, or use locks of other owners.

use std::sync::Arc;
use std::time::Duration;

use kapu::types::Resource;
use rand::RngExt;
use tokio::sync::mpsc;

use super::correct::{WAIT_MS_MAX, acquire, extend, note_acquired, release, unlock};
use crate::workload::client::{Actor, After};

/// Maximum lease of acts that wait until after its end, so that they do not take most of the run.
const SHORT_TTL_MS_MAX: u64 = 800;
/// Maximum pause of a process during an acquisition.
const STALL_MS_MAX: u64 = 2_000;
/// Number of requests in a flood.
const FLOOD: std::ops::Range<usize> = 50..400;
/// Maximum timeout of these requests.
const FLOOD_TIMEOUT_MS_MAX: u64 = 100;
/// An acquisition is dropped, paused or killed within this time after its start: about as long as one takes.
const HALF_WAY_MS_MAX: u64 = 40;

/// Extends or unlocks a lock under an owner that does not hold it: a new one, or one that held it before.
pub async fn wrong_owner(actor: &mut Actor, name: &str) {
    let new = || Resource::new(name).expect("the names of a load are resources");
    let earlier = if actor.sometimes(60) {
        actor.earlier.clone()
    } else {
        None
    };
    let (resource, owner) = earlier.unwrap_or_else(|| (new(), actor.client.new_owner()));
    let ttl_ms = actor.mix.ttl(&mut actor.rng);
    let request = match actor.sometimes(50) {
        true => extend(&resource, &owner, ttl_ms),
        false => unlock(&resource, &owner),
    };
    let answer = actor.client.request(request).await;
    actor.note(if answer.is_ok() {
        "wrong_owner_answered"
    } else {
        "wrong_owner_failed"
    });
}

/// Is paused until after the end of its lease. The first thing after the pause is a write, before the guard is
/// checked.
pub async fn pause_past_lease(actor: &mut Actor) {
    let name = actor.common.setting.load.hot_name(&mut actor.rng);
    let ttl_ms = actor.mix.ttl(&mut actor.rng).min(SHORT_TTL_MS_MAX);
    let Some(guard) = acquire(actor, &name, ttl_ms, WAIT_MS_MAX).await else {
        return;
    };
    actor.write(&guard).await;
    if guard.is_held() {
        let sleep = actor.draw_ms(ttl_ms / 2..=ttl_ms * 3 + 500);
        actor.gate.pause();
        actor.pass(sleep).await;
        actor.arrive(&guard, guard.is_held());
        actor.note("paused_past_lease");
        actor.gate.resume();
    }
    release(actor, guard).await;
}

/// Is paused during an acquisition, and then continues it.
pub async fn pause_acquire(actor: &mut Actor, name: &str) {
    let ttl_ms = actor.mix.ttl(&mut actor.rng).min(SHORT_TTL_MS_MAX);
    let wait = actor.draw_ms(0..=WAIT_MS_MAX);
    let (before, still) = (actor.draw_ms(0..=HALF_WAY_MS_MAX), actor.draw_ms(0..=STALL_MS_MAX));
    let lock = actor.client.lock(name).ttl(Duration::from_millis(ttl_ms)).wait(wait);
    let mut acquire = Box::pin(lock.acquire_or_none());
    let acquired = tokio::select! {
        biased;
        acquired = &mut acquire => acquired,
        () = actor.pass(before) => {
            actor.gate.pause();
            actor.pass(still).await;
            actor.gate.resume();
            actor.note("paused_acquisitions");
            acquire.await
        }
    };
    note_acquired(actor, &acquired);
    if let Ok(Some(guard)) = acquired {
        actor.write(&guard).await;
        release(actor, guard).await;
    }
}

/// Sends far more requests at once than it waits for, as new owners. A node must not spend time on requests whose
/// callers have given up.
pub async fn flood(actor: &mut Actor, name: &str) {
    let resource = Resource::new(name).expect("the names of a load are resources");
    let endpoints = &actor.common.setting.endpoints;
    let endpoint = endpoints[actor.rng.random_range(0..endpoints.len())].clone();
    let spawn = actor.gate.spawner(Arc::clone(&actor.common.setting.spawn));
    let (waiting, mut ended) = mpsc::channel::<()>(1);
    for _ in 0..actor.rng.random_range(FLOOD) {
        let request = unlock(&resource, &actor.client.new_owner());
        let timeout = actor.draw_ms(1..=FLOOD_TIMEOUT_MS_MAX);
        let cluster = actor.common.setting.cluster;
        let call = actor.caller.call(&endpoint, cluster.into(), request, timeout);
        let waiting = waiting.clone();
        let wait = async move {
            // The recorder has the answer.
            let _ = call.await;
            drop(waiting);
        };
        spawn.spawn("flood", Box::pin(wait));
    }
    drop(waiting);
    // Returns when every call has ended.
    ended.recv().await;
    actor.note("floods");
}

/// Drops its guard without releasing it. The library then unlocks in the background.
pub async fn drop_guard(actor: &mut Actor, name: &str) {
    let ttl_ms = actor.mix.ttl(&mut actor.rng);
    if let Some(guard) = acquire(actor, name, ttl_ms, WAIT_MS_MAX).await {
        actor.write(&guard).await;
        drop(guard);
        actor.note("guards_dropped");
    }
}

/// Cancels an acquisition. The library then undoes it in the background, if it took effect.
pub async fn cancel(actor: &mut Actor, name: &str) {
    let ttl_ms = actor.mix.ttl(&mut actor.rng);
    let half_way = actor.draw_ms(0..=HALF_WAY_MS_MAX);
    let lock = actor.client.lock(name).ttl(Duration::from_millis(ttl_ms));
    let acquired = tokio::select! {
        biased;
        acquired = lock.acquire_or_none() => acquired,
        () = actor.pass(half_way) => return actor.note("cancels"),
    };
    note_acquired(actor, &acquired);
    if let Ok(Some(guard)) = acquired {
        release(actor, guard).await;
    }
}

/// Crashes during an acquisition or while it holds the lock, perhaps with a write in transit.
pub async fn crash(actor: &mut Actor, name: &str) -> After {
    // The lock stays held until its lease ends, so the lease must be short.
    let ttl_ms = actor.mix.ttl(&mut actor.rng).min(SHORT_TTL_MS_MAX * 2);
    let half_way = actor.draw_ms(0..=HALF_WAY_MS_MAX);
    let lock = actor.client.lock(name).ttl(Duration::from_millis(ttl_ms));
    // The process is killed before the acquisition is dropped, because a crashed process does not undo anything.
    let acquired = tokio::select! {
        biased;
        acquired = lock.acquire_or_none() => acquired,
        () = async {
            actor.pass(half_way).await;
            actor.gate.kill();
        } => Ok(None),
    };
    actor.note("clients_crashed");
    let Ok(Some(guard)) = acquired else {
        actor.gate.kill();
        return After::Dead;
    };
    let holds = Duration::from_millis(actor.rng.random_range(0..=ttl_ms * 2));
    actor.rest(holds).await;
    let under_way = guard.is_held();
    actor.gate.kill();
    if under_way {
        let way = actor.draw_ms(0..=ttl_ms * 2);
        actor.rest(way).await;
        actor.arrive(&guard, false);
    }
    After::Dead
}
