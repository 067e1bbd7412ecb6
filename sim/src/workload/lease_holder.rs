//! A client with a lease of etcd, which takes locks in several partitions while it renews the lease.
//!
//! It checks the promises of the lease itself: it holds each of its locks for as long as the last keep-alive has
//! promised, and none after a revocation. Its attempts are not in the history, whose checkers know no sessions.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use kapu::client::proxy::{Proxy, ProxyPermits};
use kapu::clock::millis;
use kapu::types::{FencingToken, Identity, Info, LeaseId, Resource};
use rand::RngExt;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::Common;
use super::client::{Actor, UNRECORDED};

/// The number of the first lease holder.
const FIRST: u64 = UNRECORDED + 1;
const NAMES: u64 = 8;
/// How many locks a lease tries to take.
const LOCKS: usize = 3;

type Hold = (Resource, FencingToken);

struct Lease<'a> {
    actor: &'a Actor,
    proxy: &'a Proxy,
    id: LeaseId,
    ttl: Duration,
    /// The true time at which the last successful grant or keep-alive was sent, in milliseconds.
    renewed_ms: AtomicU64,
}

/// Uses one lease after the other, until the workload stops.
pub async fn run(common: Arc<Common>, number: u64, mut stopped: watch::Receiver<bool>) {
    let mut actor = Actor::numbered(common, FIRST + number, stopped.clone());
    let permits = ProxyPermits::default();
    let proxy = Proxy::new(
        actor.client.clone(),
        actor.common.setting.partitions,
        Identity::default(),
        permits.clone(),
        CancellationToken::new(),
    );
    loop {
        // A crowded node reads from a partition before each lock request.
        let crowd = u32::try_from(kapu::limits::PROXY_TASKS_CHECK_FROM).expect("the limit is small");
        let _taken = actor.sometimes(70).then(|| permits.tasks.try_acquire_many(crowd));
        tokio::select! {
            biased;
            _ = stopped.wait_for(|stopped| *stopped) => return,
            () = use_lease(&mut actor, &proxy) => {}
        }
    }
}

async fn use_lease(actor: &mut Actor, proxy: &Proxy) {
    let (ttl, revokes) = (actor.draw_ms(300..=2_000), actor.sometimes(50));
    // Each request for a lock begins at about the same time as a keep-alive.
    let steps = [(); LOCKS].map(|()| (actor.rng.random_range(0..NAMES), actor.draw_ms(0..=20)));
    actor.pass(ttl / 4).await;
    let renewed_ms = now_ms(actor).into();
    let Ok(id) = proxy.create_lease(millis(ttl), |_| true).await else {
        return;
    };
    let (lease, mut holds) = (
        Lease {
            actor,
            proxy,
            id,
            ttl,
            renewed_ms,
        },
        Vec::new(),
    );
    for (name, delay) in steps {
        actor.pass(ttl / 3).await;
        holds.extend(tokio::join!(lease.lock(name), lease.keep_alive(delay)).0);
    }
    let is_held = !revokes;
    if is_held {
        let end_ms = lease.renewed_ms.load(Relaxed) + millis(ttl * 4 / 5);
        actor
            .pass(Duration::from_millis(end_ms.saturating_sub(now_ms(actor))))
            .await;
    } else {
        // The revocation pauses half-way. A lock that is granted meanwhile must end, too.
        let ((name, delay), mut revoke) = (steps[0], std::pin::pin!(proxy.revoke(id)));
        let revoked = tokio::select! {
            biased;
            revoked = &mut revoke => revoked,
            () = actor.pass(delay) => {
                holds.extend(lease.lock(NAMES + name).await);
                revoke.await
            }
        };
        if revoked.is_err() {
            return;
        }
    }
    for hold in &holds {
        lease.check(hold, is_held).await;
    }
}

impl Lease<'_> {
    async fn lock(&self, number: u64) -> Option<Hold> {
        let resource = Resource::new(&format!("leased-{number}")).expect("it is short");
        tokio::select! {
            biased;
            token = self.proxy.lock(self.id, resource.clone(), Info::default()) => Some((resource, token.ok()??)),
            () = self.actor.pass(self.ttl / 3) => {
                self.actor.note("lease_waits_cancelled");
                None
            }
        }
    }

    async fn keep_alive(&self, delay: Duration) {
        self.actor.pass(delay).await;
        let sent_ms = now_ms(self.actor);
        match self.proxy.keep_alive(self.id).await {
            Ok(Some(_)) => self.renewed_ms.store(sent_ms, Relaxed),
            Ok(None) => {
                assert!(!self.is_certain(), "the lease {} has ended before its time", self.id);
                self.actor.note("leases_lost");
            }
            Err(_) => {}
        }
    }

    async fn check(&self, (resource, token): &Hold, is_held: bool) {
        if let Ok(holder) = self.actor.client.holder(resource.as_str()).await
            && self.is_certain()
        {
            let found = holder.map(|holder| holder.fencing_token);
            assert_eq!(
                found == Some(*token),
                is_held,
                "whether the lease {} holds {resource} with token {token}",
                self.id
            );
            self.actor.note("lease_holds_checked");
        }
    }

    /// Whether the time of the last keep-alive is not over, with the allowance that PROTOCOL.md names.
    fn is_certain(&self) -> bool {
        now_ms(self.actor) + 1 < self.renewed_ms.load(Relaxed) + millis(self.ttl * 99 / 100)
    }
}

fn now_ms(actor: &Actor) -> u64 {
    millis(actor.common.setting.truth.now())
}
