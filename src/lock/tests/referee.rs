//! Checks a history of outcomes without a model of the table.
//!
//! It sees only the outcomes that callers received, and reports two outcomes that contradict each other. It does not
//! check whether a lock should have been granted; the model does.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::{Acquire, Command, HoldId, Outcome};
use crate::types::{AcquisitionId, FencingToken, Owner, Permits, Resource};

/// A hold that an outcome has reported.
#[derive(Debug)]
struct Reported {
    slot: u32,
    owner: Owner,
    acquisition: AcquisitionId,
    permits: Permits,
    end: u64,
    /// How long the lock stays closed after `end`, unless the owner releases it. Zero before the first extend.
    delay: u64,
    delay_wanted: u64,
}

/// Checks a history by its commands and outcomes.
#[derive(Default)]
pub(super) struct Referee {
    /// The reported holds that have not ended, by the name of the lock and the token.
    reported: BTreeMap<(Resource, FencingToken), Reported>,
    greatest_token: FencingToken,
}

impl Referee {
    /// Checks the next outcome at log time `now`, for a command of the log time `asked_at`.
    pub fn judge(
        &mut self,
        (now, asked_at): (u64, u64),
        command: &Command,
        outcome: &Outcome,
    ) -> Result<(), TestCaseError> {
        self.reported.retain(|_, held| now < held.end + held.delay);
        let name = command.resource();
        match (command, outcome) {
            (
                Command::Lock(wanted),
                Outcome::Locked {
                    fencing_token,
                    expires_in_ms,
                    slot,
                },
            ) => {
                let end = asked_at + expires_in_ms;
                prop_assert!(now < end, "a hold ended before it began");
                self.judge_lock(wanted, (*fencing_token, *slot), end)?;
            }
            (
                Command::Extend {
                    owner, hold, is_final, ..
                },
                Outcome::Extended {
                    fencing_token,
                    expires_in_ms,
                    ..
                },
            ) => {
                let held = self.reported.get_mut(&(name.clone(), *fencing_token));
                let Some(held) = held.filter(|held| now < held.end) else {
                    return Err(TestCaseError::fail("a lock was extended that was not held"));
                };
                prop_assert_eq!(&held.owner, owner);
                prop_assert!(
                    hold.names(*fencing_token, held.acquisition),
                    "an extend prolonged another hold"
                );
                prop_assert!(*is_final || now + expires_in_ms >= held.end, "a shorter lease");
                held.end = now + expires_in_ms;
                held.delay_wanted *= u64::from(!is_final);
                held.delay = held.delay_wanted;
            }
            (Command::KeepAlive { holds, ttl_ms, .. }, Outcome::KeptAlive { lost, .. }) => {
                let kept = holds.iter().enumerate().filter(|(place, _)| !lost.contains(place));
                for (_, hold) in kept {
                    let Some(held) = self.reported.get_mut(hold).filter(|held| now < held.end) else {
                        return Err(TestCaseError::fail("a lock was kept alive that was not held"));
                    };
                    held.end = held.end.max(now + ttl_ms);
                    held.delay = held.delay_wanted;
                }
            }
            (Command::Unlock { owner, hold, .. }, Outcome::Unlocked) => self.judge_unlock(name, owner, *hold, now)?,
            (
                Command::ForceRelease {
                    fencing_token,
                    skips_delay,
                    ..
                },
                Outcome::Unlocked,
            ) => {
                self.judge_force(name, *fencing_token, *skips_delay, now)?;
            }
            _ => {}
        }
        Ok(())
    }

