//! Recovery after the loss of a majority: the remaining node becomes the first node of a new cluster.
//!
//! This changes the data directory while no node runs on it. Each partition gets an entry that makes this node its only
//! voter, and an entry that prepares its state for the new cluster: lock partitions skip fencing tokens and pause, and
//! the cluster map gets the new cluster id, with the old one as predecessor. Entries that were not committed in the old
//! cluster become committed. Nodes of the old cluster are refused because of their cluster id.
//!
//! Changes that only the lost nodes had stored are lost, and cannot be detected here.
//!
//! The functions that inspect a stopped node are here, too. Its start and its join also use them.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;

use crate::clock::millis;
use crate::env::Env;
use crate::hlc::Hlc;
use crate::limits;
use crate::machine::{NewMachine, Outbox, Recovery, StateMachine, Ticket};
use crate::map::{ClusterMap, MapCommand};
use crate::node::partitions::first_members;
use crate::raft::{Entry, HardState, Membership, Persist, Position, is_membership};
use crate::storage::{self, FailureHandler, Home, LogStore, LogWrite, Opened, Purpose, StateMark, StorageError};
use crate::types::{ClusterId, NodeId, PartitionId, PersistId};
use crate::wire::placement::decode_row;
use crate::wire::{decode_batch, decode_map_command, encode_batch, encode_map_command};

/// Why a data directory cannot be recovered.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecoverError {
    /// The data directory does not belong to a cluster.
    #[error("the data directory does not belong to a cluster, so it cannot be recovered")]
    NoCluster,
    /// The node is not a voter.
    #[error(
        "node {0} is not a voter of partition {1}, so it may lack all locks and fencing tokens of that partition. Recover a node that has all partitions \
         and has run until the failure. If there is none, give --first-token N, where N is greater than every token that was granted"
    )]
    NoVoter(NodeId, PartitionId),
    /// The state of a partition shows that the start for the missing partitions is too low.
    #[error(
        "--first-token is too low: partition {0} has granted greater tokens already, and the missing partitions may have, too. \
         An earlier, interrupted recovery may also have raised them. Run the command again with a much greater number"
    )]
    StartTooLow(PartitionId),
    /// The data directory cannot be read or written.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// The node and the cluster that the data directory of `env` belongs to.
///
/// # Errors
/// [`RecoverError`] if it belongs to none.
pub fn stored_home(env: &Env) -> Result<Home, RecoverError> {
    let (_, home) = storage::prepare(env)?;
    home.ok_or(RecoverError::NoCluster)
}

/// The client addresses of the other nodes of the cluster, as far as they are stored in the data directory of `env`.
///
/// # Errors
/// As [`stored_home`].
pub async fn other_members(env: &Env) -> Result<BTreeMap<NodeId, String>, RecoverError> {
    let home = stored_home(env)?;
    let opened = inspect(env, &home)?;
    let map = newest_map(&opened, PartitionId::system(home.partitions));
    opened.close().await;
    let others = map?.nodes.into_iter().filter(|(node, _)| *node != home.node_id);
    Ok(others.map(|(node, known)| (node, known.client_address)).collect())
}

/// Whether `node` is the only voter of some partition on its storage.
pub(super) fn is_only_voter(opened: &Opened, node: NodeId, partitions: u32) -> Result<bool, StorageError> {
    let is_alone = |partition| {
        Ok(Ending::read(opened, node, partitions, partition)?
            .members
            .is_alone(node))
    };
    let alone: Result<Vec<bool>, StorageError> = PartitionId::all(partitions).map(is_alone).collect();
    Ok(alone?.contains(&true))
}

/// The members of the cluster after all entries of the log, committed or not.
pub(super) fn newest_members(opened: &Opened, node: NodeId, partitions: u32) -> Result<Membership, StorageError> {
    Ok(Ending::read(opened, node, partitions, PartitionId::system(partitions))?.members)
}

