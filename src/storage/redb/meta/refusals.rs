//! The metadata that records why peers have refused this node.

use std::collections::BTreeSet;

use super::Meta;
use crate::storage::StorageError;
use crate::types::NodeId;

/// The members that refuse this disk.
const DOUBTED: &str = "doubted_by";
/// Why the cluster refuses this disk permanently.
const REFUSED: &str = "refused";
/// A peer has said that the cluster has removed this node.
const REMOVED: &str = "removed";

impl Meta<'_> {
    /// The members that refuse this disk, as far as this node knows.
    ///
    /// # Errors
    /// [`StorageError`] if redb fails, or if the row is damaged.
    pub fn doubts(&self) -> Result<BTreeSet<NodeId>, StorageError> {
        let text = self.get(DOUBTED)?.unwrap_or_default();
        let members = text.split(',').filter(|member| !member.is_empty());
        let members: Result<_, _> = members.map(|member| member.parse().map(NodeId)).collect();
        members.map_err(|_| self.database.corrupt(format!("its {DOUBTED} is {text:?}")))
    }

    /// Stores the members that refuse this disk.
    ///
    /// # Errors
    /// [`StorageError`] if redb fails.
    pub fn set_doubts(&mut self, members: &BTreeSet<NodeId>) -> Result<(), StorageError> {
        let members: Vec<_> = members.iter().map(ToString::to_string).collect();
        self.set(DOUBTED, &members.join(","))
    }

    /// Why the cluster has refused this disk permanently.
    ///
    /// # Errors
    /// [`StorageError`] if redb fails.
    pub fn refusal(&self) -> Result<Option<String>, StorageError> {
        self.get(REFUSED)
    }

    /// Stores why the cluster refuses this disk permanently. `None` deletes the refusal.
    ///
    /// # Errors
    /// [`StorageError`] if redb fails.
    pub fn set_refusal(&mut self, reason: Option<&str>) -> Result<(), StorageError> {
        match reason {
            Some(reason) => self.set(REFUSED, reason),
            None => self.remove(REFUSED),
        }
    }

    /// Whether a peer has said that the cluster has removed this node.
    ///
    /// # Errors
    /// [`StorageError`] if redb fails.
    pub fn was_removed(&self) -> Result<bool, StorageError> {
        Ok(self.get(REMOVED)?.is_some())
    }

    /// Stores whether the cluster has removed this node.
    ///
    /// # Errors
    /// [`StorageError`] if redb fails.
    pub fn set_removed(&mut self, was_removed: bool) -> Result<(), StorageError> {
        match was_removed {
            true => self.set(REMOVED, "yes"),
            false => self.remove(REMOVED),
        }
    }
}
