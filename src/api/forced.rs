//! Tells the clients of a node when a hold was ended by force.
//!
//! All pipelines of the node get the notice, because the node does not know which client has the hold. That is cheap
//! enough, because it rarely happens. A holder renews its lease at the leader, which also executes the forced release.
//! So it usually has a pipeline to this node, or to one that forwards to this node and repeats the notice. If not, or
//! if it reads too slowly, it finds out with its next renewal.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::mpsc;

use crate::client::OnForcedRelease;
use crate::error::RequestError;
use crate::limits;
use crate::lock::{ForcedRelease, Outcome};
use crate::wire::{encode_forced_release, pb};

/// The notices for one pipeline.
pub(super) type Notices = mpsc::Receiver<Notice>;
type Notice = Arc<pb::PipelineReply>;

/// The port that a pipeline is connected to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Port {
    Clients,
    Peers,
}

/// The open pipelines of a node.
#[derive(Default)]
pub struct Pipelines(Mutex<State>);

#[derive(Default)]
struct State {
    open: BTreeMap<u64, (Port, mpsc::Sender<Notice>)>,
    last: u64,
}

impl Pipelines {
    /// Adds a pipeline. Returns the number for [`Pipelines::remove`], and its notices.
    pub fn add(&self, port: Port) -> (u64, Notices) {
        let (sender, notices) = mpsc::channel(limits::PIPELINE_NOTICES_MAX);
        let mut state = self.lock();
        state.last += 1;
        let number = state.last;
        state.open.insert(number, (port, sender));
        (number, notices)
    }

    pub fn remove(&self, number: u64) {
        self.lock().open.remove(&number);
    }

    /// Tells all clients, if the hold does not exist any more. An earlier attempt may have ended it, and its leader may
    /// have failed before the notice.
    pub fn notify_if_gone(&self, release: &ForcedRelease, result: &Result<Outcome, RequestError>) {
        let is_gone = matches!(
            result,
            Ok(Outcome::Unlocked | Outcome::LockDoesNotExist | Outcome::InvalidOwner)
        );
        if is_gone {
            self.notify(release, &[Port::Clients, Port::Peers]);
        }
    }

    fn notify(&self, release: &ForcedRelease, ports: &[Port]) {
        let notice = Arc::new(encode_forced_release(release));
        for (_, pipeline) in self.lock().open.values().filter(|(port, _)| ports.contains(port)) {
            // The send fails if the client has gone, or if it has not read the last ones.
            let _ = pipeline.try_send(Arc::clone(&notice));
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Repeats the notice of another node. Peers do not get it, because they would send it back.
impl OnForcedRelease for Pipelines {
    fn forced(&self, release: &ForcedRelease) {
        self.notify(release, &[Port::Clients]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{ClusterId, FencingToken, Resource};

    /// Symptom: clients that did not read filled the memory of the node.
    #[test]
    fn a_client_that_does_not_read_misses_notices() {
        let pipelines = Pipelines::default();
        let (number, mut notices) = pipelines.add(Port::Clients);
        let (_, of_peer) = pipelines.add(Port::Peers);
        let release = ForcedRelease {
            cluster: ClusterId(5),
            resource: Resource::new("a").unwrap(),
            fencing_token: FencingToken(1),
        };
        for _ in 0..=limits::PIPELINE_NOTICES_MAX {
            pipelines.forced(&release);
        }
        assert_eq!(notices.len(), limits::PIPELINE_NOTICES_MAX);
        assert_eq!(*notices.try_recv().unwrap(), encode_forced_release(&release));
        assert!(of_peer.is_empty(), "a notice of a peer does not go back");
        pipelines.forced(&release);
        assert_eq!(notices.len(), limits::PIPELINE_NOTICES_MAX);
        pipelines.remove(number);
        assert!(notices.is_closed());
    }
}
