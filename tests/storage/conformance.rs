//! Runs the conformance suite with all stores.

use std::sync::Arc;

use kapu::clock::BoxFuture;
use kapu::config::LogEngine;
use kapu::env::Disk as _;
use kapu::storage::conformance::{self, PARTITIONS};
use kapu::storage::file::FileDisk;
use kapu::storage::memory::{MemoryLog, MemoryState};
use kapu::storage::{self, Identity, Opened, Options, StorageError};

use crate::support::{entry, env_with_threads, identity, log_write, no_failure, runtime, small_options};

#[test]
fn the_log_in_memory_conforms() {
    let log = Arc::new(MemoryLog::default());
    conformance::log_store(&mut || Arc::clone(&log) as _);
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
fn commit(opened: &Opened, index: u64) {
    let (done, finished) = std::sync::mpsc::channel();
    let write = log_write(0, None, vec![entry(1, index, "x")], move || done.send(()).unwrap());
    opened.log.write(vec![write]);
    finished.recv().unwrap();
}

/// Symptom: after a clean stop, a single node accepted a copy of this file from the same run, and repeated tokens.
#[test]
#[expect(clippy::disallowed_methods, reason = "an operator copies a file")]
fn an_older_copy_of_the_recent_commits_is_refused_after_a_clean_stop() {
    for (engine, name) in [
        (LogEngine::Ring, "log.blobs"),
        (LogEngine::Redb, "blobs.redb"),
        (LogEngine::Sqlite, "blobs.sqlite-wal"),
    ] {
        let mut files = Files::new();
        files.engine = Some(engine);
        let (opened, path) = (files.open(), files.directory.path().join(name));
        assert!(
            storage::file_names().any(|known| known == name),
            "a running node must watch {name}"
        );
        commit(&opened, 1);
        let copy = std::fs::read(&path).unwrap();
        commit(&opened, 2);
        drop(opened);
        runtime().block_on(std::mem::replace(&mut files.closed, Box::pin(async {})));
        std::fs::write(&path, copy).unwrap();
        let env = env_with_threads(FileDisk::new(files.directory.path()));
        let opened = storage::open_with(&env, &identity(PARTITIONS), no_failure(), small_options());
        let error = opened.err().expect(name).to_string();
        assert!(
            error.contains("ends at group commit 1, but log.redb has recorded 2"),
            "{error}"
        );
    }
}

/// Changes the content of a file.
type Damage = fn(&mut Vec<u8>);

/// Symptom: a lost or damaged file was replaced by an empty or shorter one. Acknowledged entries and votes were gone.
#[test]
fn a_lost_file_of_recent_commits_is_refused() {
    let (wal, flip) = ("blobs.sqlite-wal", |bytes: &mut Vec<u8>| {
        let quarter = bytes.len() / 4;
        bytes[quarter] ^= 1;
    });
    let flip_salt = |bytes: &mut Vec<u8>| bytes[16] ^= 1;
    let cases: [(_, _, Damage); 5] = [
        (LogEngine::Ring, "log.blobs", Vec::clear),
        (LogEngine::Redb, "blobs.redb", Vec::clear),
        (LogEngine::Sqlite, wal, Vec::clear),
        (LogEngine::Sqlite, wal, flip),
        (LogEngine::Sqlite, wal, flip_salt),
    ];
    for (engine, name, damage) in cases {
        let mut files = Files::new();
        files.engine = Some(engine);
        let opened = files.open();
        (1..=5).for_each(|index| commit(&opened, index));
        drop(opened);
        runtime().block_on(std::mem::replace(&mut files.closed, Box::pin(async {})));
        let file = FileDisk::new(files.directory.path()).open(name).unwrap();
        let mut bytes = vec![0; file.len().unwrap() as usize];
        file.read(0, &mut bytes).unwrap();
        damage(&mut bytes);
        file.set_len(0).unwrap();
        file.write(0, &bytes).unwrap();
        drop(file);
        let env = env_with_threads(FileDisk::new(files.directory.path()));
        let opened = storage::open_with(&env, &identity(PARTITIONS), no_failure(), small_options());
        // The engine itself must detect the damage: after a crash, the number of commits is not known.
        assert!(
            matches!(&opened, Err(StorageError::Corrupt { reason, .. }) if !reason.contains("has recorded")),
            "{name}: {:?}",
            opened.err()
        );
    }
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
        let (done, finished) = std::sync::mpsc::channel();
        let done = move || done.send(()).unwrap();
        let write = log_write(partition, None, vec![entry(1, index, payload)], done);
        opened.log.write(vec![write]);
        finished.recv().is_ok()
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
    runtime().block_on(std::mem::replace(&mut files.closed, Box::pin(async {})));
    let env = env_with_threads(FileDisk::new(files.directory.path()));
    let options = Options {
        log_engine: Some(LogEngine::Ring),
        ..small_options()
    };
    let Err(error) = storage::open_with(&env, &identity(PARTITIONS), no_failure(), options) else {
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

    /// Opens the directory after it was closed.
    fn open_as(&mut self, identity: &Identity) -> Opened {
        runtime().block_on(&mut self.closed);
        let env = env_with_threads(FileDisk::new(self.directory.path()));
        let options = Options {
            log_engine: self.engine,
            ..small_options()
        };
        let mut opened = storage::open_with(&env, identity, no_failure(), options).unwrap();
        self.closed = std::mem::replace(&mut opened.closed, Box::pin(async {}));
        opened
    }
}