/// The last log entry of each partition on a stopped node, to find the best of several remaining nodes: as in
/// elections, a later term is newer, then a higher index. `None` if the node lacks the partition. Changes nothing.
///
/// # Errors
/// As [`stored_home`].
pub async fn last_entries(env: &Env) -> Result<Vec<(PartitionId, Option<Position>)>, RecoverError> {
    let home = stored_home(env)?;
    let opened = inspect(env, &home)?;
    let last = |partition| {
        let Ending { last, is_complete, .. } = Ending::read(&opened, home.node_id, home.partitions, partition)?;
        Ok((partition, is_complete.then_some(last)))
    };
    let entries = PartitionId::all(home.partitions).map(last).collect();
    opened.close().await;
    entries
}

/// Why the data directory of `env` may lack its last commits; `None` if it has all. [`recover`] accepts such a loss.
///
/// # Errors
/// As [`stored_home`].
pub async fn lost_commits(env: &Env) -> Result<Option<String>, RecoverError> {
    match open(env, &stored_home(env)?, Purpose::FindLoss, Arc::new(|_| ())) {
        Ok(opened) => {
            opened.close().await;
            Ok(None)
        }
        Err(StorageError::LostCommits { file, reason }) => Ok(Some(format!("{file}: {reason}"))),
        Err(error) => Err(error.into()),
    }
}

/// Makes the node on the data directory of `env` the only node of a new cluster, and returns the id of that cluster.
/// `machines` creates the state machines of the node. The new cluster grants nothing for the time `pause`. If there is
/// a longer pause of an earlier recovery, that one counts, unless `ends_pause` is true.
///
/// If this node is not a voter of a partition, the state of that partition is lost. This is accepted only if the state
/// machine has a command that makes an empty state safe: [`StateMachine::opening`].
///
/// # Errors
/// [`RecoverError`]. If a recovery was interrupted, it must be repeated before the node can start.
pub async fn recover(
    env: &Env,
    machines: &NewMachine,
    pause: Duration,
    ends_pause: bool,
) -> Result<ClusterId, RecoverError> {
    let home = stored_home(env)?;
    check_voter(env, &home, machines).await?;
    let cluster = storage::begin_recovery(env)?;
    let prepare = async |opened: &Opened| {
        let map = newest_map(opened, PartitionId::system(home.partitions))?;
        let recovery = Recovery {
            cluster,
            pause,
            ends_pause,
            level: map.level,
            wall_ms: millis(env.clock.wall()),
        };
        prepare_all(opened, &home, machines, map, &recovery).await
    };
    rewrite(env, &home, prepare).await?;
    storage::end_recovery(env, cluster)?;
    Ok(cluster)
}

/// Opens the data directory, makes the writes of `change`, and waits until all of them are durable.
pub(super) async fn rewrite<E: From<StorageError>>(
    env: &Env,
    home: &Home,
    change: impl AsyncFnOnce(&Opened) -> Result<(), E>,
) -> Result<(), E> {
    let failure = Arc::new(OnceLock::new());
    let seen = Arc::clone(&failure);
    let opened = open(
        env,
        home,
        Purpose::Recover,
        Arc::new(move |error| drop(seen.set(error))),
    )?;
    let result = change(&opened).await;
    opened.close().await;
    // The first storage error is more useful than the error of the write that was not completed.
    failure.get().map_or(result, |error| Err(error.clone().into()))?;
    // A later recovery accepts the loss of commits only after the last start. These writes must never be lost.
    open(env, home, Purpose::Recover, Arc::new(|_| ()))?.close().await;
    Ok(())
}

/// Checks that the node can continue each partition, before anything is changed.
async fn check_voter(env: &Env, home: &Home, machines: &NewMachine) -> Result<(), RecoverError> {
    let opened = inspect(env, home)?;
    let result = check_partitions(&opened, home, machines);
    opened.close().await;
    result
}

