//! Runs the conformance suite with all stores.

use std::sync::{Arc, Mutex};
use std::thread::{self, ThreadId};

use kapu::clock::BoxFuture;
use kapu::config::LogEngine;
use kapu::env::Disk as _;
use kapu::raft::{Entry, Position};
use kapu::storage::conformance::{self, PARTITIONS};
use kapu::storage::file::FileDisk;
use kapu::storage::memory::{MemoryLog, MemoryState};
use kapu::storage::{
    self, Completion, Fact, Identity, LogStore, LogWrite, Opened, Options, Purpose, Recovered, StorageError,
};
use kapu::types::{Index, PartitionId};

use crate::support::{complete, entry, env_with_threads, identity, log_write, no_failure, runtime, small_options};

#[test]
fn the_log_in_memory_conforms() {
    let log = Arc::new(MemoryLog::default());
    conformance::log_store(&mut || Arc::clone(&log) as _);
}

enum Flaw {
    /// It completes a call with several writes before it has stored the last one.
    CompletesEarly,
    /// It keeps the completion of every second call, and calls it after that of the next call.
    SwapsCompletions(Mutex<Option<Completion>>),
    /// A compaction overtakes each read of another thread than this one, which then gets no entries and no error.
    HidesCompactions(ThreadId),
}

struct FlawedLog {
    log: MemoryLog,
    flaw: Flaw,
}

impl LogStore for FlawedLog {
    fn recover(&self, partition: PartitionId) -> Result<Recovered, StorageError> {
        self.log.recover(partition)
    }

    fn write(&self, mut writes: Vec<LogWrite>, done: Completion) {
        if matches!(self.flaw, Flaw::CompletesEarly) && writes.len() > 1 {
            writes.pop();
        }
        let Flaw::SwapsCompletions(kept) = &self.flaw else {
            return self.log.write(writes, done);
        };
        let mut kept = kept.lock().unwrap();
        if let Some(earlier) = kept.take() {
            self.log.write(writes, done);
            earlier();
        } else {
            self.log.write(writes, Box::new(|| ()));
            *kept = Some(done);
        }
    }

    fn read(&self, partition: PartitionId, first: Index, last: Index, max: usize) -> Result<Vec<Entry>, StorageError> {
        let hides = matches!(self.flaw, Flaw::HidesCompactions(own) if own != thread::current().id());
        if !hides {
            return self.log.read(partition, first, last, max);
        }
        while self.recover(partition)?.log.base.index < first {
            thread::yield_now();
        }
        Ok(Vec::new())
    }

    fn compact(&self, partition: PartitionId, through: Position) {
        self.log.compact(partition, through);
    }
}

fn check_log_with(flaw: Flaw) {
    let log = Arc::new(FlawedLog {
        log: MemoryLog::default(),
        flaw,
    });
    conformance::log_store(&mut || Arc::clone(&log) as _);
}

/// With this store, a node would acknowledge entries that are not durable yet.
#[test]
#[should_panic(expected = "a call has completed before all its writes")]
fn a_log_that_completes_a_call_before_its_last_write_does_not_conform() {
    check_log_with(Flaw::CompletesEarly);
}

#[test]
#[should_panic(expected = "in the order in which they were given")]
fn a_log_that_completes_its_calls_in_another_order_does_not_conform() {
    check_log_with(Flaw::SwapsCompletions(Mutex::default()));
}

#[test]
#[should_panic(expected = "beside a compaction has returned other entries")]
fn a_log_that_hides_a_compaction_during_a_read_does_not_conform() {
    check_log_with(Flaw::HidesCompactions(thread::current().id()));
}

#[test]
fn the_state_in_memory_conforms() {
    let state = Arc::new(MemoryState::default());
    conformance::state_store(&mut || Arc::clone(&state) as _);
}

#[test]
fn the_log_conforms_with_all_engines() {
    for engine in LogEngine::ALL {
        let mut files = Files::new();
        files.engine = Some(engine);
        conformance::log_store(&mut || files.open().log);
    }
}

