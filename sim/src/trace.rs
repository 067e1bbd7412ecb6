//! The trace of a run: all events in one hash, and optionally in a file.
//!
//! Two runs of a seed are identical if their hashes are equal. The trace contains frames, disk operations, replicas,
//! requests, replies and faults. Each event enters the hash with its true time, its node or client, and a hash of its
//! bytes. The file has one JSON object per line, so that two files can be compared line by line. Only the watchdog
//! reads the trace during a run. The lines that the page of a run shows can also be kept in memory.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// How many of the last events are kept as text, for a run that hangs.
const LAST_MAX: usize = 24;

/// Collects events. Cheap to clone.
#[derive(Clone)]
pub struct Trace(Arc<Mutex<State>>);

struct State {
    /// Hash of all events so far: each event is hashed with the previous hash as the seed.
    hash: u64,
    events: u64,
    last: VecDeque<Line>,
    task: Option<Task>,
    file: Option<BufWriter<File>>,
    kept: Option<Vec<Line>>,
}

/// The running task: its name, and the number of its machine.
type Task = (&'static str, u64);

/// One event as it is written to the file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Line {
    /// The number of the event, counted from zero.
    pub number: u64,
    /// True time.
    pub at_ns: u64,
    /// The kind of the event.
    pub kind: &'static str,
    /// The node or client, or the number of the fault.
    pub source: u64,
    /// A description, for kinds that have one.
    pub text: String,
    length: usize,
    hash: u64,
}

impl Trace {
    /// An empty trace. Events are also written to `file`, if given.
    ///
    /// # Errors
    /// The file cannot be created.
    pub fn new(file: Option<&Path>) -> std::io::Result<Self> {
        let file = file.map(File::create).transpose()?.map(BufWriter::new);
        Ok(Self(Arc::new(Mutex::new(State {
            hash: 0,
            events: 0,
            last: VecDeque::new(),
            task: None,
            file,
            kept: None,
        }))))
    }

    /// Keeps the further lines that a page shows in memory, for [`Trace::kept`].
    pub fn keep(&self) {
        self.lock().kept = Some(Vec::new());
    }

    /// The kept lines since [`Trace::keep`], in the order in which they happened.
    #[must_use]
    pub fn kept(&self) -> Vec<Line> {
        self.lock().kept.clone().unwrap_or_default()
    }

    /// Adds an event of the node or client `source`.
    pub fn note(&self, at_ns: u64, kind: &'static str, source: u64, bytes: &[u8]) {
        self.add(at_ns, kind, source, bytes, "");
    }

    /// Adds an event with a description.
    pub fn describe(&self, at_ns: u64, kind: &'static str, source: u64, text: &str) {
        self.add(at_ns, kind, source, text.as_bytes(), text);
    }

    /// Adds a line for the page of the run only. It is neither hashed nor written to the file.
    pub fn mark(&self, at_ns: u64, kind: &'static str, source: u64) {
        if let Some(kept) = &mut self.lock().kept {
            kept.push(Line {
                at_ns,
                kind,
                source,
                ..Line::default()
            });
        }
    }

    fn add(&self, at_ns: u64, kind: &'static str, source: u64, bytes: &[u8], text: &str) {
        let mut state = self.lock();
        let line = Line {
            number: state.events,
            at_ns,
            kind,
            source,
            text: text.to_owned(),
            length: bytes.len(),
            hash: xxh3_64(bytes),
        };
        state.take(line);
    }

    /// Sets the running task, for a run that hangs. Not part of the hash.
    pub fn enter(&self, name: &'static str, machine: u64) {
        self.lock().task = Some((name, machine));
    }

    /// Clears the running task.
    pub fn leave(&self) {
        self.lock().task = None;
    }

    /// Describes the running task.
    #[must_use]
    pub fn task(&self) -> String {
        match self.lock().task {
            Some((name, machine)) => format!("{name} on machine {machine}"),
            None => "none of a node or a client".to_owned(),
        }
    }

    /// Number of events.
    #[must_use]
    pub fn events(&self) -> u64 {
        self.lock().events
    }

    /// The hash of all events so far.
    #[must_use]
    pub fn hash(&self) -> u64 {
        self.lock().hash
    }

    /// The last events as text.
    #[must_use]
    pub fn last(&self) -> Vec<String> {
        self.lock().last.iter().map(Line::json).collect()
    }

