//! Members move to other addresses.

use std::time::Duration;

use rand::RngExt;
use serde::{Deserialize, Serialize};

use super::Inject;
use super::schedule::OfMembers;
use crate::cluster::Register;
use crate::nemesis::{Injector, ms};
use crate::world::true_sleep;

/// How long a machine is off while it moves.
const MOVE: Duration = Duration::from_millis(200);

/// A member stops cleanly and restarts at another address. `choice` selects it at run time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Move {
    choice: u64,
}

impl Move {
    pub const fn draw(random: &mut OfMembers<'_>) -> Self {
        Self { choice: random.choice }
    }
}

impl Inject for Move {
    async fn inject(&self, injector: &Injector) {
        let _lock = injector.members_lock.lock().await;
        let begun = injector.begin_change(|register| register.relocate(self.choice)).await;
        let Some(node) = begun else { return };
        if injector.cluster.has_only_old_addresses(node) {
            injector.cluster.register(Register::done);
            return injector.cluster.skip_fault();
        }
        injector.cluster.stop(node).await;
        injector.cluster.relocate(node);
        // Another fault may have started it again, at its old port.
        injector.cluster.stop(node).await;
        true_sleep(MOVE).await;
        injector.cluster.start(node);
        injector.finish_change().await;
    }
}

/// All nodes lose power and restart at other addresses. Only the configuration of the first nodes has all new
/// addresses, so every member must be one of them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MoveAll {
    down_ms: u64,
}

impl MoveAll {
    pub fn draw(random: &mut OfMembers<'_>) -> Self {
        Self {
            down_ms: random.rng.random_range(1..500),
        }
    }
}

impl Inject for MoveAll {
    async fn inject(&self, injector: &Injector) {
        let _lock = injector.members_lock.lock().await;
        if !injector.finish_change().await || !injector.cluster.has_only_first_nodes() {
            return injector.cluster.skip_fault();
        }
        injector.cluster.relocate_all();
        injector.crash_all(ms(self.down_ms)).await;
    }
}
