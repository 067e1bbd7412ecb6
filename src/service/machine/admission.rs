//! Whether a leader accepts a command at the limits that an operator has set.
//!
//! It refuses only commands that may add a hold, a waiter or information. Everybody can always extend and unlock.

use std::collections::VecDeque;

use bytes::Bytes;

use super::{LockMachine, decode};
use crate::limits;
use crate::lock::{Acquire, Command, Repetition};
use crate::machine::Growth;
use crate::service::owners::Reservation;
use crate::types::{Full, LogTime};
use crate::wire::lock;

/// If at least this much memory is free, the leader need not decode a command to check the memory: one command always
/// takes less.
const ROOM_AMPLE_BYTES: usize = 1024 * 1024;

/// The arguments of [`StateMachine::admit`](crate::machine::StateMachine::admit).
pub struct Admission<'m> {
    pub machine: &'m LockMachine,
    pub now: LogTime,
    pub earlier: &'m VecDeque<Bytes>,
    pub bytes_left: usize,
}

impl Admission<'_> {
    /// Returns what to reserve for `command`, or the limit that it would exceed.
    pub fn check(&self, command: &[u8]) -> Result<Growth, Full> {
        let is_line_full = self.joins_full_line(command);
        let may_need_reservation = self.machine.limits.owners.is_some() || lock::is_lock_request_of_session(command);
        if !is_line_full && !may_need_reservation && self.bytes_left > ROOM_AMPLE_BYTES {
            return Ok((limits::WAITER_COST_BYTES + 2 * command.len()).into());
        }
        let table = &self.machine.table;
        match decode(command) {
            Some(Command::Lock(wanted)) => match table.repetition(self.now, &wanted) {
                Some(repetition) => self.check_repetition(&wanted, &repetition),
                None if is_line_full => Err(Full::Line(self.machine.limits.waiters_max.get() as u64)),
                None => self.check_new(&wanted),
            },
            Some(Command::SetInfo {
                resource,
                fencing_token,
                info,
                ..
            }) => {
                let Some(growth) = table.info_growth(&resource, fencing_token, &info) else {
                    return Ok(Growth::default());
                };
                self.require_free(growth)?;
                // An earlier command may shorten the information, and others may then take that memory.
                Ok(info.as_str().len().into())
            }
            _ => Ok(Growth::default()),
        }
    }

    /// The request counts also if its lock is busy now, because it may be free when the request is applied.
    fn check_new(&self, wanted: &Acquire) -> Result<Growth, Full> {
        let cost = self.machine.table.cost(wanted);
        self.require_free(cost)?;
        let mut growth = Growth::from(cost);
        if let Some(reservation) = self.reserve(wanted)? {
            growth.reserved.push(Box::new(reservation));
        }
        Ok(growth)
    }

    /// Reserves the memory of a new hold, also above the limit. So others cannot take the memory of the old one.
    fn check_repetition(&self, wanted: &Acquire, repetition: &Repetition<'_>) -> Result<Growth, Full> {
        let cost = self.machine.table.cost(wanted);
        // The search is slow, so it comes last.
        let is_new = cost > self.bytes_left && !repetition.fits_in_old() && self.may_end_first(wanted, repetition);
        self.require_free(if is_new { cost } else { repetition.growth() })?;
        Ok(cost.into())
    }

    /// Whether an earlier command may end the hold or the place of this repetition.
    fn may_end_first(&self, wanted: &Acquire, repetition: &Repetition<'_>) -> bool {
        // Most commands need not be decoded.
        let is_related = |other: &&Bytes| {
            let affects = |name| lock::may_affect(other, name, &wanted.owner);
            lock::wanted(other).is_none()
                && (affects(wanted.resource.as_str()) || wanted.owner.session().is_some_and(affects))
        };
        let mut related = self.earlier.iter().filter(is_related).filter_map(|other| decode(other));
        related.any(|command| repetition.may_end_by(&command))
    }

    fn require_free(&self, bytes: usize) -> Result<(), Full> {
        match bytes <= self.bytes_left {
            true => Ok(()),
            false => Err(Full::Node(self.machine.limits.bytes_max as u64)),
        }
    }

    /// Whether `command` is a request that waits, and the line of its lock will be full after the earlier
    /// commands.
    fn joins_full_line(&self, command: &[u8]) -> bool {
        let (table, earlier) = (&self.machine.table, self.earlier);
        let waiters_max = self.machine.limits.waiters_max.get();
        if !table.has_waiters() && earlier.len() < waiters_max {
            return false;
        }
        let Some((name, true)) = lock::wanted(command) else {
            return false;
        };
        let waiters = usize::try_from(table.waiters(name)).unwrap_or(usize::MAX);
        if waiters.saturating_add(earlier.len()) < waiters_max {
            return false;
        }
        let joining = earlier.iter().filter(|other| lock::wanted(other) == Some((name, true)));
        // One of them gets the lock if it is free.
        let joining = joining.count().saturating_sub(usize::from(!table.is_held(name)));
        waiters + joining >= waiters_max
    }

    /// Reserves one more lock for the owner of `wanted`, if that has a limit.
    fn reserve(&self, wanted: &Acquire) -> Result<Option<Reservation>, Full> {
        match (wanted.owner.session(), &self.machine.limits.owners) {
            (Some(session), _) => {
                let in_table = self.machine.table.session_locks(session) as u64;
                self.machine.sessions.reserve(wanted, in_table).map_err(Full::Session)
            }
            (None, Some(owners)) => owners.reserve(wanted, 0).map_err(Full::Owner),
            (None, None) => Ok(None),
        }
    }
}
