//! Disk errors: no later write completes, the handler is called once, and nothing is retried.

use std::sync::{Arc, Mutex};

use kapu::machine::Row;
use kapu::raft::Position;
use kapu::storage::memory::{MemoryLog, MemoryState};
use kapu::storage::{
    self, Completion, FailureHandler, InstallWrite, LogStore, Opened, StageWrite, StateMark, StateStore, StateWrite,
    StorageError,
};
use kapu::types::{FencingToken, PartitionId};

use crate::disk::DiskState;
use crate::support::{at, entry, env_with_tasks, identity, log_reset, log_write, runtime, small_options};

/// A handler that stores the errors.
fn listen() -> (FailureHandler, Arc<Mutex<Vec<StorageError>>>) {
    let heard = Arc::new(Mutex::new(Vec::new()));
    let keep = Arc::clone(&heard);
    (Arc::new(move |error| keep.lock().unwrap().push(error)), heard)
}

/// Runs all tasks until they wait.
async fn settle() {
    for _ in 0..50 {
        tokio::task::yield_now().await;
    }
}

#[test]
fn a_failed_sync_is_fatal_and_never_tried_again() {
    runtime().block_on(async {
        let disk_state = DiskState::default();
        let (on_failure, heard) = listen();
        let env = env_with_tasks(disk_state.boot(None));
        let opened = storage::open_with(&env, &identity(1), on_failure, small_options()).unwrap();
        let completed = Arc::new(Mutex::new(Vec::new()));
        let write = |index| {
            let completed = Arc::clone(&completed);
            let done = Box::new(move || completed.lock().unwrap().push(index));
            opened
                .log
                .write(vec![log_write(0, None, vec![entry(1, index, "x")])], done);
        };
        write(1);
        settle().await;
        disk_state.fail_next_sync();
        write(2);
        settle().await;
        write(3);
        settle().await;
        assert_eq!(
            *completed.lock().unwrap(),
            [1],
            "nothing is completed after the failure"
        );
        let heard = std::mem::take(&mut *heard.lock().unwrap());
        assert!(
            matches!(&heard[..], [StorageError::Io { file, .. }] if file == "sim/log.blobs"),
            "{heard:?}"
        );
        let Opened { log, state, closed, .. } = opened;
        drop((log, state));
        closed.await;
        assert_eq!(
            disk_state.failed(),
            Some(("log.blobs".to_owned(), 0)),
            "not even when it is closed"
        );
    });
}

#[test]
fn a_failed_sync_of_the_state_is_fatal_too() {
    runtime().block_on(async {
        let disk_state = DiskState::default();
        let (on_failure, heard) = listen();
        let env = env_with_tasks(disk_state.boot(None));
        let opened = storage::open_with(&env, &identity(1), on_failure, small_options()).unwrap();
        let completed = Arc::new(Mutex::new(0));
        disk_state.fail_next_sync();
        for index in 1..=2 {
            let completed = Arc::clone(&completed);
            opened.state.write(StateWrite {
                partition: PartitionId(0),
                mark: StateMark {
                    applied: at(1, index),
                    ..StateMark::default()
                },
                rows: vec![Row {
                    key: "k".into(),
                    value: Some("v".into()),
                }],
                done: Box::new(move || *completed.lock().unwrap() += 1),
            });
            settle().await;
        }
        assert_eq!(*completed.lock().unwrap(), 0);
        let heard = std::mem::take(&mut *heard.lock().unwrap());
        assert!(
            matches!(&heard[..], [StorageError::Io { file, .. }] if file == "sim/state.redb"),
            "{heard:?}"
        );
        assert_eq!(disk_state.failed(), Some(("state.redb".to_owned(), 0)));
    });
}

/// Symptom: a sync failed while the start closed `log.redb`, and the node started all the same.
#[test]
fn each_failed_sync_of_a_change_before_the_start_is_an_error() {
    runtime().block_on(async {
        for count in 0.. {
            let disk_state = DiskState::default();
            let env = env_with_tasks(disk_state.boot(None));
            let opened = storage::open_with(&env, &identity(1), listen().0, small_options());
            opened.unwrap().close().await;
            disk_state.fail_sync_after(count);
            let result = storage::remember_first_token(&env, FencingToken(7));
            assert_eq!(result.is_err(), disk_state.failed().is_some(), "after {count} syncs");
            if result.is_ok() {
                assert!(count > 2, "the commit alone has two syncs");
                break;
            }
        }
    });
}

