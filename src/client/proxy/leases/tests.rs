//! Tests of the limits of leases. The simulation and `tests/cluster/etcd.rs` test their rules.

use std::cell::Cell;

use futures_util::FutureExt as _;

use super::*;

/// Symptom: keep-alives for leases in many partitions, on one connection, took 1 GiB and ended other clients' leases.
/// Cause: each of them had 128 requests in progress.
#[test]
fn a_call_sends_fewer_requests_at_a_time_the_more_calls_its_connection_has() {
    let (calls, started) = (AtomicUsize::new(0), Cell::new(0));
    let unanswered = |()| {
        started.set(started.get() + 1);
        std::future::pending::<Result<(), ClientError>>()
    };
    let start = |_| {
        let mut call = Box::pin(try_send_each(&calls, vec![(); 1_000], &unanswered));
        assert!(call.as_mut().now_or_never().is_none());
        (started.take(), call)
    };
    let stuck = Vec::from_iter((0..5_000).map(start));
    assert_eq!([1, 32, 128, 5_000].map(|number| stuck[number - 1].0), [128, 128, 32, 1]);

    let answered = try_send_each(&calls, vec![(); 1_000], async |()| Ok(()));
    assert_eq!(answered.now_or_never().unwrap().unwrap().len(), 1_000);
    drop(stuck);
    assert_eq!(start(0).0, limits::LEASE_REQUESTS_MAX);
}