/// Writes one entry, and waits until it is durable.
fn commit(opened: &Opened, index: u64, payload: &str) {
    let write = log_write(0, None, vec![entry(1, index, payload)]);
    assert!(complete(&*opened.log, write));
}

#[test]
fn a_call_that_needs_two_group_commits_completes_after_the_second() {
    let (mut files, payload) = (Files::new(), "x".repeat(kapu::limits::GROUP_COMMIT_BYTES_MAX / 16));
    let opened = files.open();
    let (done, finished) = std::sync::mpsc::channel();
    let last_commit = Arc::clone(&opened.last_commit);
    let writes = (1..=17).map(|index| log_write(0, None, vec![entry(1, index, &payload)]));
    let done = Box::new(move || done.send(last_commit.get()).unwrap());
    opened.log.write(writes.collect(), done);
    assert_eq!(finished.recv(), Ok(2));
}

/// Symptom: after a clean stop, a single node accepted a copy of this file from the same run, and repeated tokens.
#[test]
#[expect(clippy::disallowed_methods, reason = "an operator copies a file")]
fn an_older_copy_of_the_recent_commits_is_refused_after_a_clean_stop() {
    for (engine, name) in [
        (LogEngine::Ring, "log.blobs"),
        (LogEngine::Redb, "blobs.redb"),
        (LogEngine::Sqlite, WAL),
    ] {
        let mut files = Files::new();
        files.engine = Some(engine);
        let (opened, path) = (files.open(), files.directory.path().join(name));
        assert!(
            storage::file_names().any(|known| known == name),
            "a running node must watch {name}"
        );
        commit(&opened, 1, "x");
        let copy = std::fs::read(&path).unwrap();
        commit(&opened, 2, "x");
        drop(opened);
        files.change(name, |bytes| *bytes = copy);
        let error = files.try_open(Purpose::Run).err().expect(name).to_string();
        assert!(
            error.contains("ends at group commit 1, but log.redb has recorded 2"),
            "{error}"
        );
        drop(files.try_open(Purpose::Recover).unwrap());
        assert_eq!(files.open().last_commit.get(), 1);
    }
}

const WAL: &str = "blobs.sqlite-wal";

/// Changes the content of a file.
type Damage = fn(&mut Vec<u8>);

/// The entry in the last group commit of [`Files::crashed`].
const LAST: &str = "the last entry";

fn five_commits(opened: &Opened) {
    (1..=4).for_each(|index| commit(opened, index, "x"));
    commit(opened, 5, LAST);
}

fn flip_last_entry(bytes: &mut [u8]) {
    flip(bytes, LAST);
}

fn flip_middle(bytes: &mut [u8]) {
    bytes[bytes.len() / 2] ^= 1;
}

fn flip(bytes: &mut [u8], text: &str) {
    let at = bytes.windows(text.len()).rposition(|part| part == text.as_bytes());
    bytes[at.expect("the file has the text")] ^= 1;
}

/// The error of a start on a directory with this damage after a crash.
fn refusal_after(engine: LogEngine, name: &str, damage: Damage) -> StorageError {
    let mut files = Files::crashed(engine);
    files.change(name, damage);
    let [first, second] = [(); 2].map(|()| files.try_open(Purpose::Run).err().expect(name));
    assert_eq!(first, second, "the first attempt must not change the damage");
    first
}

/// Symptom: a lost or damaged file was replaced by an empty or shorter one. Acknowledged entries and votes were gone.
#[test]
fn a_lost_file_of_recent_commits_is_refused() {
    let cases: [(_, _, Damage); 3] = [
        (LogEngine::Ring, "log.blobs", Vec::clear),
        (LogEngine::Redb, "blobs.redb", Vec::clear),
        (LogEngine::Sqlite, WAL, Vec::clear),
    ];
    for (engine, name, damage) in cases {
        let error = refusal_after(engine, name, damage);
        assert!(matches!(error, StorageError::Corrupt { .. }), "{error:?}");
        assert!(
            !error.to_string().contains("has recorded"),
            "this needs no receipt: {error}"
        );
    }
}

