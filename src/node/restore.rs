//! Creates the data directory of the first node of a new cluster, from the rows of a backup.
//!
//! Each partition begins with an installed snapshot, so nodes that join get the rows like any other state. No node
//! starts on the directory until it is complete.

use bytes::Bytes;

use super::recovery::rewrite;
use crate::config::{LogEngine, PEER_ADDRESS_DEFAULT, PRIORITY_DEFAULT};
use crate::env::Env;
use crate::limits;
use crate::map::{ClusterMap, MapCommand, MapNode};
use crate::raft::{HardState, Membership, Persist, Position};
use crate::status::NodeStatus;
use crate::storage::{self, Fact, Home, InstallWrite, LogWrite, Opened, StageWrite, StateMark, StorageError};
use crate::types::{ClusterId, FeatureLevel, Index, LogTime, NodeId, PartitionId, PersistId, Term};
use crate::wire::placement::encode_rows;

/// The state with which a new cluster begins.
pub struct InitialState {
    /// The old cluster. The new one gets its name and its replication.
    pub old: NodeStatus,
    /// Whether the clients of the old cluster continue with the new one.
    pub is_successor: bool,
    /// The log engine of the first node.
    pub log_engine: LogEngine,
    /// The log time of the rows.
    pub log_time: LogTime,
    /// The keys and values of each partition.
    pub rows: Vec<Vec<(Bytes, Bytes)>>,
}

/// Writes `restored` to the empty data directory of `env`, and returns the id of the new cluster.
///
/// # Errors
/// [`StorageError`], also if the directory belongs to a node.
pub async fn restore(env: &Env, mut restored: InitialState) -> Result<ClusterId, StorageError> {
    if let (_, Some(home)) = storage::prepare(env)? {
        let reason = format!("belongs to node {}; choose an empty directory", home.node_id);
        return Err(StorageError::Mismatch {
            file: env.disk.location(),
            reason,
        });
    }
    let home = Home {
        cluster_id: storage::begin_recovery(env)?,
        cluster: restored.old.cluster.clone(),
        node_id: NodeId(1),
        partitions: u32::try_from(restored.rows.len()).expect("at most PARTITIONS_MAX"),
    };
    storage::admit(env, &home)?;
    storage::choose_log_engine(env, restored.log_engine)?;
    let map = first_map(&home, &restored);
    restored.rows.push(encode_rows(&map, &[]));
    let mark = StateMark {
        applied: Position {
            term: Term(1),
            index: Index(1),
        },
        log_time: restored.log_time,
        hlc: None,
        membership: Membership::of_voters([(home.node_id, PEER_ADDRESS_DEFAULT.to_owned())]),
    };
    let write_all = async |opened: &Opened| {
        (opened.remember)(Fact::Level(map.level), Box::new(|| ()));
        for (partition, rows) in PartitionId::all(home.partitions).zip(restored.rows) {
            write(opened, partition, mark.clone(), rows);
        }
        Ok::<_, StorageError>(())
    };
    rewrite(env, &home, write_all).await?;
    storage::end_recovery(env, home.cluster_id)?;
    Ok(home.cluster_id)
}

/// The node reports its real addresses when it starts.
fn first_map(home: &Home, InitialState { old, is_successor, .. }: &InitialState) -> ClusterMap {
    let node = MapNode {
        peer_address: PEER_ADDRESS_DEFAULT.to_owned(),
        priority: PRIORITY_DEFAULT,
        level: FeatureLevel::CURRENT,
        ..MapNode::default()
    };
    let mut map = ClusterMap::default();
    map.apply(&MapCommand::Found {
        cluster: home.cluster_id,
        partitions: home.partitions,
        nodes: [(home.node_id, node)].into(),
    });
    map.replication = (old.replication as usize).clamp(1, limits::REPLICATION_MAX);
    if *is_successor {
        let predecessors = [&old.cluster_id].into_iter().chain(&old.predecessors);
        map.predecessors.extend(predecessors.take(limits::PREDECESSORS_MAX));
        // Clients ignore a map that is older than theirs.
        map.revision = old.map_revision.saturating_add(limits::REVISIONS_SKIPPED);
    }
    map
}

fn write(opened: &Opened, partition: PartitionId, mark: StateMark, rows: Vec<(Bytes, Bytes)>) {
    let (at, done) = (mark.applied, || Box::new(|| ()));
    opened.state.stage(StageWrite {
        partition,
        at,
        rows,
        done: done(),
    });
    opened.state.install(InstallWrite {
        partition,
        mark,
        done: done(),
    });
    let persist = Persist {
        id: PersistId(1),
        hard_state: Some(HardState {
            term: at.term,
            vote: None,
        }),
        reset: Some(at),
        entries: Vec::new(),
    };
    opened.log.write(vec![LogWrite { partition, persist }], done());
}
