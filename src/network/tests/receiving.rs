//! Tests of the receiving side: which senders are accepted, and a sender and a receiver together over loopback sockets.

use super::*;
use crate::storage::{Completion, Fact, PeerLife, Remember};

/// Stores the delivered messages.
#[derive(Default)]
pub(super) struct Delivered(Mutex<Vec<(PartitionId, Message)>>);

impl MessageSink for Delivered {
    fn deliver(&self, partition: PartitionId, message: Message) {
        self.0.lock().unwrap().push((partition, message));
    }

    fn preview(&self, _: &Message) {}
}

/// The cluster that this one was recovered from.
const PREDECESSOR: ClusterId = ClusterId(77);

/// A roster that knows only the removed nodes.
struct Removed(Vec<NodeId>);

impl Roster for Removed {
    fn is_alone(&self) -> bool {
        false
    }

    fn may_be_only_voter(&self, _: NodeId) -> bool {
        false
    }

    fn was_removed(&self, node: NodeId) -> bool {
        self.0.contains(&node)
    }

    fn is_member(&self, node: NodeId) -> bool {
        node.0 <= 3
    }

    fn succeeds(&self, cluster: ClusterId) -> bool {
        cluster == PREDECESSOR
    }

    fn greeted(&self, _: NodeId) {}

    fn accepted(&self, header: &FrameHeader) {
        assert!(!self.was_removed(header.from) && header.node.peer_address == "peer-2:2071");
    }
}

/// The durable storage of a node. Writes wait until [`Memory::sync`].
#[derive(Clone, Default)]
pub(super) struct Memory {
    lives: Arc<Mutex<BTreeMap<NodeId, PeerLife>>>,
    waiting: Arc<Mutex<Vec<(Fact, Completion)>>>,
}

impl Memory {
    fn remember(&self) -> Remember {
        let waiting = Arc::clone(&self.waiting);
        Arc::new(move |fact, done| waiting.lock().unwrap().push((fact, done)))
    }

    /// Completes the waiting writes, and returns their number.
    pub(super) fn sync(&self) -> usize {
        let waiting = std::mem::take(&mut *self.waiting.lock().unwrap());
        let count = waiting.len();
        for (fact, done) in waiting {
            let Fact::Peer(peer, life) = fact else {
                panic!("only peers are new to a member")
            };
            let mut lives = self.lives.lock().unwrap();
            match life {
                Some(life) => lives.insert(peer, life),
                None => lives.remove(&peer),
            };
            drop(lives);
            done();
        }
        count
    }

    /// Starts node 1 of a cluster of three with this storage, and returns the delivered messages.
    pub(super) fn start(&self) -> (Inbound, Arc<Delivered>) {
        let delivered = Arc::new(Delivered::default());
        let sink = Arc::clone(&delivered) as Arc<dyn MessageSink>;
        let lives = self.lives.lock().unwrap().clone();
        let roster = Arc::new(Removed(vec![NodeId(9)]));
        let clock: Arc<dyn Clock> = Arc::<NoTime>::default();
        (
            inbound_of(lives, roster, sink, self.remember(), hybrid(&clock)),
            delivered,
        )
    }
}

/// The receiver of a node that has stored the incarnation of node 2.
pub(super) fn inbound() -> (Inbound, Arc<Delivered>) {
    let memory = Memory::default();
    let (inbound, delivered) = memory.start();
    inbound.receive(frame_of_two(|_| {})).unwrap();
    assert_eq!(memory.sync(), 1);
    (inbound, delivered)
}

/// The receiver of node 1, which is a member.
fn inbound_of(
    met: BTreeMap<NodeId, PeerLife>,
    roster: Arc<dyn Roster>,
    sink: Arc<dyn MessageSink>,
    remember: Remember,
    hybrid: Arc<SharedHybridClock>,
) -> Inbound {
    let (gate, _) = gate(1, &remember);
    Inbound::new(own(1), met, roster, sink, (gate, remember), hybrid)
}

