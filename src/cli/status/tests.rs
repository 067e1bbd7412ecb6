//! Tests of the text and the JSON of `kapu status`.

use super::*;
use crate::cli::view::tests::status;
use crate::raft::Role;
use crate::types::{ClusterId, FeatureLevel};

fn page() -> Page {
    let mut one = status(1, &[(Role::Leader, 2), (Role::Follower, 3)]);
    one.clocks_ahead = vec![(NodeId(3), 3_600_000)];
    one.partitions[1].applied_at = None;
    let mut two = status(2, &[(Role::Follower, 2), (Role::Leader, 3)]);
    (two.cluster_id, two.map_revision, two.level) = (ClusterId(5), 8, FeatureLevel(1));
    two.system = two.partitions.last().cloned();
    let answers = vec![
        ("h1:1".into(), Ok(one)),
        ("h2:1".into(), Ok(two)),
        ("h3:1".into(), Err("connection refused".into())),
    ];
    Page::of(&ClusterView::of(answers))
}

#[test]
fn the_text_lists_every_node_and_every_replica() {
    let expected = "\
cluster kapu: 2 of 2 partitions have a leader
cluster id 0000000000000005, revision 8 of the cluster map, feature level 1, replication 3

NODE  ADDRESS  VERSION  LOCK MEMORY         STATE
1     h1:1     0.1.0    2.9 MiB of 1.0 GiB  up
2     h2:1     0.1.0    2.9 MiB of 1.0 GiB  up
3     h3:1     -        -                   not reachable: connection refused

PARTITION  NODE  ROLE      LEADER  TERM  LAST  COMMIT  APPLIED  DURABLE  APPLIED AT
0          1     leader    1       2     9     8       7        9        2026-11-26T10:00:00.123Z+7
0          2     follower  -       2     9     8       7        9        2026-11-26T10:00:00.123Z+7
1          1     follower  -       3     9     8       7        9        -
1          2     leader    2       3     9     8       7        9        2026-11-26T10:00:00.123Z+7
system     2     leader    2       3     9     8       7        9        2026-11-26T10:00:00.123Z+7

warning: the wall clock of node 3 is 3600000 ms ahead of the clock of node 1; the limit is 1000 ms. One of the two clocks is wrong. \
If you have set the clock of node 3 back, restart that node. Leases do not depend on wall clocks, but the times in this output do.
";
    assert_eq!(page().text(), expected);
}

/// Symptom: a node that was drained and stopped on purpose looked like a failed one.
#[test]
fn a_drained_node_is_marked() {
    let mut one = status(1, &[(Role::Leader, 2)]);
    one.nodes[2].is_draining = true;
    let text = Page::of(&ClusterView::of(vec![("h1:1".into(), Ok(one))])).text();
    assert!(
        text.contains("\n3 (drained)  h3:1") && text.contains("\n2            h2:1"),
        "{text}"
    );
}

/// Symptom: a node led nothing, and only its log said why.
#[test]
fn a_slow_disk_is_shown_but_passes_the_check() {
    let mut one = status(1, &[(Role::Follower, 2)]);
    one.disk_is_slow = true;
    let view = ClusterView::of(vec![("h1:1".into(), Ok(one))]);
    let page = Page::of(&view);
    assert!(page.text().contains("up, but it avoids leading"));
    assert!(node_warnings(&view).is_empty() && page.nodes[0].waits_for.is_none());
    assert_eq!(serde_json::to_value(page).unwrap()["nodes"][0]["disk_is_slow"], true);
}

/// Symptom: behind a load balancer, only the error of the connection was shown.
#[test]
fn the_problem_of_a_hidden_node_is_shown() {
    let mut one = status(1, &[(Role::Follower, 2)]);
    one.disk_is_slow = true;
    let mut view = ClusterView::of(vec![("h1:1".into(), Ok(one))]);
    view.nodes[0].direct_error = Some("blocked".to_owned());
    let expected = format!("up, but {SLOW_DISK_WARNING}; not reachable from here: blocked");
    assert!(Page::of(&view).text().contains(&expected));
}

/// Symptom: a script asked a node in its first moment, and took sixteen zeros for the id of the cluster.
#[test]
fn a_cluster_that_is_not_founded_has_no_id() {
    let mut one = status(1, &[(Role::Follower, 0)]);
    one.cluster_id = ClusterId::default();
    let page = Page::of(&ClusterView::of(vec![("h1:1".into(), Ok(one))]));
    assert!(page.text().starts_with("no cluster is founded yet\n"));
    assert_eq!(
        serde_json::to_value(page).unwrap()["cluster_id"],
        serde_json::Value::Null
    );
}

/// Symptom: 17 lines of zeros followed the one line that said what the node waited for.
#[test]
fn partitions_without_a_leader_are_listed_only_after_the_founding() {
    let lists_partitions = [ClusterId::default(), ClusterId(5)].map(|cluster_id| {
        let mut one = status(1, &[(Role::Follower, 0)]);
        one.cluster_id = cluster_id;
        let mut page = Page::of(&ClusterView::of(vec![("h1:1".into(), Ok(one))]));
        page.shows_all = false;
        page.text().contains("PARTITION")
    });
    assert_eq!(lists_partitions, [false, true]);
}

#[test]
fn the_json_lists_the_same() {
    let json: serde_json::Value = serde_json::to_value(page()).unwrap();
    assert_eq!(json["partitions"], 2);
    assert_eq!(json["partitions_led"], 2);
    assert_eq!(json["cluster_id"], "0000000000000005");
    let first = serde_json::json!({
        "partition": 0, "role": "leader", "leader": 1, "term": 2, "last": 9, "commit": 8, "applied": 7, "durable": 9,
        "applied_at": "2026-11-26T10:00:00.123Z+7"
    });
    assert_eq!(json["nodes"][0]["state_bytes"], 3_000_000);
    assert_eq!(
        json["nodes"][0]["clocks_ahead"],
        serde_json::json!([{"node": 3, "by_ms": 3_600_000}])
    );
    assert_eq!(json["nodes"][0]["partitions"][0], first);
    let down = serde_json::json!({
        "node": 3, "address": "h3:1", "reachable": false, "error": "connection refused", "partitions": [],
        "clocks_ahead": []
    });
    assert_eq!(json["nodes"][2], down);
}
