//! Log messages of a node that needs long to catch up.

use std::time::Duration;

use crate::clock::{Clock, SystemClock};
use crate::node::NodeHandle;

const INTERVAL: Duration = Duration::from_secs(10);

/// Logs the progress of `node` while it lags. Never returns.
pub async fn report(node: NodeHandle) {
    let mut reported = None;
    loop {
        SystemClock.sleep(INTERVAL).await;
        let lag = node.status().lag_warning();
        match &lag {
            _ if lag == reported => {}
            Some(lag) => tracing::warn!("this node is behind: {lag}. Do not stop another node yet"),
            None => tracing::info!("this node has caught up"),
        }
        reported = lag;
    }
}
