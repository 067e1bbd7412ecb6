//! Acts that use the limits of what the library allows.
//!
//! They use the last moment of a lease, repeat requests, and retry right after a refusal.
//!
//! More careful clients never notice a lease that ends slightly too early or too late. All of these acts are allowed.

use std::time::Duration;

use kapu::error::CallError;
use kapu::lock::{Outcome, Request};
use kapu::types::{Owner, Resource};
use rand::RngExt;

use super::correct::{self, WAIT_MS_MAX, acquire, extend, insist, look, release, try_lock, unlock};
use crate::workload::client::Actor;

/// Maximum lease of acts that wait for its end, so that they do not take most of the run.
const EDGE_TTL_MS_MAX: u64 = 800;
/// A lease is extended at most this long before its end: about the latency of a request.
const LAST_MS_MAX: u64 = 12;
/// Then each of three loops queries the holder for this long, at this interval.
const LOOKS_MS: u64 = 30;
const LOOK_EVERY: Duration = Duration::from_millis(3);
/// The interval of the last writes before a lease ends, and how long before the end they start.
const LAST_WRITE_EVERY: Duration = Duration::from_millis(1);
const LAST_WRITES: Duration = Duration::from_millis(5);
/// Number of named owners. Clients share them.
const NAMED_OWNERS: u64 = 3;
/// The timeout of an attempt without the library, one of these. A busy node drops requests with a short timeout.
const ATTEMPT_MS: [u64; 4] = [20, 60, 300, 2_000];
/// Maximum pause after a refusal.
const REFUSED_PAUSE_MS_MAX: u64 = 40;

/// Extends a lease just before it ends, and queries the holder all the time.
pub async fn extend_late(actor: &mut Actor, name: &str) {
    let (resource, owner) = (resource(name), actor.client.new_owner());
    let ttl_ms = actor.mix.ttl(&mut actor.rng).min(EDGE_TTL_MS_MAX);
    let called_ns = actor.common.recorder.now_ns();
    let taken = insist(actor, &try_lock(&resource, &owner, ttl_ms)).await;
    if let Some(Outcome::Locked { .. }) = taken {
        let last = actor.draw_ms(0..=LAST_MS_MAX);
        let passed = Duration::from_nanos(actor.common.recorder.now_ns() - called_ns);
        let left = Duration::from_millis(ttl_ms).saturating_sub(passed + last);
        actor.rest(left).await;
        let prolong = extend(&resource, &owner, ttl_ms);
        tokio::join!(
            biased;
            insist(actor, &prolong),
            look_on(actor, name, 0),
            look_on(actor, name, 1),
            look_on(actor, name, 2),
        );
        actor.note("late_extends");
    }
    if !matches!(taken, Some(Outcome::Busy(_))) {
        insist(actor, &unlock(&resource, &owner)).await;
    }
}

/// One of the loops that query the holder. Each starts a little later than the one before.
async fn look_on(actor: &Actor, name: &str, late_ms: u64) {
    actor.pass(Duration::from_millis(late_ms)).await;
    let until_ns = actor.common.recorder.now_ns() + LOOKS_MS * 1_000_000;
    while actor.common.recorder.now_ns() < until_ns && !actor.is_stopped() {
        look(actor, name).await;
        actor.pass(LOOK_EVERY).await;
    }
}

/// Repeats the request for a lock that it holds with a shorter lease, and queries the holder when that lease would
/// have ended. In half of the cases both requests are sent at once, like a retry that overtakes the first attempt.
pub async fn shorter_lease(actor: &mut Actor, name: &str) {
    let (resource, owner) = (resource(name), actor.client.new_owner());
    let ttl_ms = actor.mix.ttl(&mut actor.rng);
    let short_ms = actor.rng.random_range(1..=(ttl_ms / 2).clamp(1, EDGE_TTL_MS_MAX));
    let (long, short) = (
        try_lock(&resource, &owner, ttl_ms),
        try_lock(&resource, &owner, short_ms),
    );
    if actor.sometimes(50) {
        tokio::join!(biased; insist(actor, &long), insist(actor, &short));
    } else {
        insist(actor, &long).await;
        insist(actor, &short).await;
    }
    let wait = actor.draw_ms(short_ms..=short_ms + (ttl_ms - short_ms).min(EDGE_TTL_MS_MAX) / 2);
    actor.rest(wait).await;
    look(actor, name).await;
    actor.note("shorter_leases");
    // In the other half of the cases, the lease expires.
    if actor.sometimes(50) {
        insist(actor, &unlock(&resource, &owner)).await;
    }
}

