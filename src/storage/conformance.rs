//! Conformance tests for stores: run them on your own store from a test.
//!
//! Pass a function that opens the store. The first call must open an empty store. Each later call comes after all
//! handles of the previous one are dropped, and must open the same store again. A store in memory may return the same
//! object. A violated rule causes a panic with a message. If the store never completes a write, the test waits forever.
//!
//! One rule reads on a second thread. A race in the store may not occur in every run, so run the suite several
//! times.
//! Power failures, disk errors and invalid writes are not tested.

mod facts;
mod log;
mod state;

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use bytes::Bytes;

use crate::raft::Position;
use crate::storage::{Completion, Identity, LogStore, Opened, StateStore};
use crate::types::{Index, Term};

/// The number of partitions that the store must support, numbered from zero.
pub const PARTITIONS: u32 = 32;

/// Runs all rules for log stores on the store that `open` returns.
///
/// # Panics
/// If a rule is violated.
pub fn log_store(open: &mut dyn FnMut() -> Arc<dyn LogStore>) {
    log::check(open);
}

/// Runs all rules for state stores on the store that `open` returns.
///
/// # Panics
/// If a rule is violated.
pub fn state_store(open: &mut dyn FnMut() -> Arc<dyn StateStore>) {
    state::check(open);
}

/// Runs all rules for the facts that a storage keeps in addition to logs and rows. `open` opens it for an identity.
///
/// # Panics
/// If a rule is violated.
pub fn facts(open: &mut dyn FnMut(&Identity) -> Opened) {
    facts::check(open);
}

/// Records the completions of writes, by number.
struct Completions {
    done: Sender<u64>,
    completed: Receiver<u64>,
    given: Vec<u64>,
}

impl Completions {
    fn new() -> Self {
        let (done, completed) = channel();
        let given = Vec::new();
        Self { done, completed, given }
    }

    /// Creates the completion of the next write.
    fn next(&mut self) -> Completion {
        let number = self.given.len() as u64;
        self.given.push(number);
        let done = self.done.clone();
        Box::new(move || done.send(number).expect("the receiver waits for each completion"))
    }

    /// Waits for all completions.
    fn wait(self) {
        let Self { done, completed, given } = self;
        drop(done);
        let completed: Vec<u64> = completed.iter().collect();
        assert_eq!(
            completed, given,
            "each write is completed once, in the order in which they were given"
        );
    }
}

/// Makes one write, and waits for its completion.
fn wait_for(give: impl FnOnce(Completion)) {
    let mut completions = Completions::new();
    give(completions.next());
    completions.wait();
}

fn at(term: u64, index: u64) -> Position {
    Position {
        term: Term(term),
        index: Index(index),
    }
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}
