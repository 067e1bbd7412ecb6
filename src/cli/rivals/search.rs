//! The decisions of a search for rivals: which addresses to probe, and when it is over. There is no I/O here.
//!
//! Each round probes every address that has no probe in progress. Rounds do not wait for probes, so slow DNS delays
//! only its own address.

use std::collections::{BTreeMap, BTreeSet};

use super::probe::{Finding, SocketAddrs};
use super::{Addresses, IF_UNCHECKED};

pub struct Search {
    /// The content of the file with the old addresses.
    pub known: Addresses,
    /// The addresses of this node. They are not probed.
    own: BTreeSet<String>,
    targets: BTreeMap<String, Target>,
    has_begun: bool,
}

#[derive(Default)]
struct Target {
    is_being_probed: bool,
    finding: Option<Finding>,
    /// Whether this address lets the search end.
    is_cleared: bool,
}

/// The order to probe an address.
#[derive(Debug)]
pub struct Probe {
    pub address: String,
    /// If a rival was found there before: its IP addresses.
    pub found_at: Option<SocketAddrs>,
    /// Whether it belongs to the first round.
    pub is_first: bool,
    /// Whether the search could end when it began. Older findings are no reason to end it.
    may_be_last: bool,
}

impl Search {
    pub const fn new(known: Addresses, own: BTreeSet<String>) -> Self {
        Self {
            known,
            own,
            targets: BTreeMap::new(),
            has_begun: false,
        }
    }

    /// `may_end` says whether the pause is over, and another node has joined this one.
    pub fn start_round(&mut self, callers: &[String], may_end: bool) -> Vec<Probe> {
        let addresses = &BTreeSet::from_iter(self.known.keys().chain(callers).cloned()) - &self.own;
        self.targets
            .retain(|address, target| target.is_being_probed || addresses.contains(address));
        let mut probes = Vec::new();
        for address in addresses {
            let target = self.targets.entry(address.clone()).or_default();
            if !target.is_being_probed {
                target.is_being_probed = true;
                probes.push(Probe {
                    found_at: self.known.get(&address).cloned().flatten(),
                    address,
                    is_first: !self.has_begun,
                    may_be_last: may_end,
                });
            }
        }
        self.has_begun = true;
        probes
    }

    pub fn record(&mut self, probe: Probe, finding: Finding) {
        let is_harmless = match finding {
            Finding::ThisNode | Finding::Member => true,
            // A rival that does not reply any more may return.
            Finding::NoRival | Finding::Unresolved => probe.found_at.is_none(),
            Finding::Rival { .. } | Finding::Moved { .. } => false,
        };
        let target = self.targets.entry(probe.address.clone()).or_default();
        if target.finding.as_ref().is_some_and(Finding::has_rival) && !finding.has_rival() {
            tracing::info!("no second cluster is found at {} any more", probe.address);
        }
        match finding {
            Finding::ThisNode => drop(self.own.insert(probe.address)),
            Finding::Unresolved if target.finding != Some(Finding::Unresolved) => tracing::warn!(
                "DNS gives no address for {}, an address of the old cluster. This node runs anyway, and keeps trying. {IF_UNCHECKED}",
                probe.address
            ),
            _ => {}
        }
        target.is_being_probed = false;
        target.finding = Some(finding);
        target.is_cleared = is_harmless && probe.may_be_last;
    }

    /// Whether no address is a reason to go on.
    pub fn is_settled(&self) -> bool {
        self.has_begun && self.targets.values().all(|target| target.is_cleared)
    }

    /// The text for `kapu status`, if a rival has replied to its latest probe.
    pub fn warning(&self) -> Option<String> {
        self.targets.iter().find_map(|(address, target)| {
            let (kind, at) = match target.finding.as_ref()? {
                Finding::Rival { rival, .. } => (rival.kind, address.clone()),
                Finding::Moved { rival, socket } => (rival.kind, format!("{socket}, the former address of {address}")),
                _ => return None,
            };
            Some(format!(
                "{kind} runs at {at}, and may grant the same locks; see the log"
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::rivals::probe::Rival;

    fn search(was_found: bool) -> Search {
        Search::new(
            [("a:1".to_owned(), was_found.then(SocketAddrs::new))].into(),
            BTreeSet::new(),
        )
    }

    /// A round with one probe.
    fn round(search: &mut Search, may_end: bool, finding: Finding) {
        let [probe] = search.start_round(&[], may_end).try_into().unwrap();
        search.record(probe, finding);
    }

    /// Symptom: a rival started just after another node had joined, and the search ended without asking again.
    #[test]
    fn only_a_probe_that_began_when_the_search_could_end_settles_it() {
        let mut search = search(false);
        assert!(!search.is_settled());
        round(&mut search, false, Finding::NoRival);
        let [probe] = search.start_round(&[], true).try_into().unwrap();
        assert!(!search.is_settled());
        search.record(probe, Finding::NoRival);
        assert!(search.is_settled());
    }

    #[test]
    fn the_address_of_a_rival_is_probed_until_it_belongs_to_a_member() {
        let mut search = search(true);
        for finding in [Finding::NoRival, Finding::Unresolved, Finding::Member] {
            assert!(!search.is_settled());
            round(&mut search, true, finding);
        }
        assert!(search.is_settled());
    }

    /// Symptom: `kapu status --check` passed when a member had got the name of a rival that still ran.
    #[test]
    fn a_rival_at_its_former_address_keeps_the_warning_only_while_it_replies() {
        let mut search = search(true);
        let (rival, socket) = (
            Rival {
                kind: "a rival",
                may_grant: true,
            },
            ([127, 0, 0, 2], 1).into(),
        );
        round(&mut search, true, Finding::Moved { rival, socket });
        assert!(!search.is_settled() && search.warning().unwrap().contains("runs at 127.0.0.2:1"));
        round(&mut search, true, Finding::Member);
        assert!(search.is_settled() && search.warning().is_none());
    }

    #[test]
    fn an_address_has_one_probe_at_a_time() {
        let (mut search, callers) = (search(false), ["b:1".to_owned()]);
        assert_eq!(search.start_round(&[], true).len(), 1);
        let [probe] = search.start_round(&callers, true).try_into().unwrap();
        assert_eq!((probe.address.as_str(), probe.is_first), ("b:1", false));
    }

    /// Otherwise one failed lookup of its own name would make the node its own rival.
    #[test]
    fn another_name_of_this_node_is_not_probed_again() {
        let mut search = search(false);
        round(&mut search, false, Finding::ThisNode);
        assert!(search.start_round(&[], true).is_empty() && search.is_settled());
    }
}
