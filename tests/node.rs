//! Embedded nodes with a state machine other than the lock table.
//!
//! The tests use only the public API, and simulated environments in memory.
#![expect(clippy::unwrap_used, reason = "helpers of tests are tests")]

#[path = "node/bench_top.rs"]
mod bench_top;
#[path = "node/calls.rs"]
mod calls;
#[path = "node/events.rs"]
mod events;
#[path = "node/fetches.rs"]
mod fetches;
#[path = "node/hooked.rs"]
mod hooked;
#[path = "node/leaders.rs"]
mod leaders;
#[path = "node/membership.rs"]
mod membership;
#[path = "node/storage.rs"]
mod storage;
