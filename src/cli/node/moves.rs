//! The wait of `kapu node remove` and `kapu node drain` for the moves of replicas.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::cli::advice;
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::note;
use crate::cli::view::look;
use crate::client::Client;
use crate::clock::{Clock as _, SystemClock};
use crate::error::AdminError;
use crate::types::NodeId;

/// How often the progress is checked.
pub const PROGRESS_EVERY: Duration = Duration::from_secs(1);

/// The state of the moves at one time.
struct Progress {
    /// The replicas that must still move. `usize::MAX` if no node replies.
    left: usize,
    /// What each node that replies has received in snapshots. A sum would fall when a node stops.
    bytes: BTreeMap<NodeId, u64>,
    at: Duration,
}

#[derive(Debug, PartialEq, Eq)]
enum News {
    Moved,
    /// No replica has moved for the timeout, but data has. A large one needs longer.
    Copying,
    Stalled,
}

impl Progress {
    /// What has happened since the `last` news, if that is worth a message.
    fn news(&self, last: Option<&Self>, timeout: Duration) -> Option<News> {
        match last {
            Some(last) if self.left >= last.left => {
                // The counter of a node that has restarted begins at zero again.
                let has_received = |(node, bytes): (_, &u64)| *bytes > 0 && last.bytes.get(node) != Some(bytes);
                let is_copying = self.bytes.iter().any(has_received);
                let news = if is_copying { News::Copying } else { News::Stalled };
                (self.at.saturating_sub(last.at) >= timeout).then_some(news)
            }
            _ => Some(News::Moved),
        }
    }
}

/// Shows how the replicas of `node` move away, until `done` succeeds, or nothing has advanced for `timeout`.
pub async fn await_moves(
    client: &Client,
    (node, what): (NodeId, &str),
    timeout: Duration,
    done: impl AsyncFn() -> Result<(), AdminError>,
) -> Result<(), Failure> {
    let mut last = None;
    loop {
        let error = match done().await {
            Err(error) if error.is_retryable() => error,
            result => return Ok(result?),
        };
        let view = look(client, timeout).await.ask_through_others(client).await;
        let moved = view
            .leaders()
            .filter(|(_, replica)| Some(replica.partition) != view.system() && !replica.membership.has_vote(node));
        let count = view
            .check_replies()
            .map(|()| view.partitions().len() - moved.count())
            .ok();
        let now = Progress {
            left: count.unwrap_or(usize::MAX),
            bytes: view
                .statuses()
                .map(|status| (status.node_id, status.snapshot_bytes))
                .collect(),
            at: SystemClock.now(),
        };
        let left = match count {
            Some(count) => format!("replicas left on node {node}: {count}"),
            None => format!("no node replies, so node {node} may still have replicas"),
        };
        match now.news(last.as_ref(), timeout) {
            None => continue,
            Some(News::Moved) => note(left),
            Some(News::Copying) => note(format_args!("{left}; data is being copied")),
            Some(News::Stalled) => {
                let why = match advice::about_missing_nodes(&view).or_else(|| advice::missing_voters(&view, node)) {
                    Some(why) => why,
                    None => {
                        let administrator = client.administrator().with_timeout(PROGRESS_EVERY);
                        // Only a refusal explains why a partition needs the node.
                        let refusal = administrator.check_removal(node).await.err();
                        let why = refusal.filter(|why| !why.is_retryable()).unwrap_or(error);
                        format!("{why}. `kapu node list` shows whether the other nodes reply")
                    }
                };
                let message = format!("{left}; {why}. The {what} stays in effect; `kapu node keep {node}` cancels it");
                return Err(Failure::new(Exit::Unknown, advice::with_troubles(message, &view)));
            }
        }
        last = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Symptom: `kapu node remove` gave up after 10 s, while large replicas were being copied.
    #[test]
    fn the_wait_ends_only_if_neither_replicas_nor_data_move() {
        let progress = |left, bytes: &[u64], seconds| Progress {
            left,
            bytes: (1..).map(NodeId).zip(bytes.iter().copied()).collect(),
            at: Duration::from_secs(seconds),
        };
        let news = |now: Progress| now.news(Some(&progress(4, &[100, 900], 0)), Duration::from_secs(10));
        assert_eq!(news(progress(3, &[100, 900], 1)), Some(News::Moved));
        assert_eq!(news(progress(4, &[200, 900], 9)), None);
        assert_eq!(news(progress(4, &[200], 10)), Some(News::Copying), "node 2 has stopped");
        assert_eq!(
            news(progress(4, &[100, 900, 5], 10)),
            Some(News::Copying),
            "node 3 is back"
        );
        assert_eq!(
            news(progress(4, &[5, 900], 10)),
            Some(News::Copying),
            "node 1 has restarted"
        );
        assert_eq!(news(progress(4, &[100, 900, 0], 10)), Some(News::Stalled));
    }
}
