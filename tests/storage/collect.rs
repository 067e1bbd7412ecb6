//! Garbage collection of the log.
//!
//! The file stays small, idle partitions do not prevent collection, and live entries are kept.

use std::path::Path;

use kapu::raft::{Entry, HardState};
use kapu::storage::file::FileDisk;
use kapu::storage::{self, LogStore, Opened, Options};
use kapu::types::{Index, PartitionId};
use redb::ReadableTableMetadata as _;

use crate::disk::DiskState;
use crate::support::{
    at, complete, entry, env_with_threads, hard_state, identity, log_reset, log_write, no_failure, runtime,
    small_options,
};

const FIRST_BLOB: redb::TableDefinition<(), (u64, u64, u64)> = redb::TableDefinition::new("first_blob");
const REWRITE: redb::TableDefinition<(u32, u64), &[u8]> = redb::TableDefinition::new("rewrite");

fn open(directory: &Path) -> Opened {
    let env = env_with_threads(FileDisk::new(directory));
    storage::open_with(&env, &identity(2), no_failure(), small_options()).unwrap()
}

/// Closes the store, and returns the number of the last blob.
fn close(opened: Opened) -> u64 {
    let Opened {
        log,
        state,
        closed,
        last_commit,
        ..
    } = opened;
    drop((log, state));
    runtime().block_on(closed);
    last_commit.get()
}

/// Writes one group commit with a single write.
fn commit(log: &dyn LogStore, partition: u32, hard_state: Option<HardState>, entries: Vec<Entry>) {
    assert!(complete(log, log_write(partition, hard_state, entries)));
}

/// Number of blobs up to `last`, and of rows in `rewrite`, in a closed directory.
fn rows(directory: &Path, last: u64) -> (u64, u64) {
    use redb::ReadableDatabase as _;
    let database = redb::Database::open(directory.join("log.redb")).unwrap();
    let transaction = database.begin_read().unwrap();
    let first = transaction.open_table(FIRST_BLOB).unwrap().get(()).unwrap();
    let first = first.map_or(1, |row| row.value().0);
    let rewrite = transaction.open_table(REWRITE).unwrap().len().unwrap();
    (last + 1 - first, rewrite)
}

/// The indexes in `rewrite` that belong to a partition, in a closed file.
fn rows_of(directory: &Path, partition: u32) -> Vec<u64> {
    use redb::ReadableDatabase as _;
    let database = redb::Database::open(directory.join("log.redb")).unwrap();
    let rewrite = database.begin_read().unwrap().open_table(REWRITE).unwrap();
    let rows = rewrite.range((partition, 0)..(partition + 1, 0)).unwrap();
    rows.map(|row| row.unwrap().0.value().1).collect()
}

/// Symptom: after a quiet time, a large group commit waited for 68 syncs, and the node lost its leaderships.
/// Cause: the log was full of small ones, and each step removed only 256 of them.
#[test]
fn a_large_group_commit_soon_has_room_behind_many_small_ones() {
    let disk = DiskState::default();
    let options = Options {
        log_blobs_max: 16 * 1024,
        log_blob_bytes_max: 64 << 20,
        ..small_options()
    };
    let env = env_with_threads(disk.boot(None));
    let opened = storage::open_with(&env, &identity(2), no_failure(), options).unwrap();
    let quiet = 18_000;
    for index in 1..=quiet {
        commit(&*opened.log, 0, None, vec![entry(1, index, "small")]);
        opened.log.compact(PartitionId(0), at(1, index));
    }
    for index in quiet + 1..quiet + 4 {
        let before = disk.operations().1.len();
        commit(&*opened.log, 0, None, vec![entry(1, index, &"x".repeat(1 << 20))]);
        let syncs = disk.operations().1.len() - before;
        assert!(syncs <= 8, "one group commit needed {syncs} syncs");
    }
}

