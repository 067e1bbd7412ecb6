//! Opens and reads a storage while no partition runs on it: for the checks of a start, a join and a recovery.
//!
//! The entries at the end of a log count, also if they are not committed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::env::Env;
use crate::hlc::Hlc;
use crate::limits;
use crate::machine::{NewMachine, Outbox, StateMachine, Ticket};
use crate::map::ClusterMap;
use crate::node::partitions::first_members;
use crate::raft::{Entry, HardState, Membership, Position, is_membership};
use crate::storage::{self, FailureHandler, Home, LogStore, Opened, Purpose, StateMark, StorageError};
use crate::types::{ClusterId, Index, LogTime, NodeId, PartitionId};
use crate::wire::placement::decode_row;
use crate::wire::{Batch, decode_batch, decode_map_command};

/// Where to look for a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownAddresses {
    /// The address for clients. Those of the founders are empty in the first moments of a cluster.
    pub client: String,
    /// The address for its peers.
    pub peer: String,
}

/// What a data directory says about its cluster. The cluster may have changed since then.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredCluster {
    /// Whether the stored map and members contain this node. They still do if it was removed while it was down; see
    /// [`storage::was_removed`].
    pub is_member: bool,
    /// This node, if the stored map or members contain it.
    pub own: Option<KnownAddresses>,
    /// The other nodes.
    pub others: BTreeMap<NodeId, KnownAddresses>,
    /// The clusters that this cluster was recovered or restored from.
    pub predecessors: Vec<ClusterId>,
}

impl StoredCluster {
    pub(super) fn read(opened: &Opened, home: &Home) -> Result<Self, StorageError> {
        let own = home.node_id;
        let map = newest_map(opened, PartitionId::system(home.partitions))?;
        let members = newest_members(opened, own, home.partitions)?;
        // A node leaves the map before it leaves the system partition.
        let has_left = map.is_founded() && !map.nodes.contains_key(&own);
        let mut others = BTreeMap::new();
        for (id, member) in members.members() {
            let (client, peer) = (String::new(), member.address.clone());
            others.insert(*id, KnownAddresses { client, peer });
        }
        for (id, node) in map.nodes {
            if !node.client_address.is_empty() {
                let (client, peer) = (node.client_address, node.peer_address);
                others.insert(id, KnownAddresses { client, peer });
            }
        }
        Ok(Self {
            is_member: !has_left && members.standing(own).is_some(),
            own: others.remove(&own),
            others,
            predecessors: map.predecessors,
        })
    }
}

/// The cluster of the data directory of `env`.
///
/// # Errors
/// As [`storage::open()`].
pub async fn stored_cluster(env: &Env, home: &Home) -> Result<StoredCluster, StorageError> {
    let opened = open_for_inspection(env, home)?;
    let cluster = StoredCluster::read(&opened, home);
    opened.close().await;
    cluster
}

/// Whether `node` is the only voter of some partition on its storage.
pub(super) fn is_only_voter(opened: &Opened, node: NodeId, partitions: u32) -> Result<bool, StorageError> {
    let is_alone = |partition| {
        Ok(LogEnd::read(opened, node, partitions, partition)?
            .members
            .is_alone(node))
    };
    let alone: Result<Vec<bool>, StorageError> = PartitionId::all(partitions).map(is_alone).collect();
    Ok(alone?.contains(&true))
}

/// The members of the cluster after all entries of the log, committed or not.
pub(super) fn newest_members(opened: &Opened, node: NodeId, partitions: u32) -> Result<Membership, StorageError> {
    Ok(LogEnd::read(opened, node, partitions, PartitionId::system(partitions))?.members)
}

/// The last log entry of each partition on a stopped node, to find the best of several remaining nodes: as in
/// elections, a later term is newer, then a higher index. `None` if the node lacks the partition.
///
/// # Errors
/// As [`storage::open()`].
pub async fn last_entries(env: &Env, home: &Home) -> Result<Vec<(PartitionId, Option<Position>)>, StorageError> {
    let opened = open_for_inspection(env, home)?;
    let last = |partition| {
        let LogEnd { last, is_complete, .. } = LogEnd::read(&opened, home.node_id, home.partitions, partition)?;
        Ok((partition, is_complete.then_some(last)))
    };
    let entries = PartitionId::all(home.partitions).map(last).collect();
    opened.close().await;
    entries
}

/// Why the data directory of `env` may lack its last commits; `None` if it has all. A recovery accepts such a loss.
///
/// # Errors
/// As [`storage::open()`].
pub async fn lost_commits(env: &Env, home: &Home) -> Result<Option<String>, StorageError> {
    match open_stopped(env, home, Purpose::FindLoss, Arc::new(|_| ())) {
        Ok(opened) => {
            opened.close().await;
            Ok(None)
        }
        Err(StorageError::LostCommits { file, reason }) => Ok(Some(format!("{file}: {reason}"))),
        Err(error) => Err(error),
    }
}

