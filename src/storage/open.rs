//! Opening a data directory: its files are compared with the identity of the node and with each other.
//!
//! 1. `log.redb` must match the identity of the node. Otherwise the error contains both values.
//! 2. The engine finds its blobs (`blobs/ring/start.rs`), and `checks` compares them with `log.redb`.
//! 3. `state.redb` must belong to the same directory.
//! 4. `redb/scan.rs` builds the indexes, and the rows must fit them.
//! 5. The start is counted: it gets a new incarnation. The engine repairs its free space.
//!
//! Step 5 is last. If a refused start were counted, the correct file would lack that start when the operator puts it
//! back. The commits before step 5 need only one sync each, because the next start would repeat them.

mod checks;
mod options;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rand::RngExt as _;
use redb::WriteTransaction;

use super::blobs::{Blobs, WAL_FILE};
use super::file::created_us;
use super::log::{CollectBounds, Logs};
use super::receipt::{RECEIPT_FILE, Receipt};
use super::redb::database::NamedDatabase;
use super::redb::last_run::LastRun;
use super::redb::log_file::LogFile;
use super::redb::meta::Meta;
use super::redb::state::RedbState;
use super::redb::{LOG_FILE, STATE_FILE, state_file};
use super::{FailureHandler, Founded, LastCommit, LogStore, Origin, PeerLife, Remember, StateStore, StorageError};
use crate::clock::BoxFuture;
use crate::config::LogEngine;
use crate::env::Env;
use crate::limits;
use crate::raft::Membership;
use crate::types::{ClusterId, Incarnation, NodeId, PartitionId, PastLife, StorageId};
pub(crate) use checks::fit_log;
use checks::{DeferredLoss, check_blobs, check_copy, check_marks, check_may_start, check_no_engine, check_receipt};
pub use options::{Options, Purpose};

/// The identity of a node, which its data directory must match.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster's name.
    pub cluster: String,
    /// This node.
    pub node_id: NodeId,
    /// The number of partitions of the cluster. The storage has one more, for the system partition.
    pub partitions: u32,
    /// The founders of the cluster, used until the directory belongs to a cluster. Empty for a node that is to be
    /// added.
    pub membership: Membership,
}

impl Identity {
    /// The number of partitions with logs and rows, including the system partition.
    #[must_use]
    pub const fn logs(&self) -> u32 {
        PartitionId::system(self.partitions).0 + 1
    }
}

/// The node and the cluster that a data directory belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Home {
    /// The cluster.
    pub cluster_id: ClusterId,
    /// The cluster's name.
    pub cluster: String,
    /// The node.
    pub node_id: NodeId,
    /// The number of partitions of the cluster.
    pub partitions: u32,
}

/// An open data directory, or a custom storage in its place ([`crate::node::NodeBuilder::storage`]).
///
/// - `storage_id` never changes after the first start. `incarnation` is greater at each start, and is durable before
///   this value exists. `earlier` has the last incarnations. If a store loses any of these, it must be used for a new
///   node with a new id.
/// - `origin` is [`Origin::New`] at first. As long as that is so, `initial_membership` is [`Identity::membership`];
///   after that it never changes.
/// - The facts that were passed to `remember` are in `origin`, `peers` and `doubts` at the next start. After a
///   [`super::Fact::Refused`], the storage cannot be opened again. [`super::Fact::Removed`] may be dropped.
///
/// [`super::conformance::facts`] tests all of this.
pub struct Opened {
    /// The logs.
    pub log: Arc<dyn LogStore>,
    /// The rows of the state machines.
    pub state: Arc<dyn StateStore>,
    /// The number of the last durable group commit. It continues after a restart.
    pub last_commit: Arc<LastCommit>,
    /// The id of the directory.
    pub storage_id: StorageId,
    /// The incarnation that starts now.
    pub incarnation: Incarnation,
    /// The earlier incarnations, in order, as far as they are known.
    pub earlier: Vec<PastLife>,
    /// The latest incarnation of each peer that has contacted this node.
    pub peers: BTreeMap<NodeId, PeerLife>,
    /// The members that refused this disk at the end of the last run.
    pub doubts: BTreeSet<NodeId>,
    /// The state of the node in its cluster.
    pub origin: Origin,
    /// Stores more facts.
    pub remember: Remember,
    /// The founders of the cluster, independent of the current settings.
    pub initial_membership: Membership,
    /// Completes when all handles of `log` and `state`, including snapshots, are dropped, all their writes are done,
    /// and all files are closed.
    pub closed: BoxFuture<'static, ()>,
}

