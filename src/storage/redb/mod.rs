//! The two databases that every node has, whatever its log engine.
//!
//! Recent group commits go to the engine of the log (see [`super::blobs`]), by default the ring: a commit of redb takes
//! more than twice as long.
//!
//! redb provides atomic commits on a file that may lose writes before a sync. The modules here decide about the content
//! and the order of commits, and report their completion.

pub mod database;
pub mod last_run;
mod leftovers;
pub mod log_file;
pub mod meta;
pub mod scan;
mod snapshot;
pub mod state;
pub mod state_file;
mod state_writer;
pub mod step;

/// The name of the file with the older entries of the logs, and with the metadata.
pub const LOG_FILE: &str = "log.redb";
/// The name of the file with the rows.
pub const STATE_FILE: &str = "state.redb";