fn check_partitions(opened: &Opened, home: &Home, machines: &NewMachine) -> Result<(), RecoverError> {
    let mut lacks_some = false;
    for partition in PartitionId::all(home.partitions) {
        if !Ending::read(opened, home.node_id, home.partitions, partition)?.is_complete {
            lacks_some = true;
            if partition == PartitionId::system(home.partitions) || machines(partition).opening().is_none() {
                return Err(RecoverError::NoVoter(home.node_id, partition));
            }
        }
    }
    for partition in (0..home.partitions).map(PartitionId).filter(|_| lacks_some) {
        if newest_state(opened, partition, machines)?.opening().is_none() {
            return Err(RecoverError::StartTooLow(partition));
        }
    }
    Ok(())
}

/// The state of a partition after all entries of the log, committed or not.
fn newest_state(
    opened: &Opened,
    partition: PartitionId,
    machines: &NewMachine,
) -> Result<Box<dyn StateMachine>, StorageError> {
    let mut machine = machines(partition);
    let mark = opened
        .state
        .load(partition, &mut |key, row| {
            machine.restore(key, row).map_err(|error| error.to_string())
        })?
        .mark;
    let (log, mut now, mut out) = (opened.log.recover(partition)?.log, mark.log_time, Outbox::discarding());
    each_entry(&*opened.log, partition, log.base.max(mark.applied), log.last, |entry| {
        if !is_membership(&entry.payload)
            && let Ok(batch) = decode_batch(&entry.payload)
        {
            now = now.max(batch.log_time);
            machine.advance(now, &mut out);
            for (number, command) in batch.commands.into_iter().enumerate() {
                machine.apply(
                    now,
                    Ticket {
                        index: entry.index,
                        number,
                    },
                    command,
                    &mut out,
                );
            }
        }
    })?;
    Ok(machine)
}

fn inspect(env: &Env, home: &Home) -> Result<Opened, StorageError> {
    open(env, home, Purpose::Inspect, Arc::new(|_| ()))
}

/// Opens the data directory while no node runs on it.
fn open(env: &Env, home: &Home, purpose: Purpose, on_failure: FailureHandler) -> Result<Opened, StorageError> {
    let identity = storage::Identity {
        cluster: home.cluster.clone(),
        node_id: home.node_id,
        partitions: home.partitions,
        membership: Membership::default(),
    };
    let options = storage::Options {
        purpose,
        ..storage::Options::default()
    };
    storage::open_with(env, &identity, on_failure, options)
}

/// The cluster map after all entries of the log, committed or not.
pub(super) fn newest_map(opened: &Opened, system: PartitionId) -> Result<ClusterMap, StorageError> {
    let mut map = ClusterMap::default();
    let mut restore = |key: &[u8], row: &[u8]| decode_row(&mut map, key, row).map_err(|error| error.to_string());
    let applied = opened.state.load(system, &mut restore)?.mark.applied;
    let log = opened.log.recover(system)?.log;
    each_entry(&*opened.log, system, log.base.max(applied), log.last, |entry| {
        let batch = Some(&entry.payload).filter(|payload| !is_membership(payload));
        let batch = batch.and_then(|payload| decode_batch(payload).ok());
        for command in batch.into_iter().flat_map(|batch| batch.commands) {
            if let Ok(command) = decode_map_command(command) {
                map.apply(&command);
            }
        }
    })?;
    Ok(map)
}

async fn prepare_all(
    opened: &Opened,
    home: &Home,
    machines: &NewMachine,
    mut map: ClusterMap,
    recovery: &Recovery,
) -> Result<(), RecoverError> {
    let system = PartitionId::system(home.partitions);
    // The old placements are in force until the system partition has applied its new entries.
    map.apply(&MapCommand::Recover {
        id: home.node_id,
        cluster: recovery.cluster,
    });
    let revision = map.revision;
    for partition in PartitionId::all(home.partitions) {
        let commands = if partition == system {
            let (id, cluster) = (home.node_id, recovery.cluster);
            vec![encode_map_command(&MapCommand::Recover { id, cluster })]
        } else {
            let machine = machines(partition);
            machine
                .opening()
                .into_iter()
                .chain(machine.succession(recovery))
                .collect()
        };
        prepare(opened, home, partition, commands, revision).await?;
    }
    Ok(())
}

