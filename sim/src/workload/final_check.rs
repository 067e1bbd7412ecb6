//! The final check after all faults: leases must end in time.
//!
//! It takes short leases without renewing them, and queries their holders before and after the leases end. Then it
//! does the same with longer leases, while leaders change and the power fails: neither may extend a lease by much.
//!
//! Under load and faults, no checker can tell whether a lease lasts too long; here the checker `overdue` can. The
//! answers are recorded like those of all other clients.

use std::sync::Arc;
use std::time::Duration;

use kapu::client::ClientError;
use kapu::lock::{Outcome, Query, Request};
use kapu::types::Resource;

use super::Workload;
use super::acts;
use super::client::Actor;

/// Number of leases: enough to have some in most partitions.
const LEASES: u32 = 16;
/// Duration of the leases, in milliseconds.
const TTL_MS: u64 = 300;
/// Time between the two queries: longer than the lease and the allowed delay of its end.
const WAIT: Duration = Duration::from_millis(1_500);
/// Duration of the leases during changes of leaders, in milliseconds.
const LONG_TTL_MS: u64 = 4_000;
/// Timeout of a request. The cluster is healthy, but a client may first try several machines without a node, for two
/// seconds each.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);

impl Workload {
    /// Takes short leases, and queries them before and after their end. Returns the errors.
    pub async fn final_check(&self) -> Vec<String> {
        let actor = self.observer();
        report(check_twice(&actor).await)
    }

    /// Takes long leases, runs `changes`, and queries the leases after their end. Returns the errors.
    pub async fn check_after(&self, changes: impl Future<Output = ()>) -> Vec<String> {
        let actor = self.observer();
        report(check_after(&actor, changes).await)
    }

    pub(super) fn observer(&self) -> Actor {
        let mut actor = Actor::new(Arc::clone(&self.common), self.stop.subscribe());
        actor.client = actor.client.with_timeout(TIMEOUT);
        actor
    }
}

fn report(looked: Result<(), ClientError>) -> Vec<String> {
    let error = looked.err();
    error
        .map(|error| format!("the final check: {error}"))
        .into_iter()
        .collect()
}

async fn take(actor: &Actor, names: &[String], ttl_ms: u64) -> Result<(), ClientError> {
    for name in names {
        let owner = actor.client.new_owner();
        let taken = actor.client.request(acts::try_lock(&resource(name), &owner, ttl_ms));
        match taken.await {
            // If a partition is full, fewer leases are enough.
            Err(ClientError::Full(_)) => actor.note("full_at_end"),
            taken => drop(taken?),
        }
    }
    Ok(())
}

async fn check_after(actor: &Actor, changes: impl Future<Output = ()>) -> Result<(), ClientError> {
    let names: Vec<_> = (0..LEASES).map(|name| format!("changed-{name}")).collect();
    take(actor, &names, LONG_TTL_MS).await?;
    let their_end = actor.pass(Duration::from_millis(LONG_TTL_MS) + WAIT);
    tokio::join!(changes, their_end);
    let free = count_free(actor, &names).await?;
    (0..free).for_each(|_| actor.note("free_after_changes"));
    Ok(())
}

async fn check_twice(actor: &Actor) -> Result<(), ClientError> {
    let taken: Vec<_> = (0..LEASES).map(|name| format!("last-{name}")).collect();
    take(actor, &taken, TTL_MS).await?;
    let names: Vec<_> = taken.into_iter().chain(actor.common.setting.load.names()).collect();
    count_free(actor, &names).await?;
    actor.pass(WAIT).await;
    let free = count_free(actor, &names).await?;
    (0..free).for_each(|_| actor.note("free_at_end"));
    Ok(())
}

/// Queries the holder of each lock. Returns the number of free locks.
async fn count_free(actor: &Actor, names: &[String]) -> Result<usize, ClientError> {
    let mut free = 0;
    for name in names {
        let request = Request::Query(Query::Get {
            resource: resource(name),
        });
        let seen = actor.client.request(request).await?;
        free += usize::from(seen == Outcome::LockDoesNotExist);
    }
    Ok(free)
}

fn resource(name: &str) -> Resource {
    Resource::new(name).expect("the names of a load are resources")
}