/// Holds a lock without renewals until the guard says that the lease has ended, and writes all the time shortly
/// before.
pub async fn hold_to_end(actor: &mut Actor) {
    let name = actor.common.setting.load.hot_name(&mut actor.rng);
    let ttl_ms = actor.mix.ttl(&mut actor.rng).min(EDGE_TTL_MS_MAX);
    let Some(guard) = acquire(actor, &name, ttl_ms, WAIT_MS_MAX).await else {
        return;
    };
    actor.gate.pause();
    // This limit ends the act even if the guard never expires. The checkers report that guard.
    let until_ns = actor.common.recorder.now_ns() + 2 * ttl_ms * 1_000_000;
    while guard.is_held() && actor.common.recorder.now_ns() < until_ns {
        let early = guard.expires_in().saturating_sub(LAST_WRITES);
        actor.pass(early.max(LAST_WRITE_EVERY)).await;
        actor.arrive(&guard, guard.is_held());
    }
    actor.note("held_to_end");
    actor.gate.resume();
    release(actor, guard).await;
}

/// A refused request must never take effect, so each next attempt is made as a new owner. The library's own retries
/// are not used.
pub async fn retry_as_new_owner(actor: &mut Actor, name: &str) {
    let resource = resource(name);
    let until_ns = actor.common.recorder.now_ns() + WAIT_MS_MAX * 1_000_000;
    while !actor.is_stopped() && actor.common.recorder.now_ns() < until_ns {
        let owner = actor.client.new_owner();
        let ttl_ms = actor.mix.ttl(&mut actor.rng);
        match attempt(actor, try_lock(&resource, &owner, ttl_ms)).await {
            Err(error) if error.is_definite() => {
                actor.note("retries_as_new_owner");
                let pause = actor.draw_ms(1..=REFUSED_PAUSE_MS_MAX);
                actor.rest(pause).await;
            }
            Ok(Outcome::Locked { .. }) => return release_until_accepted(actor, &resource, &owner, ttl_ms).await,
            Ok(_) => return look(actor, name).await,
            // The lock may be held now, or may be granted later.
            Err(_) => {
                insist(actor, &unlock(&resource, &owner)).await;
                return;
            }
        }
    }
}

/// Releases the lock. While that is refused, the lock must still be held.
async fn release_until_accepted(actor: &mut Actor, resource: &Resource, owner: &Owner, ttl_ms: u64) {
    let pause = actor.draw_ms(0..=ttl_ms.min(correct::WRITE_PAUSE_MS_MAX));
    actor.rest(pause).await;
    while let Err(error) = attempt(actor, unlock(resource, owner)).await {
        if !error.is_definite() || actor.is_stopped() {
            break;
        }
        look(actor, resource.as_str()).await;
    }
}

/// Drops its guard and locks again at once, under a named owner. Requests for the earlier hold may arrive during the
/// later one.
pub async fn relock(actor: &mut Actor, name: &str) {
    let owner = format!("named-{}", actor.number % NAMED_OWNERS);
    let owner = Owner::new(owner.as_bytes()).expect("the name of an owner");
    for _ in 0..actor.rng.random_range(2..=4_u32) {
        let ttl_ms = actor.mix.ttl(&mut actor.rng);
        let wait = actor.draw_ms(0..=WAIT_MS_MAX);
        let lock = actor.client.lock(name).ttl(Duration::from_millis(ttl_ms)).wait(wait);
        let acquired = lock.owner(owner.clone()).acquire_or_none().await;
        correct::note_acquired(actor, &acquired);
        if let Ok(Some(guard)) = acquired {
            actor.write(&guard).await;
            drop(guard);
            actor.note("relocked");
        }
        if actor.is_stopped() {
            return;
        }
    }
}

/// Sends one request to a random node.
async fn attempt(actor: &mut Actor, request: Request) -> Result<Outcome, CallError> {
    let endpoints = &actor.common.setting.endpoints;
    let at = actor.rng.random_range(0..endpoints.len());
    let timeout = Duration::from_millis(ATTEMPT_MS[actor.rng.random_range(0..ATTEMPT_MS.len())]);
    let cluster = actor.common.setting.cluster;
    actor
        .caller
        .call(&endpoints[at], cluster.into(), request, timeout)
        .await
}

fn resource(name: &str) -> Resource {
    Resource::new(name).expect("the names of a load are resources")
}
