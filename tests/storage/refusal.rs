//! Refused data directories: the message names the file, both values, and what to do.

use std::path::Path;
use std::sync::{Arc, mpsc};

use bytes::Bytes;
use kapu::config::LogEngine;
use kapu::env::Disk;
use kapu::limits;
use kapu::raft::Membership;
use kapu::storage::file::FileDisk;
use kapu::storage::{self, Fact, Founded, Home, Identity, Opened, Options, Origin, PeerLife, StateMark, StorageError};
use kapu::types::{ClusterId, Incarnation, Index, LogTime, NodeId, PartitionId, StorageId};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::state_model::{MARKS, StateModel, StateOp};
use crate::support::{
    at, complete, entry, env_with_threads, hard_state, identity, log_write, membership, no_failure, runtime,
};

const META: redb::TableDefinition<&str, &str> = redb::TableDefinition::new("meta");

fn open(directory: &Path, identity: &Identity) -> Result<Opened, StorageError> {
    storage::open(&env_with_threads(FileDisk::new(directory)), identity, no_failure())
}

/// The message of a refusal.
fn refused(directory: &Path, identity: &Identity) -> String {
    match open(directory, identity) {
        Ok(_) => panic!("it was not refused"),
        Err(error) => error.to_string(),
    }
}

fn close(opened: Opened) {
    let Opened { log, state, closed, .. } = opened;
    drop((log, state));
    runtime().block_on(closed);
}

/// Founds the cluster `test` with node 1 alone.
fn found(opened: &Opened) {
    let founded = Founded::by("test", [(NodeId(1), opened.storage_id)].into());
    (opened.remember)(Fact::Origin(Origin::Member(founded)), Box::new(|| ()));
}

/// The size of a sector in `log.blobs`, which contains one of the blobs of [`written`].
const SECTOR: u64 = 512;

/// A closed directory with four group commits.
fn written() -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    let opened = open(directory.path(), &identity(2)).unwrap();
    found(&opened);
    for index in 1..=4 {
        let entries = vec![entry(1, index, &"x".repeat(100))];
        assert!(complete(&*opened.log, log_write(0, Some(hard_state(1, 2)), entries)));
    }
    close(opened);
    directory
}

/// Changes a file with redb, without kapu's storage code.
fn tamper(directory: &Path, file: &str, change: impl FnOnce(&redb::WriteTransaction)) {
    let database = redb::Database::open(directory.join(file)).unwrap();
    let transaction = database.begin_write().unwrap();
    change(&transaction);
    transaction.commit().unwrap();
    database.close().unwrap();
}

fn set_meta(directory: &Path, file: &str, name: &str, value: &str) {
    tamper(directory, file, |transaction| {
        transaction.open_table(META).unwrap().insert(name, value).unwrap();
    });
}

#[test]
fn every_start_is_counted_and_the_directory_keeps_its_name() {
    let directory = written();
    let first = open(directory.path(), &identity(2)).unwrap();
    let (id, incarnation) = (first.storage_id, first.incarnation);
    assert_eq!(incarnation.starts(), 2);
    assert_eq!(first.log.recover(PartitionId(0)).unwrap().log.last, at(1, 4));
    close(first);
    let second = open(directory.path(), &identity(2)).unwrap();
    assert_eq!((second.storage_id, second.incarnation.starts()), (id, 3));
    close(second);
}

#[test]
fn the_latest_lives_are_remembered() {
    let directory = written();
    let mut lives = Vec::new();
    for _ in 0..limits::EARLIER_LIVES_MAX + 3 {
        let opened = open(directory.path(), &identity(2)).unwrap();
        if lives.is_empty() {
            lives.push(opened.earlier[0].incarnation);
        }
        let earlier: Vec<_> = opened.earlier.iter().map(|life| life.incarnation).collect();
        assert_eq!(earlier, lives[lives.len().saturating_sub(limits::EARLIER_LIVES_MAX)..]);
        assert!(
            opened.earlier.iter().all(|life| life.commits == 4),
            "{:?}",
            opened.earlier
        );
        lives.push(opened.incarnation);
        close(opened);
    }
}

