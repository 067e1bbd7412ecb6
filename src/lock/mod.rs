//! The lock table: the state machine that every replica of a partition runs.
//!
//! A lock has a name, holders, and a line of waiters. A hold has an owner, a fencing token and a lease. Commands come
//! from the log, committed and in order. Only three functions change the table: [`Table::apply`] (a command),
//! [`Table::advance`] (leases end, and waiters get the locks) and [`Table::succeed`] (after a recovery). They are pure
//! functions of the log, so replicas that have applied the same entries hold the same locks and return the same
//! [`Outcome`]s. [`Table::refusal`] answers `Busy` without a log entry, and changes nothing.
//!
//! # Guarantees
//!
//! - **At most as many holders as each of them allows.** Each request says how many owners may hold the lock at the
//!   same time: one for an exclusive lock, `n` for a semaphore, and [`Permits::SHARED`](crate::types::Permits::SHARED)
//!   for readers. So readers and a writer exclude each other,
//!   and a lock needs no mode of its own.
//! - **Slots.** A new holder gets the lowest number that no other holder has. In a semaphore with `n` permits, it is 0
//!   to `n - 1`.
//! - **Fencing tokens.** Each new hold gets the next number of the partition's grant counter. The counter is part of
//!   the replicated state and is never computed from the existing locks, so a release, an expiry, a restart or a
//!   restore never repeats or lowers a token. If the holder acquires again with the same acquisition id, it keeps its
//!   token. A resource that rejects tokens below the greatest one it has seen is safe from a holder that was suspended
//!   past the end of its lease (Kleppmann, "How to do distributed locking").
//! - **Leases in log time.** A lease ends at a [`LogTime`](crate::types::LogTime), and each entry carries the current
//!   one. Leases that end at or before the time of an entry are removed before the commands of the entry are applied: a
//!   lease of 10 ms that was granted at 5 covers 5 to 14, and another owner may get the lock at 15. No wall clock is
//!   involved, and a change of leader neither extends nor ends a lease.
//! - **Retries are safe.** If a `Lock` is sent twice with the same owner and acquisition id, the lock is granted
//!   once, with one token. If an `Unlock` is sent twice, the second one finds no lock, or another hold, which it does
//!   not change.
//! - **A delayed request does not affect a later hold.** `Extend` and `Unlock` identify their hold by its token or its
//!   acquisition. If an owner starts a second acquisition while it holds the lock, the outcome is `Busy`, as for other
//!   owners. Requests that identify no hold refer to any hold of the owner; they are for command line users and for
//!   protocols without tokens.
//! - **First come, first served.** A request that waits goes to the end of the line if the lock has no room for it, or
//!   if others wait. The call that makes room also grants the lock to the first waiters, as many as there is room for.
//!   So nobody overtakes the line: readers that stand together enter together, and never pass a writer. A waiter has a
//!   lease like a holder, and repeats its request to keep its place; a client that disappears leaves the line, or loses
//!   the lock, when that lease ends.
//! - **An extend never creates a hold.** After the lease has ended or the lock was released, the client has to acquire
//!   again, and gets a new token.
//! - **Sessions.** A lock may own other locks of its partition. They have its lease, and end with it
//!   (`table/sessions.rs`).
//!
//! # Not included
//!
//! No command takes several locks: the client acquires them one after the other (`client/several.rs`). Raft, clocks,
//! tasks and the wire format do not belong here. Requests are validated before they enter the log (sizes, ttl); the
//! table has an outcome for every command.

pub mod command;
pub mod event;
pub mod outcome;
pub mod restoration;
pub mod succession;
pub mod table;

mod by_session;
mod holds;
mod rows;
mod waiters;

#[cfg(test)]
mod tests;

pub use command::{Acquire, Bookmark, Command, HoldId, ListRange, Query, Request, RequestKind, WatchRequest};
pub use event::{Event, EventKind, ForcedRelease};
pub use holds::Change;
pub use outcome::{Holder, Listed, Outcome, WatchedEvent};
pub use restoration::Restoration;
pub use succession::{SKIP_GROWS_FROM_MS, Succession};
pub use table::{Repetition, Table};
