//! Tests of the watches of `grpc.health.v1`.

use futures_util::future::join_all;
use tonic_health::pb::health_check_response::ServingStatus::{self, NotServing, ServiceUnknown, Serving};
use tonic_health::pb::health_client::HealthClient;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use super::*;

async fn watch(port: &CheckedRoutes, service: &str) -> Streaming<HealthCheckResponse> {
    let request = HealthCheckRequest {
        service: service.to_owned(),
    };
    HealthClient::new(port.clone())
        .watch(request)
        .await
        .unwrap()
        .into_inner()
}

/// `None` after 10 s without a change.
async fn next(watch: &mut Streaming<HealthCheckResponse>) -> Option<ServingStatus> {
    Some(
        within(Duration::from_secs(10), watch.message())
            .await?
            .unwrap()
            .unwrap()
            .status(),
    )
}

#[tokio::test(start_paused = true)]
async fn a_watch_reports_the_current_health_and_each_change() {
    let double = Double::unused();
    let is_ready = Arc::clone(&double.has_map);
    let (port, stop) = port_of(double);
    let (mut first, mut unknown) = (watch(&port, "").await, watch(&port, "unknown").await);
    assert_eq!(next(&mut first).await, Some(Serving));
    assert_eq!(next(&mut unknown).await, Some(ServiceUnknown));

    // Both changes happen between two regular checks.
    is_ready.store(false, Ordering::Relaxed);
    let mut second = watch(&port, "Locker").await;
    assert_eq!(next(&mut second).await, Some(NotServing));
    is_ready.store(true, Ordering::Relaxed);
    assert_eq!(next(&mut second).await, Some(Serving));
    assert_eq!(next(&mut second).await, None);

    is_ready.store(false, Ordering::Relaxed);
    assert_eq!(next(&mut first).await, Some(NotServing));
    assert_eq!(next(&mut unknown).await, None);
    drop(stop);
    assert_eq!(first.message().await.unwrap_err().code(), Code::Unavailable);
}

/// Symptom: 60,000 idle watches took a third of a core.
#[tokio::test(start_paused = true)]
async fn all_watches_share_one_check() {
    let double = Double::unused();
    let checks = Arc::clone(&double.readiness_checks);
    let ((port, _stop), mut watches) = (port_of(double), Vec::new());
    for _ in 0..100 {
        watches.push(watch(&port, "").await);
    }
    assert_eq!(join_all(watches.iter_mut().map(next)).await, [Some(Serving); 100]);

    // They now wait for 10 s, with one check in each second.
    checks.store(0, Ordering::Relaxed);
    assert_eq!(join_all(watches.iter_mut().map(next)).await, [None; 100]);
    assert!(checks.load(Ordering::Relaxed) <= 10, "{checks:?}");

    drop(watches);
    checks.store(0, Ordering::Relaxed);
    paused::clock().sleep(Duration::from_secs(10)).await;
    assert_eq!(checks.load(Ordering::Relaxed), 0);
}