/// A frame from node 2 to node 1, with `change` applied to its header.
pub(super) fn frame_of_two(change: impl FnOnce(&mut crate::wire::FrameHeader)) -> Bytes {
    let own = own(2);
    let mut header = crate::wire::FrameHeader {
        cluster_name_hash: crate::wire::frame::cluster_hash(&own.cluster),
        cluster_id: CLUSTER,
        greeting: None,
        from: own.id,
        to: NodeId(1),
        node: own.node,
        earlier: own.earlier,
        overrules: own.overrules,
        is_suspended: false,
        accepted: FrameId::default(),
        commits: 30,
        sequence: 1,
        hlc: Hlc::of_wall(NoTime::default().wall()),
    };
    change(&mut header);
    let message = Message {
        from: header.from,
        ..message(header.to.0, 5)
    };
    crate::wire::encode_frame(&header, &[(PartitionId(4), message)])
}

/// Changes the header as after `times` more starts.
pub(super) fn restart(header: &mut crate::wire::FrameHeader, times: u64) {
    for _ in 0..times {
        header.earlier.push(past(header.node.incarnation, header.commits));
        header.node.incarnation = header.node.incarnation.next(1);
    }
}

/// Symptom: a node was started with a copy of the settings of node 2, and was told to remove the healthy node 2.
#[test]
fn a_new_disk_with_the_id_of_a_running_node_gets_the_address_of_that_node() {
    let (inbound, _) = inbound();
    let founder = |header: &mut crate::wire::FrameHeader, address: &str| {
        let founders = [1, 2, 3].map(NodeId).into();
        let (partitions, pledge) = (1, ClusterId::default());
        header.greeting = Some(crate::wire::frame::Greeting {
            founders,
            partitions,
            pledge,
        });
        header.cluster_id = ClusterId::default();
        header.node.storage_id = StorageId(0xabc);
        header.node.peer_address = address.to_owned();
    };
    let founded = |id_used_at: Option<&str>| RefusalReason::Founded {
        id_used_at: id_used_at.map(str::to_owned),
    };
    for address in ["elsewhere:2071", "peer-2:2071"] {
        let copy = refusal(&inbound, |header| founder(header, address));
        assert_eq!(copy, founded(Some("peer-2:2071")));
    }
    inbound.ended(&frame_of_two(|_| {}));
    let wiped = refusal(&inbound, |header| founder(header, "peer-2:2071"));
    assert_eq!(wiped, founded(None));
}

pub(super) fn refusal(inbound: &Inbound, change: impl FnOnce(&mut crate::wire::FrameHeader)) -> RefusalReason {
    let refusal = inbound.receive(frame_of_two(change)).unwrap_err();
    assert_eq!(refusal.by, NodeId(1));
    refusal.reason
}

#[test]
fn messages_of_a_peer_are_delivered() {
    let (inbound, delivered) = inbound();
    assert_eq!(inbound.address(NodeId(3)), None);
    inbound.receive(frame_of_two(|_| {})).unwrap();
    inbound.receive(frame_of_two(|_| {})).unwrap();
    let delivered = delivered.0.lock().unwrap();
    assert_eq!(delivered.len(), 2, "a repeated frame is the business of raft");
    assert_eq!(delivered[0].0, PartitionId(4));
    assert_eq!(delivered[0].1.from, NodeId(2));
    assert_eq!(inbound.address(NodeId(2)).as_deref(), Some("client-2:2070"));
}

#[test]
fn a_frame_that_is_not_for_this_node_is_refused() {
    let (inbound, delivered) = inbound();
    let other = refusal(&inbound, |header| header.cluster_name_hash += 1);
    assert_eq!(other, RefusalReason::OtherName);
    let other = refusal(&inbound, |header| header.cluster_id.0 += 1);
    assert_eq!(other, RefusalReason::OtherCluster);
    let earlier = refusal(&inbound, |header| header.cluster_id = PREDECESSOR);
    assert_eq!(earlier, RefusalReason::Recovered);
    let misled = refusal(&inbound, |header| header.to = NodeId(3));
    assert_eq!(misled, RefusalReason::OtherNode(NodeId(3)));
    let twin = refusal(&inbound, |header| header.from = NodeId(1));
    assert_eq!(twin, RefusalReason::SameId);
    let garbage = inbound.receive(Bytes::from_static(b"garbage")).unwrap_err();
    assert!(matches!(garbage.reason, RefusalReason::Unreadable(_)), "{garbage}");
    assert!(delivered.0.lock().unwrap().is_empty());
}