#[test]
fn a_disk_that_peers_refused_is_refused_at_the_next_start() {
    let directory = written();
    let opened = open(directory.path(), &identity(2)).unwrap();
    let reason = "node 2 says: it was rolled back".to_owned();
    (opened.remember)(Fact::Refused(reason.clone()), Box::new(|| ()));
    close(opened);
    let env = env_with_threads(FileDisk::new(directory.path()));
    assert!(storage::is_refused_by_any_peer(&env).unwrap());
    for _ in 0..2 {
        let message = refused(directory.path(), &identity(2));
        assert!(
            message.contains(&reason) && message.contains("--ignore-refusal"),
            "{message}"
        );
    }
    let options = Options {
        purpose: storage::Purpose::RunDespiteRefusal,
        ..Options::default()
    };
    close(storage::open_with(&env, &identity(2), no_failure(), options).unwrap());
    assert!(!storage::is_refused_by_any_peer(&env).unwrap());
    close(open(directory.path(), &identity(2)).unwrap());
}

#[test]
fn a_new_directory_follows_the_settings_until_it_belongs_to_a_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let founder = |voters: &[u64]| Identity {
        membership: membership(voters.iter().copied()),
        ..identity(2)
    };
    let opened = open(directory.path(), &founder(&[1, 2, 3])).unwrap();
    assert_eq!(opened.origin, Origin::New);
    let storage_id = opened.storage_id;
    close(opened);
    let other = Identity {
        partitions: 7,
        ..founder(&[1, 2])
    };
    let opened = open(directory.path(), &other).unwrap();
    assert_eq!(
        (opened.storage_id, &opened.initial_membership),
        (storage_id, &other.membership)
    );
    close(opened);
    let disks = [(NodeId(1), storage_id), (NodeId(2), StorageId(9))].into();
    let founded = Founded::by("test", disks);
    for origin in [Origin::Pledged(founded.clone()), Origin::Member(founded)] {
        let opened = open(directory.path(), &other);
        let opened = opened.unwrap();
        (opened.remember)(Fact::Origin(origin.clone()), Box::new(|| ()));
        close(opened);
        let opened = open(directory.path(), &other).unwrap();
        assert_eq!(opened.origin, origin);
        close(opened);
        assert!(refused(directory.path(), &founder(&[1, 2])).contains("partitions 7"));
    }
}

#[test]
fn a_node_that_was_admitted_keeps_its_directory_and_its_home() {
    let directory = tempfile::tempdir().unwrap();
    let env = env_with_threads(FileDisk::new(directory.path()));
    let (storage_id, home) = storage::prepare(&env).unwrap();
    assert_eq!(home, None);
    let home = Home {
        cluster_id: ClusterId(5),
        cluster: "test".to_owned(),
        node_id: NodeId(4),
        partitions: 2,
    };
    for _ in 0..2 {
        storage::admit(&env, &home).unwrap();
        assert_eq!(storage::prepare(&env).unwrap(), (storage_id, Some(home.clone())));
    }
    let other = Home {
        node_id: NodeId(5),
        ..home.clone()
    };
    assert!(
        storage::admit(&env, &other)
            .unwrap_err()
            .to_string()
            .contains("node id 4")
    );
    let node = Identity {
        node_id: NodeId(4),
        membership: Membership::default(),
        ..identity(2)
    };
    let opened = open(directory.path(), &node).unwrap();
    assert_eq!(opened.origin, Origin::Member(Founded::before(ClusterId(5))));
    assert_eq!(opened.storage_id, storage_id);
    close(opened);
}

#[test]
fn a_directory_with_features_of_a_newer_kapu_is_refused() {
    let directory = written();
    set_meta(directory.path(), "log.redb", "feature_level", "1000");
    let message = refused(directory.path(), &identity(2));
    assert!(
        message.contains("level 1000") && message.contains("start the newer kapu"),
        "{message}"
    );
}

#[test]
fn recorded_peers_are_known_at_the_next_start() {
    let directory = written();
    let life = |incarnation| PeerLife {
        storage_id: StorageId(u64::MAX),
        incarnation: Incarnation::new(incarnation, 3),
        commits: 9,
    };
    let opened = open(directory.path(), &identity(2)).unwrap();
    for (peer, incarnation) in [(2, 1), (3, 5), (2, 2)] {
        let (done, finished) = mpsc::channel();
        let fact = Fact::Peer(NodeId(peer), Some(life(incarnation)));
        (opened.remember)(fact, Box::new(move || done.send(()).unwrap()));
        finished.recv().unwrap();
    }
    (opened.remember)(Fact::Peer(NodeId(9), Some(life(1))), Box::new(|| ()));
    (opened.remember)(Fact::Peer(NodeId(9), None), Box::new(|| ()));
    let remember = Arc::clone(&opened.remember);
    close(opened);
    let late = Fact::Peer(NodeId(2), Some(life(9)));
    remember(late, Box::new(|| panic!("the files are closed")));
    let opened = open(directory.path(), &identity(2)).unwrap();
    assert_eq!(opened.peers, [(NodeId(2), life(2)), (NodeId(3), life(5))].into());
    close(opened);
}

