//! A node whose disk hangs.

use std::sync::Mutex;

use super::*;
use crate::admin::{AdminRequest, BackupStep};
use crate::clock::paused;
use crate::env::{Spawn, TokioSpawn};
use crate::error::AdminError;
use crate::limits::{BACKUP_COPIES_MAX, BACKUP_IDLE_MAX, FACT_WRITE_TIME_MAX, STATE_WRITE_TIME_MAX};
use crate::raft::Position;
use crate::storage::memory::{self, MemoryState};
use crate::storage::{
    Completion, InstallWrite, Loaded, Opened, StageWrite, StateSnapshot, StateStore, StateWrite, StorageError, VisitRow,
};

/// The environment and the settings of a single node in memory, with the paused time of tokio.
fn single_node() -> (Env, NodeConfig) {
    let world = Env {
        clock: paused::clock(),
        ..Env::memory(&MemoryNetwork::default()).unwrap()
    };
    (world, voter(NodeId(1), 1))
}

/// Keeps the writes in `held`, as long as that is `Some`.
struct HeldState {
    state: MemoryState,
    held: Mutex<Option<Vec<StateWrite>>>,
}

impl StateStore for HeldState {
    fn load(&self, partition: PartitionId, row: &mut VisitRow<'_>) -> Result<Loaded, StorageError> {
        self.state.load(partition, row)
    }

    fn write(&self, write: StateWrite) {
        match &mut *self.held.lock().unwrap() {
            Some(held) => held.push(write),
            None => self.state.write(write),
        }
    }

    fn snapshot(&self, _: PartitionId) -> Result<Box<dyn StateSnapshot>, StorageError> {
        unreachable!("a single node sends no snapshots")
    }

    fn stage(&self, _: StageWrite) {
        unreachable!("a single node receives no snapshots")
    }

    fn staged(&self, _: PartitionId, _: &mut VisitRow<'_>) -> Result<Option<Position>, StorageError> {
        unreachable!("a single node receives no snapshots")
    }

    fn install(&self, _: InstallWrite) {
        unreachable!("a single node receives no snapshots")
    }
}

/// Symptom: the writes to `state.redb` hung and the log grew without a limit, but the node looked healthy.
#[tokio::test(start_paused = true)]
async fn a_node_whose_state_store_hangs_says_so_and_still_grants_locks() {
    let (world, config) = single_node();
    let clock = Arc::clone(&world.clock);
    let store = Arc::new(HeldState {
        state: MemoryState::default(),
        held: Some(Vec::new()).into(),
    });
    let (state, machines) = (Arc::clone(&store), machines(FencingToken(1)));
    let builder = Node::builder(world.clone(), config, move |partition| machines(partition));
    let builder = builder.storage(move |identity, _| {
        Ok(Opened {
            state,
            ..memory::open(&world, identity)
        })
    });
    let node = builder.start().await.unwrap();
    let locks = LockHandle::new(node.handle());

    clock.sleep(STATE_WRITE_TIME_MAX / 2).await;
    assert!(!locks.node().disk_hangs(), "a slow write is no reason");
    clock.sleep(STATE_WRITE_TIME_MAX).await;
    assert!(locks.node().disk_hangs() && locks.node().status().waits_for.contains("state store"));
    assert!(locks.node().is_live(NodeId(1)), "the planner still uses it");
    assert!(matches!(locks.request(try_lock("a")).await, Ok(Outcome::Locked { .. })));

    let held = store.held.lock().unwrap().take().unwrap();
    held.into_iter().for_each(|write| store.write(write));
    clock.sleep(STATE_WRITE_TIME_MAX).await;
    assert!(!locks.node().disk_hangs());
    node.stop().await;
}

/// Keeps the completions of facts, as long as it is `Some`.
type HeldFacts = Arc<Mutex<Option<Vec<Completion>>>>;

/// Does nothing unless `from` leads.
async fn transfer(clock: &Arc<dyn Clock>, from: &Node, to: u64) {
    let request = AdminRequest::TransferLeader(PartitionId(0), Some(NodeId(to)));
    let _ = from.handle().administer(request).await;
    clock.sleep(Duration::from_secs(2)).await;
}

