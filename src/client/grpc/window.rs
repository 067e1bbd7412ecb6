//! Limits the requests that a node has forwarded to a leader, so that a flood does not delay renewals.
//!
//! In a stream, no request can pass another. So at [`FORWARD_WINDOW_REQUESTS`] without a reply, further requests are
//! *held back* here, in their order. The limits of the forwarder bound their number.
//!
//! | Request | Is held back | Counts until its reply |
//! |---|---|---|
//! | *urgent*: a renewal, a watch, `Leave` | only behind a command of its owner for the same lock | no |
//! | a waiter | yes | no |
//! | any other | yes | yes |
//!
//! An urgent request that is held back waits like any other. `KeepAlive` names no owner, so it always passes.
//! A `Leave` is urgent only while fewer than [`FORWARD_URGENT_LEAVES_MAX`] urgent ones have no reply. Further
//! ones are held back, and become urgent in their order.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::pipeline::Queued;
use crate::limits::{FORWARD_URGENT_LEAVES_MAX, FORWARD_WINDOW_REQUESTS};
use crate::lock::{Acquire, Command, Request};
use crate::types::{Owner, Resource};
use crate::wire::timeout_for_node;

#[derive(Default)]
pub struct ForwardWindow {
    /// The ids of the requests that count. They stay if their calls give up, because the leader still has them.
    unanswered: BTreeSet<u64>,
    /// The same for each `Leave` that was sent as urgent.
    urgent_leaves: BTreeSet<u64>,
    /// The ids in `held_back` that only wait for room in `urgent_leaves`.
    next_leaves: BTreeSet<u64>,
    /// By id, which is the order of the calls. Each has the time until which it may be sent.
    held_back: BTreeMap<u64, (Queued, Duration)>,
    /// The commands in `held_back` that are not urgent, with their ids.
    by_owner: BTreeSet<((Resource, Owner), u64)>,
}

impl ForwardWindow {
    /// Returns the request if it may be sent now. Otherwise holds it back.
    pub fn offer(&mut self, next: Queued, now: Duration) -> Option<Queued> {
        let is_urgent = self.is_urgent(&next.request);
        let may_go = match is_urgent {
            true => !self.has_command_of_same_owner(&next.request),
            false => self.held_back.is_empty() && self.has_room(),
        };
        if may_go {
            return Some(self.record_sent(next));
        }
        if is_leave(&next.request) && !self.has_command_of_same_owner(&next.request) {
            self.next_leaves.insert(next.id);
        }
        if let Some(key) = lock_and_owner(&next.request).filter(|_| !is_urgent) {
            self.by_owner.insert((key, next.id));
        }
        // It is not sent in the last quarter of its time. It would probably time out with an unknown result.
        let until = now.saturating_add(timeout_for_node(next.deadline.saturating_sub(now)));
        self.held_back.insert(next.id, (next, until));
        None
    }

    /// The next request that was held back, if there is room. Drops late ones; their calls end at their timeout.
    pub fn release(&mut self, now: Duration) -> Option<Queued> {
        loop {
            let (next, until) = self.remove(self.next_to_release()?)?;
            if now <= until {
                return Some(self.record_sent(next));
            }
        }
    }

    fn next_to_release(&self) -> Option<u64> {
        let leave = self.next_leaves.first().filter(|_| self.has_room_for_leave());
        let oldest = || self.held_back.keys().next().filter(|_| self.has_room());
        leave.or_else(oldest).copied()
    }

    /// Records a reply. Returns whether a request can now be released.
    pub fn answered(&mut self, id: u64) -> bool {
        let has_counted = self.unanswered.remove(&id) || self.urgent_leaves.remove(&id);
        has_counted && self.next_to_release().is_some()
    }

    /// Drops the request of a call that has given up, unless it was sent.
    pub fn cancel(&mut self, id: u64) {
        self.remove(id);
    }

    fn remove(&mut self, id: u64) -> Option<(Queued, Duration)> {
        let (next, until) = self.held_back.remove(&id)?;
        self.next_leaves.remove(&id);
        if let Some(key) = lock_and_owner(&next.request) {
            self.by_owner.remove(&(key, id));
        }
        Some((next, until))
    }

