//! What `kapu restore` prints.

use std::time::Duration;

use serde::Serialize;

use crate::admin::BackupHeader;
use crate::cli::output::{Report, counted};
use crate::date::date;
use crate::lock::Restoration;

#[derive(Serialize)]
pub struct Summary {
    cluster: String,
    cluster_id: String,
    created_at: String,
    partitions: u32,
    holds: u64,
    holds_of_sessions: u64,
    last_token: u64,
    lease_left_ms_max: u64,
    /// `None` with `--check`.
    pub restored: Option<NewCluster>,
}

#[derive(Serialize)]
pub struct NewCluster {
    pub cluster: String,
    pub cluster_id: String,
    pub partitions: u64,
    pub first_token: u64,
    pub pause_ms: u64,
    #[serde(skip)]
    pub is_rehearsal: bool,
}

impl Summary {
    pub fn of(header: &BackupHeader, restoration: &Restoration) -> Self {
        Self {
            cluster: header.status.cluster.clone(),
            cluster_id: header.status.cluster_id.to_string(),
            created_at: date(header.created_at_ms).to_string(),
            partitions: header.partitions,
            holds: restoration.holds,
            holds_of_sessions: restoration.of_sessions,
            last_token: restoration.last_token.0,
            lease_left_ms_max: restoration.lease_ms_max,
            restored: None,
        }
    }
}

impl Report for Summary {
    fn text(&self) -> String {
        let time = |ms| humantime::format_duration(Duration::from_millis(ms));
        let mut text = format!(
            "The file is a complete backup of cluster {} ({}) from {}: {} and {}. Its highest token is {}.\n\
             The longest lease had {} left, with its lock delay. Your clients may use longer ones.\n",
            self.cluster,
            self.cluster_id,
            self.created_at,
            counted(self.partitions.into(), "partition"),
            counted(self.holds, "hold"),
            self.last_token,
            time(self.lease_left_ms_max)
        );
        if let count @ 1.. = self.holds_of_sessions {
            text += &format!(
                "Clients must acquire {} again: sessions and leases of etcd end.\n",
                counted(count, "hold")
            );
        }
        let Some(new) = &self.restored else { return text };
        text += &format!(
            "\nNode 1 is now the only node of the new cluster {} ({}), with {}. Do not restore on further machines.\n\
             It grants no locks in the first {} after its start, and then tokens from {} on.\n\
             If clients have seen a greater token, because the old cluster was recovered or restored after this backup, start it with --first-token.\n\
             1. Start it without --peers and --node-id: kapu serve --cluster {0} --data-dir DIR --listen CLIENT_ADDR --peer-listen PEER_ADDR\n\
             2. Add the other nodes, each with an empty data directory: kapu serve --cluster {0} --join CLIENT_ADDR --data-dir DIR --listen ADDR --peer-listen PEER_ADDR\n",
            new.cluster,
            new.cluster_id,
            counted(new.partitions, "partition"),
            time(new.pause_ms),
            new.first_token
        );
        if !new.is_rehearsal {
            text += "3. If you use a load balancer, give it the new addresses, and the new id for kapu-cluster.\n";
        }
        text
    }
}
