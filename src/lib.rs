//! kapu is a distributed lock service. This crate has its client, and nodes to embed.
//!
//! # Take a lock
//!
//! ```no_run
//! use std::time::Duration;
//! use kapu::{Client, ClientError};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), ClientError> {
//! let client = Client::from_env().await?;
//! let lock = client.lock("nightly-report").ttl(Duration::from_secs(30)).wait(Duration::from_secs(10));
//! match lock.with_lock(async |token| write_report(token.0).await).await {
//!     Err(ClientError::Busy { .. }) => println!("another program holds the lock"),
//!     result => result?,
//! }
//! # Ok(())
//! # }
//! # async fn write_report(fencing_token: u64) {}
//! ```
//!
//! The client renews the lease while the closure runs, and cancels the closure if the lock is lost. Send the fencing
//! token with each write to the protected resource: it rejects a token that is lower than one that it has seen.
//!
//! [`LockBuilder::acquire`] returns a [`LockGuard`] instead. A program can keep it for as long as it needs the lock,
//! and decides itself what to do when the lock is lost.
//!
//! `kapu dev` starts a cluster to try this with. It prints the variable `KAPU_ENDPOINTS`, which [`Client::from_env`]
//! reads.
//!
//! # Features
//!
//! | feature | contains |
//! |---|---|
//! | `client` | the client above |
//! | `node` | the module `node`: replicates your own state machine, in your process |
//! | `api` | the port for clients: gRPC, REST, and the protocols of etcd and Kahuna |
//! | `discovery` | finds the nodes of a cluster by DNS, multicast or a registry |
//! | `cli` | the command `kapu` |
//!
//! All of them are on by default; `dns-srv`, `sqlite`, `opentelemetry` and `otlp` are not.
//! A program that only takes locks needs less:
//!
//! ```toml
//! # The folder of your clone. Or use `git = "..."` with the address at which you found this repository.
//! kapu = { path = "../kapu", default-features = false, features = ["client"] }
//! ```

// The modules are declared in reading order. A module imports only modules of lower layers. Hidden modules are public
// for the tests and the simulator only, and may change at any time.

#[doc(hidden)]
pub mod clock;
mod date;
#[doc(hidden)]
pub mod env;
#[doc(hidden)]
pub mod types;

#[doc(hidden)]
pub mod config;
#[doc(hidden)]
pub mod error;
#[doc(hidden)]
pub mod hlc;
#[doc(hidden)]
pub mod limits;
#[doc(hidden)]
pub mod machine;
#[cfg(feature = "node")]
mod warning;

#[cfg(feature = "node")]
pub mod audit;
#[doc(hidden)]
pub mod lock;
#[doc(hidden)]
pub mod map;
#[cfg(feature = "node")]
#[doc(hidden)]
pub mod metrics;
#[doc(hidden)]
pub mod raft;
pub mod security;
#[doc(hidden)]
pub mod trace;

#[doc(hidden)]
pub mod admin;
#[cfg(feature = "discovery")]
pub mod discovery;
#[cfg(feature = "node")]
#[doc(hidden)]
pub mod events;
#[cfg(feature = "node")]
#[doc(hidden)]
pub mod server;
#[doc(hidden)]
pub mod status;
#[cfg(feature = "node")]
#[doc(hidden)]
pub mod storage;
#[doc(hidden)]
pub mod wire;

#[doc(hidden)]
pub mod client;
#[cfg(feature = "node")]
#[doc(hidden)]
pub mod network;

#[cfg(feature = "node")]
pub mod node;
#[cfg(feature = "node")]
#[doc(hidden)]
pub mod partition;

#[cfg(feature = "api")]
#[doc(hidden)]
pub mod api;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod cli;
#[cfg(feature = "node")]
#[doc(hidden)]
pub mod service;

pub use client::{
    BadPosition, Client, ClientError, List, LockAllBuilder, LockBuilder, LockGuard, LockGuards, Observer, Position,
    ReentrantGuard, ReentrantLock, Waiting, Watch, WatchTarget,
};
pub use lock::{Event, EventKind, Holder, Listed};
pub use types::{FencingToken, Full, Info, InvalidInput, Owner, Resource};

/// The tests compile the examples in this page.
#[cfg(doctest)]
#[doc = include_str!("../CLIENTS.md")]
pub struct ClientsPage;

/// And the example in this one.
#[cfg(doctest)]
#[doc = include_str!("../COMPATIBILITY.md")]
pub struct CompatibilityPage;

/// And in this one.
#[cfg(doctest)]
#[doc = include_str!("../SECURITY.md")]
pub struct SecurityPage;
