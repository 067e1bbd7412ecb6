//! Counts what each client has open, so that a warning can name the one with the most.

use std::collections::BTreeMap;

/// A number for each key. A key whose number is zero takes no memory.
pub(super) struct Tally<K>(BTreeMap<K, usize>);

impl<K> Default for Tally<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord + Copy> Tally<K> {
    pub fn of(&self, key: K) -> usize {
        self.0.get(&key).copied().unwrap_or_default()
    }

    pub fn add(&mut self, key: K) {
        *self.0.entry(key).or_default() += 1;
    }

    pub fn remove(&mut self, key: K) {
        let count = self.0.remove(&key).expect("the key was added");
        if count > 1 {
            self.0.insert(key, count - 1);
        }
    }

    /// Adds up the numbers of the keys that have the same `group`.
    pub fn grouped<G: Ord>(&self, group: impl Fn(K) -> G) -> Tally<G> {
        let mut sums = BTreeMap::new();
        for (key, count) in &self.0 {
            *sums.entry(group(*key)).or_default() += count;
        }
        Tally(sums)
    }

    /// The key with the greatest number, and that number.
    pub fn greatest(&self) -> Option<(K, usize)> {
        let (key, count) = self.0.iter().max_by_key(|(_, count)| **count)?;
        Some((*key, *count))
    }
}
