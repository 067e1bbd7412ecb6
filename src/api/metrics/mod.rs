//! `/metrics`: the names and descriptions of all metrics.
//!
//! No label is the name of a lock, an owner or a partition, so the number of series grows only with the nodes.

mod process;
mod requests;

use std::path::Path;
use std::sync::Arc;

use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use axum::{Extension, Router, middleware};
use http::StatusCode;
use http::header::CONTENT_TYPE;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;

use super::Entrance;
use super::large_replies::LargeReply;
use crate::metrics::Metrics;
use crate::node::NodeHandle;
use crate::raft::Role;
use crate::security::Tls;
use crate::server::PortUsage;
use crate::status::{NodeStatus, Topic};
use crate::types::NodeId;
use process::Process;
use requests::Requests;
pub use requests::{OutcomeLabel, Timer};

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

pub fn router() -> Router {
    let limit = middleware::from_fn_with_state(LargeReply::Local, LargeReply::limit_http);
    Router::new().route("/metrics", get(scrape).layer(limit))
}

async fn scrape(Extension(entrance): Extension<Entrance>) -> Response {
    match entrance.exporter() {
        Some(exporter) => ([(CONTENT_TYPE, OPEN_METRICS)], exporter.text(&entrance)).into_response(),
        None => (StatusCode::NOT_FOUND, "this node runs with --metrics false\n").into_response(),
    }
}

/// Collects the metrics of a node.
pub struct Exporter {
    node: NodeHandle,
    metrics: Arc<Metrics>,
    tls: Option<Tls>,
    process: Process,
    pub(super) requests: Requests,
}

impl Exporter {
    /// `None` if the node records no metrics.
    #[must_use]
    pub fn new(node: &NodeHandle, data_dir: &Path, tls: Option<Tls>) -> Option<Arc<Self>> {
        Some(Arc::new(Self {
            metrics: node.metrics()?,
            node: node.clone(),
            tls,
            process: Process::new(data_dir),
            requests: Requests::new(),
        }))
    }

    fn text(&self, entrance: &Entrance) -> String {
        let status = entrance.status();
        let (mut registry, mut text) = (Registry::default(), String::new());
        for add in [Self::add_node, Self::add_locks, Self::add_partitions, Self::add_peers] {
            add(self, &mut registry, &status);
        }
        self.add_work(&mut registry);
        add_port(&mut registry, &entrance.connection.port_usage());
        self.process.add(&mut registry);
        encode(&mut text, &registry).expect("a string takes any text");
        text
    }

    fn add_node(&self, out: &mut Registry, status: &NodeStatus) {
        let labels = [
            ("version", status.version.clone()),
            ("cluster_id", status.cluster_id.to_string()),
            ("node_id", status.node_id.to_string()),
        ];
        // Older tools do not know the type `info`.
        let info = Family::<_, Gauge>::default();
        info.get_or_create(&labels).set(1);
        out.register("kapu_node_info", "Identifies this node", info);
        let own = status.nodes.iter().find(|info| info.node == status.node_id);
        out.register(
            "kapu_feature_level",
            "The feature level that the cluster uses",
            gauge(status.level.0),
        );
        out.register(
            "kapu_supported_feature_level",
            "The feature level that this node offers",
            gauge(own.map_or(0, |own| own.level.0)),
        );
        out.register(
            "kapu_ready",
            "1 if /readyz succeeds",
            gauge(self.node.not_ready().is_none()),
        );
        out.register(
            "kapu_disk_hangs",
            "1 if the disk does not complete writes or reads",
            gauge(self.node.disk_hangs()),
        );
        out.register(
            "kapu_disk_is_slow",
            "1 if the node avoids leading, because its disk is much slower than the others",
            gauge(status.disk_is_slow),
        );
        let warnings = Family::<_, Gauge>::default();
        for topic in Topic::ALL.map(Topic::name) {
            let is_set = status.findings.warnings.iter().any(|warning| warning.topic == topic);
            warnings.get_or_create(&[("topic", topic)]).set(is_set.into());
        }
        out.register(
            "kapu_node_warning",
            "1 if `kapu status` shows a warning of this node about this topic",
            warnings,
        );
        if let Some(end) = self.tls.as_ref().and_then(Tls::expires_at) {
            out.register(
                "kapu_certificate_expiry_timestamp_seconds",
                "The end of the certificate of this node, or of one of its CAs if that is earlier",
                gauge(end),
            );
        }
    }

