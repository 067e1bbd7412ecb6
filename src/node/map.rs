//! The cluster map as the state machine of the system partition.

use std::collections::BTreeMap;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use crate::audit::record;
use crate::machine::{Answer, NewMachine, Outbox, RestoreError, Row, StateMachine, Ticket};
use crate::map::{ClusterMap, MapCommand, MapNode, MapOutcome, Placement};
use crate::raft::Member;
use crate::types::{ClusterId, FeatureLevel, LogTime, NodeId, PartitionId};
use crate::wire::decode_map_command;
use crate::wire::placement::{decode_row, encode_rows};

/// Receives each new cluster map.
pub type OnMap = Arc<dyn Fn(Arc<ClusterMap>) + Send + Sync>;

/// Adds the state machine of the system partition to `machines`, which creates those of the other partitions.
pub fn with_map(machines: NewMachine, system: PartitionId, on_map: OnMap) -> NewMachine {
    Arc::new(move |partition| {
        if partition == system {
            Box::new(MapMachine::new(Arc::clone(&on_map)))
        } else {
            machines(partition)
        }
    })
}

/// The command that founds the cluster with the first members of the system partition.
pub fn founding(cluster: ClusterId, partitions: u32, founders: &BTreeMap<NodeId, Member>) -> MapCommand {
    let node = |founder: &Member| MapNode {
        peer_address: founder.address.clone(),
        priority: founder.priority,
        // A founder may have an older version. Each reports its level afterwards.
        level: FeatureLevel::LOWEST,
        ..MapNode::default()
    };
    MapCommand::Found {
        cluster,
        partitions,
        nodes: founders.iter().map(|(id, founder)| (*id, node(founder))).collect(),
    }
}

/// Contains the map, and publishes it after each change.
struct MapMachine {
    map: ClusterMap,
    is_saved: bool,
    /// The placements in the last rows of this process.
    saved: Vec<Arc<Placement>>,
    is_published: bool,
    on_map: OnMap,
}

impl MapMachine {
    fn new(on_map: OnMap) -> Self {
        Self {
            map: ClusterMap::default(),
            is_saved: true,
            saved: Vec::new(),
            is_published: true,
            on_map,
        }
    }

    fn publish(&mut self) {
        if !std::mem::replace(&mut self.is_published, true) {
            (self.on_map)(Arc::new(self.map.clone()));
        }
    }
}

/// Writes an audit line for each change of the members.
fn audit(command: &MapCommand, outcome: &MapOutcome, revision: u64, at_ms: u64) {
    let (event, nodes) = match (command, outcome) {
        (MapCommand::Found { nodes, .. }, _) => ("node-founded", nodes.keys().collect()),
        (MapCommand::Admit { .. }, MapOutcome::Admitted(id)) => ("node-admitted", vec![id]),
        (MapCommand::Remove { id }, _) => ("node-leaving", vec![id]),
        (MapCommand::Drain { id }, _) => ("node-draining", vec![id]),
        (MapCommand::Keep { id }, _) => ("node-kept", vec![id]),
        (MapCommand::Forget { id, .. }, _) => ("node-removed", vec![id]),
        (MapCommand::Recover { id, .. }, _) => ("node-recovered", vec![id]),
        (
            MapCommand::Admit { .. } | MapCommand::Update { .. } | MapCommand::Raise { .. } | MapCommand::Place { .. },
            _,
        ) => return,
    };
    for node in nodes {
        record!(at_ms, event, node = node.0, revision);
    }
}

impl StateMachine for MapMachine {
    /// The first call comes after a restored snapshot has been installed: a map that is still being received is not
    /// published.
    fn advance(&mut self, _now: LogTime, _out: &mut Outbox) {
        self.publish();
    }

    fn apply(&mut self, _now: LogTime, ticket: Ticket, command: &[u8], out: &mut Outbox) {
        let command = match decode_map_command(command) {
            Ok(command) => command,
            Err(error) => return out.stop_at(ticket, error),
        };
        let before = self.map.revision;
        let outcome = self.map.apply(&command);
        if self.map.revision > before {
            audit(&command, &outcome, self.map.revision, out.at_ms());
            (self.is_saved, self.is_published) = (false, false);
            self.publish();
        }
        out.answer(ticket, outcome);
    }

    fn query(&self, _now: LogTime, _query: &[u8]) -> Answer {
        Answer::new(self.map.clone())
    }

    fn changes(&self) -> usize {
        usize::from(!self.is_saved)
    }

    fn take_changes(&mut self) -> Vec<Row> {
        if std::mem::replace(&mut self.is_saved, true) {
            return Vec::new();
        }
        let saved = std::mem::replace(&mut self.saved, self.map.placements.clone());
        encode_rows(&self.map, &saved)
            .into_iter()
            .map(|(key, value)| Row {
                key,
                value: Some(value),
            })
            .collect()
    }

    fn restore(&mut self, key: &[u8], value: &[u8]) -> Result<(), RestoreError> {
        decode_row(&mut self.map, key, value).map_err(|error| RestoreError(error.to_string()))?;
        self.is_published = false;
        Ok(())
    }

    fn digest(&self) -> u64 {
        encode_rows(&self.map, &[])
            .iter()
            .fold(0, |digest, (_, value)| digest ^ xxh3_64(value))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;
    use crate::wire::encode_map_command;

    #[test]
    fn a_map_is_published_when_it_changes_and_when_it_was_restored() {
        let published = Arc::new(Mutex::new(Vec::new()));
        let machine = || {
            let published = Arc::clone(&published);
            MapMachine::new(Arc::new(move |map| published.lock().unwrap().push(map.revision)))
        };
        let node = MapNode {
            peer_address: "node-1:1".to_owned(),
            ..MapNode::default()
        };
        let found = encode_map_command(&MapCommand::Found {
            cluster: ClusterId(5),
            partitions: 1,
            nodes: BTreeMap::from([(NodeId(1), node)]),
        });
        let mut first = machine();
        let mut out = Outbox::default();
        first.apply(LogTime(1), Ticket::default(), &found, &mut out);
        first.apply(LogTime(2), Ticket::default(), &found, &mut out);
        assert_eq!(*published.lock().unwrap(), [1], "a repetition changes nothing");
        let mut second = machine();
        for row in first.take_changes() {
            second.restore(&row.key, &row.value.unwrap()).unwrap();
        }
        assert_eq!((first.changes(), second.digest()), (0, first.digest()));
        assert_eq!(
            published.lock().unwrap().len(),
            1,
            "the rows may belong to an unfinished snapshot"
        );
        second.advance(LogTime(2), &mut out);
        assert_eq!(*published.lock().unwrap(), [1, 1]);
    }
}
