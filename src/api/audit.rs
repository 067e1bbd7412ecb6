//! The lines of the audit log about administrators.

use crate::admin::{AdminRequest, BackupStep, RemovalStep};
use crate::audit::{NOW, record};
use crate::types::Identity;

/// Records a request for a change before it is executed, so that a client cannot avoid the line by disconnecting.
pub fn requested(request: &AdminRequest, identity: &Identity, is_permitted: bool) {
    let (event, node, address, partition) = match request {
        AdminRequest::Admit { id, node } => ("admit-requested", *id, Some(node.peer_address.as_str()), None),
        AdminRequest::Remove(node, RemovalStep::Begin) => ("remove-requested", Some(*node), None, None),
        // `kapu node remove` begins with this step, and ends if it is denied.
        AdminRequest::Remove(node, RemovalStep::Check(_)) if !is_permitted => {
            ("remove-requested", Some(*node), None, None)
        }
        AdminRequest::Remove(node, RemovalStep::Cancel) => ("keep-requested", Some(*node), None, None),
        AdminRequest::Remove(node, RemovalStep::Drain) => ("drain-requested", Some(*node), None, None),
        AdminRequest::TransferLeader(partition, to) => ("transfer-requested", *to, None, Some(partition.0)),
        AdminRequest::Backup(BackupStep::Open(partition)) => ("backup-requested", None, None, Some(partition.0)),
        AdminRequest::Remove(_, RemovalStep::Check(_) | RemovalStep::Watch | RemovalStep::WatchDrain)
        | AdminRequest::Backup(BackupStep::Read(_))
        | AdminRequest::Status(_) => return,
    };
    let (identity, node) = (identity.as_str(), node.map(|node| node.0));
    record!(NOW, event, identity, permitted = is_permitted, node, address, partition);
}
