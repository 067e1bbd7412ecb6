//! Embedded nodes with a state machine other than the lock table.
//!
//! The tests use only the public API, and simulated environments in memory.
#![expect(clippy::unwrap_used, reason = "helpers of tests are tests")]

mod calls;
mod events;
mod fetches;
mod harness;
mod hooked;
mod leaders;
mod membership;
mod storage;
