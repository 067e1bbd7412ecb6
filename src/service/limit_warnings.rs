//! Warnings in the log for requests that a limit refuses. Without them, only the clients would see the error.

use std::sync::Arc;

use crate::clock::Clock;
use crate::lock::{Acquire, Command};
use crate::types::Full;
use crate::warning::RareWarning;

/// The warnings of all partitions of a node. Each limit has its own, so that one does not hide another.
pub struct LimitWarnings {
    clock: Arc<dyn Clock>,
    memory: RareWarning,
    owner: RareWarning,
    session: RareWarning,
    line: RareWarning,
}

impl LimitWarnings {
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            memory: RareWarning::default(),
            owner: RareWarning::default(),
            session: RareWarning::default(),
            line: RareWarning::default(),
        }
    }

    /// Logs that a command was refused, unless the last warning for that limit is recent.
    pub fn report(&self, full: Full, command: impl FnOnce() -> Option<Command>) {
        let warning = match full {
            Full::Node(_) => &self.memory,
            Full::Owner(_) => &self.owner,
            Full::Session(_) => &self.session,
            Full::Line(_) => &self.line,
            // The partition refuses watchers itself; they never get here.
            Full::Watchers(_) => return,
        };
        if warning.try_acquire(&*self.clock)
            && let Some(Command::Lock(Acquire { resource, owner, .. }) | Command::SetInfo { resource, owner, .. }) =
                command()
        {
            let identity = Some(owner.identity()).filter(|identity| !identity.is_empty());
            let (owner, name) = (owner.to_string(), resource.as_str());
            tracing::warn!(
                identity,
                "refusing a request of owner {owner:?} for lock {name:?} (logged once a minute): {full}"
            );
        }
    }
}
