//! Recovery after the loss of a majority: the remaining node becomes the first node of a new cluster.
//!
//! This changes the data directory while no node runs on it. Each partition gets an entry that makes this node its only
//! voter, and an entry that prepares its state for the new cluster: lock partitions skip fencing tokens and pause, and
//! the cluster map gets the new cluster id, with the old one as predecessor. Entries that were not committed in the old
//! cluster become committed. Nodes of the old cluster are refused because of their cluster id.
//!
//! Changes that only the lost nodes had stored are lost, and cannot be detected here.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;

use crate::clock::millis;
use crate::env::Env;
use crate::hlc::Hlc;
use crate::machine::{NewMachine, Recovery};
use crate::map::{ClusterMap, MapCommand, MapOutcome};
use crate::node::inspect::{
    LogEnd, StoredCluster, newest_map, newest_members, newest_state, open_for_inspection, open_stopped,
};
use crate::node::map::founding;
use crate::raft::{Entry, HardState, Persist};
use crate::storage::{self, Home, LogWrite, Opened, Purpose, StorageError};
use crate::types::{ClusterId, NodeId, PartitionId, PersistId};
use crate::wire::{encode_batch, encode_map_command};

/// Why a data directory cannot be recovered.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecoverError {
    /// The data directory does not belong to a cluster.
    #[error("the data directory does not belong to a cluster, so it cannot be recovered")]
    NoCluster,
    /// The node is not a member of its cluster.
    #[error(
        "node {0} cannot be recovered: it was removed from its cluster, or had not finished joining. Recover another node. If there is none, \
         use `kapu restore` with a backup. Without a backup, see \"No node can be recovered\" in OPERATIONS.md"
    )]
    NotMember(NodeId),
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
    storage::home(env)?.ok_or(RecoverError::NoCluster)
}

/// Makes the node on the data directory of `env` the only node of a new cluster, and returns the id of that cluster.
/// `machines` creates the state machines of the node. [`super::StateMachine::succession`] gets `pause` and
/// `ends_pause`. With locks, the new cluster grants nothing for that time. If there is a longer pause of an earlier
/// recovery, that one counts, unless `ends_pause` is true.
///
/// If this node is not a voter of a partition, the state of that partition is lost. This is accepted only if the state
/// machine has a command that makes an empty state safe: [`super::StateMachine::opening`].
///
/// # Errors
/// [`RecoverError`]. If a recovery was interrupted, it must be repeated before the node can start.
pub async fn recover(
    env: &Env,
    machines: &NewMachine,
    pause: Duration,
    ends_pause: bool,
) -> Result<ClusterId, RecoverError> {
    check_recovery(env, machines).await?;
    let home = stored_home(env)?;
    let cluster = storage::begin_recovery(env)?;
    let prepare = async |opened: &Opened| {
        let (map, map_commands) = recovered_map(opened, &home, cluster)?;
        let recovery = Recovery {
            cluster,
            pause,
            ends_pause,
            level: map.level,
            wall_ms: millis(env.clock.wall()),
        };
        prepare_all(opened, &home, machines, &recovery, map_commands, map.revision).await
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
    let opened = open_stopped(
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
    open_stopped(env, home, Purpose::Recover, Arc::new(|_| ()))?
        .close()
        .await;
    Ok(())
}

/// The first step of [`recover`]: checks that the node can continue each partition. Changes no state.
///
/// # Errors
/// As [`recover`].
pub async fn check_recovery(env: &Env, machines: &NewMachine) -> Result<(), RecoverError> {
    let home = stored_home(env)?;
    let opened = open_for_inspection(env, &home)?;
    let result = check_partitions(&opened, &home, machines);
    opened.close().await;
    result
}

/// The part of [`check_recovery`] that refuses a node which is not a member of its `cluster`.
///
/// # Errors
/// [`RecoverError::NotMember`].
pub fn check_member(cluster: &StoredCluster, node: NodeId) -> Result<(), RecoverError> {
    cluster.is_member.then_some(()).ok_or(RecoverError::NotMember(node))
}

fn check_partitions(opened: &Opened, home: &Home, machines: &NewMachine) -> Result<(), RecoverError> {
    check_member(&StoredCluster::read(opened, home)?, home.node_id)?;
    let mut lacks_some = false;
    for partition in (0..home.partitions).map(PartitionId) {
        if !LogEnd::read(opened, home.node_id, home.partitions, partition)?.is_complete {
            lacks_some = true;
            if machines(partition).opening().is_none() {
                return Err(RecoverError::NoVoter(home.node_id, partition));
            }
        }
    }
    for partition in (0..home.partitions).map(PartitionId).filter(|_| lacks_some) {
        if newest_state(opened, partition, machines)?.machine.opening().is_none() {
            return Err(RecoverError::StartTooLow(partition));
        }
    }
    Ok(())
}

/// The map of the new cluster, and the commands that produce it in the system partition.
fn recovered_map(opened: &Opened, home: &Home, cluster: ClusterId) -> Result<(ClusterMap, Vec<Bytes>), StorageError> {
    let id = home.node_id;
    let mut map = newest_map(opened, PartitionId::system(home.partitions))?;
    let mut commands = Vec::new();
    // A founder may have failed before it got the first map. The new cluster must still know the old one and its nodes.
    if !map.is_founded() {
        let founders = newest_members(opened, id, home.partitions)?;
        commands.push(founding(home.cluster_id, home.partitions, founders.members()));
    }
    commands.push(MapCommand::Recover { id, cluster });
    for command in &commands {
        assert_eq!(map.apply(command), MapOutcome::Done, "`check_member` has passed");
    }
    Ok((map, commands.iter().map(encode_map_command).collect()))
}

/// The node starts with the old map. The new `revision` prevents that map from changing the members of a partition.
async fn prepare_all(
    opened: &Opened,
    home: &Home,
    machines: &NewMachine,
    recovery: &Recovery,
    map_commands: Vec<Bytes>,
    revision: u64,
) -> Result<(), RecoverError> {
    for partition in (0..home.partitions).map(PartitionId) {
        let machine = machines(partition);
        let commands = machine.opening().into_iter().chain(machine.succession(recovery));
        prepare(opened, home, partition, commands.collect(), revision).await?;
    }
    let system = PartitionId::system(home.partitions);
    prepare(opened, home, system, map_commands, revision).await
}

/// Appends an entry that makes this node the only voter of `partition`, and an entry with `commands`.
async fn prepare(
    opened: &Opened,
    home: &Home,
    partition: PartitionId,
    commands: Vec<Bytes>,
    revision: u64,
) -> Result<(), RecoverError> {
    let LogEnd {
        last,
        is_replaced,
        members,
        hard_state,
        mark,
        ..
    } = LogEnd::read(opened, home.node_id, home.partitions, partition)?;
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
    opened.log.write(vec![LogWrite { partition, persist }], done);
    // If the write fails, the store calls the failure handler and drops the completion.
    drop(written.await);
    Ok(())
}