/// Symptom: a start recommended `kapu recover`, which then refused the directory.
#[test]
fn a_start_recommends_a_recovery_if_and_only_if_that_works() {
    // The first commit in the file is that of the start. A recovery cannot do without it.
    let cases: [(Damage, &str, bool); 5] = [
        (|bytes| bytes[16] ^= 1, "its header is damaged", false),
        (|bytes| bytes[..32].fill(0), "its header is damaged", false),
        (|bytes| bytes[100] ^= 1, "it is damaged after frame 0", false),
        (|bytes| flip_middle(bytes), "it is damaged after frame", true),
        (|bytes| flip_last_entry(bytes), "it ends at group commit 4", true),
    ];
    for (damage, reason, is_recoverable) in cases {
        for mut files in [Files::crashed(LogEngine::Sqlite), Files::stopped(LogEngine::Sqlite)] {
            files.change(WAL, damage);
            let error = files.try_open(Purpose::Run).err().expect(reason).to_string();
            assert!(error.contains(reason), "{error}");
            assert_eq!(error.contains("run `kapu recover"), is_recoverable, "{error}");
            assert_eq!(files.try_open(Purpose::Recover).is_ok(), is_recoverable, "{error}");
            let starts = files.try_open(Purpose::Run).is_ok();
            assert_eq!(starts, is_recoverable, "the start after the recovery: {error}");
        }
    }
}

/// Symptom: the refused start had deleted the refusal, so the node then started without the flag.
#[test]
fn a_start_that_finds_a_loss_keeps_the_refusal_of_the_peers() {
    let (mut files, mut intact) = (Files::crashed_after(LogEngine::Redb, remember_refusal), Vec::new());
    files.change("blobs.last", |bytes| intact = std::mem::take(bytes));
    let error = files.try_open(Purpose::RunDespiteRefusal).err();
    assert!(matches!(error, Some(StorageError::LostCommits { .. })), "{error:?}");
    files.change("blobs.last", |bytes| *bytes = intact);
    let error = files.try_open(Purpose::Run).err();
    assert!(matches!(error, Some(StorageError::Refused { .. })), "{error:?}");
}

/// Symptom: redb and SQLite took a damaged last commit for an interrupted one, and a single node repeated its token.
#[test]
fn the_receipt_shows_that_the_last_commits_are_lost() {
    let cases: [(_, _, Damage); 3] = [
        (LogEngine::Redb, "blobs.redb", |bytes| flip_last_entry(bytes)),
        (LogEngine::Sqlite, WAL, |bytes| flip_last_entry(bytes)),
        (LogEngine::Sqlite, WAL, |bytes| bytes.truncate(bytes.len() / 2)),
    ];
    for (engine, name, damage) in cases {
        let error = refusal_after(engine, name, damage);
        assert!(matches!(error, StorageError::LostCommits { .. }), "{error:?}");
        assert!(error.to_string().contains("blobs.last has recorded"), "{error}");
    }
}

/// Symptom: the refused start had copied the old file into the database, so the right one did not help any more.
#[test]
fn a_start_that_refuses_an_old_file_of_sqlite_changes_nothing() {
    let (mut files, mut old) = (Files::crashed(LogEngine::Sqlite), Vec::new());
    files.change(WAL, |bytes| old.clone_from(bytes));
    for index in [6, 7] {
        commit(&files.open(), index, "x");
    }
    let mut database = Vec::new();
    files.change("blobs.sqlite", |bytes| database.clone_from(bytes));
    let mut swap = |bytes: &mut Vec<u8>| std::mem::swap(bytes, &mut old);
    files.change(WAL, &mut swap);
    assert!(files.try_open(Purpose::Run).is_err());
    files.change("blobs.sqlite", |bytes| assert!(*bytes == database, "it was changed"));
    files.change(WAL, swap);
    assert_eq!(files.open().last_commit.get(), 7);
}

