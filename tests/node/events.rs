//! The event stream of a node: its content, its start, and lost events of slow subscribers.

use std::time::Duration;

use bytes::Bytes;
use kapu::error::PartitionError;
use kapu::limits;
use kapu::node::{Events, Lagged, NodeEvent};
use kapu::types::{Index, NodeId, PartitionId};

use crate::harness::{Cluster, P, text};

/// The next event for which `of_interest` returns a value.
async fn next<T>(events: &mut Events, of_interest: impl Fn(NodeEvent) -> Option<T>) -> T {
    loop {
        let event = events
            .next()
            .await
            .expect("the node runs")
            .expect("no subscriber is slow");
        if let Some(found) = of_interest(event) {
            return found;
        }
    }
}

fn applied(event: NodeEvent) -> Option<Vec<Bytes>> {
    match event {
        NodeEvent::Applied {
            partition, commands, ..
        } => {
            assert_eq!(partition, P);
            Some(commands.to_vec())
        }
        _ => None,
    }
}

fn restored(event: NodeEvent) -> Option<(Index, bool)> {
    match event {
        NodeEvent::Restored {
            partition,
            through,
            is_snapshot,
        } => {
            assert_eq!(partition, P);
            Some((through, is_snapshot))
        }
        _ => None,
    }
}

fn leader(event: NodeEvent) -> Option<NodeId> {
    match event {
        NodeEvent::LeaderChanged { leader, .. } => leader,
        _ => None,
    }
}

#[tokio::test]
async fn every_node_reports_applied_commands_in_order() {
    let cluster = Cluster::start(3).await;
    cluster.leader().await;
    let mut streams: Vec<_> = cluster.handles().iter().map(|node| node.events()).collect();
    let node = cluster.handle(cluster.leader().await);
    let results = node.replicate_many::<String>(P, vec![text("a"), text("b")]).await;
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    cluster.replicate("c").await;
    for events in &mut streams {
        assert_eq!(next(events, applied).await, ["a", "b"]);
        assert_eq!(next(events, applied).await, ["c"]);
    }
    cluster.close().await;
}

#[tokio::test]
async fn a_change_of_leader_is_an_event_on_all_nodes_and_on_the_leader_once_it_serves() {
    let mut cluster = Cluster::of(3);
    let mut streams = Vec::new();
    for id in 1..=3 {
        let builder = cluster.builder(id);
        streams.push(builder.events());
        cluster.run(builder).await;
    }
    let first = next(&mut streams[0], leader).await;
    assert_eq!(next(&mut streams[1], leader).await, first);
    let mut own = streams.remove(usize::try_from(first.0 - 1).unwrap());
    if first != NodeId(1) && first != NodeId(2) {
        assert_eq!(next(&mut own, leader).await, first);
    }
    assert!(
        cluster
            .handle(first.0)
            .replicate::<String>(P, text("served"))
            .await
            .is_ok()
    );
    // A leader that stops hands over its leadership.
    cluster.stop(first.0).await;
    let other = |event| leader(event).filter(|now| *now != first);
    let second = next(&mut streams[0], other).await;
    assert_eq!(next(&mut streams[1], other).await, second);
    cluster.close().await;
}

#[tokio::test]
async fn rows_are_told_to_be_restored_from_the_disk_and_from_a_snapshot() {
    let mut cluster = Cluster::start(1).await;
    cluster.replicate("a").await;
    let node = cluster.handle(1);
    node.checkpoint(P).await.unwrap();
    cluster.stop(1).await;
    let builder = cluster.builder(1);
    let mut events = builder.events();
    cluster.run(builder).await;
    let (from_disk, is_snapshot) = next(&mut events, restored).await;
    assert!(from_disk > Index(0) && !is_snapshot);

    // The log starts after these rows, so a new node must receive them.
    cluster.leader().await;
    let node = cluster.handle(1);
    node.checkpoint(P).await.unwrap();
    crate::harness::eventually(|| crate::harness::status(&node).base >= from_disk).await;
    let builder = cluster.builder(2);
    let mut events = builder.events();
    cluster.join(builder).await;
    let (through, is_snapshot) = next(&mut events, restored).await;
    assert!(through >= from_disk && is_snapshot);
    cluster.replicate("b").await;
    assert_eq!(next(&mut events, applied).await, ["b"]);
    cluster.close().await;
}

#[tokio::test]
async fn changes_of_members_are_reported_when_made_and_when_final() {
    let mut cluster = Cluster::start(1).await;
    cluster.leader().await;
    let mut events = cluster.handle(1).events();
    cluster.join(cluster.builder(2)).await;
    let voters = |event| match event {
        NodeEvent::MembersChanged { newest, applied, .. } => Some((newest.voters().count(), applied.voters().count())),
        _ => None,
    };
    let mut seen = Vec::new();
    while seen.last() != Some(&(2, 2)) {
        seen.push(next(&mut events, voters).await);
    }
    assert_eq!(seen[0], (1, 1), "a learner first");
    assert!(seen.contains(&(2, 1)), "in force before it is applied: {seen:?}");
    cluster.close().await;
}

#[tokio::test]
async fn failed_commands_are_reported_to_subscribers_and_callers() {
    let cluster = Cluster::start(3).await;
    let (_, follower) = cluster.leader_and_follower().await;
    let mut events = follower.events();
    let refusal = follower.replicate::<String>(P, text("lost")).await.unwrap_err();
    let failed = |event| match event {
        NodeEvent::ReplicationFailed { partition, error } => Some((partition, error)),
        _ => None,
    };
    assert_eq!(next(&mut events, failed).await, (P, refusal));
    let none = PartitionId(9);
    let refusal = follower.replicate::<String>(none, text("lost")).await.unwrap_err();
    assert_eq!(next(&mut events, failed).await, (none, refusal));
    cluster.close().await;
}

/// No other task runs while this test does not wait, so there are no other events.
#[tokio::test(flavor = "current_thread")]
async fn a_slow_subscriber_loses_the_oldest_events_and_gets_their_number() {
    let cluster = Cluster::start(1).await;
    let node = cluster.handle(cluster.leader().await);
    let mut events = node.events();
    let fail = |number: usize| {
        let partition = PartitionId(u32::try_from(number).unwrap());
        node.replicate_with::<String>(partition, Bytes::new(), Duration::MAX, drop);
    };
    (1..=limits::EVENTS_KEPT_MAX + 3).for_each(fail);
    let told = events.next().await.unwrap();
    assert_eq!(told.err(), Some(Lagged(3)));
    let oldest = events.next().await.unwrap().unwrap();
    let NodeEvent::ReplicationFailed { error, .. } = oldest else {
        panic!("{oldest:?}")
    };
    assert_eq!(error, PartitionError::NoPartition(PartitionId(4), 1));
    drop(events);
    assert_eq!(
        node.replicate::<String>(P, text("a")).await.unwrap(),
        "1",
        "the node does not wait for subscribers"
    );
    cluster.close().await;
}
