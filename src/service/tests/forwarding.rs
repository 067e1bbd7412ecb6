//! A forwarder whose requests are delayed on their way to the leader.

use tokio::sync::mpsc;

use super::*;
use crate::admin::{AdminCaller, AdminRequest};
use crate::client::{CallOptions, Caller};
use crate::env::TokioSpawn;
use crate::error::CallError;
use crate::status::NodeStatus;

/// Gives the options of each request to the test, and never replies.
struct Stalled(mpsc::UnboundedSender<CallOptions>);

impl AdminCaller for Stalled {
    fn status(&self, _: &str, _: Duration) -> BoxFuture<'static, Result<NodeStatus, CallError>> {
        Box::pin(std::future::pending())
    }
}

impl Caller for Stalled {
    fn call(
        &self,
        _: &str,
        options: CallOptions,
        _: Request,
        _: Duration,
    ) -> BoxFuture<'static, Result<Outcome, CallError>> {
        self.0.send(options).unwrap();
        Box::pin(std::future::pending())
    }
}

/// Transfers the leadership until both nodes know `to` as the leader.
async fn elect(nodes: &[LockHandle], to: NodeId) {
    while nodes.iter().any(|own| own.node().leader(PartitionId(0)) != Some(to)) {
        for own in nodes {
            let transfer = AdminRequest::TransferLeader(PartitionId(0), Some(to));
            // Only the leader accepts it.
            let _ = own.node().administer(transfer).await;
        }
        SystemClock.sleep(Duration::from_millis(10)).await;
    }
}

/// Symptom: a lease of etcd took a lock again after its `Unlock`, and kept it as long as its program ran.
#[tokio::test]
async fn a_delayed_request_is_refused_when_its_leader_leads_again() {
    tokio::select! {
        biased;
        () = delay_a_request() => {}
        () = SystemClock.sleep(Duration::from_secs(60)) => panic!("the old leader has not refused the request"),
    }
}

async fn delay_a_request() {
    let voters: BTreeMap<_, _> = (1..=2).map(|id| (NodeId(id), format!("node-{id}:1"))).collect();
    let (network, mut running, mut nodes) = (MemoryNetwork::default(), Vec::new(), Vec::new());
    for id in voters.keys() {
        let config = NodeConfig::voter(*id, &voters);
        let node = start(Env::memory(&network).unwrap(), config, FencingToken(1))
            .await
            .unwrap();
        nodes.push(LockHandle::new(node.handle()));
        running.push(node);
    }
    let (sender, mut sent) = mpsc::unbounded_channel();
    let (peers, clock) = (Arc::new(Stalled(sender)), Arc::new(SystemClock));
    let forwarder = Forwarder::new(nodes[0].clone(), peers, clock, Arc::new(TokioSpawn));
    let delayed = loop {
        elect(&nodes, NodeId(2)).await;
        tokio::select! {
            biased;
            options = sent.recv() => break options.unwrap(),
            // The first node has won another election.
            _ = forwarder.request(try_lock("a"), Duration::MAX) => {}
        }
    };
    // The old leader names the new one, as soon as it knows it.
    let names_first = |refusal| matches!(refusal, Err(RequestError::NotLeader(NotLeader { leader: Some(hint), .. })) if hint.node == NodeId(1));
    elect(&nodes, NodeId(1)).await;
    while !names_first(nodes[1].check_term(&try_lock("a"), delayed.term)) {
        tokio::task::yield_now().await;
        elect(&nodes, NodeId(1)).await;
    }
    elect(&nodes, NodeId(2)).await;
    assert!(nodes[1].check_term(&try_lock("a"), delayed.term).is_err());
    for node in running {
        node.stop().await;
    }
}