#[test]
fn a_directory_of_something_else_is_refused_with_both_values() {
    let directory = written();
    let ours = identity(2);
    let cases = [
        (
            Identity {
                cluster: "other".to_owned(),
                ..ours.clone()
            },
            "cluster test",
            "cluster other",
        ),
        (
            Identity {
                node_id: NodeId(2),
                ..ours.clone()
            },
            "node id 1",
            "node id 2",
        ),
        (
            Identity {
                partitions: 3,
                ..ours.clone()
            },
            "partitions 2",
            "partitions 3",
        ),
    ];
    for (other, theirs, started) in cases {
        let message = refused(directory.path(), &other);
        assert!(
            message.contains("log.redb") && message.contains(theirs) && message.contains(started),
            "{message}"
        );
    }
    close(open(directory.path(), &ours).unwrap());
}

#[test]
fn another_format_is_refused_and_not_touched() {
    for (file, format, words) in [
        ("log.redb", "3", "is of format 3, of an older kapu"),
        ("state.redb", "3", "is of format 3, of an older kapu"),
        ("log.redb", "8", "is of format 8, and this kapu"),
        ("state.redb", "8", "is of format 8, and this kapu"),
    ] {
        let directory = written();
        set_meta(directory.path(), file, "format", format);
        for _ in 0..2 {
            let message = refused(directory.path(), &identity(2));
            assert!(message.contains(file) && message.contains(words), "{message}");
        }
        set_meta(directory.path(), file, "format", "7");
        close(open(directory.path(), &identity(2)).unwrap());
    }
}

#[test]
fn the_initial_membership_is_kept_whatever_is_said_later() {
    let directory = tempfile::tempdir().unwrap();
    for membership in [membership([1]), membership([1, 2, 3]), membership([])] {
        let ours = Identity {
            membership,
            ..identity(2)
        };
        let opened = open(directory.path(), &ours).unwrap();
        assert_eq!(opened.initial_membership, identity(2).membership);
        found(&opened);
        close(opened);
    }
}

#[test]
fn a_damaged_initial_membership_is_refused() {
    for damaged in ["00", "0", "zz", "é", ""] {
        let directory = written();
        set_meta(directory.path(), "log.redb", "initial_membership", damaged);
        let message = refused(directory.path(), &identity(2));
        let words = "log.redb is corrupt: its initial membership is damaged";
        assert!(message.contains(words), "{damaged:?}: {message}");
    }
}

#[test]
fn a_damaged_mark_is_refused_when_it_is_loaded() {
    let directory = written();
    tamper(directory.path(), "state.redb", |transaction| {
        let mut marks = transaction.open_table(MARKS).unwrap();
        marks.insert(0, (1, 1, 1, 1, 1, false, &[7][..])).unwrap();
    });
    let at_start = open(directory.path(), &identity(2)).map(drop).unwrap_err();
    let env = env_with_threads(FileDisk::new(directory.path()));
    let unchecked = Options {
        checks_marks: false,
        ..Options::default()
    };
    let opened = storage::open_with(&env, &identity(2), no_failure(), unchecked).unwrap();
    let snapshot = opened.state.snapshot(PartitionId(0)).map(drop).unwrap_err();
    let loaded = opened.state.load(PartitionId(0), &mut |_, _| Ok(())).unwrap_err();
    for error in [at_start, snapshot, loaded] {
        let words = "state.redb is corrupt: the mark of partition 0 is damaged";
        assert!(error.to_string().contains(words), "{error}");
    }
    close(opened);
}

#[test]
fn a_directory_in_use_is_refused_until_it_is_closed() {
    let directory = tempfile::tempdir().unwrap();
    let opened = open(directory.path(), &identity(2)).unwrap();
    let message = refused(directory.path(), &identity(2));
    assert!(message.contains("log.redb is in use by another process"), "{message}");
    close(opened);
    close(open(directory.path(), &identity(2)).unwrap());
}

#[test]
fn a_directory_that_cannot_be_made_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let occupied = directory.path().join("occupied");
    std::fs::File::create(&occupied).unwrap();
    let message = refused(&occupied.join("data"), &identity(2));
    assert!(message.contains("occupied/data/log.redb"), "{message}");
}