impl Opened {
    /// Returns when all files are closed. Other handles of the stores delay that.
    pub async fn close(self) {
        drop((self.log, self.state, self.remember));
        self.closed.await;
    }
}

/// The files that `SQLite` creates beside its data files. They may come and go while a node runs.
pub const TEMPORARY_FILES: [&str; 2] = ["blobs.sqlite-journal", "blobs.sqlite-shm"];

/// The names of the data files. This includes those of all log engines; a directory has those of only one.
pub fn file_names() -> impl Iterator<Item = &'static str> {
    [LOG_FILE, STATE_FILE].into_iter().chain(engine_files())
}

/// The names of the files of all log engines.
fn engine_files() -> impl Iterator<Item = &'static str> {
    let main_files = LogEngine::ALL.map(LogEngine::file);
    main_files.into_iter().chain([WAL_FILE, RECEIPT_FILE])
}

/// Opens the data directory of `env`, or creates it, and starts the tasks that write.
///
/// `on_failure` is called once, with the first error after this returns. After that, no write completes.
///
/// # Errors
/// [`StorageError`] with the file, the reason, and what to do.
pub fn open(env: &Env, identity: &Identity, on_failure: FailureHandler) -> Result<Opened, StorageError> {
    open_with(env, identity, on_failure, Options::default())
}

/// Creates the data directory of `env` if it does not exist. Returns its id, which never changes, and the node that it
/// belongs to; `None` if the node is not a member of a cluster yet.
///
/// # Errors
/// As [`open`].
pub fn prepare(env: &Env) -> Result<(StorageId, Option<Home>), StorageError> {
    change_meta(env, |meta| Ok((begin(env, meta)?, meta.home()?)))
}

/// The node that the data directory of `env` belongs to, if any. A missing or empty directory stays unchanged.
/// Otherwise this calls [`prepare`], which needs write access.
///
/// # Errors
/// As [`open`].
pub fn home(env: &Env) -> Result<Option<Home>, StorageError> {
    match has_no_files(env) {
        true => Ok(None),
        false => Ok(prepare(env)?.1),
    }
}

/// Whether the data directory certainly has no data files. Each transaction would create one.
pub(super) fn has_no_files(env: &Env) -> bool {
    let is_missing = |path: PathBuf| matches!(path.try_exists(), Ok(false));
    let directory = env.disk.directory();
    directory.is_some_and(|directory| file_names().all(|name| is_missing(directory.join(name))))
}

/// Sets the log engine of a new data directory, before its first start.
///
/// # Errors
/// As [`open`], and [`StorageError::Mismatch`] if the directory has another engine.
pub fn choose_log_engine(env: &Env, engine: LogEngine) -> Result<(), StorageError> {
    change_meta(env, |meta| meta.log_engine(Some(engine)).map(drop))
}

/// Assigns the data directory of `env` to a node that a running cluster has admitted. Idempotent.
///
/// # Errors
/// As [`open`], and [`StorageError::Mismatch`] if the directory belongs to another node.
pub fn admit(env: &Env, home: &Home) -> Result<(), StorageError> {
    let identity = Identity {
        cluster: home.cluster.clone(),
        node_id: home.node_id,
        partitions: home.partitions,
        membership: Membership::default(),
    };
    change_meta(env, |meta| {
        begin(env, meta)?;
        if meta.home()?.is_some() {
            return meta.check(&identity);
        }
        meta.bind(&identity)?;
        meta.set_initial_membership(&identity.membership)?;
        meta.set_origin(&Origin::Member(Founded::before(home.cluster_id)))
    })?;
    // The node may have tried to found a cluster with this directory before, with another id.
    change_file(env, STATE_FILE, |meta| {
        if meta.is_new()? {
            return Ok(());
        }
        meta.bind(&identity)
    })
}

