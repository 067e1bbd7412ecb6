//! Counts and times the requests of clients.
//!
//! All series exist from the start: Prometheus computes no rate from the first value of a series, and a request needs
//! no search for its labels.

use std::sync::Arc;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;

use crate::clock::{Clock as _, SystemClock};
use crate::error::{NotLeader, RequestError};
use crate::lock::{Outcome, Request, RequestKind};
use crate::metrics::{durations, seconds};

type Label = (&'static str, &'static str);

/// The label `outcome`: a position in [`OutcomeLabel::NAMES`].
#[derive(Clone, Copy)]
pub enum OutcomeLabel {
    Ok,
    Busy,
    NotHeld,
    Paused,
    NotLeader,
    NoLeader,
    Cancelled,
    Overloaded,
    Full,
    Refused,
    Unknown,
}

impl OutcomeLabel {
    pub const NAMES: [&str; Self::Unknown as usize + 1] = [
        "ok",
        "busy",
        "not_held",
        "paused",
        "not_leader",
        "no_leader",
        "cancelled",
        "overloaded",
        "full",
        "refused",
        "unknown",
    ];

    pub const fn of(result: &Result<Outcome, RequestError>) -> Self {
        match result {
            Ok(Outcome::Busy(_) | Outcome::Waiting { .. }) => Self::Busy,
            Ok(Outcome::LockDoesNotExist | Outcome::InvalidOwner) => Self::NotHeld,
            Ok(Outcome::Paused { .. }) => Self::Paused,
            Ok(_) => Self::Ok,
            Err(RequestError::NotLeader(NotLeader { leader: None, .. })) => Self::NoLeader,
            Err(RequestError::NotLeader(_) | RequestError::Stopping) => Self::NotLeader,
            Err(RequestError::Overloaded(_) | RequestError::Expired) => Self::Overloaded,
            Err(RequestError::Full(_)) => Self::Full,
            Err(RequestError::Denied(_) | RequestError::InvalidInput(_) | RequestError::OtherCluster(_)) => {
                Self::Refused
            }
            Err(RequestError::Unknown(_)) => Self::Unknown,
        }
    }
}

pub struct Requests {
    pub counts: Family<[Label; 2], Counter>,
    pub durations: Family<[Label; 1], Histogram>,
    by_kind: [Arc<Series>; RequestKind::NAMES.len()],
}

/// The series of one kind of request.
struct Series {
    counts: [Counter; OutcomeLabel::NAMES.len()],
    duration: Histogram,
}

impl Requests {
    pub fn new() -> Self {
        let counts = Family::<_, Counter>::default();
        let durations = Family::<_, Histogram>::new_with_constructor(durations);
        let by_kind = RequestKind::NAMES.map(|kind| {
            Arc::new(Series {
                counts: OutcomeLabel::NAMES
                    .map(|outcome| counts.get_or_create_owned(&[("kind", kind), ("outcome", outcome)])),
                duration: durations.get_or_create_owned(&[("kind", kind)]),
            })
        });
        Self {
            counts,
            durations,
            by_kind,
        }
    }

    pub fn begin(&self, request: &Request) -> Timer {
        Timer {
            series: Arc::clone(&self.by_kind[RequestKind::of(request) as usize]),
            began: SystemClock.now(),
            outcome: OutcomeLabel::Cancelled,
        }
    }
}

/// A request in progress. It is counted when this is dropped, so also if its client has gone.
pub struct Timer {
    series: Arc<Series>,
    began: Duration,
    pub outcome: OutcomeLabel,
}

impl Drop for Timer {
    fn drop(&mut self) {
        self.series.counts[self.outcome as usize].inc();
        self.series.duration.observe(seconds(self.began, SystemClock.now()));
    }
}