    /// The token must either be the one of a hold of this acquisition, or a new one: greater than all earlier tokens.
    /// Then all holders must allow one more.
    fn judge_lock(
        &mut self,
        wanted: &Acquire,
        (token, slot): (FencingToken, u32),
        end: u64,
    ) -> Result<(), TestCaseError> {
        let key = (wanted.resource.clone(), token);
        if let Some(held) = self.reported.get_mut(&key) {
            prop_assert_eq!((&held.owner, held.slot), (&wanted.owner, slot), "one token, two owners");
            held.end = end;
            return Ok(());
        }
        prop_assert!(token > self.greatest_token, "a new grant with an old token");
        self.greatest_token = token;
        let others = self.reported.iter().filter(|((name, _), _)| *name == wanted.resource);
        let others: Vec<_> = others.map(|(_, held)| held).collect();
        let permits = others
            .iter()
            .map(|held| held.permits)
            .chain([wanted.permits])
            .min()
            .unwrap();
        prop_assert!(others.len() < permits.0 as usize, "more holders than {:?}", permits);
        prop_assert!(others.iter().all(|held| held.slot != slot), "one slot, two holders");
        prop_assert!(slot < permits.0, "slot {} with {:?}", slot, permits);
        let held = Reported {
            slot,
            owner: wanted.owner.clone(),
            acquisition: wanted.acquisition,
            permits: wanted.permits,
            end,
            delay: 0,
            delay_wanted: wanted.lock_delay_ms.into(),
        };
        self.reported.insert(key, held);
        Ok(())
    }

    /// A lost hold ends only if the owner has no other.
    fn judge_unlock(&mut self, name: &Resource, owner: &Owner, hold: HoldId, now: u64) -> Result<(), TestCaseError> {
        let is_named = |token, held: &Reported| held.owner == *owner && hold.names(token, held.acquisition);
        self.judge_release(name, |token, held| now < held.end && is_named(token, held))
            .or_else(|_| self.judge_release(name, is_named))
    }

    /// The lock stays closed for the delay of its owner, unless the operator skips it.
    fn judge_force(
        &mut self,
        name: &Resource,
        token: FencingToken,
        skips_delay: bool,
        now: u64,
    ) -> Result<(), TestCaseError> {
        match self.reported.get_mut(&(name.clone(), token)) {
            Some(held) if !skips_delay && held.delay > 0 => {
                held.end = held.end.min(now);
                Ok(())
            }
            _ => self.judge_release(name, |of, _| of == token),
        }
    }

    /// If several holds are meant, the one with the lowest slot ends.
    fn judge_release(
        &mut self,
        name: &Resource,
        is_meant: impl Fn(FencingToken, &Reported) -> bool,
    ) -> Result<(), TestCaseError> {
        let holds = self
            .reported
            .iter()
            .filter(|((of, token), held)| of == name && is_meant(*token, held));
        let Some((key, _)) = holds.min_by_key(|(_, held)| held.slot) else {
            return Err(TestCaseError::fail("a lock was unlocked that was not held"));
        };
        let key = key.clone();
        self.reported.remove(&key);
        Ok(())
    }
}

#[test]
fn the_referee_objects_to_each_broken_promise() {
    let owner = |name: &str| Owner::new(name.as_bytes()).unwrap();
    let resource = || Resource::new("a").unwrap();
    let lock = |who: &str| Command::Lock(Acquire::new(resource(), owner(who), 10, AcquisitionId(1)));
    let locked = |token| Outcome::Locked {
        fencing_token: FencingToken(token),
        expires_in_ms: 10,
        slot: 0,
    };
    let extend = Command::Extend {
        resource: resource(),
        owner: owner("x"),
        ttl_ms: 10,
        hold: HoldId::Any,
        is_final: false,
    };
    let extended = Outcome::Extended {
        fencing_token: FencingToken(5),
        expires_in_ms: 10,
        waiters: 0,
    };
    let unlock = Command::Unlock {
        resource: resource(),
        owner: owner("y"),
        hold: HoldId::Any,
    };

    let after_a_grant = |now, command: &Command, outcome: &Outcome| {
        let mut referee = Referee::default();
        referee.judge((0, 0), &lock("x"), &locked(5)).unwrap();
        referee.judge((now, now), command, outcome)
    };
    assert!(after_a_grant(10, &lock("y"), &locked(6)).is_ok());
    assert!(after_a_grant(9, &lock("y"), &locked(6)).is_err(), "granted early");
    assert!(after_a_grant(10, &lock("y"), &locked(4)).is_err(), "token went back");
    assert!(after_a_grant(10, &lock("x"), &locked(5)).is_err(), "token given again");
    assert!(after_a_grant(5, &lock("y"), &locked(5)).is_err(), "token of two owners");
    assert!(after_a_grant(5, &extend, &extended).is_ok());
    assert!(after_a_grant(10, &extend, &extended).is_err(), "revived");
    assert!(
        after_a_grant(5, &unlock, &Outcome::Unlocked).is_err(),
        "unlocked by another"
    );
}
