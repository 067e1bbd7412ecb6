//! Tests of the storage, with real files and with a simulated disk that loses power.
//!
//! They include the conformance suite with all stores, refused data directories, and crashes at every sync.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod collect;
mod conformance;
mod crash;
mod disk;
mod expectation;
mod failure;
mod leftovers;
mod model;
mod refusal;
mod snapshots;
mod state_model;
mod support;