    fn has_room(&self) -> bool {
        self.unanswered.len() < FORWARD_WINDOW_REQUESTS
    }

    fn has_room_for_leave(&self) -> bool {
        self.urgent_leaves.len() < FORWARD_URGENT_LEAVES_MAX
    }

    fn has_command_of_same_owner(&self, request: &Request) -> bool {
        lock_and_owner(request)
            .is_some_and(|key| self.by_owner.range((key.clone(), 0)..=(key, u64::MAX)).next().is_some())
    }

    /// Waiters do not count. They could block the unlock for which they wait.
    fn record_sent(&mut self, next: Queued) -> Queued {
        let is_waiter = matches!(&next.request, Request::Command(Command::Lock(wanted)) if wanted.waits);
        let is_urgent = self.is_urgent(&next.request);
        if !is_waiter && !is_urgent {
            self.unanswered.insert(next.id);
        } else if is_leave(&next.request) {
            self.urgent_leaves.insert(next.id);
        }
        next
    }

    /// A late watch misses events. After a late `Leave`, a client that has gone may get the lock.
    fn is_urgent(&self, request: &Request) -> bool {
        match request {
            Request::Command(Command::Leave { .. }) => self.has_room_for_leave(),
            Request::Watch(_) => true,
            _ => request.is_needed_for_renewal(),
        }
    }
}

const fn is_leave(request: &Request) -> bool {
    matches!(request, Request::Command(Command::Leave { .. }))
}

