//! Measures the log engines with the same load: `cargo bench --bench log [SECONDS] [ROUNDS]`.
//!
//! Each group commit has one entry of each partition, and the partitions compact their logs now and then. A commit
//! begins after the last one is durable. Each round runs all engines in turn, so that other processes on
//! the machine affect all of them. The result is the median of all rounds. There are no limits: a slow machine is not a
//! failure.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use kapu::clock::{Clock, SystemClock};
use kapu::config::LogEngine;
use kapu::node::Env;
use kapu::raft::{Entry, Membership, Persist, Position};
use kapu::storage::{self, Identity, LogWrite, Opened, Options};
use kapu::types::{Index, NodeId, PartitionId, PersistId, Term};
use rustix::time::{ClockId, clock_gettime};

/// Size of an entry in bytes: a lock or an unlock with names of usual length.
const ENTRY_BYTES: usize = 128;
/// A partition compacts its log after this number of entries.
const KEPT: u64 = 1024;
const LOADS: [u32; 2] = [1, 256];

/// The result of one run.
#[derive(Clone, Copy)]
struct Report {
    writes_per_s: f64,
    commits_per_s: f64,
    /// The median time of a write, and its 99th percentile.
    micros: [f64; 2],
    cpu_micros_per_commit: f64,
    disk_bytes_per_write: f64,
}

fn main() {
    let mut arguments = std::env::args().skip(1).filter_map(|argument| argument.parse().ok());
    let seconds = Duration::from_secs(arguments.next().unwrap_or(3));
    let rounds = arguments.next().unwrap_or(3);
    println!(
        "{:>10} {:>8} {:>10} {:>10} {:>9} {:>9} {:>14} {:>13}",
        "partitions", "engine", "writes/s", "commits/s", "p50, us", "p99, us", "CPU us/commit", "bytes/write"
    );
    for partitions in LOADS {
        let rounds: Vec<_> = (0..rounds)
            .map(|_| LogEngine::ALL.map(|engine| run(engine, partitions, seconds)))
            .collect();
        for (at, engine) in LogEngine::ALL.iter().enumerate() {
            let median = |value: fn(&Report) -> f64| median(rounds.iter().map(|round| value(&round[at])).collect());
            println!(
                "{partitions:>10} {:>8} {:>10.0} {:>10.0} {:>9.0} {:>9.0} {:>14.0} {:>13.0}",
                engine.name(),
                median(|report| report.writes_per_s),
                median(|report| report.commits_per_s),
                median(|report| report.micros[0]),
                median(|report| report.micros[1]),
                median(|report| report.cpu_micros_per_commit),
                median(|report| report.disk_bytes_per_write),
            );
        }
    }
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

fn open(directory: &std::path::Path, engine: LogEngine, partitions: u32) -> Opened {
    let identity = Identity {
        cluster: "bench".to_owned(),
        node_id: NodeId(1),
        partitions,
        membership: Membership::of_voters([(NodeId(1), "127.0.0.1:1".to_owned())]),
    };
    let options = Options {
        log_engine: Some(engine),
        ..Options::default()
    };
    let env = Env::system(directory).expect("the system has random numbers");
    let on_failure = Arc::new(|error| panic!("{error}"));
    storage::open_with(&env, &identity, on_failure, options).expect("a new directory")
}

#[expect(clippy::cast_precision_loss, reason = "no run has 2^52 writes")]
fn run(engine: LogEngine, partitions: u32, seconds: Duration) -> Report {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let opened = open(directory.path(), engine, partitions);
    let (done, finished) = mpsc::channel();
    let (clock, mut times) = (SystemClock, Vec::new());
    let mut index = Index(1);
    let (started, cpu, written) = (clock.now(), cpu_micros(), disk_bytes());
    let first_commit = opened.last_commit.get();
    while clock.now().saturating_sub(started) < seconds {
        let (begun, done) = (clock.now(), done.clone());
        let writes = (0..partitions).map(|partition| append(partition, index)).collect();
        let done = Box::new(move || done.send(()).expect("the loop waits"));
        opened.log.write(writes, done);
        if index.0.is_multiple_of(KEPT) {
            let (term, index) = (Term(1), index.prev());
            (0..partitions).for_each(|partition| opened.log.compact(PartitionId(partition), Position { term, index }));
        }
        finished.recv().expect("a write completes");
        times.push(clock.now().saturating_sub(begun));
        index = index.next();
    }
    let writes = times.len() as f64 * f64::from(partitions);
    let took = clock.now().saturating_sub(started).as_secs_f64();
    let commits = (opened.last_commit.get() - first_commit) as f64;
    times.sort_unstable();
    let percentile = |part: usize| times[times.len() * part / 100].as_secs_f64() * 1e6;
    Report {
        writes_per_s: writes / took,
        commits_per_s: commits / took,
        micros: [percentile(50), percentile(99)],
        cpu_micros_per_commit: (cpu_micros() - cpu) / commits,
        disk_bytes_per_write: (disk_bytes() - written) / writes,
    }
}

fn append(partition: u32, index: Index) -> LogWrite {
    LogWrite {
        partition: PartitionId(partition),
        persist: Persist {
            id: PersistId(0),
            hard_state: None,
            reset: None,
            entries: vec![Entry {
                term: Term(1),
                index,
                payload: Bytes::from_static(&[7; ENTRY_BYTES]),
            }],
        },
    }
}

/// The processor time of this process.
#[expect(clippy::cast_precision_loss, reason = "no run takes 2^52 microseconds")]
fn cpu_micros() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 * 1e6 + time.tv_nsec as f64 / 1e3
}

/// The bytes that this process has passed to the system to write.
fn disk_bytes() -> f64 {
    let counters = std::fs::read_to_string("/proc/self/io").unwrap_or_default();
    let written = counters.lines().find_map(|line| line.strip_prefix("wchar: "));
    written.and_then(|bytes| bytes.parse().ok()).unwrap_or(f64::NAN)
}