/// Submits an invalid write after five entries. Returns the error that the handler gets; the write never completes.
fn refused(give: impl FnOnce(&Opened, Completion)) -> String {
    runtime().block_on(async {
        let (on_failure, heard) = listen();
        let env = env_with_tasks(DiskState::default().boot(None));
        let opened = storage::open_with(&env, &identity(1), on_failure, small_options()).unwrap();
        let entries = (1..=5).map(|index| entry(1, index, "x")).collect();
        opened.log.write(vec![log_write(0, None, entries)], Box::new(|| ()));
        give(&opened, Box::new(|| panic!("it was completed")));
        settle().await;
        let heard = std::mem::take(&mut *heard.lock().unwrap());
        assert_eq!(heard.len(), 1, "{heard:?}");
        heard[0].to_string()
    })
}

/// Without a handler, an invalid call panics at once.
fn panics(give: impl FnOnce()) {
    let panic = std::panic::catch_unwind(std::panic::AssertUnwindSafe(give));
    assert!(panic.is_err(), "it was taken");
}

#[test]
fn a_write_with_a_hole_is_refused_before_it_reaches_the_disk() {
    let message = refused(|opened, done| opened.log.write(vec![log_write(0, None, vec![entry(1, 7, "x")])], done));
    let words = "entries from 7 do not follow the log, which goes from 0 to 5";
    assert!(message.contains(words), "{message}");
    panics(|| MemoryLog::default().write(vec![log_write(0, None, vec![entry(1, 2, "x")])], Box::new(|| ())));
}

#[test]
fn entries_that_do_not_follow_the_reset_of_their_write_are_refused() {
    let writes = || vec![log_reset(0, at(2, 9), vec![entry(2, 6, "x")])];
    let message = refused(|opened, done| opened.log.write(writes(), done));
    let words = "entries from 6 do not follow the log, which goes from 9 to 9";
    assert!(message.contains(words), "{message}");
    panics(|| MemoryLog::default().write(writes(), Box::new(|| ())));
}

#[test]
fn a_reset_to_before_the_base_is_refused() {
    let message = refused(|opened, done| {
        opened.log.compact(PartitionId(0), at(1, 4));
        opened.log.write(vec![log_reset(0, at(2, 4), Vec::new())], done);
    });
    let words = "a log that starts at 4 cannot be replaced by one that starts at 4";
    assert!(message.contains(words), "{message}");
    panics(|| {
        let log = MemoryLog::default();
        log.write(vec![log_reset(0, at(1, 4), Vec::new())], Box::new(|| ()));
        log.write(vec![log_reset(0, at(1, 4), Vec::new())], Box::new(|| ()));
        log.write(
            vec![log_reset(0, at(2, 4), Vec::new())],
            Box::new(|| panic!("it was completed")),
        );
    });
}

#[test]
fn compaction_at_what_the_log_does_not_have_is_refused() {
    for (through, words) in [(at(1, 6), "entry 6 of term 1"), (at(2, 5), "entry 5 of term 2")] {
        let message = refused(|opened, _| opened.log.compact(PartitionId(0), through));
        assert!(message.contains(words) && message.contains("log up to 5"), "{message}");
    }
    panics(|| MemoryLog::default().compact(PartitionId(0), at(1, 1)));
}

fn install(state: &dyn StateStore, applied: Position, done: Completion) {
    let mark = StateMark {
        applied,
        ..StateMark::default()
    };
    let partition = PartitionId(0);
    state.install(InstallWrite { partition, mark, done });
}

fn stage(state: &dyn StateStore, at: Position) {
    state.stage(StageWrite {
        partition: PartitionId(0),
        at,
        rows: vec![("k".into(), "v".into())],
        done: Box::new(|| ()),
    });
}

#[test]
fn installing_another_snapshot_than_was_staged_is_refused_with_both() {
    let other = |state: &dyn StateStore, done| {
        stage(state, at(2, 7));
        install(state, at(3, 8), done);
    };
    let message = refused(|opened, done| other(&*opened.state, done));
    assert!(
        message.contains("entry 8 of term 3") && message.contains("entry 7 of term 2"),
        "{message}"
    );
    panics(|| other(&MemoryState::default(), Box::new(|| ())));
    let message = refused(|opened, done| install(&*opened.state, at(3, 8), done));
    assert!(message.contains("nothing is staged"), "{message}");
    panics(|| install(&MemoryState::default(), at(3, 8), Box::new(|| ())));
}

#[test]
fn an_older_snapshot_is_not_installed_over_a_newer_state() {
    let older = |state: &dyn StateStore, done| {
        stage(state, at(2, 7));
        install(state, at(2, 7), Box::new(|| ()));
        stage(state, at(2, 6));
        install(state, at(2, 6), done);
    };
    let message = refused(|opened, done| older(&*opened.state, done));
    assert!(
        message.contains("entry 6 of term 2") && message.contains("entry 7 is already applied"),
        "{message}"
    );
    panics(|| older(&MemoryState::default(), Box::new(|| ())));
}
