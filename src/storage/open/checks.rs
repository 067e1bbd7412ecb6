//! Compares the files of a data directory with each other.

use super::{Purpose, engine_files};
use crate::env::Env;
use crate::raft::DurableLog;
use crate::storage::blobs::Blobs;
use crate::storage::receipt::{RECEIPT_FILE, Receipt};
use crate::storage::redb::database::NamedDatabase;
use crate::storage::redb::last_run::LastRun;
use crate::storage::redb::log_file::{LogFile, lost_log};
use crate::storage::redb::meta::Meta;
use crate::storage::redb::{LOG_FILE, STATE_FILE, state_file};
use crate::storage::{Loaded, StorageError};
use crate::types::PartitionId;

/// Checks that a new log does not replace one that was lost. Its file is always created before those of the engines.
pub(super) fn check_no_engine(env: &Env, meta: &Meta<'_>) -> Result<(), StorageError> {
    let Some(directory) = env.disk.directory() else {
        return Ok(());
    };
    match engine_files().find(|file| directory.join(file).exists()) {
        Some(file) => Err(lost_log(meta.database, file)),
        None => Ok(()),
    }
}

/// Checks that no unfinished recovery and no refusal by the peers forbids this start.
pub(super) fn check_may_start(meta: &Meta<'_>, purpose: Purpose) -> Result<(), StorageError> {
    if purpose.is_inspection() {
        return Ok(());
    }
    if purpose != Purpose::Recover && meta.recovering()?.is_some() {
        let reason = "has an unfinished recovery; run `kapu recover` on this data directory again. If `kapu restore` \
                      has created it, empty it and repeat that command";
        return Err(meta.database.mismatch(reason.to_owned()));
    }
    match meta.refusal()?.filter(|_| !purpose.deletes_refusal()) {
        Some(reason) => Err(StorageError::Refused {
            file: meta.database.file().to_owned(),
            reason,
        }),
        None => Ok(()),
    }
}

/// Checks that the blobs contain all that `log.redb` has recorded.
///
/// A loss from before the last start is final: a recovery needs everything up to there, with the token skips of earlier
/// recoveries. A later loss is deferred, because `kapu recover` accepts it.
pub(super) fn check_blobs(
    blobs: &dyn Blobs,
    meta: &Meta<'_>,
    last_run: &LastRun<'_>,
    loss: &mut DeferredLoss,
) -> Result<(), StorageError> {
    let starts = meta.starts()?;
    check_epoch(meta.database, blobs, starts).map_err(|error| loss.explain(error))?;
    loss.defer(check_end(blobs, last_run, starts))?;
    let at_last_start = meta.lives()?.last().map_or(0, |life| life.commits);
    check_commits(blobs, LOG_FILE, at_last_start).map_err(|error| loss.explain(error))?;
    loss.defer(check_last_stop(blobs, last_run))
}

/// Checks that the two files of the log are of the same time. An interrupted start may have reached only the blobs.
fn check_epoch(log: &NamedDatabase, blobs: &dyn Blobs, starts: u64) -> Result<(), StorageError> {
    let epoch = blobs.last_epoch();
    if epoch < starts {
        let reason = format!("it is missing, empty, damaged or too old: it lacks the last start that {LOG_FILE} knows");
        return Err(StorageError::corrupt(blobs.file(), reason));
    }
    if epoch > starts + 1 {
        let reason = format!("it is older than {}", blobs.file());
        return Err(log.corrupt(reason));
    }
    Ok(())
}

/// Checks that the blobs reach the last group commit that `file` has recorded.
fn check_commits(blobs: &dyn Blobs, file: &str, recorded: u64) -> Result<(), StorageError> {
    let last = blobs.seqs().end - 1;
    if last < recorded {
        let reason = format!(
            "it ends at group commit {last}, but {file} has recorded {recorded}, so it is damaged or an older copy"
        );
        return Err(StorageError::corrupt(blobs.file(), reason));
    }
    Ok(())
}

/// Checks that the blobs reach the last clean stop.
fn check_last_stop(blobs: &dyn Blobs, last_run: &LastRun<'_>) -> Result<(), StorageError> {
    check_commits(blobs, LOG_FILE, last_run.last_blob()?).map_err(StorageError::of_last_commits)
}

