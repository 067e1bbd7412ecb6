//! Clients that share locks.
//!
//! They are readers and writers, holders of semaphores, and operators that list locks or free them by force.
//!
//! They use locks of their own, because the other clients rely on locks with one holder. A failure of one act does not
//! matter for the next.

use std::sync::Arc;
use std::time::Duration;

use kapu::ClientError;
use kapu::client::{LockBuilder, LockGuard};
use kapu::lock::{Command, HoldId, ListRange, Outcome, Request};
use kapu::types::{FencingToken, Identity, Permits, Resource};
use rand::RngExt;
use tokio::sync::watch;

use super::Common;
use super::client::Actor;

/// The number of the first sharer. Normal clients are counted from zero, and there are fewer.
const FIRST: u64 = 2_000;
const PREFIX: &str = "shared-";
const NAMES: u64 = 2;
/// How many holders a client allows, one of these.
const PERMITS: [u32; 6] = [1, 1, 2, 3, Permits::SHARED.0, Permits::SHARED.0];
/// How many locks a client collects at most, and for how long.
const COLLECTED: u64 = 5;
const COLLECTED_MAX: Duration = Duration::from_secs(6);
const WAIT_MS_MAX: u64 = 2_500;
const HOLD_MS_MAX: u64 = 600;

/// Whether several clients may hold the lock with this name.
pub fn is_shared(name: &str) -> bool {
    name.starts_with(PREFIX)
}

/// Acts until the workload stops.
pub async fn run(common: Arc<Common>, number: u64, stopped: watch::Receiver<bool>) {
    let mut actor = Actor::numbered(common, FIRST + number, stopped);
    while !actor.is_stopped() {
        let name = format!("{PREFIX}{}", actor.rng.random_range(0..NAMES));
        match actor.rng.random_range(0..20) {
            3 | 4 => collect(&mut actor).await,
            5 => lose(&mut actor, &name).await,
            0 => force(&mut actor, &name).await,
            1 => list(&mut actor).await,
            2 => take_all(&mut actor).await,
            _ => share(&mut actor, &name).await,
        }
        let think = actor.mix.think_ms;
        let pause = actor.draw_ms(0..=think);
        actor.rest(pause).await;
    }
}

/// Takes a share, and keeps it for a while.
async fn share(actor: &mut Actor, name: &str) {
    let lock = options(actor, actor.client.lock(name));
    let half_way = actor.draw_ms(0..=HOLD_MS_MAX);
    let acquired = match actor.sometimes(20) {
        // Leaves the line, or has the lock already.
        true => tokio::select! {
            biased;
            acquired = lock.acquire_or_none() => acquired,
            () = actor.pass(half_way) => return actor.note("shares_cancelled"),
        },
        false => lock.acquire_or_none().await,
    };
    if let Ok(Some(guard)) = acquired {
        actor.note("shares");
        keep(actor).await;
        end(actor, guard).await;
    }
}

fn options(actor: &mut Actor, lock: LockBuilder) -> LockBuilder {
    let permits = PERMITS[actor.rng.random_range(0..PERMITS.len())];
    let ttl = Duration::from_millis(actor.mix.ttl(&mut actor.rng));
    let wait = actor.draw_ms(0..=WAIT_MS_MAX);
    let lock = lock
        .permits(permits)
        .ttl(ttl)
        .wait(wait)
        .lock_delay(lock_delay(actor))
        .info(format!("client {}", actor.number));
    match actor.sometimes(20) {
        true => lock.without_renewal(),
        false => lock,
    }
}

/// The same for all shared locks, so that the checker knows it.
fn lock_delay(actor: &Actor) -> Duration {
    Duration::from_millis(actor.common.setting.load.lock_delay_ms.into())
}

async fn keep(actor: &mut Actor) {
    let pause = actor.draw_ms(0..=HOLD_MS_MAX);
    actor.rest(pause).await;
}

async fn end(actor: &mut Actor, guard: LockGuard) {
    match actor.sometimes(80) {
        // An error means that the lock ends with its lease.
        true => _ = guard.release().await,
        false => drop(guard),
    }
}

/// Frees a lock by force, as an operator does: first looks who has it. The same command again must not hit the next
/// holder.
async fn force(actor: &mut Actor, name: &str) {
    let Some((holder, _)) = look(actor, name).await else {
        return;
    };
    let skips_delay = actor.sometimes(50);
    let force = Request::Command(Command::ForceRelease {
        resource: resource(name),
        fencing_token: holder,
        skips_delay,
        by: Identity::default(),
    });
    if !matches!(actor.client.request(force.clone()).await, Ok(Outcome::Unlocked)) {
        return;
    }
    actor.note("forced_releases");
    // A lock that stays closed can be freed again.
    if skips_delay {
        let again = actor.client.request(force).await;
        assert!(
            !matches!(again, Ok(Outcome::Unlocked)),
            "{name}: {holder} was freed twice"
        );
    }
}