/// Symptom: after a crash, redb dropped the damaged last commit of `log.redb`. The node had acknowledged that fact, or
/// had told its peers the number of that start.
#[test]
fn a_damaged_last_fact_or_start_is_refused() {
    let mut after_fact = Files::crashed_after(LogEngine::Ring, remember_refusal);
    after_fact.change("log.redb", |bytes| flip_last_entry(bytes));
    let mut after_start = Files::crashed_after(LogEngine::Ring, |_| ());
    after_start.change("log.redb", |bytes| flip(bytes, "is_running"));
    for mut files in [after_fact, after_start] {
        let error = files.try_open(Purpose::Run).err().expect("it is refused");
        assert!(error.to_string().contains("log.redb is corrupt"), "{error}");
    }
}

/// Symptom: with redb's commit in two phases, this bit selected the commit before the fact.
#[test]
fn the_bit_that_selects_the_last_commit_of_redb_loses_no_fact() {
    let mut files = Files::crashed_after(LogEngine::Ring, remember_refusal);
    files.change("log.redb", |bytes| bytes[9] ^= 1);
    let error = files.try_open(Purpose::Run).err();
    assert!(matches!(error, Some(StorageError::Refused { .. })), "{error:?}");
}

/// Stores a fact that contains [`LAST`], and waits until it is durable.
fn remember_refusal(opened: &Opened) {
    let (done, finished) = std::sync::mpsc::channel();
    let done = Box::new(move || done.send(()).unwrap());
    (opened.remember)(Fact::Refused(LAST.to_owned()), done);
    finished.recv().unwrap();
}

#[test]
fn a_recovery_accepts_that_the_last_commit_is_lost() {
    let by_receipt = "ends at group commit 4, but blobs.last has recorded 5";
    for (engine, name, reason) in [
        (LogEngine::Ring, "log.blobs", "blob 5 is damaged"),
        (LogEngine::Redb, "blobs.redb", by_receipt),
        (LogEngine::Sqlite, WAL, by_receipt),
    ] {
        let mut files = Files::crashed(engine);
        files.change(name, |bytes| flip_last_entry(bytes));
        assert!(files.try_open(Purpose::Run).is_err());
        drop(files.try_open(Purpose::Inspect).unwrap());
        let found = files.try_open(Purpose::FindLoss).err();
        assert!(matches!(found, Some(StorageError::LostCommits { .. })), "{found:?}");
        let error = files.try_open(Purpose::RunDespiteRefusal).err().expect(name);
        assert!(error.to_string().contains(reason), "{error}");
        drop(files.try_open(Purpose::Recover).unwrap());
        assert_eq!(files.open().last_commit.get(), 4);
    }
}

#[test]
fn a_clean_stop_does_not_excuse_damage_to_the_last_commit_of_the_ring() {
    let mut files = Files::stopped(LogEngine::Ring);
    files.change("log.blobs", |bytes| flip_last_entry(bytes));
    let error = files.try_open(Purpose::Run).err();
    assert!(matches!(error, Some(StorageError::LostCommits { .. })), "{error:?}");
}

/// The old `log.redb` says that the log ends before the damaged commit.
#[test]
fn an_earlier_clean_stop_does_not_excuse_damage_at_the_end_of_the_ring() {
    let (mut files, mut old) = (Files::stopped(LogEngine::Ring), Vec::new());
    files.change("log.redb", |bytes| old.clone_from(bytes));
    commit(&files.open(), 6, "after the stop");
    files.change("log.redb", |bytes| *bytes = old);
    files.change("log.blobs", |bytes| flip(bytes, "after the stop"));
    let error = files.try_open(Purpose::Run).err();
    assert!(matches!(error, Some(StorageError::LostCommits { .. })), "{error:?}");
}

/// Symptom: after a crash of a version without receipts, a node dropped the end of this file, and repeated tokens.
/// Symptom: `kapu recover` refused this damage, too.
#[test]
fn damage_in_the_middle_of_the_log_of_sqlite_stops_a_start_but_no_recovery() {
    let mut files = Files::crashed(LogEngine::Sqlite);
    files.change(WAL, |bytes| flip_middle(bytes));
    drop(files.try_open(Purpose::Inspect).unwrap());
    let error = files.try_open(Purpose::Run).err().expect("it is refused");
    assert!(matches!(error, StorageError::LostCommits { .. }), "{error:?}");
    assert!(error.to_string().contains("damaged after frame"), "{error}");
    drop(files.try_open(Purpose::Recover).unwrap());
    assert!((1..4).contains(&files.open().last_commit.get()));
}

