//! What `kapu restore` prints.

use std::time::{Duration, UNIX_EPOCH};

use serde::Serialize;

use crate::admin::BackupHeader;
use crate::cli::output::Report;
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
    pub partitions: usize,
    pub first_token: u64,
    pub pause_ms: u64,
    #[serde(skip)]
    pub is_rehearsal: bool,
}

impl Summary {
    pub fn of(header: &BackupHeader, restoration: &Restoration) -> Self {
        // Later years cannot be formatted.
        let created_at = UNIX_EPOCH + Duration::from_millis(header.created_at_ms.min(1 << 47));
        Self {
            cluster: header.status.cluster.clone(),
            cluster_id: header.status.cluster_id.to_string(),
            created_at: humantime::format_rfc3339_seconds(created_at).to_string(),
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
            "The file is a complete backup of cluster {} ({}) from {}: {} partitions, {} holds, tokens up to {}.\n\
             The longest lease had {} left, with its lock delay. Your clients may use longer ones.\n",
            self.cluster,
            self.cluster_id,
            self.created_at,
            self.partitions,
            self.holds,
            self.last_token,
            time(self.lease_left_ms_max)
        );
        if let count @ 1.. = self.holds_of_sessions {
            text += &format!("{count} holds belong to sessions or leases of etcd, and must be acquired again.\n");
        }
        let Some(new) = &self.restored else { return text };
        text += &format!(
            "\nNode 1 is now the only node of the new cluster {} ({}), with {} partitions. Do not restore on further machines.\n\
             It grants no locks in the first {} after its start, and then tokens from {} on.\n\
             If clients have seen a greater token, because the old cluster was recovered or restored after this backup, start it with --first-token.\n\
             1. Start it without --peers and --node-id: kapu serve --cluster {0} --data-dir DIR --listen CLIENT_ADDR --peer-listen PEER_ADDR\n\
             2. Add the other nodes, each with an empty data directory: kapu serve --cluster {0} --join CLIENT_ADDR --peer-listen ...\n",
            new.cluster,
            new.cluster_id,
            new.partitions,
            time(new.pause_ms),
            new.first_token
        );
        if !new.is_rehearsal {
            text += "3. If you use a load balancer, give it the new addresses, and the new id for kapu-cluster.\n";
        }
        if self.lease_left_ms_max > new.pause_ms {
            text += "\nWARNING: --pause is shorter than that lease, so a lock that was granted or extended after the backup may get a second holder. \
                     Start the node only when such leases have ended, or delete its files and restore with a longer --pause.\n";
        }
        text
    }
}
