//! Keep-alives for locks of several partitions: one request of a client becomes one command for each partition.
//!
//! So a client sends one request to each leader, however many partitions that leads.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use super::OutcomeCallback;
use crate::error::RequestError;
use crate::lock::{Command, Outcome};
use crate::types::{FencingToken, Identity, PartitionId, Resource};

/// The command for one partition, and the callback for its outcome.
pub type Part = (PartitionId, Command, OutcomeCallback);

/// Splits a request for `holds`. `reply` is called when all parts have an outcome. Its positions are those in `holds`.
/// If all parts fail, `reply` gets one of their errors. That error is definite only if all errors are.
pub fn split(
    holds: Vec<(Resource, FencingToken)>,
    (ttl_ms, by): (u64, Identity),
    partitions: u32,
    reply: OutcomeCallback,
) -> impl Iterator<Item = Part> {
    let mut parts = BTreeMap::<PartitionId, (Vec<usize>, Vec<_>)>::new();
    for (place, hold) in holds.into_iter().enumerate() {
        let part = parts.entry(hold.0.partition(partitions)).or_default();
        part.0.push(place);
        part.1.push(hold);
    }
    let answer = Arc::new(Mutex::new(Answer {
        missing: parts.len(),
        reply: Some(reply),
        ..Answer::default()
    }));
    parts.into_iter().map(move |(partition, (places, holds))| {
        let answer = Arc::clone(&answer);
        let add = move |result: Result<Outcome, RequestError>| {
            let complete = answer
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .add(&places, result);
            if let Some((reply, result)) = complete {
                reply(result);
            }
        };
        let callback: OutcomeCallback = Box::new(add);
        let by = by.clone();
        (partition, Command::KeepAlive { holds, ttl_ms, by }, callback)
    })
}

/// The outcomes so far.
#[derive(Default)]
struct Answer {
    missing: usize,
    lost: Vec<usize>,
    wanted: Vec<(usize, u64)>,
    failed: Vec<usize>,
    has_succeeded: bool,
    error: Option<RequestError>,
    reply: Option<OutcomeCallback>,
}

impl Answer {
    /// Adds the outcome for the holds at `places`. Returns the whole answer after the last one.
    fn add(
        &mut self,
        places: &[usize],
        result: Result<Outcome, RequestError>,
    ) -> Option<(OutcomeCallback, Result<Outcome, RequestError>)> {
        match result {
            Ok(Outcome::KeptAlive { lost, wanted, .. }) => {
                self.has_succeeded = true;
                self.lost.extend(lost.into_iter().map(|place| places[place]));
                let wanted = wanted.into_iter();
                self.wanted
                    .extend(wanted.map(|(place, waiters)| (places[place], waiters)));
            }
            Ok(outcome) => unreachable!("a keep-alive has its own outcome, and not {outcome:?}"),
            Err(error) => {
                self.failed.extend(places);
                // A definite error would promise that no part has taken effect.
                self.error.take_if(|first| first.is_definite() && !error.is_definite());
                self.error.get_or_insert(error);
            }
        }
        self.missing -= 1;
        let reply = self.reply.take_if(|_| self.missing == 0)?;
        let result = match (self.has_succeeded, self.error.take()) {
            (false, Some(error)) => Err(error),
            _ => Ok(Outcome::KeptAlive {
                lost: std::mem::take(&mut self.lost),
                wanted: std::mem::take(&mut self.wanted),
                failed: std::mem::take(&mut self.failed),
            }),
        };
        Some((reply, result))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Splits four holds over two partitions, answers them with `results`, and returns the whole answer.
    fn answer(results: [Result<Outcome, RequestError>; 2]) -> Result<Outcome, RequestError> {
        let in_partition = |partition, number: u64| {
            let mut names = (0..).map(|name| Resource::new(&format!("{number}-{name}")).unwrap());
            let name = names.find(|name| name.partition(2) == PartitionId(partition)).unwrap();
            (name, FencingToken(number))
        };
        let holds = vec![
            in_partition(0, 1),
            in_partition(1, 2),
            in_partition(0, 3),
            in_partition(1, 4),
        ];
        let (sender, answers) = std::sync::mpsc::channel();
        let reply = Box::new(move |result| sender.send(result).unwrap());
        for ((_, command, callback), result) in split(holds, (1000, Identity::default()), 2, reply).zip(results) {
            assert!(matches!(command, Command::KeepAlive { holds, .. } if holds.len() == 2));
            assert!(answers.try_recv().is_err(), "the answer is complete too early");
            callback(result);
        }
        answers.recv().unwrap()
    }

    fn kept(lost: &[usize]) -> Result<Outcome, RequestError> {
        Ok(Outcome::KeptAlive {
            lost: lost.to_vec(),
            wanted: vec![(1, 7)],
            failed: Vec::new(),
        })
    }

    #[test]
    fn positions_are_those_of_the_request() {
        let expected = Outcome::KeptAlive {
            lost: vec![2, 1],
            wanted: vec![(2, 7), (3, 7)],
            failed: Vec::new(),
        };
        assert_eq!(answer([kept(&[1]), kept(&[0])]), Ok(expected));
    }

    #[test]
    fn a_partition_that_fails_does_not_hide_the_others() {
        let expected = Outcome::KeptAlive {
            lost: Vec::new(),
            wanted: vec![(2, 7)],
            failed: vec![1, 3],
        };
        assert_eq!(answer([kept(&[]), Err(RequestError::Stopping)]), Ok(expected));
        let errors = [RequestError::Expired, RequestError::Stopping].map(Err);
        assert_eq!(answer(errors), Err(RequestError::Expired));
    }

    /// Symptom: REST replied "The call had no effect", but one of two leases was prolonged by an hour.
    #[test]
    fn the_result_is_unknown_if_any_part_may_have_taken_effect() {
        let (refused, unknown) = (Err(RequestError::Expired), Err(RequestError::Unknown("lost")));
        assert_eq!(answer([refused.clone(), unknown.clone()]), unknown);
        assert_eq!(answer([unknown.clone(), refused]), unknown);
    }
}
