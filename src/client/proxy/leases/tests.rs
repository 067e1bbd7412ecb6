//! Tests of the limits of leases. The simulation and `tests/cluster/etcd` test their rules.

use std::cell::Cell;

use futures_util::FutureExt as _;

use super::*;

/// Symptom: keep-alives for leases in many partitions, on one connection, took 1 GiB and ended other clients' leases.
#[test]
fn calls_share_their_permits_and_never_wait_for_one() {
    let (permits, started) = (Semaphore::new(limits::LEASE_REQUESTS_MAX + 9), Cell::new(0));
    let unanswered = |_| {
        started.set(started.get() + 1);
        std::future::pending::<Result<(), ClientError>>()
    };
    let mut calls = [limits::LEASE_REQUESTS_MAX, 11, 1].map(|expected| {
        let mut call = Box::pin(try_send_each(&permits, vec![(); 1_000], &unanswered));
        assert!(call.as_mut().now_or_never().is_none());
        assert_eq!(started.take(), expected);
        Some(call)
    });
    let answered = || try_send_each(&permits, vec![(); 1_000], async |()| Ok(())).now_or_never();
    assert_eq!(answered().unwrap().unwrap().len(), 1_000);

    calls[1] = None;
    assert_eq!(answered().unwrap().unwrap().len(), 1_000);
    assert_eq!(permits.available_permits(), 10);
}

#[test]
fn a_partition_without_a_leader_keeps_no_permit_and_delays_no_other_partition() {
    let (permits, answered) = (Semaphore::new(2), Cell::new(0));
    let request = async |partition| {
        if partition == 0 {
            std::future::pending::<()>().await;
        }
        answered.set(answered.get() + 1);
        Ok(())
    };
    let mut call = Box::pin(try_send_each(&permits, (0..10).collect(), request));
    assert!(call.as_mut().now_or_never().is_none());
    assert_eq!((answered.get(), permits.available_permits()), (9, 2));
}