fn lock_and_owner(request: &Request) -> Option<(Resource, Owner)> {
    let Request::Command(command) = request else {
        return None;
    };
    match command {
        Command::Lock(Acquire { resource, owner, .. })
        | Command::Extend { resource, owner, .. }
        | Command::Unlock { resource, owner, .. }
        | Command::Leave { resource, owner, .. }
        | Command::SetInfo { resource, owner, .. } => Some((resource.clone(), owner.clone())),
        Command::KeepAlive { .. } | Command::ForceRelease { .. } => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::CallOptions;
    use crate::lock::{HoldId, ListRange, Query, WatchRequest};
    use crate::types::{AcquisitionId, FencingToken, Identity, PartitionId};

    const START: Duration = Duration::ZERO;
    const TIMEOUT: Duration = Duration::from_secs(8);
    /// The first id after those that fill the window.
    const NEXT: u64 = FORWARD_WINDOW_REQUESTS as u64;

    fn wanted(owner: &str) -> Acquire {
        Acquire::new(
            Resource::new("name").unwrap(),
            Owner::new(owner.as_bytes()).unwrap(),
            5_000,
            AcquisitionId::default(),
        )
    }

    fn extend(owner: &str, is_final: bool) -> Request {
        let Acquire {
            resource,
            owner,
            ttl_ms,
            ..
        } = wanted(owner);
        Request::Command(Command::Extend {
            resource,
            owner,
            ttl_ms,
            hold: HoldId::Any,
            is_final,
        })
    }

    fn get(name: &str) -> Request {
        Request::Query(Query::Get {
            resource: Resource::new(name).unwrap(),
        })
    }

    fn goes(window: &mut ForwardWindow, id: u64, request: Request) -> bool {
        let next = Queued {
            id,
            options: CallOptions::default(),
            request,
            trace: None,
            deadline: TIMEOUT,
        };
        window.offer(next, START).is_some()
    }

    fn full() -> ForwardWindow {
        let mut window = ForwardWindow::default();
        assert!((0..NEXT).all(|id| goes(&mut window, id, get("name"))));
        window
    }

    fn released(window: &mut ForwardWindow, now: Duration) -> Vec<u64> {
        std::iter::from_fn(|| window.release(now)).map(|next| next.id).collect()
    }

    /// Symptom: at a follower with 40,000 calls in progress, a renewal took 12 s.
    #[test]
    fn urgent_requests_pass_the_others_and_do_not_count() {
        let (mut window, partition) = (full(), PartitionId(0));
        assert!(!goes(&mut window, NEXT, wanted("other").into()));
        let range = ListRange {
            prefix: ".session/0/a/".to_owned(),
            ..ListRange::default()
        };
        let urgent = [
            extend("a", false),
            Request::Command(Command::KeepAlive {
                holds: vec![(wanted("a").resource, FencingToken(1))],
                ttl_ms: 5_000,
                by: Identity::default(),
            }),
            get(".session/0/a"),
            Acquire {
                resource: Resource::new(".session/0/a").unwrap(),
                ..wanted("a")
            }
            .into(),
            Request::Query(Query::List { partition, range }),
            Request::Command(wanted("a").leave()),
            Request::Watch(WatchRequest {
                partition,
                prefix: String::new(),
                after: None,
            }),
        ];
        for (id, request) in (NEXT + 1..).zip(urgent) {
            assert!(goes(&mut window, id, request.clone()), "{request:?}");
        }
        assert!(window.answered(0));
        assert_eq!(released(&mut window, START), [NEXT]);
    }

    /// Symptom: 64,000 waiters disconnected. Renewals waited behind their `Leave` requests, and a lease ended.
    #[test]
    fn only_some_leaves_pass_at_a_time() {
        let (mut window, leave) = (full(), || Request::Command(wanted("gone").leave()));
        let last = NEXT + FORWARD_URGENT_LEAVES_MAX as u64;
        assert!((NEXT..last).all(|id| goes(&mut window, id, leave())));
        assert!(!goes(&mut window, last, leave()));
        assert!(goes(&mut window, last + 1, extend("a", false)));
        window.answered(NEXT);
        assert!(goes(&mut window, last + 2, Request::Command(wanted("b").leave())));
        window.answered(0);
        assert_eq!(released(&mut window, START), [last]);
    }

    /// Symptom: only 512 of 2,000 `Leave` requests passed a backlog, so a client that had gone got the lock.
    #[test]
    fn a_leave_that_was_held_back_takes_the_next_urgent_place_but_not_before_its_lock_request() {
        let (mut window, leave) = (full(), |owner| Request::Command(wanted(owner).leave()));
        let last = NEXT + FORWARD_URGENT_LEAVES_MAX as u64;
        assert!((NEXT..last).all(|id| goes(&mut window, id, leave("gone"))));
        for (id, request) in (last..).zip([wanted("a").into(), leave("a"), leave("b"), leave("c"), leave("d")]) {
            assert!(!goes(&mut window, id, request));
        }
        window.cancel(last + 2);
        for (answered, next) in [(NEXT, last + 3), (last + 3, last + 4)] {
            assert!(window.answered(answered));
            assert_eq!(released(&mut window, START), [next]);
        }
        assert!(!window.answered(NEXT + 1));
        assert_eq!(released(&mut window, START), [] as [u64; 0]);
    }

    /// Symptom: a client was told that its lease was extended, and then its earlier final extend shortened it.
    #[test]
    fn a_renewal_waits_for_the_commands_of_its_owner_but_not_for_its_renewals() {
        for earlier in [wanted("a").into(), extend("a", true)] {
            let mut window = full();
            assert!(!goes(&mut window, NEXT, earlier));
            assert!(!goes(&mut window, NEXT + 1, extend("a", false)));
            window.answered(0);
            assert_eq!(released(&mut window, START), [NEXT]);
            assert!(goes(&mut window, NEXT + 2, extend("a", false)));
        }
    }

    /// Symptom: a lock request passed the earlier unlock of its owner, which then freed the new hold.
    #[test]
    fn other_requests_keep_their_order_and_a_waiter_does_not_count() {
        let mut window = full();
        assert!(!goes(
            &mut window,
            NEXT,
            Acquire {
                waits: true,
                ..wanted("a")
            }
            .into()
        ));
        window.answered(0);
        assert!(!goes(&mut window, NEXT + 1, wanted("b").into()));
        assert!(!goes(&mut window, NEXT + 2, get("name")));
        assert_eq!(released(&mut window, START), [NEXT, NEXT + 1]);
    }

    #[test]
    fn a_request_is_not_sent_in_the_last_quarter_of_its_time() {
        for (waited_ms, count) in [(6_000, 1), (6_001, 0)] {
            let mut window = full();
            assert!(!goes(&mut window, NEXT, wanted("a").into()));
            window.answered(0);
            assert_eq!(released(&mut window, Duration::from_millis(waited_ms)).len(), count);
            assert!(window.held_back.is_empty() && window.by_owner.is_empty());
        }
    }
}
