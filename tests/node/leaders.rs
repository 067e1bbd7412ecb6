//! Planned work on an embedded cluster: transfers of leadership, and stops of nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kapu::clock::BoxFuture;
use kapu::env::{FrameHandler, FrameSink, Network, NetworkError};
use kapu::node::{NodeBuilder, NodeHandle};
use kapu::raft::Role;
use kapu::types::NodeId;

use crate::harness::{Cluster, DEADLINE, P, address, eventually, status};

#[tokio::test]
async fn the_wait_for_a_leader_ends_only_when_that_node_leads() {
    let cluster = Cluster::start(3).await;
    cluster.replicate("a").await;
    let administrator = cluster.administrator();
    let brief = administrator.with_timeout(Duration::from_millis(300));
    // A chosen leader is not moved by the balance.
    for (leader, follower) in [(2, 3), (3, 2)] {
        let chosen = administrator.transfer_leader(P, Some(NodeId(leader))).await.unwrap();
        administrator.await_leader(P, chosen).await.unwrap();
        assert_eq!(status(&cluster.handle(leader)).role, Role::Leader);
        let error = brief.await_leader(P, NodeId(follower)).await.unwrap_err();
        assert!(error.is_retryable(), "{error}");
    }
    cluster.close().await;
}

#[tokio::test]
async fn a_node_is_needed_for_the_majority_only_while_another_is_down() {
    let mut cluster = Cluster::start(3).await;
    cluster.replicate("a").await;
    let first = cluster.handle(1);
    eventually(|| {
        first.is_live(NodeId(2)) && first.is_live(NodeId(3)) && first.partitions_that_need_this_node().is_empty()
    })
    .await;
    cluster.stop(3).await;
    eventually(|| first.partitions_that_need_this_node().len() == 1).await;
    cluster.close().await;
}

#[tokio::test]
async fn a_single_node_does_not_count_as_needed_for_a_majority() {
    let cluster = Cluster::start(1).await;
    cluster.replicate("a").await;
    assert!(cluster.handle(1).partitions_that_need_this_node().is_empty());
    cluster.close().await;
}

/// Whether a frame to this address is lost.
type IsLost = Arc<dyn Fn(&str, &Bytes) -> bool + Send + Sync>;

/// A network that loses some frames of its node.
struct Lossy(Arc<dyn Network>, IsLost);
/// One of its streams, with the address.
struct LossySink(Box<dyn FrameSink>, String, IsLost);

fn lossy(cluster: &Cluster, id: u64, is_lost: IsLost) -> NodeBuilder {
    let mut world = cluster.world(id);
    world.network = Arc::new(Lossy(world.network, is_lost));
    cluster.builder_in(id, world)
}

impl Network for Lossy {
    fn dial(&self, address: String) -> BoxFuture<'static, Result<Box<dyn FrameSink>, NetworkError>> {
        let (sink, is_lost) = (self.0.dial(address.clone()), Arc::clone(&self.1));
        Box::pin(async { Ok(Box::new(LossySink(sink.await?, address, is_lost)) as _) })
    }

    fn listen(
        &self,
        address: String,
        handler: Arc<dyn FrameHandler>,
        stop: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, Result<BoxFuture<'static, ()>, NetworkError>> {
        self.0.listen(address, handler, stop)
    }
}

impl FrameSink for LossySink {
    fn send(&mut self, frame: Bytes) -> BoxFuture<'_, Result<(), NetworkError>> {
        match self.2(&self.1, &frame) {
            true => Box::pin(async { Ok(()) }),
            false => self.0.send(frame),
        }
    }
}