/// The end of the log of a partition, to which the recovery appends.
struct Ending {
    last: Position,
    /// Whether the log is replaced, because it lacks the last entry in the rows. Either a snapshot was installed, or
    /// the last commits are lost.
    is_replaced: bool,
    members: Membership,
    /// Whether this node has the state of the partition.
    is_complete: bool,
    hard_state: HardState,
    mark: StateMark,
}

impl Ending {
    /// Reads the log of `partition`, which is one of `partitions`, on the storage of `node`.
    fn read(opened: &Opened, node: NodeId, partitions: u32, partition: PartitionId) -> Result<Self, StorageError> {
        let mark = opened.state.load(partition, &mut |_, _| Ok(()))?.mark;
        let storage::Recovered { hard_state, log } = opened.log.recover(partition)?;
        let is_replaced = !log.has(mark.applied);
        let (base, last) = if is_replaced {
            (mark.applied, mark.applied)
        } else {
            (log.base, log.last)
        };
        let before = match mark.applied {
            Position { index, .. } if index.0 == 0 => {
                &first_members(&opened.initial_membership, node, partition, partitions)
            }
            _ => &mark.membership,
        };
        let newest = newest_membership(&*opened.log, partition, base.max(mark.applied), last)?;
        let members = newest.as_ref().unwrap_or(before);
        let has_map = partition == PartitionId::system(partitions) && members.standing(node).is_some();
        Ok(Self {
            last,
            is_replaced,
            members: members.clone(),
            is_complete: members.has_vote(node) || has_map,
            hard_state,
            mark,
        })
    }
}

/// Appends an entry that makes this node the only voter of `partition`, and an entry with `commands`.
async fn prepare(
    opened: &Opened,
    home: &Home,
    partition: PartitionId,
    commands: Vec<Bytes>,
    revision: u64,
) -> Result<(), RecoverError> {
    let Ending {
        last,
        is_replaced,
        members,
        hard_state,
        mark,
        ..
    } = Ending::read(opened, home.node_id, home.partitions, partition)?;
    let term = hard_state.term.max(last.term).next();
    let batch = (!commands.is_empty()).then(|| encode_batch(mark.log_time, Hlc(0), false, commands));
    let payloads = [members.survived_by(home.node_id, revision).encode()]
        .into_iter()
        .chain(batch);
    let entry = |(index, payload)| Entry { index, term, payload };
    let indexes = std::iter::successors(Some(last.index.next()), |index| Some(index.next()));
    let persist = Persist {
        id: PersistId(1),
        hard_state: Some(HardState { term, vote: None }),
        reset: is_replaced.then_some(mark.applied),
        entries: indexes.zip(payloads).map(entry).collect(),
    };
    let (sender, written) = oneshot::channel();
    let done = Box::new(move || sender.send(()).unwrap_or_default());
    opened.log.write(vec![LogWrite {
        partition,
        persist,
        done,
    }]);
    // If the write fails, the store calls the failure handler and drops the completion.
    drop(written.await);
    Ok(())
}

/// The last membership in the entries after `after`, committed or not.
fn newest_membership(
    log: &dyn LogStore,
    partition: PartitionId,
    after: Position,
    last: Position,
) -> Result<Option<Membership>, StorageError> {
    let mut newest = None;
    each_entry(log, partition, after, last, |entry| {
        if is_membership(&entry.payload) {
            newest = Membership::decode(&entry.payload).ok();
        }
    })?;
    Ok(newest)
}

/// Calls `visit` for each entry after `after`, up to `last`.
fn each_entry(
    log: &dyn LogStore,
    partition: PartitionId,
    after: Position,
    last: Position,
    mut visit: impl FnMut(&Entry),
) -> Result<(), StorageError> {
    let mut next = after.index.next();
    while next <= last.index {
        for entry in log.read(partition, next, last.index, limits::APPLY_BYTES_MAX)? {
            next = entry.index.next();
            visit(&entry);
        }
    }
    Ok(())
}