/// Symptom: without its receipt, a node accepted a damaged log, and repeated a token.
#[test]
fn the_receipt_is_needed_after_a_crash_and_can_be_put_back() {
    let cases: [Damage; 3] = [Vec::clear, |bytes| bytes.truncate(9), |bytes| bytes[0] ^= 1];
    for damage in cases {
        let (mut files, mut intact) = (Files::crashed(LogEngine::Redb), Vec::new());
        files.change("blobs.last", |bytes| intact.clone_from(bytes));
        files.change("blobs.last", damage);
        let error = files.try_open(Purpose::Run).err().expect("it is refused");
        let says = |words| error.to_string().contains(words);
        assert!(says("blobs.last is corrupt") && says("run `kapu recover"), "{error}");
        files.change("blobs.last", |bytes| *bytes = intact);
        assert_eq!(files.open().last_commit.get(), 5);
        // After a clean stop, as in a directory of an earlier version.
        files.change("blobs.last", damage);
        assert_eq!(files.open().last_commit.get(), 5);
    }
}

/// Symptom: the start without the database created a `-wal` file, with which the right database was refused, too.
#[test]
fn a_database_of_sqlite_can_be_put_back_after_a_start_without_it() {
    let (mut files, mut database) = (Files::stopped(LogEngine::Sqlite), Vec::new());
    files.wait_until_closed();
    // As `sqlite3` does, this moves all commits to the main file.
    let other = rusqlite::Connection::open(files.directory.path().join("blobs.sqlite")).unwrap();
    other
        .query_row("PRAGMA wal_checkpoint(TRUNCATE)", (), |_| Ok(()))
        .unwrap();
    drop(other);
    files.change("blobs.sqlite", |bytes| database = std::mem::take(bytes));
    assert!(matches!(
        files.try_open(Purpose::Run),
        Err(StorageError::Corrupt { .. })
    ));
    files.change("blobs.sqlite", |bytes| *bytes = database);
    drop(files.open());
}

/// Symptom: after a first start with an engine that does not work there, the directory was called corrupt.
#[test]
fn a_first_start_that_failed_can_be_repeated_with_another_engine() {
    let directory = tempfile::tempdir().unwrap();
    // SQLite cannot create this file.
    std::fs::create_dir(directory.path().join("blobs.sqlite-shm")).unwrap();
    for (engine, works) in [(Some(LogEngine::Sqlite), false), (None, true)] {
        let env = env_with_threads(FileDisk::new(directory.path()));
        let options = Options {
            log_engine: engine,
            ..small_options()
        };
        let opened = storage::open_with(&env, &identity(PARTITIONS), no_failure(), options);
        assert_eq!(opened.is_ok(), works, "{:?}", opened.err());
    }
}

/// Symptom: an entry was damaged on the disk. After the removal of its group commit, the damaged bytes were valid.
#[test]
fn damage_gets_no_new_checksum() {
    let mut files = Files::new();
    files.engine = Some(LogEngine::Sqlite);
    let failed = Arc::new(std::sync::Mutex::new(None));
    let failure = Arc::clone(&failed);
    let options = Options {
        log_engine: Some(LogEngine::Sqlite),
        ..small_options()
    };
    let env = env_with_threads(FileDisk::new(files.directory.path()));
    let on_failure = Arc::new(move |error| *failure.lock().unwrap() = Some(error));
    let opened = storage::open_with(&env, &identity(PARTITIONS), on_failure, options).unwrap();
    let commit = |partition, index, payload: &str| {
        complete(&*opened.log, log_write(partition, None, vec![entry(1, index, payload)]))
    };
    assert!(commit(0, 1, &"damage".repeat(10_000)));
    let file = FileDisk::new(files.directory.path()).open("blobs.sqlite-wal").unwrap();
    let mut bytes = vec![0; file.len().unwrap() as usize];
    file.read(0, &mut bytes).unwrap();
    let middle = bytes.len() / 2;
    file.write(middle as u64, &[bytes[middle] ^ 1]).unwrap();
    let later = (1..=20).take_while(|index| commit(1, *index, "small")).count();
    assert!(later < 20, "the damaged entry was moved");
    let error = failed.lock().unwrap().take();
    assert!(matches!(error, Some(StorageError::Corrupt { .. })), "{error:?}");
}