/// Symptom: a restored node and the old cluster granted the same lock, although the old nodes called it. Cause: a
/// restored node is always node 1, and the node ids were checked before the cluster id.
#[test]
fn a_node_of_an_earlier_cluster_is_recognized_with_any_node_ids() {
    for (from, to) in [(2, 1), (2, 3), (1, 3), (1, 1)] {
        let (inbound, _) = inbound();
        let reason = refusal(&inbound, |header| {
            (header.cluster_id, header.from, header.to) = (PREDECESSOR, NodeId(from), NodeId(to));
        });
        assert_eq!(reason, RefusalReason::Recovered);
        assert_eq!(inbound.foreign_callers(), ["client-2:2070"]);
    }
}

/// Symptom: a restored node ignored the calls of a cluster that was recovered after the backup, and both granted the
/// same lock.
#[test]
fn callers_from_any_other_cluster_with_the_same_name_are_remembered_up_to_a_limit() {
    let (inbound, _) = inbound();
    refusal(&inbound, |header| header.to = NodeId(3));
    refusal(&inbound, |header| {
        (header.cluster_name_hash, header.cluster_id) = (1, PREDECESSOR)
    });
    assert!(inbound.foreign_callers().is_empty());
    for port in 0..=limits::FOREIGN_CALLERS_MAX {
        refusal(&inbound, |header| {
            header.cluster_id.0 += 1;
            (header.to, header.node.client_address) = (NodeId(5), format!("other:{port}"));
        });
    }
    assert_eq!(inbound.foreign_callers().len(), limits::FOREIGN_CALLERS_MAX);
}

#[test]
fn a_removed_node_is_refused_with_the_reason() {
    let (inbound, delivered) = inbound();
    let removed = refusal(&inbound, |header| header.from = NodeId(9));
    assert_eq!(removed, RefusalReason::Removed);
    assert!(delivered.0.lock().unwrap().is_empty());
}

/// Symptom: a node that had contact with 64 others accepted no frames of new nodes, also after a restart. Cause: peers
/// were never removed from memory. Fix: nodes that are not members are removed when there is no more room.
#[test]
fn after_contact_with_many_nodes_a_new_one_is_accepted_and_members_are_kept() {
    let (inbound, _) = inbound();
    for node in 10..10 + 3 * limits::PEERS_HEARD_MAX as u64 {
        inbound
            .receive(frame_of_two(|header| header.from = NodeId(node)))
            .unwrap();
    }
    let wiped = refusal(&inbound, |header| header.node.storage_id = StorageId(0xabc));
    assert!(matches!(wiped, RefusalReason::OtherDisk { .. }), "{wiped:?}");
}

#[test]
fn nothing_of_a_new_life_is_handed_on_before_the_disk_knows_of_it() {
    let memory = Memory::default();
    let (inbound, delivered) = memory.start();
    for _ in 0..3 {
        inbound.receive(frame_of_two(|_| {})).unwrap();
    }
    assert_eq!((delivered.0.lock().unwrap().len(), inbound.life(NodeId(2))), (0, None));
    assert_eq!(memory.sync(), 1, "it is written once");
    inbound.receive(frame_of_two(|_| {})).unwrap();
    assert_eq!(delivered.0.lock().unwrap().len(), 1);
    let next = Incarnation::new(4, 1);
    inbound.ended(&frame_of_two(|_| {}));
    inbound.receive(frame_of_two(|header| restart(header, 1))).unwrap();
    assert_eq!(delivered.0.lock().unwrap().len(), 1, "the next life is as new");
    refusal(&inbound, |_| {});
    memory.sync();
    assert_eq!(inbound.life(NodeId(2)).unwrap().incarnation, next);
}

