//! Nodes that stop, and what the others know of that.

use super::*;
use crate::admin::AdminRequest;
use crate::clock::{Clock, paused};
use crate::limits::HAND_OVER_TIMEOUT_MAX;
use crate::node::{Node, NodeHandle};

const STEP: Duration = Duration::from_millis(20);

async fn start_three(clock: &Arc<dyn Clock>) -> (BTreeMap<NodeId, Node>, BTreeMap<NodeId, Env>) {
    let (network, mut nodes, mut envs) = (MemoryNetwork::default(), BTreeMap::new(), BTreeMap::new());
    for id in (1..=3).map(NodeId) {
        let mut env = Env::memory(&network).unwrap();
        env.clock = Arc::clone(clock);
        nodes.insert(id, start(env.clone(), voter(id, 3), FencingToken(1)).await.unwrap());
        envs.insert(id, env);
    }
    (nodes, envs)
}

/// Symptom: the next leader tried to give the partition back, and refused requests for an election timeout.
#[tokio::test(start_paused = true)]
async fn no_leader_gives_a_partition_back_to_a_node_that_stops() {
    let clock = paused::clock();
    let (mut nodes, envs) = start_three(&clock).await;
    clock.sleep(Duration::from_secs(10)).await;
    let preferred = nodes[&NodeId(1)].handle().leader(PartitionId(0)).unwrap();
    let stopping = nodes.remove(&preferred).unwrap();
    let leader = || nodes.values().next().unwrap().handle().leader(PartitionId(0));

    let after_hand_over = async {
        clock.sleep(10 * STEP).await;
        let (next, end) = (nodes[&leader().unwrap()].handle(), clock.now() + HAND_OVER_TIMEOUT_MAX);
        let transfer = next.administer(AdminRequest::TransferLeader(PartitionId(0), Some(preferred)));
        let refusal = transfer.await.unwrap_err().to_string();
        assert!(refusal.contains("stopping"), "{refusal}");

        let locks = LockHandle::new(next.clone());
        while clock.now() < end {
            let (before, outcome) = (clock.now(), locks.request(try_lock("a")).await);
            assert!(outcome.is_ok() && clock.now() - before < STEP, "{outcome:?}");
            clock.sleep(STEP).await;
        }
    };
    stopping.stop_after(after_hand_over).await;

    let restarted = start(envs[&preferred].clone(), voter(preferred, 3), FencingToken(1));
    let _restarted = restarted.await.unwrap();
    clock.sleep(Duration::from_secs(5)).await;
    assert_eq!(leader(), Some(preferred), "after a restart, it leads again");
}

/// Symptom: an operator stopped two of three nodes within a second, and got no warning.
#[tokio::test(start_paused = true)]
async fn a_node_is_needed_when_another_one_has_just_stopped() {
    for stops_slowly in [false, true] {
        let clock = paused::clock();
        let (mut nodes, _) = start_three(&clock).await;
        clock.sleep(Duration::from_secs(10)).await;
        let first = nodes[&NodeId(1)].handle();
        assert!(first.partitions_that_need_this_node().is_empty());

        let expect_needed = async |after| {
            clock.sleep(after).await;
            assert_eq!(first.partitions_that_need_this_node(), [[NodeId(3)]]);
        };
        let third = nodes.remove(&NodeId(3)).unwrap();
        match stops_slowly {
            true => third.stop_after(expect_needed(Duration::from_secs(1))).await,
            false => third.close().await,
        }
        expect_needed(STEP).await;
    }
}

/// Symptom: a node warned at its stop, because it had no heartbeats of the healthy others yet.
#[tokio::test(start_paused = true)]
async fn a_node_that_has_just_learned_its_leader_is_not_needed() {
    let (clock, id) = (paused::clock(), NodeId(3));
    let expect_not_needed = async |node: NodeHandle| {
        for step in 0..150 {
            clock.sleep(STEP).await;
            let has_leader = node.leader(PartitionId(0)).is_some();
            assert!(
                !has_leader || node.partitions_that_need_this_node().is_empty(),
                "step {step}"
            );
        }
        assert!(node.leader(PartitionId(0)).is_some());
    };
    let (mut nodes, envs) = start_three(&clock).await;
    expect_not_needed(nodes[&id].handle()).await;

    nodes.remove(&id).unwrap().stop().await;
    clock.sleep(Duration::from_secs(3)).await;
    let restarted = start(envs[&id].clone(), voter(id, 3), FencingToken(1)).await.unwrap();
    expect_not_needed(restarted.handle()).await;
}
