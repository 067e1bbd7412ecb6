//! The state of a data directory during the recovery of a cluster that has lost its majority.
//!
//! The new cluster id is written first, and no node can start on the directory until all partitions are prepared. So an
//! interrupted recovery can only be completed, and a node never has partitions of both clusters.

use rand::RngExt as _;

use super::open::{change_meta, has_no_files, in_transaction};
use super::redb::LOG_FILE;
use super::redb::last_run::LastRun;
use super::{Founded, Origin, StorageError, prepare};
use crate::env::Env;
use crate::types::{ClusterId, FencingToken};

/// Stores `--first-token`, so that later starts and recoveries know it even if it never reached the log.
///
/// # Errors
/// As [`super::open()`].
pub fn remember_first_token(env: &Env, token: FencingToken) -> Result<(), StorageError> {
    prepare(env)?;
    with_last_run(env, |last_run| last_run.raise_first_token(token.0))
}

/// The highest token that [`remember_first_token`] has stored. A missing or empty directory stays unchanged.
///
/// # Errors
/// As [`super::open()`].
pub fn stored_first_token(env: &Env) -> Result<Option<FencingToken>, StorageError> {
    if has_no_files(env) {
        return Ok(None);
    }
    with_last_run(env, |last_run| Ok(last_run.first_token()?.map(FencingToken)))
}

fn with_last_run<T>(
    env: &Env,
    work: impl FnOnce(&mut LastRun<'_>) -> Result<T, StorageError>,
) -> Result<T, StorageError> {
    in_transaction(env, LOG_FILE, |database, transaction| {
        work(&mut LastRun::open(database, transaction)?)
    })
}

/// Whether a recovery of the directory has begun and not ended.
///
/// # Errors
/// As [`super::open()`].
pub fn is_recovering(env: &Env) -> Result<bool, StorageError> {
    change_meta(env, |meta| Ok(meta.recovering()?.is_some()))
}

/// Whether at least one peer refused the directory at the end of its last run. A recovery deletes the stored refusals.
///
/// # Errors
/// As [`super::open()`].
pub fn is_refused_by_any_peer(env: &Env) -> Result<bool, StorageError> {
    change_meta(env, |meta| Ok(meta.refusal()?.is_some() || !meta.doubts()?.is_empty()))
}

/// Whether a peer has said that the cluster has removed the node of the directory. Its log may not show that.
///
/// # Errors
/// As [`super::open()`].
pub fn was_removed(env: &Env) -> Result<bool, StorageError> {
    change_meta(env, |meta| meta.was_removed())
}

/// Starts the recovery, or continues an interrupted one. Returns the id of the new cluster.
///
/// # Errors
/// As [`super::open()`].
pub fn begin_recovery(env: &Env) -> Result<ClusterId, StorageError> {
    change_meta(env, |meta| {
        if let Some(cluster) = meta.recovering()? {
            return Ok(cluster);
        }
        // Zero means no cluster.
        let cluster = ClusterId(env.rng("cluster id").random_range(1..=u64::MAX));
        meta.set_recovering(Some(cluster))?;
        Ok(cluster)
    })
}

/// Completes the recovery: the directory belongs to `cluster` from now on.
///
/// # Errors
/// As [`super::open()`].
pub fn end_recovery(env: &Env, cluster: ClusterId) -> Result<(), StorageError> {
    change_meta(env, |meta| {
        meta.set_origin(&Origin::Member(Founded::before(cluster)))?;
        meta.set_removed(false)?;
        meta.set_recovering(None)
    })
}
