//! A node whose disk hangs.

use std::sync::Mutex;

use super::*;
use crate::admin::{AdminRequest, BackupStep};
use crate::clock::paused;
use crate::env::{Spawn, TokioSpawn};
use crate::error::AdminError;
use crate::limits::{BACKUP_COPIES_MAX, BACKUP_IDLE_MAX, STATE_WRITE_TIME_MAX};
use crate::raft::Position;
use crate::storage::memory::{self, MemoryState};
use crate::storage::{
    InstallWrite, Loaded, Opened, StageWrite, StateSnapshot, StateStore, StateWrite, StorageError, VisitRow,
};

/// The environment and the settings of a single node in memory, with the paused time of tokio.
fn single_node() -> (Env, NodeConfig) {
    let world = Env {
        clock: paused::clock(),
        ..Env::memory(&MemoryNetwork::default()).unwrap()
    };
    let voters = BTreeMap::from([(NodeId(1), "node-1:1".to_owned())]);
    (world, NodeConfig::voter(NodeId(1), &voters))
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
