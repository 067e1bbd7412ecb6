//! The page of a run: one HTML file that shows what happened, without external resources.
//!
//! The page has lanes over time: one for the faults, and one for each node, lock and client. This module only describes
//! the bars in these lanes; `page.js` draws them. The page is made after the run from what was recorded anyway, so it
//! has no influence on the run. A run that hangs or breaks has only a trace, and its page only faults and nodes.

mod clients;
mod files;
mod locks;
mod nodes;

pub use files::Files;
use serde::{Serialize, Serializer};

use crate::evidence::Evidence;
use crate::faults::schedule::Schedule;
use crate::options::Options;
use crate::plan::Plan;
use crate::report::Report;
use crate::trace::{self, Line};
use crate::workload::Activity;

const HTML: &str = include_str!("page/page.html");
const CSS: &str = include_str!("page/page.css");
const JS: &str = include_str!("page/page.js");

/// Everything that a page shows.
pub struct Page<'r> {
    /// The plan of the run.
    pub plan: &'r Plan,
    /// The result.
    pub report: &'r Report,
    /// The command that repeats the run.
    pub command: &'r str,
    /// The lines of the trace that a page can show.
    pub trace: &'r [Line],
    /// The evidence for the checkers.
    pub evidence: &'r Evidence,
    /// What the clients did.
    pub activities: &'r [Activity],
}

/// The data in the page, for its script.
#[derive(Serialize)]
struct Data<'r> {
    report: &'r Report,
    options: &'r Options,
    command: &'r str,
    end_ns: u64,
    phases: Vec<(u64, &'static str)>,
    /// The name and the partition of each lock.
    locks: Vec<(&'r str, u32)>,
    lanes: Vec<Lane>,
}

/// A row of the page with bars over time.
#[derive(Serialize)]
struct Lane {
    group: &'static str,
    name: String,
    bars: Vec<Bar>,
}

/// Something that happened: a time span, or a moment if both times are equal.
#[derive(Debug, Default, PartialEq, Eq)]
struct Bar {
    from_ns: u64,
    to_ns: u64,
    /// The class in `page.css`.
    kind: &'static str,
    text: String,
    partition: Option<u32>,
    /// The index in [`Data::locks`].
    lock: Option<usize>,
    /// The line of the trace.
    line: Option<String>,
}

/// A bar becomes an array, which is half as long as an object.
impl Serialize for Bar {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self {
            from_ns,
            to_ns,
            kind,
            text,
            partition,
            lock,
            line,
        } = self;
        (from_ns, to_ns, kind, text, partition, lock, line).serialize(serializer)
    }
}

impl Page<'_> {
    /// The HTML file.
    #[must_use]
    pub fn html(&self) -> String {
        let data = serde_json::to_string(&self.data()).expect("the data of a page is plain");
        // No text in the data can end the element that contains it.
        let data = data.replace('<', "\\u003c");
        let title = format!("seed {}: {:?}", self.report.seed, self.report.verdict);
        let parts = [("TITLE", &*title), ("CSS", CSS), ("JS", JS), ("DATA", &*data)];
        parts.into_iter().fold(HTML.to_owned(), |html, (name, part)| {
            html.replacen(&format!("{{{name}}}"), part, 1)
        })
    }

    fn data(&self) -> Data<'_> {
        let locks = locks::names(self.evidence);
        let lanes = [
            self.faults(),
            nodes::lanes(self),
            locks::lanes(self, &locks),
            clients::lanes(self, &locks),
        ];
        Data {
            report: self.report,
            options: &self.plan.options,
            command: self.command,
            end_ns: self.end_ns(),
            phases: self.phases(),
            lanes: lanes.into_iter().flatten().collect(),
            locks,
        }
    }

    /// The time of the last kept event.
    fn end_ns(&self) -> u64 {
        self.trace.last().map_or(0, |line| line.at_ns)
    }

    fn phases(&self) -> Vec<(u64, &'static str)> {
        let names = [("load", "load and faults"), ("recovery", "recovery")];
        let phases = self.trace.iter().filter_map(|line| {
            let (_, name) = names.into_iter().find(|(kind, _)| *kind == line.kind)?;
            Some((line.at_ns, name))
        });
        let final_check = self.evidence.ending.final_check_ns.map(|at_ns| (at_ns, "final check"));
        [(0, "founding")].into_iter().chain(phases).chain(final_check).collect()
    }

    /// The lanes of the injected faults and of the operator's changes.
    fn faults(&self) -> Vec<Lane> {
        let end_ns = |number: u64| {
            let is_end = |line: &&Line| line.kind == "fault ended" && line.source == number || line.kind == "recovery";
            let end = self.trace.iter().find(is_end);
            end.map_or(self.end_ns(), |line| line.at_ns)
        };
        let (mut faults, mut operator) = (Vec::new(), Vec::new());
        for line in self.trace {
            match line.kind {
                // An operator waits for earlier changes, so the time of the whole fault says little.
                "fault" if self.is_change_of_members(line.source) => operator.push(Bar::at(line, "change")),
                "fault" => faults.push(Bar::at(line, "fault").until(end_ns(line.source))),
                "members" => operator.push(Bar::at(line, "changed")),
                "not removed" => operator.push(Bar::at(line, "refused")),
                _ => {}
            }
        }
        for bar in faults.iter_mut().chain(&mut operator) {
            let text = bar.text.replace(['{', '}', '"'], "").replace([':', ','], " ");
            // The number that selects a node at run time says nothing to people.
            bar.text = text.split(" choice").next().unwrap_or_default().to_owned();
        }
        vec![
            Lane::new("faults", "faults", faults),
            Lane::new("faults", "operator", operator),
        ]
    }

    fn is_change_of_members(&self, number: u64) -> bool {
        let number = usize::try_from(number).expect("a plan is short");
        let schedule = self.plan.faults[number].fault.kind().schedule();
        matches!(schedule, Schedule::OfMembers(..))
    }

    /// The line of the trace for the first datagram that a client sent at this time.
    fn request(&self, at_ns: u64, client: u64) -> Option<String> {
        let first = self.trace.partition_point(|line| line.at_ns < at_ns);
        let mut same_time = self.trace[first..].iter().take_while(|line| line.at_ns == at_ns);
        let source = trace::source_of_client(client);
        let found = same_time.find(|line| line.kind == "send" && line.source == source);
        found.map(Line::json)
    }
}

impl Bar {
    /// The moment of an event, with its description.
    fn at(line: &Line, kind: &'static str) -> Self {
        Self {
            from_ns: line.at_ns,
            to_ns: line.at_ns,
            kind,
            text: line.text.clone(),
            line: Some(line.json()),
            ..Self::default()
        }
    }

    fn named(self, text: impl Into<String>) -> Self {
        let text = text.into();
        Self { text, ..self }
    }

    fn until(self, to_ns: u64) -> Self {
        Self { to_ns, ..self }
    }
}

impl Lane {
    fn new(group: &'static str, name: impl Into<String>, bars: impl IntoIterator<Item = Bar>) -> Self {
        Self {
            group,
            name: name.into(),
            bars: bars.into_iter().collect(),
        }
    }
}

#[cfg(test)]
mod tests;