/// Symptom: a leader stood still for seconds and lost its connections, while a follower caught up from far behind.
/// Cause: each read loaded all moved entries, and then returned the first ones.
#[test]
fn a_read_of_moved_entries_stops_at_its_limit() {
    let disk = DiskState::default();
    let env = env_with_threads(disk.boot(None));
    let opened = storage::open_with(&env, &identity(2), no_failure(), small_options()).unwrap();
    for index in 1..=400 {
        commit(&*opened.log, 0, None, vec![entry(1, index, &"x".repeat(30_000))]);
    }
    let before = disk.bytes_read();
    let entries = opened.log.read(PartitionId(0), Index(1), Index(400), 100_000).unwrap();
    assert_eq!(Vec::from_iter(entries.iter().map(|entry| entry.index.0)), [1, 2, 3]);
    let read = disk.bytes_read() - before;
    assert!(read < 2 << 20, "{read} bytes were read for 100,000");
}

#[test]
fn an_idle_partition_pins_nothing_and_loses_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let opened = open(directory.path());
    commit(
        &*opened.log,
        0,
        Some(hard_state(3, 2)),
        vec![entry(3, 1, "idle"), entry(3, 2, "too")],
    );
    for index in 1..=60 {
        commit(&*opened.log, 1, None, vec![entry(1, index, "busy")]);
        opened.log.compact(PartitionId(1), at(1, index));
    }
    let last = close(opened);
    let (blobs, rewrite) = rows(directory.path(), last);
    assert!(blobs <= 6, "{blobs} blobs");
    assert_eq!(rewrite, 2, "the entries of the idle partition alone");
    let opened = open(directory.path());
    let recovered = opened.log.recover(PartitionId(0)).unwrap();
    assert_eq!((recovered.hard_state, recovered.log.last), (hard_state(3, 2), at(3, 2)));
    let entries = opened.log.read(PartitionId(0), Index(1), Index(2), usize::MAX).unwrap();
    assert_eq!(entries, [entry(3, 1, "idle"), entry(3, 2, "too")]);
    close(opened);
}

#[test]
fn moved_entries_go_step_by_step_once_they_are_compacted() {
    let directory = tempfile::tempdir().unwrap();
    let opened = open(directory.path());
    let many = kapu::limits::COLLECT_ROWS_MAX + 500;
    let entries = (1..=many + 10).map(|index| entry(1, index, "")).collect();
    commit(&*opened.log, 0, None, entries);
    let first = one_step(&*opened.log, 1);
    assert_eq!(
        opened
            .log
            .read(PartitionId(0), Index(1), Index(many), usize::MAX)
            .unwrap()
            .len() as u64,
        many
    );
    opened.log.compact(PartitionId(0), at(1, many));
    let second = one_step(&*opened.log, first);
    let last = close(opened);
    let left = rows(directory.path(), last).1 - (second - 2);
    assert_eq!(left, 510, "a step removes {} of them", kapu::limits::COLLECT_ROWS_MAX);
    let opened = open(directory.path());
    assert_eq!(opened.log.recover(PartitionId(0)).unwrap().log.base, at(1, many));
    let third = one_step(&*opened.log, second);
    assert_eq!(
        opened
            .log
            .read(PartitionId(0), Index(many + 1), Index(many + 10), usize::MAX)
            .unwrap()
            .len(),
        10
    );
    let last = close(opened);
    let left = rows(directory.path(), last).1 - (third - 2);
    assert_eq!(left, 10, "the next step removes the rest, also after a restart");
}

/// Commits to partition 1, from entry `next` on, until garbage is collected once: after six blobs in addition to the
/// newest one. Returns the next entry.
fn one_step(log: &dyn LogStore, next: u64) -> u64 {
    let blobs = small_options().log_blobs_max as u64;
    for index in next..next + blobs {
        commit(log, 1, None, vec![entry(1, index, "")]);
    }
    next + blobs
}

