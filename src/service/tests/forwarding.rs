//! A forwarder whose requests are delayed on their way to the leader, or do not reach it.

use futures_util::future::join_all;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::coop::unconstrained;
use tokio::task::yield_now;

use super::*;
use crate::admin::{AdminCaller, AdminRequest};
use crate::client::{CallOptions, Caller};
use crate::env::TokioSpawn;
use crate::error::{CallError, LeaderHint, Overloaded};
use crate::limits::PENDING_REQUESTS_MAX;
use crate::status::NodeStatus;
use crate::types::Term;

const TEST_TIME_MAX: Duration = Duration::from_secs(60);

/// Gives the options of each request to the test. Then it fails with `error`, or never replies. A waiter gets no
/// reply.
struct Peer {
    sent: mpsc::UnboundedSender<CallOptions>,
    error: Option<CallError>,
}

impl AdminCaller for Peer {
    fn status(&self, _: &str, _: Duration) -> BoxFuture<'static, Result<NodeStatus, CallError>> {
        Box::pin(std::future::pending())
    }
}

impl Caller for Peer {
    fn call(
        &self,
        _: &str,
        options: CallOptions,
        request: Request,
        _: Duration,
    ) -> BoxFuture<'static, Result<Outcome, CallError>> {
        self.sent.send(options).unwrap();
        let waits = matches!(request, Request::Command(Command::Lock(wanted)) if wanted.waits);
        match self.error.clone().filter(|_| !waits) {
            Some(error) => Box::pin(async { Err(error) }),
            None => Box::pin(std::future::pending()),
        }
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

/// Two nodes, and a forwarder of the first one, whose requests go to a [`Peer`].
struct Pair {
    running: Vec<Node>,
    nodes: Vec<LockHandle>,
    forwarder: Forwarder,
    sent: mpsc::UnboundedReceiver<CallOptions>,
}

impl Pair {
    async fn start(error: Option<CallError>) -> Self {
        let (network, mut running) = (MemoryNetwork::default(), Vec::new());
        for id in [1, 2].map(NodeId) {
            let (env, config) = (Env::memory(&network).unwrap(), voter(id, 2));
            running.push(start(env, config, FencingToken(1)).await.unwrap());
        }
        let nodes: Vec<_> = running.iter().map(|node| LockHandle::new(node.handle())).collect();
        let (sender, sent) = mpsc::unbounded_channel();
        let (peer, clock) = (Arc::new(Peer { sent: sender, error }), Arc::new(SystemClock));
        let forwarder = Forwarder::new(nodes[0].clone(), peer, clock, Arc::new(TokioSpawn));
        Self {
            running,
            nodes,
            forwarder,
            sent,
        }
    }

    /// The second node leads. It refuses each request, and names itself as the leader of `term`.
    async fn refused_by_leader_of(term: Term) -> Self {
        let (node, address) = (NodeId(2), String::new());
        let refusal = NotLeader {
            leader: Some(LeaderHint { node, term, address }),
            ..NotLeader::without_leader(PartitionId(0), 1)
        };
        let pair = Self::start(Some(CallError::Request(refusal.into()))).await;
        in_time(elect(&pair.nodes, node)).await;
        pair
    }

    /// Forwards a request to the second node. Returns its options, and the request, which still runs.
    async fn forward(
        &mut self,
        leader_wait_permits: &Arc<Semaphore>,
    ) -> (CallOptions, BoxFuture<'static, Result<Outcome, RequestError>>) {
        loop {
            elect(&self.nodes, NodeId(2)).await;
            let mut request = self.request(leader_wait_permits);
            tokio::select! {
                biased;
                options = self.sent.recv() => return (options.unwrap(), request),
                // The first node has won another election.
                _ = &mut request => {}
            }
        }
    }

    fn request(&self, leader_wait_permits: &Arc<Semaphore>) -> BoxFuture<'static, Result<Outcome, RequestError>> {
        let (forwarder, permits) = (self.forwarder.clone(), Arc::clone(leader_wait_permits));
        Box::pin(async move {
            let call = CallContext {
                leader_wait_permits: Some(&permits),
                late_requests: None,
            };
            forwarder.request_in(try_lock("a"), 2 * TEST_TIME_MAX, call).await
        })
    }

