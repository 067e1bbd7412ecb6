//! The header `kapu-cluster` at each entry point. The double belongs to cluster 5.

use super::entry_points::registered;
use super::request_bodies::json_of;
use super::*;

const OWN: &str = "0000000000000005";
const OTHER: &str = "0000000000000009";

/// Sends a call with an empty body.
async fn send_for(port: &CheckedRoutes, path: &str, clusters: &[&str]) -> http::Response<Body> {
    let add = |request: http::request::Builder, id: &&str| request.header("kapu-cluster", *id);
    let request = clusters.iter().fold(grpc_request(path), add).body(Body::empty());
    port.clone().oneshot(request.unwrap()).await.unwrap()
}

/// The HTTP status of such a call, and its gRPC code.
async fn call(port: &CheckedRoutes, path: &str, clusters: &[&str]) -> (u16, Option<Code>) {
    let response = send_for(port, path, clusters).await;
    (response.status().as_u16(), code_of(&response))
}

/// Checks the HTTP status of all REST calls, the code of kapu's own gRPC services, and that of all other services.
async fn expect_refusals(double: Double, clusters: &[&str], status: u16, of_kapu: Code, of_others: Code) {
    let (port, _stop) = port_of(double);
    for (protocol, path) in registered(routes(&options())) {
        let expected = match protocol {
            // Kahuna's `MustRetry`.
            "http" if status == 503 && path.starts_with("/v1/locks/") => (200, None),
            "http" => (status, None),
            _ if path.starts_with("/kapu.") => (200, Some(of_kapu)),
            _ => (200, Some(of_others)),
        };
        assert_eq!(call(&port, &path, clusters).await, expected, "{path} {clusters:?}");
    }
}

/// Symptom: etcd's `Lock`, Kahuna's `TryLock`, pipelines and `RemoveNode` ignored the header, so another cluster
/// executed them.
#[tokio::test(start_paused = true)]
async fn each_call_for_another_cluster_is_refused() {
    for clusters in [&[OTHER][..], &[OWN, OTHER], &[OTHER, OWN], &[&format!("{OWN},{OTHER}")]] {
        expect_refusals(
            Double::unused(),
            clusters,
            421,
            Code::FailedPrecondition,
            Code::Unavailable,
        )
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn each_call_with_an_invalid_cluster_is_refused() {
    for cluster in ["", "kapu", "0000000000000000"] {
        expect_refusals(
            Double::unused(),
            &[cluster],
            400,
            Code::InvalidArgument,
            Code::InvalidArgument,
        )
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_without_a_cluster_refuses_each_call_that_names_one() {
    let double = Double::unused();
    double.has_map.store(false, Ordering::Relaxed);
    expect_refusals(double, &[OWN], 503, Code::FailedPrecondition, Code::Unavailable).await;
}

#[tokio::test(start_paused = true)]
async fn the_id_of_this_cluster_changes_no_reply() {
    let (port, _stop) = port_of(Double::unused());
    for (_, path) in registered(routes(&options())) {
        assert_eq!(
            call(&port, &path, &[OWN, &format!("{OWN}, {OWN}")]).await,
            call(&port, &path, &[]).await,
            "{path}"
        );
    }
}

/// Symptom: with the header, `/readyz` reported a partition without a leader, and Kahuna's clients got the status 503.
#[tokio::test(start_paused = true)]
async fn a_node_without_a_cluster_gives_that_as_the_reason() {
    let double = Double::unused();
    double.has_map.store(false, Ordering::Relaxed);
    let (port, _stop) = port_of(double);
    assert_eq!(
        json_of(send_for(&port, "/readyz", &[OWN]).await).await["detail"],
        "no cluster"
    );
    let kahuna = json_of(send_for(&port, "/v1/locks/try-lock", &[OWN]).await).await;
    assert_eq!(
        (&kahuna["type"], &kahuna["detail"]),
        (&101.into(), &"no cluster".into())
    );
    let status = Status::from_header_map(send_for(&port, PIPELINE, &[OWN]).await.headers()).unwrap();
    assert_eq!(status.message(), "no cluster");
    assert_eq!(status.metadata().get("kapu-failure").unwrap(), "not-leader");
}
