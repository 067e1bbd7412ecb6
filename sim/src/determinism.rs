//! `cargo sim determinism`: runs a seed twice in new processes and compares all events.
//!
//! A failure can be repeated only if runs are deterministic. Each process writes its trace to a file, and the files
//! are compared line by line to find the first difference. The hash can also be compared with the one that a sweep
//! recorded.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use crate::hashes::{self, Hashes};
use crate::process::BROKEN;
use crate::report::Report;
use crate::say::say;
use crate::swarm::Seeds;

/// `cargo sim determinism`
#[derive(Clone, Debug, clap::Args)]
pub struct Determinism {
    /// The seed
    #[arg(long, default_value_t = 42, conflicts_with = "seeds")]
    pub seed: u64,
    /// Several seeds, for example 1..20
    #[arg(long)]
    pub seeds: Option<Seeds>,
    /// Also compares with the hashes that `swarm --hashes` wrote
    #[arg(long, value_name = "FILE")]
    pub hashes: Option<PathBuf>,
}

/// The events and the hash of two identical runs.
#[derive(Debug, PartialEq, Eq)]
struct Same {
    events: u64,
    hash: String,
}

impl Determinism {
    /// Compares the runs and prints the result.
    #[must_use]
    pub fn execute(&self) -> ExitCode {
        match self.compare_all() {
            Ok(true) => ExitCode::SUCCESS,
            Ok(false) => ExitCode::from(1),
            Err(error) => {
                eprintln!("kapu-sim: {error}");
                ExitCode::from(BROKEN)
            }
        }
    }

    /// Whether all seeds are deterministic. Stops at the first one that is not.
    fn compare_all(&self) -> std::io::Result<bool> {
        let recorded = self.hashes.as_deref().map(hashes::read).transpose()?;
        let seeds = self
            .seeds
            .map_or_else(|| vec![self.seed], |seeds| seeds.iter().collect());
        for seed in seeds {
            let compared = compare(seed)?.and_then(|same| match &recorded {
                Some(recorded) => same_as_recorded(seed, &same, recorded),
                None => Ok(format!("{} events, twice the same: {}", same.events, same.hash)),
            });
            match compared {
                Ok(words) => say(format_args!("seed {seed}: {words}")),
                Err(difference) => {
                    say(format_args!("seed {seed}: NOT the same\n{difference}"));
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }
}

/// Compares the hash of two identical runs with the recorded one.
fn same_as_recorded(seed: u64, same: &Same, recorded: &Hashes) -> Result<String, String> {
    let Same { events, hash } = same;
    match recorded.get(&seed) {
        Some(other) if other == hash => Ok(format!("{events} events, twice the same and as recorded: {hash}")),
        other => {
            let other = other.map_or("nothing", String::as_str);
            Err(format!("now      {hash}\nrecorded {other}"))
        }
    }
}

/// Runs a seed twice. Returns the number of events and the hash, or the first difference.
fn compare(seed: u64) -> std::io::Result<Result<Same, String>> {
    let folder = std::env::temp_dir();
    let file = |name: &str| folder.join(format!("kapu-sim-{}-{seed}-{name}.jsonl", std::process::id()));
    let (first, second) = (file("first"), file("second"));
    let ran = std::thread::scope(|scope| {
        let again = scope.spawn(|| trace(seed, &second));
        let hash = trace(seed, &first);
        again.join().expect("it only starts a process").and(hash)
    });
    let compared = ran.and_then(|hash| {
        let difference = first_difference(open(&first)?, open(&second)?);
        Ok(difference.map(|events| Same { events, hash }))
    });
    for path in [&first, &second] {
        // The file does not exist if the run failed.
        drop(std::fs::remove_file(path));
    }
    compared
}

/// Runs a seed in a new process that writes its trace to `file`. Returns the trace hash.
fn trace(seed: u64, file: &PathBuf) -> std::io::Result<String> {
    let mut command = Command::new(std::env::current_exe()?);
    command
        .args(["run", "--seed", &seed.to_string(), "--output", "json", "--trace"])
        .arg(file)
        .stderr(Stdio::inherit());
    let output = command.output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    let report = text.lines().next_back().and_then(|line| Report::parse(line).ok());
    match (output.status.code(), report) {
        // Failed runs must be deterministic too.
        (Some(0 | 1), Some(report)) => Ok(report.trace_hash),
        _ => Err(std::io::Error::other(format!("seed {seed} broke: {}", output.status))),
    }
}

#[expect(clippy::disallowed_methods, reason = "the harness reads its own files")]
fn open(path: &Path) -> std::io::Result<BufReader<File>> {
    File::open(path).map(BufReader::new)
}

/// The number of lines of two equal traces, or their first difference with the line before it.
fn first_difference(first: impl BufRead, second: impl BufRead) -> Result<u64, String> {
    let (mut first, mut second) = (
        first.lines().map_while(Result::ok),
        second.lines().map_while(Result::ok),
    );
    let mut count = 0;
    let mut before = "(the beginning)".to_owned();
    loop {
        match (first.next(), second.next()) {
            (None, None) => return Ok(count),
            (Some(a), Some(b)) if a == b => {
                before = a;
                count += 1;
            }
            (a, b) => {
                let line = |line: Option<String>| line.unwrap_or_else(|| "(the end)".to_owned());
                return Err(format!("both     {before}\nfirst    {}\nsecond   {}", line(a), line(b)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_traces_are_equal() {
        assert_eq!(first_difference(&b"a\nb\n"[..], &b"a\nb\n"[..]), Ok(2));
    }

    #[test]
    fn a_recorded_hash_must_be_equal() {
        let same = Same {
            events: 5,
            hash: "ab".to_owned(),
        };
        let recorded = Hashes::from([(7, "ab".to_owned()), (8, "cd".to_owned())]);
        assert!(same_as_recorded(7, &same, &recorded).is_ok());
        assert_eq!(
            same_as_recorded(8, &same, &recorded).unwrap_err(),
            "now      ab\nrecorded cd"
        );
        assert!(same_as_recorded(9, &same, &recorded).unwrap_err().contains("nothing"));
    }

    #[test]
    fn the_first_difference_is_shown_with_the_line_before() {
        let said = first_difference(&b"a\nb\nc\n"[..], &b"a\nx\nc\n"[..]).unwrap_err();
        assert_eq!(said, "both     a\nfirst    b\nsecond   x");
        let said = first_difference(&b"a\n"[..], &b"a\nb\n"[..]).unwrap_err();
        assert_eq!(said, "both     a\nfirst    (the end)\nsecond   b");
    }
}