/// Loses a lock. While it stays closed, its owner must not get it back.
async fn lose(actor: &mut Actor, name: &str) {
    let ttl = Duration::from_millis(actor.mix.ttl_ms.0);
    let lock = options(actor, actor.client.lock(name)).ttl(ttl).without_renewal();
    let Ok(Some(guard)) = lock.acquire_or_none().await else {
        return;
    };
    // Only a lock that was extended stays closed.
    let _ = guard.extend().await;
    guard.lost().await;
    let pause = actor.draw_ms(0..=HOLD_MS_MAX);
    actor.rest(pause).await;
    if look(actor, name).await == Some((guard.fencing_token(), true)) {
        actor.note("losses_seen");
        let extended = extend(actor, &guard).await;
        assert!(
            !matches!(extended, Ok(Outcome::Extended { .. })),
            "{guard:?} was lost, and is extended"
        );
    }
}

/// The first holder, and whether it has lost the lock.
async fn look(actor: &Actor, name: &str) -> Option<(FencingToken, bool)> {
    let holder = actor.client.holder(name).await.ok()??;
    Some((holder.fencing_token, holder.is_lost))
}

/// Prolongs a lock without its guard.
async fn extend(actor: &Actor, guard: &LockGuard) -> Result<Outcome, ClientError> {
    let extend = Command::Extend {
        resource: guard.resource().clone(),
        owner: guard.owner().clone(),
        ttl_ms: actor.mix.ttl_ms.0,
        hold: HoldId::Token(guard.fencing_token()),
        is_final: false,
    };
    actor.client.request(Request::Command(extend)).await
}

fn resource(name: &str) -> Resource {
    Resource::new(name).expect("the names of a load are resources")
}

/// Lists all shared locks. Each name and number comes once, in order.
async fn list(actor: &mut Actor) {
    let mut range = ListRange {
        waiters: actor.sometimes(50),
        prefix: PREFIX.to_owned(),
        after: None,
    };
    // The items fit into one reply, so only a second list makes the nodes continue after an item.
    for _ in 0..2 {
        let Ok(mut list) = actor.client.list_range(range.clone()).await else {
            return;
        };
        while let Ok(Some(item)) = list.next().await {
            let key = Some((item.resource, item.number));
            assert!(range.after < key, "{key:?} is listed after {:?}", range.after);
            range.after = key;
            actor.note("listed");
        }
    }
}

/// Holds several locks for some leases, so that the client renews them together. They may have different leaders.
async fn collect(actor: &mut Actor) {
    let ttl = Duration::from_millis(actor.mix.ttl(&mut actor.rng));
    let mut guards = Vec::new();
    for number in 0..actor.rng.random_range(2..=COLLECTED) {
        let name = format!("{PREFIX}{}", NAMES + number);
        let lock = actor.client.lock(&name).ttl(ttl).lock_delay(lock_delay(actor)).shared();
        let lock = if actor.sometimes(30) { lock.permits(1) } else { lock };
        if let Ok(Some(guard)) = lock.acquire_or_none().await {
            guards.push(guard);
        }
    }
    // The client learns only from a renewal that this one is gone.
    if let Some(guard) = guards.first()
        && ttl < COLLECTED_MAX
        && actor.sometimes(30)
    {
        let unlock = Command::Unlock {
            resource: guard.resource().clone(),
            owner: guard.owner().clone(),
            hold: HoldId::Token(guard.fencing_token()),
        };
        let _ = actor.client.request(Request::Command(unlock)).await;
    }
    let leases = actor.rng.random_range(1..=3_u32);
    actor.pass((ttl * leases).min(COLLECTED_MAX)).await;
    let (held, all) = (guards.iter().filter(|guard| guard.is_held()).count(), guards.len());
    actor.note(if held == all {
        "collections_kept"
    } else {
        "collections_lost"
    });
    for guard in guards {
        assert_known(actor, &guard).await;
        end(actor, guard).await;
    }
}

/// Fails if a guard says that its lock is held for longer than the leader does.
async fn assert_known(actor: &Actor, guard: &LockGuard) {
    let (since, left) = (actor.common.setting.truth.now(), guard.expires_in());
    let outcome = extend(actor, guard).await;
    let took = actor.common.setting.truth.now() - since;
    let is_gone = matches!(outcome, Ok(Outcome::LockDoesNotExist | Outcome::InvalidOwner));
    // The clock of the client is not exact.
    assert!(
        !is_gone || took * 2 >= left,
        "{guard:?} is not held, and its guard does not know that"
    );
}

/// Takes all shared locks together.
async fn take_all(actor: &mut Actor) {
    let names = (0..NAMES).rev().map(|name| format!("{PREFIX}{name}"));
    let locks = actor.client.lock_all(names);
    let locks = locks.each(|lock| options(actor, lock));
    if let Ok(Some(guards)) = locks.acquire_or_none().await {
        actor.note("locked_together");
        keep(actor).await;
        // An error means that the locks end with their leases.
        let _ = guards.release().await;
    }
}
