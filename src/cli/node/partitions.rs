//! The output of `kapu partition list`.

use serde::Serialize;

use crate::cli::output::{Report, table};
use crate::cli::view::ClusterView;
use crate::raft::Standing;
use crate::status::PartitionStatus;
use crate::types::NodeId;

/// The name of the system partition on the command line.
pub const SYSTEM: &str = "system";

const fn word(standing: Standing) -> &'static str {
    match standing {
        Standing::Voter => "voter",
        Standing::Learner => "learner",
        Standing::Leaving => "leaving",
    }
}

#[derive(Debug, Serialize)]
pub struct PartitionList {
    partitions: Vec<PartitionRow>,
}

#[derive(Debug, Serialize)]
struct PartitionRow {
    partition: u32,
    /// It replicates the cluster map and contains no locks.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    system: bool,
    leader: u64,
    term: u64,
    /// A change of voters is in progress.
    joint: bool,
    members: Vec<MemberRow>,
}

#[derive(Debug, Serialize)]
struct MemberRow {
    node: u64,
    standing: &'static str,
}

impl PartitionList {
    pub fn of(view: &ClusterView) -> Self {
        let row = |(leader, replica): (NodeId, &PartitionStatus)| PartitionRow {
            partition: replica.partition.0,
            system: view.system() == Some(replica.partition),
            leader: leader.0,
            term: replica.term.0,
            joint: replica.membership.is_joint(),
            members: replica
                .membership
                .members()
                .keys()
                .filter_map(|node| {
                    let standing = word(replica.membership.standing(*node)?);
                    Some(MemberRow { node: node.0, standing })
                })
                .collect(),
        };
        let mut partitions: Vec<_> = view.leaders().map(row).collect();
        partitions.sort_by_key(|row| row.partition);
        Self { partitions }
    }
}

impl Report for PartitionList {
    fn text(&self) -> String {
        let mut rows = vec![["PARTITION", "LEADER", "TERM", "MEMBERS"].map(String::from).to_vec()];
        for row in &self.partitions {
            let members = row.members.iter().map(|member| match member.standing {
                "voter" => member.node.to_string(),
                standing => format!("{} ({standing})", member.node),
            });
            let mut members = members.collect::<Vec<_>>().join(", ");
            if row.joint {
                members.push_str("; a change is in progress");
            }
            let name = if row.system {
                SYSTEM.to_owned()
            } else {
                row.partition.to_string()
            };
            rows.push(vec![name, row.leader.to_string(), row.term.to_string(), members]);
        }
        table(&rows)
    }
}
