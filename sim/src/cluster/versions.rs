//! Nodes with an older version, which a restart upgrades.
//!
//! Such a node ends if the cluster rises above its feature level, or if it must apply a newer command. Either fails the
//! run.

use std::time::Duration;

use kapu::types::FeatureLevel;

use super::{Cluster, wait_until};

impl Cluster {
    /// The feature level of the current start of a node.
    pub(super) fn level(&self, node: u64) -> FeatureLevel {
        let mut founders = (1..).zip(&self.0.options.old_starts);
        match founders.any(|(founder, starts)| founder == node && self.boot(node) <= *starts) {
            true => FeatureLevel::LOWEST,
            false => FeatureLevel::CURRENT,
        }
    }

    /// The level must rise when all members are upgraded.
    pub async fn expect_upgrade(&self, timeout: Duration) {
        let is_new = |node| self.healthy().any(|healthy| healthy == node) && self.level(node) == FeatureLevel::CURRENT;
        if !self.map().nodes.keys().all(|node| is_new(node.0)) {
            return;
        }
        if !wait_until(timeout, || self.map().level == FeatureLevel::CURRENT).await {
            self.report_failure(0, "all members are upgraded, but the feature level does not rise");
        } else if self.0.options.old_starts.iter().any(|starts| *starts > 0) {
            self.count_event(|events| events.upgrades += 1);
        }
    }
}
