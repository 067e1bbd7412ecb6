//! Tells the clients of a node when a hold was ended by force.
//!
//! All pipelines that may see the lock get the notice, because the node does not know which client has the hold. That
//! is cheap enough, because it rarely happens. A holder renews its lease at the leader, which also executes the forced
//! release. So it usually has a pipeline to this node, or to one that forwards to this node and repeats the notice. If
//! not, or if it reads too slowly, it finds out with its next renewal.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::mpsc;

use super::principal::Principal;
use crate::client::OnForcedRelease;
use crate::error::RequestError;
use crate::limits;
use crate::lock::{ForcedRelease, Outcome};
use crate::wire::{encode_forced_release, pb};

/// The notices for one pipeline.
pub struct Notices {
    pub queue: mpsc::Receiver<Notice>,
    pipelines: Arc<Pipelines>,
    number: u64,
}

impl Drop for Notices {
    fn drop(&mut self) {
        self.pipelines.lock().open.remove(&self.number);
    }
}

type Notice = Arc<pb::PipelineReply>;

/// The open pipelines of a node.
#[derive(Default)]
pub struct Pipelines(Mutex<State>);

#[derive(Default)]
struct State {
    open: BTreeMap<u64, (Arc<Principal>, mpsc::Sender<Notice>)>,
    last: u64,
}

impl Pipelines {
    /// Adds a pipeline, until its notices are dropped.
    pub fn add(self: &Arc<Self>, client: Arc<Principal>) -> Notices {
        let (pipeline, queue) = mpsc::channel(limits::PIPELINE_NOTICES_MAX);
        let mut state = self.lock();
        state.last += 1;
        let number = state.last;
        state.open.insert(number, (client, pipeline));
        Notices {
            queue,
            pipelines: Arc::clone(self),
            number,
        }
    }

    /// Tells all clients, if the hold does not exist any more. An earlier attempt may have ended it, and its leader may
    /// have failed before the notice.
    pub fn notify_if_gone(&self, release: &ForcedRelease, result: &Result<Outcome, RequestError>) {
        let is_gone = matches!(
            result,
            Ok(Outcome::Unlocked | Outcome::LockDoesNotExist | Outcome::InvalidOwner)
        );
        if is_gone {
            self.notify(release, |_| true);
        }
    }

    fn notify(&self, release: &ForcedRelease, is_meant: fn(&Principal) -> bool) {
        let notice = Arc::new(encode_forced_release(release));
        for (client, pipeline) in self.lock().open.values() {
            if is_meant(client) && client.authorize_seeing(release.resource.as_str()).is_ok() {
                // The send fails if the client has gone, or if it has not read the last ones.
                let _ = pipeline.try_send(Arc::clone(&notice));
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Repeats the notice of another node. Peers do not get it, because they would send it back.
impl OnForcedRelease for Pipelines {
    fn forced(&self, release: &ForcedRelease) {
        self.notify(release, |client| !matches!(client, Principal::Peer));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{ClusterId, FencingToken, Resource};

    /// Symptom: clients that did not read filled the memory of the node.
    #[test]
    fn a_client_that_does_not_read_misses_notices() {
        let pipelines = Arc::new(Pipelines::default());
        let mut notices = pipelines.add(Arc::new(Principal::Anyone));
        let of_peer = pipelines.add(Arc::new(Principal::Peer));
        let release = ForcedRelease {
            cluster: ClusterId(5),
            resource: Resource::new("a").unwrap(),
            fencing_token: FencingToken(1),
        };
        for _ in 0..=limits::PIPELINE_NOTICES_MAX {
            pipelines.forced(&release);
        }
        assert_eq!(notices.queue.len(), limits::PIPELINE_NOTICES_MAX);
        assert_eq!(*notices.queue.try_recv().unwrap(), encode_forced_release(&release));
        assert!(of_peer.queue.is_empty(), "a notice of a peer does not go back");
        pipelines.forced(&release);
        assert_eq!(notices.queue.len(), limits::PIPELINE_NOTICES_MAX);
        drop(notices);
        assert_eq!(pipelines.lock().open.len(), 1);
    }
}
