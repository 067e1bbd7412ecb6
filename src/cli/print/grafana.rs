//! The dashboard: a table of panels, and the JSON that Grafana needs around them.

use serde_json::{Value, json};

/// What a panel shows. In a query, `@` stands for the nodes that the user has selected.
enum Panel {
    /// A heading.
    Row,
    /// One number.
    Number(&'static str),
    /// One number, which is red unless it is zero.
    Problem(&'static str),
    /// Lines: the unit, the label that names them, and the query.
    Lines(&'static str, &'static str, &'static str),
    /// The same for the rate of a counter.
    Rate(&'static str, &'static str, &'static str),
    /// The median and the 99th percentile: the label, and the buckets.
    Times(&'static str, &'static str),
}

use Panel::{Lines, Number, Problem, Rate, Row, Times};

#[rustfmt::skip]
const PANELS: [(&str, Panel); 41] = [
    ("Nodes down", Problem("sum(1 - up{@})")),
    ("Partitions without a leader", Problem("max(kapu_leaderless_partitions{@})")),
    ("Partitions that lack a replica", Problem("min(kapu_degraded_partitions{@})")),
    ("Holds", Number("sum(kapu_holds{@})")),
    ("Waiters", Number("sum(kapu_waiters{@})")),
    ("Days until a certificate ends", Number("floor(min(kapu_certificate_expiry_timestamp_seconds{@} - time()) / 86400)")),
    ("Requests and locks", Row),
    ("Requests by kind", Rate("reqps", "kind", "kapu_requests_total{@}")),
    ("Requests by outcome", Rate("reqps", "outcome", "kapu_requests_total{@}")),
    ("Latency, without waiting", Times("kind", r#"kapu_request_duration_seconds_bucket{@,kind!~"lock|watch"}"#)),
    ("Grants", Rate("ops", "job", "kapu_grants_total{@}")),
    ("Expired leases", Rate("ops", "job", "kapu_expiries_total{@}")),
    ("Forced releases", Rate("ops", "job", "kapu_forced_releases_total{@}")),
    ("Holds over time", Lines("short", "job", "sum by (job) (kapu_holds{@})")),
    ("Waiters over time", Lines("short", "job", "sum by (job) (kapu_waiters{@})")),
    ("Hand-over to the next waiter", Times("job", "kapu_hand_over_duration_seconds_bucket{@}")),
    ("Replication", Row),
    ("Leaders", Lines("short", "instance", "kapu_led_partitions{@}")),
    ("Leader changes", Rate("ops", "instance", "kapu_leader_changes_total{@}")),
    ("Entries that a node lacks", Lines("short", "peer", "sum by (peer) (kapu_peer_lag_entries{@})")),
    ("Commit", Times("instance", "kapu_commit_duration_seconds_bucket{@}")),
    ("Write to the log", Times("instance", "kapu_log_write_duration_seconds_bucket{@}")),
    ("Sync of the disk", Times("instance", "kapu_disk_sync_duration_seconds_bucket{@}")),
    ("Disk is too slow to lead", Lines("short", "instance", "kapu_disk_is_slow{@}")),
    ("Queued requests", Lines("short", "instance", "kapu_queued_requests{@}")),
    ("Queued writes", Lines("short", "instance", "kapu_queued_log_writes{@}")),
    ("Queued for a node", Lines("bytes", "peer", "sum by (peer) (kapu_peer_queue_bytes{@})")),
    ("Resources", Row),
    ("Memory", Lines("bytes", "instance", "process_resident_memory_bytes{@}")),
    ("Memory of locks, of its limit", Lines("percentunit", "instance", "kapu_state_bytes{@} / kapu_state_max_bytes{@}")),
    ("Cores in use", Rate("short", "instance", "process_cpu_seconds_total{@}")),
    ("Free disk space", Lines("bytes", "instance", "kapu_disk_free_bytes{@}")),
    ("Written to the disk", Rate("Bps", "instance", "kapu_disk_written_bytes_total{@}")),
    ("Connections and files", Lines("short", "instance", "process_open_fds{@}")),
    ("Open gRPC streams", Lines("short", "instance", "kapu_open_streams{@}")),
    ("Refused gRPC streams", Rate("ops", "instance", "kapu_refused_streams_total{@}")),
    ("Delayed bursts of calls", Rate("ops", "instance", "kapu_delayed_bursts_total{@}")),
    ("Unread replies", Lines("bytes", "instance", "kapu_unread_bytes{@}")),
    ("Disconnects for unread replies", Rate("ops", "instance", "kapu_unread_disconnects_total{@}")),
    ("Unfinished requests", Lines("bytes", "instance", "kapu_unfinished_bytes{@}")),
    ("Disconnects for unfinished requests", Rate("ops", "instance", "kapu_unfinished_disconnects_total{@}")),
];

const SELECTED: &str = r#"job="$job",instance=~"$instance""#;
/// The width of Grafana's grid.
const COLUMNS: u32 = 24;

pub fn dashboard() -> String {
    let source = json!({"type": "prometheus", "uid": "${source}"});
    let (mut panels, mut x, mut y) = (Vec::new(), 0, 0);
    for (id, (title, panel)) in (1..).zip(&PANELS) {
        let (kind, w, h) = match panel {
            Row => ("row", COLUMNS, 1),
            Number(_) | Problem(_) => ("stat", COLUMNS / 6, 4),
            Lines(..) | Rate(..) | Times(..) => ("timeseries", COLUMNS / 3, 7),
        };
        panels.push(json!({
            "id": id, "title": title, "type": kind, "gridPos": {"x": x, "y": y, "w": w, "h": h},
            "datasource": source, "targets": panel.targets(), "fieldConfig": {"defaults": panel.style(), "overrides": []},
        }));
        (x, y) = if x + w < COLUMNS { (x + w, y) } else { (0, y + h) };
    }
    let variables = json!([
        {"name": "source", "type": "datasource", "query": "prometheus"},
        {"name": "job", "type": "query", "datasource": source, "refresh": 2, "query": "label_values(kapu_node_info, job)"},
        {"name": "instance", "type": "query", "datasource": source, "refresh": 2, "query": r#"label_values(up{job="$job"}, instance)"#,
         "multi": true, "includeAll": true, "allValue": ".*"},
    ]);
    let dashboard = json!({
        "uid": "kapu", "title": "kapu", "schemaVersion": 39, "refresh": "30s", "time": {"from": "now-1h", "to": "now"},
        "graphTooltip": 1, "templating": {"list": variables}, "panels": panels,
    });
    format!("{dashboard:#}\n")
}

impl Panel {
    fn targets(&self) -> Vec<Value> {
        let is_instant = matches!(self, Number(_) | Problem(_));
        let target = |id, query: &str, legend: &str| json!({"refId": id, "expr": query.replace('@', SELECTED), "legendFormat": legend, "instant": is_instant, "range": !is_instant});
        let legend = |label| ["{{", label, "}}"].concat();
        let rate = |labels: &str, counter| format!("sum by ({labels}) (rate({counter}[$__rate_interval]))");
        match *self {
            Row => Vec::new(),
            Number(query) | Problem(query) => vec![target("A", query, "")],
            Lines(_, label, query) => vec![target("A", query, &legend(label))],
            Rate(_, label, counter) => vec![target("A", &rate(label, counter), &legend(label))],
            Times(label, buckets) => Vec::from([("A", 50), ("B", 99)].map(|(id, percent)| {
                let query = format!(
                    "histogram_quantile(0.{percent}, {})",
                    rate(&format!("le, {label}"), buckets)
                );
                target(id, &query, &format!("{} p{percent}", legend(label)))
            })),
        }
    }

    fn style(&self) -> Value {
        match self {
            Row | Number(_) => json!({"color": {"mode": "fixed", "fixedColor": "text"}}),
            Problem(_) => {
                json!({"thresholds": {"mode": "absolute", "steps": [{"color": "green", "value": null}, {"color": "red", "value": 1}]}})
            }
            Lines(unit, ..) | Rate(unit, ..) => json!({"unit": unit, "min": 0}),
            Times(..) => json!({"unit": "s", "min": 0}),
        }
    }
}