    fn add_locks(&self, out: &mut Registry, status: &NodeStatus) {
        let metrics = &self.metrics;
        let led = status.partitions.iter().filter(|replica| replica.role == Role::Leader);
        let tables: Vec<_> = led.map(|replica| metrics.table(replica.partition)).collect();
        let holds: i64 = tables.iter().map(|table| table.holds.get()).sum();
        let waiters: i64 = tables.iter().map(|table| table.waiters.get()).sum();
        out.register(
            "kapu_pause_remaining_seconds",
            "Time until locks are granted again, after a recovery or a restore",
            gauge(status.pause_ms().div_ceil(1000)),
        );
        out.register(
            "kapu_led_partitions",
            "Partitions that this node leads",
            gauge(tables.len()),
        );
        out.register(
            "kapu_holds",
            "Holds in the partitions that this node leads",
            gauge(holds),
        );
        out.register(
            "kapu_waiters",
            "Waiters in the partitions that this node leads",
            gauge(waiters),
        );
        out.register(
            "kapu_grants",
            "New holds, counted by their leader",
            metrics.grants.clone(),
        );
        out.register(
            "kapu_expiries",
            "Holds that ended with their lease, counted by their leader",
            metrics.expiries.clone(),
        );
        out.register(
            "kapu_forced_releases",
            "Holds that were ended by force, counted by their leader",
            metrics.forced_releases.clone(),
        );
        out.register(
            "kapu_hand_over_duration_seconds",
            "From the proposal of a release or an expiry to the grant for the next waiter",
            metrics.hand_over.clone(),
        );
        out.register(
            "kapu_state_bytes",
            "Memory of the holds and waiters of all replicas",
            gauge(status.state_bytes()),
        );
        out.register(
            "kapu_state_max_bytes",
            "Memory limit for holds and waiters: --state-bytes-max",
            gauge(status.state_bytes_max),
        );
    }

    fn add_partitions(&self, out: &mut Registry, status: &NodeStatus) {
        let leaderless = status
            .replicas()
            .filter(|replica| self.node.leader(replica.partition).is_none());
        let replicas = status.partitions.iter().filter(|replica| replica.has_state());
        let map = self.node.map();
        let moving = map.placements.iter().filter(|placement| placement.is_moving());
        let is_degraded =
            |voters: &[NodeId]| voters.iter().filter(|voter| self.node.is_live(**voter)).count() < map.replication;
        let degraded = map.placements.iter().filter(|placement| is_degraded(&placement.voters));
        out.register(
            "kapu_partitions",
            "Partitions, without the system partition",
            gauge(status.partitions.len()),
        );
        out.register(
            "kapu_replicas",
            "Partitions that this node stores",
            gauge(replicas.count()),
        );
        out.register(
            "kapu_leaderless_partitions",
            "Partitions of which this node knows no leader; the system partition counts",
            gauge(leaderless.count()),
        );
        out.register(
            "kapu_degraded_partitions",
            "Partitions with fewer live voters than --replication; the system partition counts",
            gauge(degraded.count()),
        );
        out.register(
            "kapu_lagging_partitions",
            "Partitions in which this node votes, and must still catch up; the system partition counts",
            gauge(status.replicas().filter(|replica| replica.is_catching_up).count()),
        );
        out.register(
            "kapu_moving_partitions",
            "Partitions whose voters are changing",
            gauge(moving.count()),
        );
        out.register(
            "kapu_leader_changes",
            "How often this node has become the leader of a partition",
            self.metrics.leader_changes.clone(),
        );
    }

