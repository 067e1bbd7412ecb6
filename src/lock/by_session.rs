//! The index of the holds or waiters that belong to sessions.
//!
//! Other owners are not in it, so their locks need no additional memory. It is not saved: a restore builds it again.

use std::collections::{BTreeMap, BTreeSet};

use crate::types::Owner;

/// The keys of the holds or waiters of each session. No set is empty.
#[derive(Clone, Debug)]
pub(super) struct BySession<K>(BTreeMap<String, BTreeSet<K>>);

impl<K> Default for BySession<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord + Clone> BySession<K> {
    /// Adds a key, if `owner` is a session.
    pub fn insert(&mut self, owner: &Owner, key: impl FnOnce() -> K) {
        if let Some(session) = owner.session() {
            self.0.entry(session.to_owned()).or_default().insert(key());
        }
    }

    pub fn remove(&mut self, owner: &Owner, key: impl FnOnce() -> K) {
        let Some(session) = owner.session() else { return };
        let Some(keys) = self.0.get_mut(session) else { return };
        keys.remove(&key());
        if keys.is_empty() {
            self.0.remove(session);
        }
    }

    /// The keys of the session with this name, in order.
    pub fn of(&self, session: &str) -> Vec<K> {
        self.0.get(session).into_iter().flatten().cloned().collect()
    }

    pub fn count(&self, session: &str) -> usize {
        self.0.get(session).map_or(0, BTreeSet::len)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