/// Fails if the space after the last blob is damaged, unless the last run has stopped cleanly at that blob. The clean
/// stop counts only if both files know the same last start. Otherwise `log.redb` may be an older copy.
fn check_end(blobs: &dyn Blobs, last_run: &LastRun<'_>, starts: u64) -> Result<(), StorageError> {
    match blobs.last_epoch() == starts && last_run.stopped_at(blobs.seqs().end - 1)? {
        true => Ok(()),
        false => blobs.check_end().map_err(StorageError::of_last_commits),
    }
}

/// Checks that the engine has not dropped a commit that was durable.
pub(super) fn check_receipt(blobs: &dyn Blobs, receipt: &Receipt) -> Result<(), StorageError> {
    let checked = receipt.read().and_then(|last| check_commits(blobs, RECEIPT_FILE, last));
    checked.map_err(StorageError::of_last_commits)
}

/// Holds back a [`StorageError::LostCommits`] until all other checks have passed. That error recommends
/// `kapu recover`, which would refuse a directory with other damage.
#[derive(Default)]
pub(super) struct DeferredLoss(Option<StorageError>);

impl DeferredLoss {
    /// Keeps a loss for later, and returns all other errors.
    pub(super) fn defer(&mut self, checked: Result<(), StorageError>) -> Result<(), StorageError> {
        match checked {
            Err(loss @ StorageError::LostCommits { .. }) => {
                self.0.get_or_insert(loss);
                Ok(())
            }
            checked => checked,
        }
    }

    /// Adds the loss to the error of a later check, because it is the probable cause.
    fn explain(&self, mut error: StorageError) -> StorageError {
        if let StorageError::Corrupt { reason, .. } = &mut error
            && let Some(StorageError::LostCommits { file, reason: cause }) = &self.0
        {
            *reason = format!("{reason}; {file}: {cause}");
        }
        error
    }

    /// Returns the loss, except in a recovery, which expects it and skips the lost tokens.
    pub(super) fn check(self, purpose: Purpose) -> Result<(), StorageError> {
        match purpose {
            Purpose::Inspect | Purpose::Recover => Ok(()),
            Purpose::Run | Purpose::RunOnCopy | Purpose::RunDespiteRefusal | Purpose::FindLoss => {
                self.0.map_or(Ok(()), Err)
            }
        }
    }
}

/// Checks that a copy that may lack the last commits can be used for this purpose.
pub(super) fn check_copy(env: &Env, purpose: Purpose) -> Result<(), StorageError> {
    match purpose {
        Purpose::Run => Err(StorageError::Copied {
            directory: env.disk.location(),
        }),
        Purpose::Inspect | Purpose::FindLoss | Purpose::RunOnCopy | Purpose::Recover => Ok(()),
        Purpose::RunDespiteRefusal => {
            tracing::warn!(
                "this data directory is a copy that may lack the latest locks; it is used because of --ignore-refusal"
            );
            Ok(())
        }
    }
}

/// Checks that the rows of each partition fit its log.
pub(super) fn check_marks(log: &LogFile, state: &NamedDatabase, loss: &mut DeferredLoss) -> Result<(), StorageError> {
    for (partition, index) in (0..).map(PartitionId).zip(log.indexes().iter()) {
        let loaded = state_file::read_mark(state, partition)?;
        let checked = fit_log(partition, (index.recovered().log, log.blobs().file()), &loaded);
        loss.defer(checked.map(drop))?;
    }
    Ok(())
}

/// Checks that rows and log match: the rows must not be ahead of the log, and the log must not start after the rows.
/// There is one exception: the rows of an installed snapshot, if the node crashed before the old log was replaced. The
/// log then starts anew after the snapshot.
pub fn fit_log(
    partition: PartitionId,
    (log, log_file): (DurableLog, &str),
    loaded: &Loaded,
) -> Result<DurableLog, StorageError> {
    if loaded.replaces(&log) {
        return Ok(DurableLog::after_snapshot(loaded.mark.applied));
    }
    let applied = loaded.mark.applied.index;
    let (first, last) = (log.base.index.next(), log.last.index);
    let reason = format!(
        "{STATE_FILE} contains partition {partition} up to entry {applied}, but the log has the entries {first} to {last}"
    );
    match applied {
        _ if applied < log.base.index => Err(StorageError::corrupt(STATE_FILE, reason)),
        _ if applied > last => Err(StorageError::corrupt(log_file, reason).of_last_commits()),
        _ => Ok(log),
    }
}
