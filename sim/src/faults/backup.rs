//! An operator makes a backup while other faults go on.

use serde::{Deserialize, Serialize};

use super::Inject;
use super::schedule::Common;
use crate::nemesis::Injector;

/// Copies all partitions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Backup;

impl Backup {
    pub const fn draw(_: &mut Common<'_>) -> Self {
        Self
    }
}

impl Inject for Backup {
    async fn inject(&self, injector: &Injector) {
        injector.cluster.back_up().await;
    }
}