    async fn stop(self) {
        for node in self.running {
            node.stop().await;
        }
    }
}

async fn in_time<T>(work: impl Future<Output = T>) -> T {
    tokio::select! {
        biased;
        result = work => result,
        () = SystemClock.sleep(TEST_TIME_MAX) => panic!("no refusal after {TEST_TIME_MAX:?}"),
    }
}

/// Symptom: a batch of Kahuna was not read for 10 s, while a firewall blocked the forwards to one leader.
#[tokio::test]
async fn a_request_needs_a_permit_to_wait_for_a_leader_that_cannot_be_reached() {
    let (endpoint, reason) = (String::new(), String::new());
    let mut pair = Pair::start(Some(CallError::Unreachable { endpoint, reason })).await;
    let permits = Arc::new(Semaphore::new(1));
    let (_, waiting) = pair.forward(&permits).await;
    assert_eq!(permits.available_permits(), 0);
    let refused = async {
        while !matches!(pair.request(&permits).await, Err(RequestError::NotLeader(_))) {
            elect(&pair.nodes, NodeId(2)).await;
        }
    };
    in_time(refused).await;
    // If a firewall dropped the packets, an attempt would have taken a second.
    assert!(pair.sent.is_empty(), "the refused request has made no attempt");
    drop(waiting);
    assert_eq!(permits.available_permits(), 1);
    pair.stop().await;
}

/// Symptom: after an idle minute, a call with a timeout of 10 ms failed, and said that there was no leader.
#[tokio::test]
async fn a_request_with_a_refused_deadline_is_repeated_once_without_a_pause() {
    let mut pair = Pair::refused_by_leader_of(Term::default()).await;
    // The timeout is too short for a pause.
    let result = pair.forwarder.request(try_lock("a"), Duration::from_millis(1)).await;
    assert!(matches!(result, Err(RequestError::NotLeader(_))), "{result:?}");
    assert_eq!(std::iter::from_fn(|| pair.sent.try_recv().ok()).count(), 2);
    pair.stop().await;
}

/// Symptom: a removed node learned no new terms, so the next leader refused to take its waiters out of their lines.
#[tokio::test]
async fn the_next_attempt_names_the_term_of_the_hint() {
    let later = Term(u64::MAX);
    let mut pair = Pair::refused_by_leader_of(later).await;
    let (first, _) = in_time(pair.forward(&Arc::new(Semaphore::new(1)))).await;
    assert!(first.term < later);
    assert_eq!(pair.sent.try_recv().unwrap().term, later);
    pair.stop().await;
}

/// A leader that hangs never replies, so requests that were sent to it would fill a batch until their timeout.
#[tokio::test]
async fn a_request_without_a_permit_ends_when_its_leader_is_lost() {
    let mut pair = Pair::start(None).await;
    let (_, request) = pair.forward(&Arc::new(Semaphore::new(0))).await;
    // Unlike a stop, this does not transfer the leadership.
    drop(pair.running.pop());
    assert!(matches!(in_time(request).await, Err(RequestError::Unknown(_))));
    pair.stop().await;
}

/// Symptom: a client that had gone got the lock, if the leader had failed or was overloaded at that moment.
#[tokio::test]
async fn the_leave_of_a_cancelled_waiter_is_repeated() {
    let (endpoint, reason) = (String::new(), String::new());
    let overloaded = RequestError::from(Overloaded { what: "", limit: 0 });
    for error in [CallError::Lost { endpoint, reason }, CallError::Request(overloaded)] {
        let mut pair = Pair::start(Some(error)).await;
        in_time(async { while !cancel_and_see_two_leaves(&mut pair).await {} }).await;
        pair.stop().await;
    }
}