    /// Flushes the file.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn finish(&self) -> std::io::Result<()> {
        self.lock().file.as_mut().map_or(Ok(()), Write::flush)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn take(&mut self, line: Line) {
        self.events += 1;
        let kind = xxh3_64(line.kind.as_bytes());
        self.hash = xxh3_64_with_seed(
            words([line.at_ns, line.source, line.hash, kind]).as_flattened(),
            self.hash,
        );
        if self.last.len() == LAST_MAX {
            self.last.pop_front();
        }
        if let Some(file) = &mut self.file {
            // Errors are reported when the file is flushed at the end.
            drop(writeln!(file, "{}", line.json()));
        }
        if let Some(kept) = self.kept.as_mut().filter(|_| line.is_shown()) {
            kept.push(line.clone());
        }
        self.last.push_back(line);
    }
}

/// The source of events of a client. Lower numbers are nodes.
#[must_use]
pub const fn source_of_client(client: u64) -> u64 {
    1_000 + client
}

/// Converts numbers to bytes, for [`Trace::note`].
#[must_use]
pub fn words<const N: usize>(numbers: [u64; N]) -> [[u8; 8]; N] {
    numbers.map(u64::to_le_bytes)
}

impl Line {
    /// The page omits the frames of nodes, syncs and applied entries, which are most of a trace.
    fn is_shown(&self) -> bool {
        match self.kind {
            "send" => self.source >= source_of_client(0),
            "sync" | "applied" => false,
            _ => true,
        }
    }

    /// The line in the file.
    #[must_use]
    pub fn json(&self) -> String {
        let Self {
            number,
            at_ns,
            kind,
            source,
            text,
            length,
            hash,
        } = self;
        let text = match text.as_str() {
            "" => String::new(),
            text => format!(r#","text":{}"#, serde_json::Value::from(text)),
        };
        format!(
            r#"{{"event":{number},"at_ns":{at_ns},"kind":"{kind}","source":{source},"bytes":{length},"hash":"{hash:016x}"{text}}}"#
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash_of(events: &[(u64, &'static str, u64, &[u8])]) -> u64 {
        let trace = Trace::new(None).unwrap();
        for (at_ns, kind, source, bytes) in events {
            trace.note(*at_ns, kind, *source, bytes);
        }
        trace.hash()
    }

    #[test]
    fn every_part_of_an_event_counts() {
        let one = hash_of(&[(1, "send", 2, b"x")]);
        assert_eq!(one, hash_of(&[(1, "send", 2, b"x")]));
        for other in [
            (2, "send", 2, &b"x"[..]),
            (1, "sync", 2, b"x"),
            (1, "send", 3, b"x"),
            (1, "send", 2, b"y"),
        ] {
            assert_ne!(one, hash_of(&[other]), "{other:?}");
        }
    }

    #[test]
    fn the_running_task_has_a_name_and_is_not_hashed() {
        let trace = Trace::new(None).unwrap();
        let before = trace.hash();
        trace.enter("peer", 2);
        assert_eq!((trace.task().as_str(), trace.hash()), ("peer on machine 2", before));
        trace.leave();
        assert_eq!(trace.task(), "none of a node or a client");
    }

    #[test]
    fn a_description_is_hashed_like_bytes_and_written() {
        let trace = Trace::new(None).unwrap();
        trace.keep();
        trace.describe(1, "fault", 2, r#"a "crash""#);
        assert_eq!(trace.hash(), hash_of(&[(1, "fault", 2, br#"a "crash""#)]));
        let line = trace.kept()[0].json();
        assert!(line.ends_with(r#","text":"a \"crash\""}"#), "{line}");
    }

    #[test]
    fn marks_are_only_kept() {
        let trace = Trace::new(None).unwrap();
        trace.mark(1, "healed", 0);
        assert!(trace.kept().is_empty());
        trace.keep();
        trace.mark(2, "healed", 0);
        assert_eq!((trace.kept().len(), trace.events(), trace.hash()), (1, 0, 0));
    }

    #[test]
    fn the_order_counts() {
        let (a, b): ((u64, &'static str, u64, &[u8]), _) = ((1, "a", 1, b""), (1, "b", 1, &b""[..]));
        assert_ne!(hash_of(&[a, b]), hash_of(&[b, a]));
    }
}
