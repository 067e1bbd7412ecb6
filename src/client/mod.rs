//! The client library: acquires locks, renews them, and notifies the program when one is lost.
//!
//! ```text
//!  Client::lock("name") ─▶ acquire: tries, waits ──▶ guard: loss, release      renewal: one task for all guards
//!                               │                        │ Extend, Unlock        │ KeepAlive
//!                               ▼ TryLock, Lock          ▼                       ▼
//!                      client: attempts until there is an outcome
//!                         │ which endpoint?    │ again, and when?   │ until when is it certain?
//!                         ▼                    ▼                    ▼
//!                      router (pure)        retry (pure)         lease (pure)
//!                         │ one attempt
//!                         ▼
//!                      Caller: grpc in production, anything in simulation
//! ```
//!
//! `several` takes locks in the order of their names, `reentrant` shares one guard between tasks, and `watch` follows
//! the events of all partitions.
//!
//! Guarantees, and how the client keeps them:
//!
//! - **All attempts of an operation use the same owner.** Commands are idempotent for an owner, so the client can send
//!   a command again if the reply was lost.
//! - **An uncertain result is never reported as a definite one.** Once an attempt of a command may have taken effect,
//!   only the outcome of a later attempt makes the result certain; otherwise the operation ends with
//!   [`ClientError::Unknown`]. No such command is repeated with another owner.
//! - **No lock stays held without a guard.** If an acquisition ends without a guard, or its future is dropped, the
//!   client frees the lock in the background. If the network delivers an attempt even later, that hold ends with its
//!   lease.
//! - **A guard is lost before its lease ends.** The client measures the lease from before the attempt was sent,
//!   subtracts an allowance for clock drift, and uses a clock that includes suspended time. A lost guard stays lost.
//! - **Timeouts are kept.** One attempt gets only a part of the timeout, so a node that hangs does not use up all of
//!   it.
//!
//! Not included on purpose: a cache of lock owners, and any guarantee that work stops when its lock is lost. To protect
//! a resource from a late writer, send the fencing token with each write, and let the resource compare it.

#![warn(missing_debug_implementations)]

mod acquire;
mod caller;
#[expect(clippy::module_inception, reason = "the module has the name of its main type")]
mod client;
mod cluster_choice;
mod connect;
mod endpoint;
mod error;
mod grpc;
mod guard;
mod lease;
mod list;
#[cfg(feature = "node")]
pub mod proxy;
mod reentrant;
mod refresh;
mod renewal;
mod retry;
mod router;
mod several;
mod waiting;
mod watch;

pub use acquire::LockBuilder;
pub use caller::{CallOptions, Caller, OnForcedRelease};
#[cfg(feature = "cli")]
pub(crate) use client::line::Earlier;
pub use client::{Client, ClientEnv};
pub use error::ClientError;
pub use grpc::GrpcCaller;
pub use guard::LockGuard;
pub use list::List;
pub use reentrant::{ReentrantGuard, ReentrantLock};
pub use several::{LockAllBuilder, LockGuards};
pub use waiting::Waiting;
pub use watch::{BadPosition, Observer, Position, Watch, WatchTarget};
