//! A model of one lock: which answers are possible in a state, and the state after each.
//!
//! It is written from the documentation of kapu's `lock` module, not from its code.

use super::history::{Known, OwnerId};
use crate::history::{Op, Seen};

/// The holder of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Holder {
    /// The owner.
    pub owner: OwnerId,
    /// The token; zero until an answer has shown it.
    pub token: u64,
    /// The earliest end of the lease.
    pub ends_ns: u64,
}

/// The state of a lock at one point of the order.
///
/// - If the token of the holder is known, it is `token_min - 1`; if not, it is at least that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Lock {
    /// The holder, if the lock is held.
    pub holder: Option<Holder>,
    /// The lowest possible token of the next grant.
    pub token_min: u64,
}

impl Lock {
    /// The lock before its first grant.
    pub const FREE: Self = Self {
        holder: None,
        token_min: 1,
    };

    /// The state after this answer; none if the answer is not possible.
    pub fn answer(self, known: &Known<'_>) -> Option<Self> {
        let operation = known.operation;
        let (ttl, lease) = (Some(operation.ttl_ms), operation.lease_ms);
        let own = self.holder.filter(|holder| holder.owner == known.owner);
        match (operation.op, operation.outcome) {
            (Op::TryLock | Op::Lock, Seen::Locked) if self.holder.is_none() => {
                let fits = known.token >= self.token_min && lease == ttl;
                fits.then(|| self.granted(known.owner, known.token, known.ends_ns))
            }
            (Op::TryLock | Op::Lock, Seen::Locked) if lease >= ttl => {
                self.with_token(own?, known, own?.ends_ns.max(known.ends_ns))
            }
            (Op::Finish, Seen::Extended) if lease == ttl => self.with_token(own?, known, known.ends_ns),
            (Op::Extend, Seen::Extended) if lease >= ttl => {
                self.with_token(own?, known, own?.ends_ns.max(known.ends_ns))
            }
            (Op::Get, Seen::Got) => self.with_token(own?, known, own?.ends_ns.max(known.ends_ns)),
            (Op::Unlock, Seen::Unlocked) => own.map(|_| self.freed()),
            (Op::TryLock | Op::Lock, Seen::Busy) if own.is_none() && known.token != 0 => {
                self.with_token(self.holder?, known, self.holder?.ends_ns)
            }
            (Op::TryLock | Op::Lock, Seen::Busy) => (self.holder.is_some() && own.is_none()).then_some(self),
            (Op::Extend | Op::Finish | Op::Unlock, Seen::InvalidOwner) => {
                // A delayed attempt can give the owner a second hold. The token of the first one does not fit it.
                let is_second = |own: Holder| operation.named_token.is_some_and(|token| token != own.token);
                (self.holder.is_some() && own.is_none_or(is_second)).then_some(self)
            }
            (Op::Extend | Op::Finish | Op::Unlock | Op::Get, Seen::LockDoesNotExist) => {
                self.holder.is_none().then_some(self)
            }
            _ => None,
        }
    }

    /// Whether the answer leaves the lock unchanged, or only shows a later end of the lease.
    pub fn is_unchanged_by(self, known: &Known<'_>) -> bool {
        match known.operation.outcome {
            Seen::Unlocked => false,
            Seen::Extended if known.operation.op == Op::Finish => false,
            Seen::Busy if known.token == 0 => true,
            Seen::Locked | Seen::Extended | Seen::Got | Seen::Busy => {
                self.holder.is_some_and(|holder| holder.token == known.token)
            }
            _ => true,
        }
    }

    /// Grants a free lock with a token that no answer has shown yet.
    pub fn granted_unseen(self, owner: OwnerId, ends_ns: u64) -> Self {
        let granted = self.granted(owner, self.token_min, ends_ns);
        let holder = granted.holder.map(|holder| Holder { token: 0, ..holder });
        Self { holder, ..granted }
    }

    /// The lock after a release, or after the end of the lease.
    pub fn freed(self) -> Self {
        Self { holder: None, ..self }
    }

    /// The lowest token that a later answer may show.
    pub fn token_least(self) -> u64 {
        self.token_min - u64::from(self.holder.is_some())
    }

    fn granted(self, owner: OwnerId, token: u64, ends_ns: u64) -> Self {
        assert!(self.holder.is_none(), "only a free lock is granted");
        Self {
            holder: Some(Holder { owner, token, ends_ns }),
            token_min: token + 1,
        }
    }

    /// An answer shows the holder's token: it must be the known one, or it sets the unknown one.
    fn with_token(self, holder: Holder, known: &Known<'_>, ends_ns: u64) -> Option<Self> {
        let token = known.token;
        let fits = holder.token == token || holder.token == 0 && token >= self.token_least();
        let holder = Holder {
            token,
            ends_ns,
            ..holder
        };
        fits.then_some(Self {
            holder: Some(holder),
            token_min: token + 1,
        })
    }
}
