//! Tests of the limits of leases. The simulation and `tests/cluster/etcd.rs` test their rules.

use std::cell::Cell;

use futures_util::FutureExt as _;

use super::*;

/// Symptom: one stream of keep-alives for leases in 1,000 partitions made the node refuse the requests of all clients.
#[test]
fn each_call_has_a_limited_number_of_requests_in_progress() {
    let started = Cell::new(0);
    let unanswered = async |_| {
        started.set(started.get() + 1);
        std::future::pending::<Result<(), ClientError>>().await
    };
    let mut calls = [(); 2].map(|()| Box::pin(try_join_limited((0..1_000).map(&unanswered))));
    assert!(calls.iter_mut().all(|call| call.now_or_never().is_none()));
    assert_eq!(started.get(), 2 * limits::LEASE_REQUESTS_MAX);

    let answered = try_join_limited((0..1_000).map(async |number| Ok(number)));
    assert_eq!(answered.now_or_never().unwrap().unwrap().len(), 1_000);
}
