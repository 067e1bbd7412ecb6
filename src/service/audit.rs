//! The lines of the audit log about locks.

use crate::audit::{NOW, record};
use crate::lock::{Event, EventKind, Table};
use crate::types::PartitionId;

/// Records the beginning or the end of a hold. `sender` has sent the command that is being applied.
pub fn event(partition: PartitionId, at_ms: u64, event: &Event, sender: &str) {
    let forced_by = match event.kind {
        EventKind::Granted | EventKind::Released | EventKind::Expired => None,
        EventKind::Forced => Some(sender),
        EventKind::Queued | EventKind::Left | EventKind::Extended | EventKind::Updated => return,
    };
    record!(
        at_ms,
        event.kind,
        resource = event.resource.as_str(),
        identity = event.owner.identity(),
        owner = %event.owner,
        fencing_token = event.fencing_token.0,
        partition = partition.0,
        forced_by,
        info = Some(event.info.as_str()).filter(|info| event.kind == EventKind::Granted && !info.is_empty())
    );
}

/// Records that the table comes from saved rows. If they are the snapshot of another node, lines are missing here.
pub fn restored(partition: PartitionId, table: &Table) {
    record!(
        NOW,
        "restored",
        partition = partition.0,
        last_fencing_token = table.last_token().0
    );
}