/// Three nodes. Node 2 has restarted and leads, but node 3 cannot store its new incarnation.
async fn restart_while_facts_hang(clock: &Arc<dyn Clock>) -> ([Node; 3], HeldFacts) {
    let (network, held) = (MemoryNetwork::default(), HeldFacts::default());
    let [one, two, three] = [(); 3].map(|()| Env {
        clock: Arc::clone(clock),
        ..Env::memory(&network).unwrap()
    });
    let node = |id, env: &Env| builder(env.clone(), voter(NodeId(id), 3), FencingToken(1));
    let facts = Arc::clone(&held);
    let remember = Arc::new(move |_, done: Completion| match &mut *facts.lock().unwrap() {
        Some(held) => held.push(done),
        None => done(),
    });
    let third = node(3, &three).storage(move |identity, _| {
        Ok(Opened {
            remember,
            ..memory::open(&three, identity)
        })
    });
    let (first, second, third) = tokio::try_join!(node(1, &one).start(), node(2, &two).start(), third.start()).unwrap();
    clock.sleep(Duration::from_secs(5)).await;
    *held.lock().unwrap() = Some(Vec::new());
    second.stop().await;
    let second = node(2, &two).start().await.unwrap();
    clock.sleep(Duration::from_secs(5)).await;
    // Node 3 cannot hand over to node 2 directly.
    transfer(clock, &third, 1).await;
    transfer(clock, &first, 2).await;
    assert_eq!(second.handle().leader(PartitionId(0)), Some(NodeId(2)));
    ([first, second, third], held)
}

/// Symptom: a node whose disk hung could not forward requests to nodes that had started since then.
#[tokio::test(start_paused = true)]
async fn a_node_knows_a_leader_whose_incarnation_it_cannot_store_but_does_not_follow_it() {
    let (nodes, _held) = restart_while_facts_hang(&paused::clock()).await;
    assert_eq!(nodes[2].handle().leader(PartitionId(0)), Some(NodeId(2)));
    let last = |node: &Node| node.handle().status().partitions[0].last;
    assert!(last(&nodes[2]) < last(&nodes[1]));
}

/// Symptom: the writes to `log.redb` hung, but the node looked healthy, and the status blamed another one.
#[tokio::test(start_paused = true)]
async fn a_node_that_cannot_store_facts_is_impaired_and_hands_over() {
    let clock = paused::clock();
    let (nodes, held) = restart_while_facts_hang(&clock).await;
    let (first, third) = (nodes[0].handle(), nodes[2].handle());
    transfer(&clock, &nodes[1], 1).await;
    transfer(&clock, &nodes[0], 3).await;
    assert!(!third.disk_hangs(), "a slow write is no reason");
    assert_eq!(first.leader(PartitionId(0)), Some(third.id()));
    clock.sleep(FACT_WRITE_TIME_MAX).await;
    assert!(third.disk_hangs() && !first.is_live(third.id()));
    assert_ne!(first.leader(PartitionId(0)).unwrap(), third.id());

    let facts = held.lock().unwrap().take().unwrap();
    facts.into_iter().for_each(|done| done());
    clock.sleep(Duration::from_secs(2)).await;
    assert!(!third.disk_hangs() && first.is_live(third.id()));
}

/// Keeps the threads of backups, as if the disk blocked them.
#[derive(Default)]
struct HeldBackups(Mutex<Vec<BoxFuture<'static, ()>>>);

impl Spawn for HeldBackups {
    fn spawn(&self, name: &'static str, future: BoxFuture<'static, ()>) {
        TokioSpawn.spawn(name, future);
    }

    fn spawn_blocking(&self, name: &'static str, future: BoxFuture<'static, ()>) {
        match name {
            "kapu-backup" => self.0.lock().unwrap().push(future),
            _ => self.spawn(name, future),
        }
    }
}

/// Symptom: callers left after they had opened a copy, and the node got one more blocked thread for each of them.
#[tokio::test(start_paused = true)]
async fn a_copy_for_a_backup_counts_until_its_thread_has_ended() {
    let (mut world, config) = single_node();
    let (clock, threads) = (Arc::clone(&world.clock), Arc::new(HeldBackups::default()));
    world.spawn = Arc::clone(&threads) as Arc<dyn Spawn>;
    let node = crate::service::start(world, config, FencingToken(1)).await.unwrap();
    let handle = node.handle();
    handle.wait_for_leader(PartitionId(0)).await.unwrap();
    let open = || handle.administer(AdminRequest::Backup(BackupStep::Open(PartitionId(0))));
    for _ in 0..BACKUP_COPIES_MAX {
        open().await.unwrap();
    }
    clock.sleep(2 * BACKUP_IDLE_MAX).await;
    assert!(matches!(open().await, Err(AdminError::NotNow(_))));

    let thread = threads.0.lock().unwrap().pop().unwrap();
    thread.await;
    open().await.unwrap();
}