/// Symptom: a node that restarted after its log was replaced could not start a second time. Cause: the base was
/// considered saved although only a blob had it, and that blob was removed. Fix: the saved base is the one in its row,
/// not the result of the scan.
#[test]
fn a_log_that_was_replaced_before_a_restart_outlives_its_blob() {
    let directory = tempfile::tempdir().unwrap();
    let opened = open(directory.path());
    let kept = vec![entry(4, 10, "kept")];
    assert!(complete(&*opened.log, log_reset(0, at(4, 9), kept)));
    close(opened);
    let opened = open(directory.path());
    one_step(&*opened.log, 1);
    one_step(&*opened.log, 7);
    close(opened);
    let opened = open(directory.path());
    let recovered = opened.log.recover(PartitionId(0)).unwrap();
    assert_eq!((recovered.log.base, recovered.log.last), (at(4, 9), at(4, 10)));
    close(opened);
}

#[test]
fn the_last_blob_stays_however_large() {
    let directory = tempfile::tempdir().unwrap();
    let opened = open(directory.path());
    let large = "x".repeat(kapu::limits::ENTRY_BYTES_MAX);
    for round in 0..3 {
        commit(
            &*opened.log,
            0,
            None,
            (1..=8).map(|at| entry(1, round * 8 + at, &large)).collect(),
        );
    }
    let last = close(opened);
    assert_eq!(rows(directory.path(), last), (1, 16));
    let opened = open(directory.path());
    assert_eq!(opened.log.recover(PartitionId(0)).unwrap().log.last, at(1, 24));
    close(opened);
}

#[test]
fn moved_entries_of_a_log_that_was_replaced_do_not_come_back() {
    let directory = tempfile::tempdir().unwrap();
    let opened = open(directory.path());
    commit(
        &*opened.log,
        0,
        None,
        (1..=20).map(|index| entry(1, index, "old")).collect(),
    );
    let next = one_step(&*opened.log, 1);
    assert!(complete(&*opened.log, log_reset(0, at(2, 10), Vec::new())));
    close(opened);
    let opened = open(directory.path());
    let log = opened.log.recover(PartitionId(0)).unwrap().log;
    assert_eq!(
        (log.base, log.last),
        (at(2, 10), at(2, 10)),
        "its rows are still there, but dead"
    );
    let next = one_step(&*opened.log, next);
    commit(
        &*opened.log,
        0,
        None,
        (11..=15).map(|index| entry(2, index, "new")).collect(),
    );
    one_step(&*opened.log, next);
    close(opened);
    assert_eq!(rows_of(directory.path(), 0), (11..=15).collect::<Vec<_>>());
    let opened = open(directory.path());
    let log = opened.log.recover(PartitionId(0)).unwrap().log;
    assert_eq!(
        (log.base, log.last, log.term_runs),
        (at(2, 10), at(2, 15), vec![at(2, 11)])
    );
    close(opened);
}

/// Symptom: while a node was down, `log.redb` of another one grew without limit. Cause: one step moved more entries
/// than it removed, if group commits had several entries.
#[test]
fn moved_rows_do_not_grow_without_limit() {
    let directory = tempfile::tempdir().unwrap();
    let options = Options {
        log_blobs_max: 600,
        log_blob_bytes_max: 64 << 20,
        ..small_options()
    };
    let kept = 40_000;
    let mut next = 1;
    let mut found = Vec::new();
    for _ in 0..4 {
        let env = env_with_threads(FileDisk::new(directory.path()));
        let opened = storage::open_with(&env, &identity(2), no_failure(), options).unwrap();
        for _ in 0..1_500 {
            let count = 32;
            let entries = (next..next + count)
                .map(|index| entry(1, index, "lock a with an id"))
                .collect();
            commit(&*opened.log, 0, None, entries);
            next += count;
            if next > kept + 1 {
                opened.log.compact(PartitionId(0), at(1, next - 1 - kept));
            }
        }
        let last = close(opened);
        found.push(rows(directory.path(), last));
    }
    assert!(found[3].1 <= found[1].1, "{found:?}");
}
