//! `kapu partition transfer`: starts a transfer of leadership, and waits for the new leader.

use std::str::FromStr;
use std::time::Duration;

use humantime::format_duration;
use serde::Serialize;

use super::partitions::SYSTEM;
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::{Report, note};
use crate::cli::view::ClusterView;
use crate::client::Client;
use crate::clock::{Clock as _, SystemClock};
use crate::types::{NodeId, PartitionId};

/// After this time, the command says that it is still waiting.
const NOTE_AFTER: Duration = Duration::from_secs(1);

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
    name: PartitionName,
    to: Option<NodeId>,
    timeout: Duration,
) -> Result<Transferred, Failure> {
    let partition = match name {
        PartitionName::Id(id) => id,
        PartitionName::System => view.system().ok_or_else(|| {
            let message = "no node that replies has the system partition; `kapu status` shows which nodes reply";
            Failure::new(Exit::Unavailable, message)
        })?,
    };
    if let Some(to) = to
        && let Some(reason) = view.status(to).and_then(|status| status.trouble())
    {
        note(format_args!("node {to} may be unable to lead: {reason}"));
    }
    let moved = async {
        let administrator = client.administrator();
        let to = administrator.transfer_leader(partition, to).await?;
        match administrator.await_leader(partition, to).await {
            Ok(()) => Ok(to),
            Err(error) if error.is_retryable() => Err(not_confirmed(to, timeout)),
            Err(error) => Err(error.into()),
        }
    };
    let report_delay = async {
        SystemClock.sleep(NOTE_AFTER).await;
        let reason = match to.filter(|to| !view.has_replied(*to)) {
            Some(to) => format!("node {to} does not reply to this command"),
            None => "the leader has not changed yet".to_owned(),
        };
        note(format_args!("{reason}; still waiting (see --timeout)"));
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

fn not_confirmed(to: NodeId, timeout: Duration) -> Failure {
    let message = format!(
        "node {to} has not confirmed within {} that it leads. `kapu partition list` shows the leader, and `kapu node list` shows whether \
         node {to} replies and is up to date",
        format_duration(timeout)
    );
    Failure::new(Exit::Unknown, message)
}
