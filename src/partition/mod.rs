//! A partition: one Raft group and its replicated state machine.
//!
//! [`Core`] makes all decisions: it takes events and returns [`Effects`], synchronously and without I/O. The [`actor`]
//! passes all events that wait in its [`mailbox`] to the core, and executes the effects of the whole batch. Each
//! worker thread has one [`event_loop`], which runs the actors of many partitions. A partition does not interpret the
//! commands of its state machine.
//!
//! # The path of a command
//! `Event::Propose` adds the command to a batch. [`Core::begin_flush`] stamps the batch with log time and proposes it
//! as one entry. Raft persists the entry and sends it to the followers. When the entry is committed and durable on this
//! node, [`Core::end_flush`] applies it, and each caller gets the outcome of its command.
//!
//! # Followers that are behind
//! The [`Fetcher`] reads the entries that the leader has only on its disk. A follower that needs compacted log entries
//! receives the saved rows instead: [`snapshots`].
//!
//! # Not included
//! The mapping of requests to partitions (see `node/mailboxes.rs`), and the reaction to storage errors (the node
//! stops).

pub mod actor;
pub mod core;
mod disk_work;
pub mod event;
pub mod event_loop;
mod failure;
mod fetcher;
pub mod log_clock;
pub mod mailbox;
pub mod observer;
pub mod pending;
pub mod room;
pub mod sleepers;
pub mod snapshots;
pub mod watches;

pub use actor::{Actor, Outbound, Shared};
pub use core::{AppliedEntry, Core, Effects, Flush, Members};
pub use disk_work::{DiskWork, WriteTimes, state_store_logger, time_fact_writes, time_state_writes};
pub use event::{AdminCallback, AdminRefusal, Event, Reply};
pub use event_loop::EventLoop;
pub use failure::Failure;
pub use fetcher::Fetcher;
pub use log_clock::Now;
pub use mailbox::Mailbox;
pub use observer::{Applied, Observer};
pub use watches::{WatchRequest, Watched};