/// False if the first node has won an election meanwhile.
async fn cancel_and_see_two_leaves(pair: &mut Pair) -> bool {
    elect(&pair.nodes, NodeId(2)).await;
    let cancel = async {
        tokio::select! {
            biased;
            _ = pair.forwarder.request(lock("a"), TEST_TIME_MAX) => return false,
            _ = pair.sent.recv() => {}
        }
        pair.sent.recv().await.is_some() && pair.sent.recv().await.is_some()
    };
    tokio::select! {
        biased;
        () = pair.nodes[0].node().wait_for_other_leader(PartitionId(0), NodeId(2)) => false,
        is_repeated = cancel => is_repeated,
    }
}

/// Symptom: 64,000 waiters at the leader disconnected. Their `Leave` requests filled the mailbox of the partition,
/// which then refused renewals for seconds. With one limit for all partitions, an `Unlock` passed the `Leave` in
/// another partition, so a client that had gone got the lock.
#[tokio::test]
async fn a_flood_of_leaves_neither_fills_the_mailbox_nor_delays_another_partition() {
    let (env, mut config) = (Env::memory(&MemoryNetwork::default()).unwrap(), voter(NodeId(1), 1));
    config.partitions = 2;
    let node = start(env, config, FencingToken(1)).await.unwrap();
    let (locks, sent) = (LockHandle::new(node.handle()), mpsc::unbounded_channel().0);
    let peer = Arc::new(Peer { sent, error: None });
    let forwarder = Forwarder::new(locks.clone(), peer, Arc::new(SystemClock), Arc::new(TokioSpawn));
    in_time(async {
        while forwarder.request(try_lock("a"), TEST_TIME_MAX).await.is_err() {
            yield_now().await
        }
    })
    .await;
    let Request::Command(Command::Lock(gone)) = lock("gone") else {
        unreachable!()
    };
    let _waiter = send(&locks, gone.clone().into(), TEST_TIME_MAX);
    let mut names = (0..).map(|number: u32| Resource::new(&number.to_string()).unwrap());
    let resource = names
        .find(|name| name.partition(2) != gone.resource.partition(2))
        .unwrap();
    let flooded = Acquire {
        resource,
        ..gone.clone()
    };
    forwarder.request(flooded.clone().into(), TEST_TIME_MAX).await.unwrap();

    let flood = std::iter::repeat_n(Request::Command(flooded.leave()), 2 * PENDING_REQUESTS_MAX);
    let requests = flood.chain([flooded.into(), Request::Command(gone.leave()), unlock("a")]);
    // Without the budget of tokio, all are sent before the partitions run.
    let results = unconstrained(join_all(
        requests.map(|request| forwarder.request(request, TEST_TIME_MAX)),
    ))
    .await;
    assert_eq!(results.into_iter().find_map(Result::err), None);
    assert_eq!(locks.request(get()).await, Ok(Outcome::LockDoesNotExist));
    node.stop().await;
}

/// Symptom: a lease of etcd took a lock again after its `Unlock`, and kept it as long as its program ran.
#[tokio::test]
async fn a_delayed_request_is_refused_when_its_leader_leads_again() {
    let mut pair = Pair::start(None).await;
    in_time(delay_a_request(&mut pair)).await;
    pair.stop().await;
}

async fn delay_a_request(pair: &mut Pair) {
    let (delayed, _) = pair.forward(&Arc::new(Semaphore::new(1))).await;
    let nodes = &pair.nodes;
    wait_for_hint(nodes, NodeId(1), delayed.term).await;
    elect(nodes, NodeId(2)).await;
    assert!(nodes[1].check_term(&try_lock("a"), delayed.term).is_err());
    wait_for_hint(nodes, NodeId(2), delayed.term).await;
}

/// Elects `leader`, and waits until the second node refuses a request of the term `old` with that leader and its term.
async fn wait_for_hint(nodes: &[LockHandle], leader: NodeId, old: Term) {
    loop {
        elect(nodes, leader).await;
        if let Err(RequestError::NotLeader(refusal)) = nodes[1].check_term(&try_lock("a"), old)
            && let Some(hint) = refusal.leader
            && (hint.node, hint.term) == (leader, nodes[0].node().term(PartitionId(0)))
        {
            return;
        }
        tokio::task::yield_now().await;
    }
}