    fn add_peers(&self, out: &mut Registry, status: &NodeStatus) {
        let [up, draining, queued, lag, ahead] = [(); 5].map(|()| Family::<_, Gauge>::default());
        let label = |peer: NodeId| [("peer", peer.0)];
        for info in status.nodes.iter().filter(|info| info.node != status.node_id) {
            let peer = info.node;
            draining.get_or_create(&label(peer)).set(info.is_draining.into());
            up.get_or_create(&label(peer)).set(self.node.is_live(peer).into());
            queued
                .get_or_create(&label(peer))
                .set(self.node.queued_bytes(peer) as i64);
            lag.get_or_create(&label(peer)).set(0);
            let is_ahead = status.clocks_ahead.iter().any(|(node, _)| *node == peer);
            ahead.get_or_create(&label(peer)).set(is_ahead.into());
        }
        for replica in status.replicas() {
            for follower in replica.followers.iter() {
                let entries = replica.lag(follower);
                lag.get_or_create(&label(follower.node)).inc_by(entries.cast_signed());
            }
        }
        out.register("kapu_peer_up", "1 if the peer sends heartbeats, and its disk works", up);
        out.register("kapu_peer_draining", "1 after `kapu node drain` of the peer", draining);
        out.register(
            "kapu_peer_queue_bytes",
            "Messages that wait to be sent to the peer",
            queued,
        );
        out.register(
            "kapu_peer_lag_entries",
            "Committed entries that the peer lacks, in the partitions that this node leads",
            lag,
        );
        out.register(
            "kapu_peer_clock_ahead",
            "1 if the wall clock of the peer is more than a second ahead",
            ahead,
        );
    }

    fn add_work(&self, out: &mut Registry) {
        let Self {
            metrics,
            requests,
            node,
            ..
        } = self;
        out.register(
            "kapu_requests",
            "Requests of the clients of this node, over all protocols",
            requests.counts.clone(),
        );
        out.register(
            "kapu_request_duration_seconds",
            "From a request to its result; the kinds lock and watch include the waiting",
            requests.durations.clone(),
        );
        out.register(
            "kapu_commit_duration_seconds",
            "From the proposal of an entry until a majority has stored it",
            metrics.commit.clone(),
        );
        out.register(
            "kapu_log_write_duration_seconds",
            "Until new entries are durable on this node, with the time in the queue",
            metrics.log_write.clone(),
        );
        out.register(
            "kapu_disk_sync_duration_seconds",
            "One sync of a file",
            metrics.disk_sync.clone(),
        );
        out.register(
            "kapu_disk_written_bytes",
            "Bytes written to the data directory",
            metrics.disk_written.clone(),
        );
        out.register(
            "kapu_queued_requests",
            "Requests in progress in the partitions, without waiters",
            gauge(node.queued_requests()),
        );
        out.register(
            "kapu_queued_messages",
            "Messages of peers that wait for their partitions",
            gauge(node.queued_messages()),
        );
        out.register(
            "kapu_queued_log_writes",
            "Writes to the log that are not durable yet",
            metrics.log_queue.clone(),
        );
    }
}

fn add_port(out: &mut Registry, usage: &PortUsage) {
    out.register(
        "kapu_open_streams",
        "Open gRPC streams of clients, without unary calls",
        gauge(usage.open_streams),
    );
    out.register(
        "kapu_max_streams",
        "Limit for open gRPC streams (--streams-max); the first few of each connection may exceed it",
        gauge(usage.streams_max),
    );
    out.register(
        "kapu_refused_streams",
        "New gRPC streams that were refused because too many were open",
        ConstCounter::new(usage.refused_streams),
    );
    out.register(
        "kapu_delayed_bursts",
        "Bursts of calls that had to wait before this node read them",
        ConstCounter::new(usage.delayed_bursts),
    );
    out.register(
        "kapu_unread_bytes",
        "Memory of the replies that clients have not read",
        gauge(usage.unread.bytes),
    );
    out.register(
        "kapu_unread_disconnects",
        "Connections that this node has closed because of their unread replies",
        ConstCounter::new(usage.unread.disconnects),
    );
    out.register(
        "kapu_unfinished_bytes",
        "Memory of the requests that clients have not sent completely",
        gauge(usage.unfinished.bytes),
    );
    out.register(
        "kapu_unfinished_disconnects",
        "Connections that this node has closed because of their unfinished requests",
        ConstCounter::new(usage.unfinished.disconnects),
    );
}

fn gauge(value: impl TryInto<i64>) -> ConstGauge {
    ConstGauge::new(value.try_into().unwrap_or(i64::MAX))
}
