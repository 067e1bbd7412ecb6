//! A deposed leader: the fault that produces diverging logs, and leaders that do not know that they are deposed.
//!
//! A node that is drawn before the run is rarely the leader at the right moment. So this fault names a partition, and
//! its leader is looked up at run time.

use std::time::Duration;

use rand::RngExt;
use rand::seq::IndexedRandom;
use serde::{Deserialize, Serialize};

use super::Inject;
use super::leaders::{ELECTION_MAX, Leadership, leader};
use super::schedule::{Random, span};
use crate::cluster::{Cluster, wait_until};
use crate::nemesis::{CLIENTS_MAX, Injector, Way, ms};
use crate::world::links::Place;
use crate::world::true_sleep;

/// The leader of a partition is cut off from its peers, but not from all clients, until another leader is elected.
/// Then the links are restored, and the new leader may fail at once.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DeposedLeader {
    /// The partition whose leader is cut off.
    partition: u32,
    /// Of every three clients, this many reach only the old leader. The others reach only the other nodes.
    clients_of_three: u64,
    /// The old leader's machine is suspended until another leader is elected. It resumes `return_after_ms` before its
    /// links are restored, and still acts as leader.
    suspended: bool,
    /// Only frames from the old leader to its peers are lost; it still receives theirs.
    outbound_cut: bool,
    /// The old leader's disk stalls this long after the start of the fault, until the links are restored: a write is
    /// still in progress when the old leader learns of the new one.
    stall_ms: Option<u64>,
    /// Every sync of every disk takes this much longer during the fault.
    slow_ms: u64,
    /// Time between the election of the new leader and the return of the old one.
    return_after_ms: u64,
    /// What happens to the new leader when the old one returns.
    successor_fault: SuccessorFault,
    /// Duration of that second fault.
    successor_fault_ms: u64,
}

/// A fault of the newly elected leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum SuccessorFault {
    /// No fault.
    None,
    /// It is cut off from its peers and from every other client.
    Isolated,
    /// Its machine loses power.
    Crashed,
}

impl DeposedLeader {
    /// One of three variants: a plain one, one with a suspended old leader, and one in which the old leader's disk
    /// stalls during a write.
    pub fn draw(random: &mut Random<'_>) -> Self {
        let rng = &mut *random.rng;
        let successor_faults = [
            SuccessorFault::None,
            SuccessorFault::Isolated,
            SuccessorFault::Isolated,
            SuccessorFault::Crashed,
        ];
        let (suspended, outbound_cut) = *[(false, false), (true, false), (false, true)]
            .choose(rng)
            .expect("the list is not empty");
        let clients_of_three = match suspended {
            // Commands that wait for the log hide wrong answers. Without clients, only watchers ask the old leader.
            true => rng.random_range(0..=4_u64).saturating_sub(2),
            false => rng.random_range(0..=3),
        };
        // With all of the clients, the old leader appends entries that no other node has, until the others have
        // compacted their logs.
        let return_after_ms = match (suspended, clients_of_three) {
            // Locks have changed, and most leases that the old leader knows are still valid.
            (true, _) => rng.random_range(300..=1_500),
            (false, 3) => span(rng, 1, 2_500),
            (false, _) => span(rng, 1, 600),
        };
        let (stall_ms, slow_ms) = (span(rng, 1, 120), span(rng, 2, 80));
        Self {
            partition: rng.random_range(0..random.options.partitions),
            clients_of_three,
            suspended,
            outbound_cut,
            stall_ms: outbound_cut.then_some(stall_ms),
            slow_ms: if rng.random_ratio(1, 3) { slow_ms } else { 0 },
            return_after_ms,
            successor_fault: *successor_faults.choose(rng).expect("the list is not empty"),
            successor_fault_ms: span(rng, 200, 3_000),
        }
    }

    /// Waits until another leader has led for a while. The caller must cut the links of `old` first.
    async fn depose(&self, injector: &Injector, (old, term): Leadership) {
        let cluster = &injector.cluster;
        let another = || leader(cluster, self.partition).is_some_and(|(_, later)| later > term);
        let sleep = self.suspended.then(|| injector.suspend(old));
        let election = async {
            wait_until(ELECTION_MAX, another).await;
            true_sleep(ms(self.return_after_ms)).await;
        };
        tokio::join!(biased; self.stall_later(cluster, old), election);
        if let Some(boot) = sleep {
            injector.wake(old, boot);
            true_sleep(ms(self.return_after_ms)).await;
        }
        if self.stall_ms.is_some() {
            cluster.disk_state(old).set_faults(|faults| faults.is_stalled = false);
        }
    }

    async fn stall_later(&self, cluster: &Cluster, node: u64) {
        if let Some(after) = self.stall_ms {
            true_sleep(ms(after)).await;
            cluster.disk_state(node).set_faults(|faults| faults.is_stalled = true);
        }
    }

    /// The links to cut: between the node and its peers, between its share of the clients and those peers, and between
    /// the other clients and the node.
    fn links_to_cut(&self, cluster: &Cluster, node: u64) -> Vec<Way> {
        let peers = || cluster.nodes().filter(|other| *other != node).map(Place::Node);
        let own = Place::Node(node);
        let (with, without): (Vec<_>, Vec<_>) = (0..CLIENTS_MAX).partition(|client| client % 3 < self.clients_of_three);
        let lost = with
            .into_iter()
            .flat_map(|client| peers().map(move |peer| (Place::Client(client), peer)));
        let kept = without.into_iter().map(|client| (Place::Client(client), own));
        let inbound = peers().filter(|_| !self.outbound_cut).map(|peer| (peer, own));
        let outbound = peers().map(|peer| (own, peer));
        let clients = lost.chain(kept).flat_map(|(a, b)| [(a, b), (b, a)]);
        inbound.chain(outbound).chain(clients).collect()
    }

    async fn fail_successor(&self, injector: &Injector, new: Option<Leadership>) {
        let Some((new, _)) = new else { return };
        let span = ms(self.successor_fault_ms);
        match self.successor_fault {
            SuccessorFault::None => {}
            SuccessorFault::Isolated => injector.cut(injector.around(new), span).await,
            SuccessorFault::Crashed => injector.crash(new, span).await,
        }
    }
}

impl Inject for DeposedLeader {
    fn partition(&self) -> Option<u32> {
        Some(self.partition)
    }

    /// Only one runs at a time: if another one is running, this fault is skipped.
    async fn inject(&self, injector: &Injector) {
        let cluster = &injector.cluster;
        let Ok(_alone) = injector.leader_lock.try_lock() else {
            return;
        };
        let Some(old) = leader(cluster, self.partition) else {
            return;
        };
        for_all_disks(cluster, |slow_by| slow_by + ms(self.slow_ms));
        let ways = self.links_to_cut(cluster, old.0);
        injector.cut_during(ways, self.depose(injector, old)).await;
        let new = leader(cluster, self.partition).filter(|new| new.1 > old.1);
        self.fail_successor(injector, new).await;
        for_all_disks(cluster, |slow_by| slow_by.saturating_sub(ms(self.slow_ms)));
    }
}

/// Changes the additional duration of all syncs.
fn for_all_disks(cluster: &Cluster, slow_by: impl Fn(Duration) -> Duration) {
    for node in cluster.nodes() {
        let disk_state = cluster.disk_state(node);
        disk_state.set_faults(|faults| faults.slow_by = slow_by(faults.slow_by));
    }
}