/// Symptom: after a restart of all nodes, a node with a wiped or restored disk voted again. Cause: peers knew its disk
/// only while they ran. Fix: they store it.
#[test]
fn a_peer_with_another_or_an_older_disk_is_refused_also_after_a_restart() {
    let memory = Memory::default();
    let (first, _) = memory.start();
    first.receive(frame_of_two(|_| {})).unwrap();
    memory.sync();
    for inbound in [first, memory.start().0] {
        let swapped = refusal(&inbound, |header| header.node.storage_id = StorageId(0xabc));
        let (known, found) = (own(2).node.storage_id, StorageId(0xabc));
        assert_eq!(swapped, RefusalReason::OtherDisk { known, found });
        let older = refusal(&inbound, |header| {
            header.node.incarnation = Incarnation::new(2, u64::MAX)
        });
        assert_eq!(older, RefusalReason::OldDisk { known: 3, found: 2 });
        let twin = refusal(&inbound, |header| header.node.incarnation = Incarnation::new(3, 8));
        let started_from_the_same_copy = RefusalReason::OldDisk { known: 3, found: 3 };
        assert_eq!(twin, started_from_the_same_copy);
        inbound.receive(frame_of_two(|_| {})).unwrap();
    }
}

#[test]
fn a_restarted_peer_is_welcome_and_its_new_address_is_known() {
    let (inbound, _) = inbound();
    inbound.ended(&frame_of_two(|_| {}));
    let restarted = frame_of_two(|header| {
        restart(header, 1);
        header.node.client_address = "moved:1".to_owned();
    });
    inbound.receive(restarted).unwrap();
    assert_eq!(inbound.address(NodeId(2)).as_deref(), Some("moved:1"));
}

/// Symptom: a node that was started with `--ignore-refusal` was refused again by the same peers, and there was no
/// majority. Cause: only its own disk had a record of the decision. Fix: the frames of the node contain it.
#[test]
fn an_operator_can_overrule_the_refusal_of_a_disk() {
    let (inbound, _) = inbound();
    inbound.ended(&frame_of_two(|_| {}));
    let old = |header: &mut crate::wire::FrameHeader| {
        (header.node.incarnation, header.earlier) = (Incarnation::new(2, 7), vec![past(Incarnation::new(1, 5), 10)]);
    };
    assert!(matches!(refusal(&inbound, old), RefusalReason::OldDisk { .. }));
    let overruled = |header: &mut crate::wire::FrameHeader| {
        old(header);
        header.overrules = true;
    };
    inbound.receive(frame_of_two(overruled)).unwrap();
    // The next start works without the flag.
    inbound.ended(&frame_of_two(overruled));
    let next = frame_of_two(|header| {
        old(header);
        restart(header, 1);
    });
    inbound.receive(next).unwrap();
}

/// Symptom: copies of all data directories of an idle cluster were started beside the originals, and the originals
/// stopped permanently. Cause: each copy had one more start, and was accepted as the later incarnation. Fix: while one
/// incarnation is active, others are refused.
#[test]
fn a_copy_of_a_disk_is_refused_while_the_original_is_active() {
    let clock = Arc::<NoTime>::default();
    let hybrid = hybrid(&(Arc::clone(&clock) as Arc<dyn Clock>));
    let roster = Arc::new(Removed(Vec::new()));
    let sink = Arc::<Delivered>::default();
    let inbound = inbound_of(BTreeMap::new(), roster, sink, at_once(), hybrid);
    let (original, copy) = (frame_of_two(|_| {}), frame_of_two(|header| restart(header, 1)));
    inbound.receive(original.clone()).unwrap();
    assert_eq!(
        inbound.receive(copy.clone()).unwrap_err().reason,
        RefusalReason::DiskInUse
    );
    inbound.ended(&copy);
    assert_eq!(
        inbound.receive(copy.clone()).unwrap_err().reason,
        RefusalReason::DiskInUse
    );
    inbound.receive(original.clone()).unwrap();
    // After a power failure the stream does not end, but no more frames arrive.
    clock.0.store(limits::PEER_ALIVE_MS.div_ceil(1000), Ordering::Relaxed);
    inbound.receive(copy.clone()).unwrap();
    assert!(matches!(
        inbound.receive(original).unwrap_err().reason,
        RefusalReason::OldDisk { .. }
    ));
    // When a process is killed, its stream ends.
    inbound.ended(&copy);
    inbound.receive(frame_of_two(|header| restart(header, 2))).unwrap();
}