/// Symptom: behind a wrong firewall rule, a node refused all calls, but the load balancer still sent it some.
#[tokio::test]
async fn a_node_that_cannot_send_is_not_ready() {
    let (mut cluster, is_mute) = (Cluster::of(3), Arc::<AtomicBool>::default());
    let flag = Arc::clone(&is_mute);
    let third = lossy(&cluster, 3, Arc::new(move |_, _| flag.load(Ordering::Relaxed)));
    for builder in [cluster.builder(1), cluster.builder(2), third] {
        cluster.run(builder).await;
    }
    let is_ready = |id| cluster.handle(id).not_ready().is_none();
    eventually(|| (1..=3).all(|id| is_ready(id) && cluster.handle(id).map().nodes.len() == 3)).await;
    is_mute.store(true, Ordering::Relaxed);
    let reason = || cluster.handle(3).not_ready().unwrap_or_default();
    eventually(|| reason().contains("no usable peer") && is_ready(1) && is_ready(2)).await;
    is_mute.store(false, Ordering::Relaxed);
    eventually(|| is_ready(3)).await;
    cluster.close().await;
}

/// Larger frames than this can be lost, as with a wrong MTU. Heartbeats still arrive.
const LARGE: usize = 4096;

/// Three nodes, and a flag that is set while they lose their large frames to the node `to`.
async fn start_with_large_frames_lost_to(to: u64) -> (Cluster, Arc<AtomicBool>) {
    let (mut cluster, loses_large) = (Cluster::of(3), Arc::new(AtomicBool::new(true)));
    for id in 1..=3 {
        let flag = Arc::clone(&loses_large);
        let is_lost =
            move |at: &str, frame: &Bytes| at == address(to) && frame.len() > LARGE && flag.load(Ordering::Relaxed);
        cluster.run(lossy(&cluster, id, Arc::new(is_lost))).await;
    }
    (cluster, loses_large)
}

/// Symptom: a node was ready while it received its snapshots. So a rolling update stopped the next node, and nothing
/// was granted for 20 s.
#[tokio::test]
async fn a_node_is_not_ready_until_it_has_caught_up() {
    let (mut cluster, loses_large) = start_with_large_frames_lost_to(3).await;
    eventually(|| cluster.handle(3).not_ready().is_none() && cluster.handle(3).map().nodes.len() == 3).await;
    cluster
        .administrator()
        .transfer_leader(P, Some(NodeId(1)))
        .await
        .unwrap();
    cluster.administrator().await_leader(P, NodeId(1)).await.unwrap();
    cluster.replicate(&"a".repeat(LARGE)).await;
    let lags = |node: &NodeHandle| {
        node.not_ready().is_some_and(|reason| reason.contains("catch up")) && status(node).is_catching_up
    };
    eventually(|| lags(&cluster.handle(3))).await;

    cluster.stop(3).await;
    let third = cluster.run(cluster.builder(3)).await;
    eventually(|| {
        assert!(
            third.not_ready().is_some(),
            "after a restart, it is not even ready for a moment"
        );
        lags(&third)
    })
    .await;

    loses_large.store(false, Ordering::Relaxed);
    eventually(|| third.not_ready().is_none()).await;
    assert_eq!(third.status().lag_warning(), None);
    cluster.close().await;
}

/// Symptom: the pod that replaced a node was ready before it had a vote. Kubernetes then evicted the next pod, and all
/// locks were lost.
#[tokio::test]
async fn a_new_node_is_not_ready_until_it_votes() {
    let (mut cluster, loses_large) = start_with_large_frames_lost_to(4).await;
    cluster.replicate(&"a".repeat(LARGE)).await;
    let administrator = cluster.administrator().with_timeout(DEADLINE);
    administrator.remove_node(NodeId(3)).await.unwrap();
    cluster.stop(3).await;
    let join = async || {
        let new = cluster.builder(4).join(&cluster.administrator(), &drop).await.unwrap();
        eventually(|| new.handle().not_ready().expect("it has no vote yet").contains("is new")).await;
        new
    };
    // A restart changes nothing.
    join().await.stop().await;
    let new = join().await;
    let handle = new.handle();
    loses_large.store(false, Ordering::Relaxed);
    eventually(|| handle.not_ready().is_none()).await;
    assert!(status(&handle).membership.has_vote(NodeId(4)));
    new.close().await;
    cluster.close().await;
}