/// Symptom: after an upgrade, a node started on a copy that the earlier version had refused, and repeated a token.
#[test]
fn a_copy_that_an_earlier_version_has_refused_stays_refused() {
    let directory = written();
    tamper(directory.path(), "log.redb", |transaction| {
        let last_run = redb::TableDefinition::<&str, u64>::new("last_run");
        transaction.open_table(last_run).unwrap().insert("is_copy", 1).unwrap();
    });
    assert!(refused(directory.path(), &identity(2)).contains("is a copy"));
}

#[test]
fn files_of_two_directories_do_not_go_together() {
    let (one, other) = (written(), written());
    set_meta(other.path(), "state.redb", "storage_id", "12345");
    std::fs::copy(other.path().join("state.redb"), one.path().join("state.redb")).unwrap();
    let message = refused(one.path(), &identity(2));
    assert!(message.contains("state.redb belongs to storage 12345"), "{message}");
}

/// Symptom: the error named only the file that was right, and gave no advice.
#[test]
fn a_log_file_of_another_directory_is_refused_with_advice() {
    for engine in [LogEngine::Redb, LogEngine::Sqlite] {
        let directory = tempfile::tempdir().unwrap();
        let env = env_with_threads(FileDisk::new(directory.path()));
        let options = Options {
            log_engine: Some(engine),
            ..Options::default()
        };
        close(storage::open_with(&env, &identity(2), no_failure(), options).unwrap());
        set_meta(directory.path(), "log.redb", "storage_id", "12345");
        let message = refused(directory.path(), &identity(2));
        for part in ["blobs.", "log.redb belongs to storage 12345", "What to do"] {
            assert!(message.contains(part), "{message}");
        }
    }
}

/// An older copy would count its starts again, and the log distinguishes interrupted writes by the number of the start.
#[test]
#[expect(
    clippy::disallowed_methods,
    reason = "an operator restores a file behind the store's back"
)]
fn an_older_copy_of_one_file_is_refused() {
    let directory = written();
    for file in ["log.redb", "log.blobs"] {
        let path = directory.path().join(file);
        let older = std::fs::read(&path).unwrap();
        for _ in 0..3 {
            close(open(directory.path(), &identity(2)).unwrap());
        }
        let newer = std::fs::read(&path).unwrap();
        std::fs::write(&path, older).unwrap();
        let message = refused(directory.path(), &identity(2));
        assert!(message.contains(file) && message.contains("corrupt"), "{message}");
        std::fs::write(&path, newer).unwrap();
    }
    close(open(directory.path(), &identity(2)).unwrap());
}

#[test]
fn a_file_that_was_lost_is_not_replaced_by_an_empty_one() {
    let directory = written();
    std::fs::remove_file(directory.path().join("state.redb")).unwrap();
    let message = refused(directory.path(), &identity(2));
    assert!(
        message.contains("state.redb is corrupt: it was missing or empty, but according to log.redb it was written"),
        "{message}"
    );

    let directory = written();
    set_meta(directory.path(), "state.redb", "storage_id", "12345");
    std::fs::remove_file(directory.path().join("log.redb")).unwrap();
    for _ in 0..2 {
        let message = refused(directory.path(), &identity(2));
        assert!(
            message.contains("log.redb is corrupt: it was missing or empty"),
            "{message}"
        );
        assert!(message.contains("kapu node remove"), "{message}");
    }
}

#[test]
fn a_file_that_is_no_database_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let disk = FileDisk::new(directory.path());
    disk.open("log.redb").unwrap().write(0, &[7; 5000]).unwrap();
    let message = refused(directory.path(), &identity(2));
    assert!(message.contains("log.redb is corrupt"), "{message}");
}

/// Symptom: a node that lost power while it created its data directory could never start again. Cause: redb creates
/// the file long before it writes its magic number, and refuses a file without one. Fix: a file with only zeros after
/// its header is emptied.
#[test]
fn a_file_whose_creation_was_cut_short_is_created_again() {
    let directory = tempfile::tempdir().unwrap();
    let file = FileDisk::new(directory.path()).open("log.redb").unwrap();
    file.set_len(1_000_000).unwrap();
    file.write(9, &[3; 300]).unwrap();
    drop(file);
    close(open(directory.path(), &identity(2)).unwrap());
}

#[test]
fn a_bit_flip_in_a_blob_is_refused_with_its_number() {
    let directory = written();
    FileDisk::new(directory.path())
        .open("log.blobs")
        .unwrap()
        .write(3 * SECTOR + 50, &[4])
        .unwrap();
    let message = refused(directory.path(), &identity(2));
    assert!(message.contains("log.blobs is corrupt: blob 3 is damaged"), "{message}");
}

