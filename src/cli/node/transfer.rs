//! `kapu partition transfer`: starts a transfer of leadership, and waits for the new leader.

use std::str::FromStr;
use std::time::Duration;

use humantime::format_duration;
use serde::Serialize;

use super::PROGRESS_EVERY;
use super::partitions::SYSTEM;
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::{Report, note};
use crate::cli::view::{ClusterView, look};
use crate::client::Client;
use crate::clock::{Clock as _, SystemClock};
use crate::types::{NodeId, PartitionId};

/// A partition as `kapu partition list` names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartitionName {
    Id(PartitionId),
    System,
}

impl FromStr for PartitionName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.parse() {
            Ok(id) => Ok(Self::Id(PartitionId(id))),
            Err(_) if text == SYSTEM => Ok(Self::System),
            Err(_) => Err(format!("give the number of a partition, or `{SYSTEM}`")),
        }
    }
}

/// The result of a transfer.
#[derive(Debug, Serialize)]
pub struct Transferred {
    partition: u32,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    system: bool,
    leader: u64,
}

impl Report for Transferred {
    fn text(&self) -> String {
        match self.system {
            true => format!("node {} leads the system partition\n", self.leader),
            false => format!("node {} leads partition {}\n", self.leader, self.partition),
        }
    }
}

/// Makes `to`, or the best voter, the leader of a partition.
pub async fn transfer(
    client: &Client,
    view: &ClusterView,
    (name, to): (PartitionName, Option<NodeId>),
    timeout: Duration,
) -> Result<Transferred, Failure> {
    let partition = match name {
        PartitionName::Id(id) => id,
        PartitionName::System => view.system().ok_or_else(|| {
            let message = "no node that replies has the system partition; `kapu status` shows which nodes reply";
            Failure::new(Exit::Unreachable, message)
        })?,
    };
    let moved = async {
        let administrator = client.administrator();
        let to = administrator.transfer_leader(partition, to).await?;
        match administrator.await_leader(partition, to).await {
            Ok(()) => Ok(to),
            Err(_) => check_leader(client, partition, to, timeout).await,
        }
    };
    let report_delay = async {
        SystemClock.sleep(PROGRESS_EVERY).await;
        note("waiting for the new leader (--timeout sets how long)");
        std::future::pending().await
    };
    let leader = tokio::select! {
        biased;
        leader = moved => leader?,
        never = report_delay => never,
    };
    Ok(Transferred {
        partition: partition.0,
        system: view.system() == Some(partition),
        leader: leader.0,
    })
}

/// Asks all nodes who leads after the wait has ended, and fails if it is not `to`.
async fn check_leader(
    client: &Client,
    partition: PartitionId,
    to: NodeId,
    timeout: Duration,
) -> Result<NodeId, Failure> {
    let now = match look(client, timeout).await.completed(client).await.leader(partition) {
        Some(leader) if leader == to => return Ok(to),
        Some(leader) => format!("node {leader} leads"),
        None => "no node that replies leads".to_owned(),
    };
    let message = format!(
        "node {to} has not become the leader within {}; {now}. `kapu node list` shows whether node {to} replies and is up to date",
        format_duration(timeout)
    );
    Err(Failure::new(Exit::Unknown, message))
}