/// Changes the metadata in the log's file, while no node runs on it.
pub(super) fn change_meta<T>(
    env: &Env,
    change: impl FnOnce(&mut Meta<'_>) -> Result<T, StorageError>,
) -> Result<T, StorageError> {
    change_file(env, LOG_FILE, change)
}

fn change_file<T>(
    env: &Env,
    file: &'static str,
    change: impl FnOnce(&mut Meta<'_>) -> Result<T, StorageError>,
) -> Result<T, StorageError> {
    in_transaction(env, file, |database, transaction| {
        change(&mut Meta::open(database, transaction)?)
    })
}

/// Opens `file` for one transaction, while no node runs on it.
pub(super) fn in_transaction<T>(
    env: &Env,
    file: &'static str,
    change: impl FnOnce(&NamedDatabase, &WriteTransaction) -> Result<T, StorageError>,
) -> Result<T, StorageError> {
    let database = NamedDatabase::open(&*env.disk, file, limits::LOG_CACHE_BYTES_MAX)?;
    let transaction = database.begin_write()?;
    let changed = change(&database, &transaction)?;
    database.commit(transaction)?;
    database.close()?;
    Ok(changed)
}

/// Initialises the log's file if it is new. Returns the id of the directory.
fn begin(env: &Env, meta: &mut Meta<'_>) -> Result<StorageId, StorageError> {
    if meta.is_new()? {
        check_no_engine(env, meta)?;
        meta.begin(StorageId(env.rng("storage id").random()))?;
    }
    meta.check_format()
}

/// Opens a data directory with other options.
///
/// # Errors
/// As [`open`].
pub fn open_with(
    env: &Env,
    identity: &Identity,
    on_failure: FailureHandler,
    options: Options,
) -> Result<Opened, StorageError> {
    let log = NamedDatabase::open(&*env.disk, LOG_FILE, options.log_cache_bytes)?;
    begin_new(env, &log)?;
    let mut loss = DeferredLoss::default();
    let (stored, blobs) = open_log(env, &log, identity, &options, &mut loss)?;
    let state = NamedDatabase::open(&*env.disk, STATE_FILE, options.state_cache_bytes)?;
    open_state(&log, &state, identity, &stored)?;
    if !stored.has_state {
        remember_state(&log)?;
    }
    let writes_receipts = stored.engine.needs_receipt() && !options.purpose.is_inspection();
    let receipt = writes_receipts.then(|| Receipt::open(&*env.disk, stored.storage_id));
    let (log, scanned) = LogFile::load(log, blobs, receipt.transpose()?, identity.logs())?;
    if options.checks_marks {
        check_marks(&log, &state, &mut loss)?;
    }
    loss.check(options.purpose)?;
    let (incarnation, earlier) = match options.purpose.is_inspection() {
        true => Default::default(),
        false => count_start(env, &log, stored.blobs_created, options.purpose)?,
    };
    let on_failure = once(on_failure);
    let bounds = CollectBounds {
        blobs_max: options.log_blobs_max,
        bytes_max: options.log_blob_bytes_max,
    };
    let (log, log_closed) = Logs::start(env, stored.engine, (log, scanned), bounds, Arc::clone(&on_failure));
    let (state, state_closed) = RedbState::start(env, state, options.leftover_rows_max, on_failure)?;
    Ok(Opened {
        last_commit: log.last_commit(),
        remember: log.remember(),
        log: Arc::new(log),
        state: Arc::new(state),
        storage_id: stored.storage_id,
        incarnation,
        earlier,
        peers: stored.peers,
        doubts: stored.doubts,
        origin: stored.origin,
        initial_membership: stored.initial_membership,
        closed: Box::pin(async move {
            // An error says that the task was dropped, and with it the file.
            let _ = log_closed.await;
            let _ = state_closed.await;
        }),
    })
}

/// Initialises the log's file if it is new, in a commit of its own: the id of the directory must be durable before
/// another file contains it.
fn begin_new(env: &Env, log: &NamedDatabase) -> Result<(), StorageError> {
    let transaction = log.begin_write()?;
    {
        let mut meta = Meta::open(log, &transaction)?;
        if !meta.is_new()? {
            return Ok(());
        }
        begin(env, &mut meta)?;
    }
    log.commit_with_one_sync(transaction)
}

/// The metadata in the log's file before this start.
struct Stored {
    storage_id: StorageId,
    peers: BTreeMap<NodeId, PeerLife>,
    doubts: BTreeSet<NodeId>,
    origin: Origin,
    initial_membership: Membership,
    has_state: bool,
    engine: LogEngine,
    /// When the file of the blobs was created, if the file system knows it.
    blobs_created: Option<u64>,
}

fn open_log(
    env: &Env,
    log: &NamedDatabase,
    identity: &Identity,
    options: &Options,
    loss: &mut DeferredLoss,
) -> Result<(Stored, Box<dyn Blobs>), StorageError> {
    let transaction = log.begin_write()?;
    LogFile::create_tables(log, &transaction)?;
    let opened = {
        let mut meta = Meta::open(log, &transaction)?;
        let storage_id = meta.check_format()?;
        check_may_start(&meta, options.purpose)?;
        if meta.origin()? == Origin::New {
            // The node has made no promises yet, so the current settings apply.
            meta.bind(identity)?;
            meta.set_initial_membership(&identity.membership)?;
        }
        meta.check(identity)?;
        let engine = meta.log_engine(options.log_engine)?;
        let starts = meta.starts()?;
        loss.defer(engine.check_files(&*env.disk))?;
        let blobs = LogFile::open_blobs(&*env.disk, log, &transaction, (storage_id, starts == 0), engine)?;
        let last_run = LastRun::open(log, &transaction)?;
        check_blobs(&*blobs, &meta, &last_run, loss)?;
        let file = env.disk.directory().map(|directory| directory.join(engine.file()));
        let blobs_created = file.and_then(|file| created_us(&file));
        if last_run.is_copy(blobs_created)? {
            check_copy(env, options.purpose)?;
        }
        if last_run.crashed_with_receipt(starts)? {
            let receipt = Receipt::open(&*env.disk, storage_id)?;
            loss.defer(check_receipt(&*blobs, &receipt))?;
        }
        let stored = Stored {
            storage_id,
            origin: meta.origin()?,
            engine,
            blobs_created,
            initial_membership: meta.initial_membership()?,
            peers: meta.peers()?,
            doubts: match options.purpose.deletes_refusal() {
                true => BTreeSet::new(),
                false => meta.doubts()?,
            },
            has_state: meta.has_state()?,
        };
        (stored, blobs)
    };
    log.commit_with_one_sync(transaction)?;
    Ok(opened)
}

/// Stores a new incarnation in `log.redb`, and its number of starts as the epoch of the blobs. Deletes a refusal if
/// `purpose` says so. Returns the new incarnation, and the earlier ones.
fn count_start(
    env: &Env,
    log: &LogFile,
    blobs_created: Option<u64>,
    purpose: Purpose,
) -> Result<(Incarnation, Vec<PastLife>), StorageError> {
    let (database, last_blob) = (log.database(), log.blobs().seqs().end - 1);
    let transaction = database.begin_write()?;
    LastRun::open(database, &transaction)?.start(blobs_created, last_blob)?;
    let (incarnation, earlier) = {
        let mut meta = Meta::open(database, &transaction)?;
        if purpose.deletes_refusal() {
            meta.set_refusal(None)?;
            meta.set_doubts(&BTreeSet::new())?;
        }
        (
            meta.count_start(env.rng("incarnation").random(), last_blob)?,
            meta.lives()?,
        )
    };
    let starts = incarnation.starts();
    if earlier.iter().any(|life| life.incarnation.starts() >= starts) {
        return Err(database.corrupt(format!("start {starts} of the node does not follow its earlier starts")));
    }
    if log.writes_receipts() {
        LastRun::open(database, &transaction)?.expect_receipt(starts)?;
    }
    // The blobs first: `check_epoch` accepts blobs that are one start ahead, but not blobs that are behind.
    log.start(starts)?;
    database.commit(transaction)?;
    Ok((incarnation, earlier))
}

/// Checks that the state's file belongs to this log, and initialises it if it is new.
fn open_state(
    log: &NamedDatabase,
    state: &NamedDatabase,
    identity: &Identity,
    stored: &Stored,
) -> Result<(), StorageError> {
    let transaction = state.begin_write()?;
    {
        let mut meta = Meta::open(state, &transaction)?;
        let is_new = meta.is_new()?;
        if is_new && stored.has_state {
            let reason = format!("it was missing or empty, but according to {LOG_FILE} it was written before");
            return Err(state.corrupt(reason));
        }
        if is_new {
            meta.begin(stored.storage_id)?;
        }
        let found = meta.check_format()?;
        if found != stored.storage_id && !stored.has_state {
            let reason = format!("it was missing or empty, but {STATE_FILE} was written before");
            return Err(log.corrupt(reason));
        }
        if found != stored.storage_id {
            return Err(state.mismatch(super::advice::other_storage(found, stored.storage_id)));
        }
        // The log's file decides which node the directory belongs to. An interrupted change may have reached only that
        // one.
        meta.bind(identity)?;
    }
    state_file::create_tables(state, &transaction)?;
    state.commit_with_one_sync(transaction)
}

fn remember_state(log: &NamedDatabase) -> Result<(), StorageError> {
    let transaction = log.begin_write()?;
    Meta::open(log, &transaction)?.set_has_state()?;
    log.commit_with_one_sync(transaction)
}

/// Both stores share one handler, which is called only for the first error.
fn once(on_failure: FailureHandler) -> FailureHandler {
    let failed = AtomicBool::new(false);
    Arc::new(move |error| {
        if !failed.swap(true, Ordering::SeqCst) {
            on_failure(error);
        }
    })
}
