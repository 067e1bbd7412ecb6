//! A node that takes a long time to stop.

use super::*;
use crate::admin::AdminRequest;
use crate::clock::paused;
use crate::limits::HAND_OVER_TIMEOUT_MAX;

const STEP: Duration = Duration::from_millis(20);

/// Symptom: the next leader tried to give the partition back, and refused requests for an election timeout.
#[tokio::test(start_paused = true)]
async fn no_leader_gives_a_partition_back_to_a_node_that_stops() {
    let (clock, network) = (paused::clock(), MemoryNetwork::default());
    let voters = (1..=3).map(|id| (NodeId(id), format!("node-{id}:1"))).collect();
    let (mut nodes, mut envs) = (BTreeMap::new(), BTreeMap::new());
    let config = |id| NodeConfig::voter(id, &voters);
    for id in (1..=3).map(NodeId) {
        let mut env = Env::memory(&network).unwrap();
        env.clock = Arc::clone(&clock);
        nodes.insert(id, start(env.clone(), config(id), FencingToken(1)).await.unwrap());
        envs.insert(id, env);
    }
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

    let restarted = start(envs[&preferred].clone(), config(preferred), FencingToken(1));
    let _restarted = restarted.await.unwrap();
    clock.sleep(Duration::from_secs(5)).await;
    assert_eq!(leader(), Some(preferred), "after a restart, it leads again");
}
