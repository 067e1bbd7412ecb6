//! `kapu node remove` and `kapu node drain`: the checks before them, and the advice after them.

use std::time::Duration;

use super::NodeList;
use super::moves::{PROGRESS_EVERY, await_moves};
use crate::cli::advice;
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::note;
use crate::cli::view::{ClusterView, look};
use crate::client::Client;
use crate::clock::{Clock as _, SystemClock};
use crate::error::AdminError;
use crate::limits;
use crate::types::NodeId;

/// A refused removal is checked again after this time. A restarted node reports that it is ready before its first
/// reply has reached all leaders.
const SECOND_CHECK_AFTER: Duration = Duration::from_secs(1);

/// Waits until the cluster has noticed a node that does not reply. Before that, the cluster counts it as live, and
/// could accept a removal or a drain of `node` that leaves too few nodes.
async fn await_detection_of_failures(view: &ClusterView, node: NodeId) {
    let silent = view.members().map(|info| info.node).find(|id| !view.has_replied(*id));
    if let Some(silent) = silent.filter(|_| view.has_replied(node)) {
        let timeout_ms = view.statuses().map(|status| status.election_timeout_ms).max();
        let wait_ms = timeout_ms
            .unwrap_or(0)
            .saturating_mul(limits::SILENT_AFTER_TIMEOUTS + 1);
        note(format_args!(
            "node {silent} does not reply; waiting {wait_ms} ms until the cluster notices that. Node {node} is live, and \
             this command has not changed it yet; Ctrl-C cancels this command"
        ));
        SystemClock.sleep(Duration::from_millis(wait_ms)).await;
    }
}

async fn check_and_begin_removal(client: &Client, node: NodeId, view: &ClusterView) -> Result<(), Failure> {
    let view = view.ask_through_others(client).await;
    await_detection_of_failures(&view, node).await;
    let administrator = client.administrator();
    match administrator.check_removal(node).await {
        Err(AdminError::Refused(_)) => {
            SystemClock.sleep(SECOND_CHECK_AFTER).await;
            administrator.check_removal(node).await?;
        }
        checked => checked?,
    }
    check_memory(&view, node)?;
    administrator.begin_removal(node).await?;
    if view.has_replied(node) {
        note(format_args!(
            "node {node} is live and will be removed permanently. `kapu node keep {node}` cancels the removal until it is complete"
        ));
    }
    if let Some(other) = view.members().find(|info| info.is_leaving).map(|info| info.node) {
        note(format_args!(
            "node {other} is being removed too; `kapu node keep {other}` cancels that removal"
        ));
    }
    Ok(())
}

pub async fn remove(client: &Client, node: NodeId, view: &ClusterView, timeout: Duration) -> Result<(), Failure> {
    // A repeated command only waits. A refusal would suggest that the node stays.
    if !view.members().any(|info| info.node == node && info.is_leaving) {
        check_and_begin_removal(client, node, view).await?;
    }
    let brief = client.administrator().with_timeout(PROGRESS_EVERY);
    await_moves(client, (node, "removal"), timeout, async || {
        brief.await_removal(node).await
    })
    .await?;
    note(format_args!(
        "all partitions have removed node {node}; disable its service before you delete its data directory. Take it out of the \
         endpoints of all clients: to start, a client needs more than half of its endpoints"
    ));
    // A node may have died during the removal.
    let view = look(client, PROGRESS_EVERY).await.ask_through_others(client).await;
    NodeList::of(&view).about_dead_voter(&view).iter().for_each(note);
    advice::few_voters(&view)
        .or_else(|| advice::zones(&view))
        .or_else(|| advice::few_nodes(&view))
        .iter()
        .for_each(note);
    Ok(())
}

fn check_memory(view: &ClusterView, node: NodeId) -> Result<(), Failure> {
    advice::lacks_memory(view, node).map_or(Ok(()), |why| Err(Failure::new(Exit::No, why)))
}

pub async fn drain(client: &Client, node: NodeId, view: &ClusterView, timeout: Duration) -> Result<(), Failure> {
    let view = view.ask_through_others(client).await;
    // A repeated command must not suggest that Ctrl-C cancels the drain.
    if view.members().any(|info| info.node == node && info.takes_replicas()) {
        await_detection_of_failures(&view, node).await;
    }
    check_memory(&view, node)?;
    client.administrator().begin_drain(node).await?;
    let brief = client.administrator().with_timeout(PROGRESS_EVERY);
    await_moves(client, (node, "draining"), timeout, async || {
        brief.await_drain(node).await
    })
    .await?;
    let view = look(client, PROGRESS_EVERY).await.ask_through_others(client).await;
    note(match view.members().any(|info| info.node == node && !info.is_leaving) {
        true => format!(
            "node {node} is drained; `kapu node keep {node}` uses it again, and `kapu node remove {node}` removes it"
        ),
        false => format!("node {node} is drained, but another command may be removing it; see `kapu node list`"),
    });
    advice::zones(&view).iter().for_each(note);
    Ok(())
}