#[test]
fn the_engine_of_a_data_directory_cannot_be_changed() {
    let mut files = Files::new();
    files.engine = Some(LogEngine::Redb);
    drop(files.open());
    files.engine = Some(LogEngine::Ring);
    let Err(error) = files.try_open(Purpose::Run) else {
        panic!("the directory was opened with another engine");
    };
    assert!(error.to_string().contains("created with --log-engine redb"), "{error}");
    files.engine = None;
    drop(files.open());
}

#[test]
fn the_state_on_redb_conforms() {
    let mut files = Files::new();
    conformance::state_store(&mut || files.open().state);
}

#[test]
fn facts_on_redb_conform() {
    let mut files = Files::new();
    conformance::facts(&mut |identity| files.open_as(identity));
}

/// One directory that is opened several times, with real threads.
struct Files {
    directory: tempfile::TempDir,
    engine: Option<LogEngine>,
    closed: BoxFuture<'static, ()>,
}

impl Files {
    fn new() -> Self {
        Self {
            directory: tempfile::tempdir().unwrap(),
            engine: None,
            closed: Box::pin(async {}),
        }
    }

    fn open(&mut self) -> Opened {
        self.open_as(&identity(PARTITIONS))
    }

    /// A directory as a crash after five group commits leaves it.
    fn crashed(engine: LogEngine) -> Self {
        Self::crashed_after(engine, five_commits)
    }

    /// A directory after five group commits and a clean stop.
    fn stopped(engine: LogEngine) -> Self {
        let mut files = Self::new();
        files.engine = Some(engine);
        five_commits(&files.open());
        files
    }

    /// A new directory as a crash after `work` leaves it.
    #[expect(clippy::disallowed_methods, reason = "the test undoes the clean stop")]
    fn crashed_after(engine: LogEngine, work: impl FnOnce(&Opened)) -> Self {
        let mut files = Self::new();
        files.engine = Some(engine);
        let opened = files.open();
        work(&opened);
        let read = |name| Some((name, std::fs::read(files.directory.path().join(name)).ok()?));
        let contents: Vec<_> = storage::file_names().filter_map(read).collect();
        drop(opened);
        for (name, content) in contents {
            files.change(name, |bytes| *bytes = content);
        }
        files
    }

    /// Changes a file after the directory was closed. It stays the same file, so it is not taken for a copy.
    #[expect(
        clippy::disallowed_methods,
        reason = "the test damages a file behind the store's back"
    )]
    fn change(&mut self, name: &str, change: impl FnOnce(&mut Vec<u8>)) {
        self.wait_until_closed();
        let path = self.directory.path().join(name);
        let mut bytes = std::fs::read(&path).unwrap();
        change(&mut bytes);
        std::fs::write(&path, bytes).unwrap();
    }

    fn wait_until_closed(&mut self) {
        runtime().block_on(std::mem::replace(&mut self.closed, Box::pin(async {})));
    }

    fn open_as(&mut self, identity: &Identity) -> Opened {
        self.try_open_as(identity, Purpose::Run).unwrap()
    }

    fn try_open(&mut self, purpose: Purpose) -> Result<Opened, StorageError> {
        self.try_open_as(&identity(PARTITIONS), purpose)
    }

    /// Opens the directory after it was closed.
    fn try_open_as(&mut self, identity: &Identity, purpose: Purpose) -> Result<Opened, StorageError> {
        self.wait_until_closed();
        let env = env_with_threads(FileDisk::new(self.directory.path()));
        let options = Options {
            log_engine: self.engine,
            purpose,
            ..small_options()
        };
        let mut opened = storage::open_with(&env, identity, no_failure(), options)?;
        std::mem::swap(&mut self.closed, &mut opened.closed);
        Ok(opened)
    }
}