#[test]
fn zeros_in_the_place_of_a_blob_are_refused_with_its_number() {
    let directory = written();
    let file = FileDisk::new(directory.path()).open("log.blobs").unwrap();
    file.write(2 * SECTOR, &[0; SECTOR as usize]).unwrap();
    drop(file);
    let message = refused(directory.path(), &identity(2));
    assert!(message.contains("log.blobs is corrupt: blob 2 is damaged"), "{message}");
}

#[expect(
    clippy::disallowed_methods,
    reason = "the test damages a file behind the store's back"
)]
fn read_all(path: &Path) -> Vec<u8> {
    std::fs::read(path).unwrap()
}

/// Flips the bits of a closed file one after another, and calls `check` whenever the directory can still be opened.
fn flip_bits(directory: &Path, file: &str, check: impl Fn(&Opened)) {
    let files = ["log.redb", "log.blobs", "state.redb"].map(|name| (name, read_all(&directory.join(name))));
    let write = |name, bytes: &[u8]| {
        let mut file = std::fs::File::create(directory.join(name)).unwrap();
        std::io::Write::write_all(&mut file, bytes).unwrap();
    };
    let intact = read_all(&directory.join(file));
    let mut rng = StdRng::seed_from_u64(1);
    // A debug build of redb fills new pages with 0xFF.
    let used: Vec<usize> = (0..intact.len())
        .filter(|&at| ![0, 0xFF].contains(&intact[at]))
        .collect();
    let mut refusals = 0;
    for _ in 0..60 {
        let bit = used[rng.random_range(0..used.len())] * 8 + rng.random_range(0..8);
        println!("bit {bit}");
        let mut damaged = intact.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        write(file, &damaged);
        match open(directory, &identity(2)) {
            Ok(opened) => {
                check(&opened);
                close(opened);
            }
            Err(error) => {
                refusals += 1;
                assert!(error.to_string().contains(file), "{error}");
            }
        }
        // A start changes all files. The next one would refuse the flipped file for its age.
        files.iter().for_each(|(name, bytes)| write(name, bytes));
    }
    assert!(
        refusals > 2,
        "{refusals} of 60 were refused: the rest hit pages that are not in use"
    );
}

#[test]
fn a_bit_flip_anywhere_in_a_closed_log_is_refused_or_changes_nothing() {
    let directory = written();
    for file in ["log.redb", "log.blobs"] {
        flip_bits(directory.path(), file, |opened| {
            let entries = opened.log.read(PartitionId(0), Index(1), Index(4), usize::MAX).unwrap();
            assert_eq!(entries, [1, 2, 3, 4].map(|index| entry(1, index, &"x".repeat(100))));
            assert_eq!(opened.log.recover(PartitionId(0)).unwrap().hard_state, hard_state(1, 2));
        });
    }
}

#[test]
fn a_bit_flip_anywhere_in_a_closed_state_is_refused_or_changes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let opened = open(directory.path(), &identity(2)).unwrap();
    let ops = [
        StateOp::Stage(at(1, 5), pairs(30)),
        StateOp::Install(mark(5)),
        StateOp::Stage(at(1, 9), pairs(20)),
    ];
    let mut expected = StateModel::default();
    for op in ops {
        expected.apply(&op);
        let (done, finished) = mpsc::channel();
        op.submit(&*opened.state, PartitionId(0), Box::new(move || done.send(()).unwrap()));
        finished.recv().unwrap();
    }
    close(opened);
    flip_bits(directory.path(), "state.redb", |opened| {
        let found = StateModel::found(&*opened.state, PartitionId(0));
        assert_eq!(found.unwrap(), expected);
    });
}

fn pairs(count: u8) -> Vec<(Bytes, Bytes)> {
    let pair = |number: u8| (Bytes::from(vec![number]), Bytes::from(vec![number; 100]));
    (0..count).map(pair).collect()
}

fn mark(index: u64) -> StateMark {
    StateMark {
        applied: at(1, index),
        log_time: LogTime(index),
        hlc: None,
        membership: membership([1, 2]),
    }
}

/// Symptom: a node was killed while it joined a cluster, and its directory could not be used any more: the two files
/// named different nodes.
#[test]
fn the_file_of_the_state_follows_the_file_of_the_log() {
    let directory = written();
    set_meta(directory.path(), "state.redb", "node_id", "9");
    close(open(directory.path(), &identity(2)).unwrap());
}