/// The greatest values in the states of all partitions except the system partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoredState {
    /// See [`StateMachine::longest_grant_ms`].
    pub longest_grant: Duration,
    /// See [`StateMachine::last_token`].
    pub last_token: u64,
    /// The hybrid time of the latest entry that has one.
    pub hlc: Option<Hlc>,
}

/// Reads the state of a stopped node.
///
/// # Errors
/// As [`storage::open()`].
pub async fn stored_state(env: &Env, home: &Home, machines: &NewMachine) -> Result<StoredState, StorageError> {
    let opened = open_for_inspection(env, home)?;
    let state = (0..home.partitions).try_fold(StoredState::default(), |all, partition| {
        let NewestState { machine, now, hlc } = newest_state(&opened, PartitionId(partition), machines)?;
        let longest_grant = Duration::from_millis(machine.longest_grant_ms(now));
        Ok(StoredState {
            longest_grant: all.longest_grant.max(longest_grant),
            last_token: all.last_token.max(machine.last_token()),
            hlc: all.hlc.max(hlc),
        })
    });
    opened.close().await;
    state
}

/// A partition after all entries of its log, committed or not.
pub(super) struct NewestState {
    pub machine: Box<dyn StateMachine>,
    now: LogTime,
    hlc: Option<Hlc>,
}

pub(super) fn newest_state(
    opened: &Opened,
    partition: PartitionId,
    machines: &NewMachine,
) -> Result<NewestState, StorageError> {
    let mut machine = machines(partition);
    let mark = opened
        .state
        .load(partition, &mut |key, row| {
            machine.restore(key, row).map_err(|error| error.to_string())
        })?
        .mark;
    let (mut now, mut hlc, mut out) = (mark.log_time, mark.hlc, Outbox::discarding());
    each_batch_after(&*opened.log, partition, mark.applied, |index, batch| {
        (now, hlc) = (now.max(batch.log_time), hlc.max(batch.hlc));
        machine.advance(now, &mut out);
        for (number, command) in batch.commands.into_iter().enumerate() {
            machine.apply(now, Ticket { index, number }, command, &mut out);
        }
    })?;
    Ok(NewestState { machine, now, hlc })
}

pub(super) fn open_for_inspection(env: &Env, home: &Home) -> Result<Opened, StorageError> {
    open_stopped(env, home, Purpose::Inspect, Arc::new(|_| ()))
}

/// Opens the data directory while no node runs on it.
pub(super) fn open_stopped(
    env: &Env,
    home: &Home,
    purpose: Purpose,
    on_failure: FailureHandler,
) -> Result<Opened, StorageError> {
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
    each_batch_after(&*opened.log, system, applied, |_, batch| {
        for command in batch.commands {
            if let Ok(command) = decode_map_command(command) {
                map.apply(&command);
            }
        }
    })?;
    Ok(map)
}

/// The end of the log of a partition.
pub(super) struct LogEnd {
    pub last: Position,
    /// Whether the log is replaced, because it lacks the last entry in the rows. Either a snapshot was installed, or
    /// the last commits are lost.
    pub is_replaced: bool,
    pub members: Membership,
    /// Whether this node has the state of the partition.
    pub is_complete: bool,
    pub hard_state: HardState,
    pub mark: StateMark,
}

impl LogEnd {
    /// Reads the log of `partition`, which is one of `partitions`, on the storage of `node`.
    pub(super) fn read(
        opened: &Opened,
        node: NodeId,
        partitions: u32,
        partition: PartitionId,
    ) -> Result<Self, StorageError> {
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
        let is_system_member = partition == PartitionId::system(partitions) && members.standing(node).is_some();
        Ok(Self {
            last,
            is_replaced,
            members: members.clone(),
            is_complete: members.has_vote(node) || is_system_member,
            hard_state,
            mark,
        })
    }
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

/// Calls `visit` for each entry with commands after `applied`.
fn each_batch_after(
    log: &dyn LogStore,
    partition: PartitionId,
    applied: Position,
    mut visit: impl FnMut(Index, Batch<'_>),
) -> Result<(), StorageError> {
    let stored = log.recover(partition)?.log;
    each_entry(log, partition, stored.base.max(applied), stored.last, |entry| {
        if !is_membership(&entry.payload)
            && let Ok(batch) = decode_batch(&entry.payload)
        {
            visit(entry.index, batch);
        }
    })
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