#[test]
fn a_clock_that_is_too_far_ahead_is_reported_and_its_messages_are_accepted() {
    let clock: Arc<dyn Clock> = Arc::<NoTime>::default();
    let (hybrid, delivered) = (hybrid(&clock), Arc::new(Delivered::default()));
    let sink = Arc::clone(&delivered) as Arc<dyn MessageSink>;
    let roster = Arc::new(Removed(Vec::new()));
    let inbound = inbound_of(BTreeMap::new(), roster, sink, at_once(), Arc::clone(&hybrid));
    let ahead = |by_ms| Hlc::of_wall(NoTime::default().wall() + Duration::from_millis(by_ms));
    let receive = |by_ms| {
        inbound
            .receive(frame_of_two(|header| header.hlc = ahead(by_ms)))
            .unwrap()
    };
    receive(0);
    receive(limits::HLC_AHEAD_MS_MAX);
    assert!(
        hybrid.now() > ahead(limits::HLC_AHEAD_MS_MAX),
        "this far it is followed"
    );
    assert_eq!(inbound.clocks_ahead(), []);
    receive(3_600_000);
    assert!(hybrid.now() < ahead(limits::HLC_AHEAD_MS_MAX + 1));
    assert_eq!(inbound.clocks_ahead(), [(NodeId(2), 3_600_000)]);
    receive(0);
    assert_eq!(inbound.clocks_ahead(), []);
    assert_eq!(delivered.0.lock().unwrap().len(), 3);
}

/// Serves node 1 on a free port, and starts a sender from `node` to it.
async fn over_sockets(node: u64, inbound: Inbound) -> (Peers, mpsc::UnboundedReceiver<End>) {
    let spare = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = spare.local_addr().unwrap().to_string();
    drop(spare);
    let network = Arc::new(GrpcNetwork::default());
    let forever = Box::pin(std::future::pending());
    let serving = network
        .listen(address.clone(), Arc::new(inbound), forever)
        .await
        .unwrap();
    let env = env(Arc::new(SystemClock), network);
    env.spawn.spawn("listener", serving);
    let (gate, told) = gate(node, &at_once());
    let addresses = BTreeMap::from([(NodeId(1), vec![address])]);
    let peers = Peers::new(&env, &own(node), &gate, &hybrid(&env.clock));
    peers.set(&addresses);
    (peers, told)
}

/// Sends repeatedly, as Raft does, until `done` completes.
async fn send_until<T>((node, peers): (NodeId, &Peers), done: impl Future<Output = T>) -> T {
    let mut done = std::pin::pin!(done);
    loop {
        let message = Message {
            from: node,
            ..message(1, 5)
        };
        peers.send(of(4, vec![message]));
        tokio::select! {
            biased;
            result = &mut done => return result,
            () = SystemClock.sleep(Duration::from_millis(1)) => {}
        }
    }
}

struct Forward(mpsc::UnboundedSender<PartitionId>);

impl MessageSink for Forward {
    fn deliver(&self, partition: PartitionId, _: Message) {
        let _ = self.0.send(partition);
    }

    fn preview(&self, _: &Message) {}
}

#[tokio::test]
async fn a_message_goes_from_node_to_node() {
    let (forward, mut delivered) = mpsc::unbounded_channel();
    let roster = Arc::new(Removed(Vec::new()));
    let clock: Arc<dyn Clock> = Arc::<NoTime>::default();
    let sink = Arc::new(Forward(forward));
    let inbound = inbound_of(BTreeMap::new(), roster, sink, at_once(), hybrid(&clock));
    let (peers, _told) = over_sockets(2, inbound).await;
    assert_eq!(
        send_until((NodeId(2), &peers), delivered.recv()).await,
        Some(PartitionId(4))
    );
}

#[tokio::test]
async fn a_refusal_goes_back_to_its_sender() {
    let (peers, mut told) = over_sockets(9, inbound().0).await;
    assert_eq!(send_until((NodeId(9), &peers), told.recv()).await, Some(End::Removed));
}
