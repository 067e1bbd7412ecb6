//! Tests of the lanes of a page.

use super::*;
use crate::checkers::samples::{MS, extended, got, locked, observed, status, write};
use crate::evidence::Location;
use crate::report::{Finding, Verdict};
use crate::trace::Trace;
use kapu::raft::Role;

/// The page of a run with this evidence and these lines of the trace: (milliseconds, kind, source, text).
fn data(evidence: &Evidence, events: &[(u64, &'static str, u64, &str)]) -> serde_json::Value {
    let trace = Trace::new(None).unwrap();
    trace.keep();
    for (at, kind, source, text) in events {
        trace.describe(at * MS, kind, *source, text);
    }
    let page = Page {
        plan: &Plan::draw(1),
        report: &Report::default(),
        command: "",
        trace: &trace.kept(),
        evidence,
        activities: &[],
    };
    serde_json::to_value(page.data()).unwrap()
}

/// The bars of a lane: (from, to) in milliseconds, kind, text.
fn bars(data: &serde_json::Value, name: &str) -> Vec<(u64, u64, String, String)> {
    let lanes = data["lanes"].as_array().unwrap();
    let lane = lanes.iter().find(|lane| lane["name"] == name).unwrap();
    let ms = |ns: &serde_json::Value| ns.as_u64().unwrap() / MS;
    let text = |text: &serde_json::Value| text.as_str().unwrap().to_owned();
    let bars = lane["bars"].as_array().unwrap().iter();
    bars.map(|bar| (ms(&bar[0]), ms(&bar[1]), text(&bar[2]), text(&bar[3])))
        .collect()
}

fn bar(from: u64, to: u64, kind: &str, text: &str) -> (u64, u64, String, String) {
    (from, to, kind.to_owned(), text.to_owned())
}

#[test]
fn a_leader_leads_until_its_process_ends() {
    let run = observed(vec![
        (1, 0, status(Role::Candidate, 2, 0, 0)),
        (1, 0, status(Role::Leader, 2, 0, 0)),
        (1, 0, status(Role::Leader, 2, 5, 5)),
    ]);
    let replica = |at| (at, "replica", 1, "");
    let events = [
        (0, "start", 1, ""),
        replica(0),
        replica(1),
        replica(2),
        (7, "crash", 1, ""),
        (9, "start", 1, ""),
        (20, "send", 1, ""),
    ];
    assert_eq!(
        bars(&data(&run, &events), "node 1"),
        [
            bar(7, 9, "off", "crash"),
            bar(0, 1, "candidate", "candidate, term 2"),
            bar(1, 7, "leader", "leader, term 2"),
        ]
    );
}

#[test]
fn a_pause_ends_with_the_faults_and_a_removed_node_stays_off() {
    let events = [
        (0, "start", 1, ""),
        (3, "pause", 1, ""),
        (5, "recovery", 0, ""),
        (6, "ended", 1, "it was removed"),
        (8, "crash", 1, ""),
        (9, "replica", 2, ""),
    ];
    assert_eq!(
        bars(&data(&observed(vec![]), &events), "node 1"),
        [bar(3, 5, "paused", "paused"), bar(6, 9, "off", "it was removed")]
    );
}

#[test]
fn renewals_and_equal_answers_share_a_bar() {
    let operations = vec![
        locked("a", (0, 5), 1),
        extended("a", (50, 55), 1),
        got("a", (60, 61), 1, 40),
        got("a", (62, 63), 1, 38),
    ];
    let run = Evidence {
        operations,
        writes: vec![write("a", 70, 1, false)],
        ..observed(vec![])
    };
    let data = data(&run, &[(200, "send", 1, "")]);
    let holds = bars(&data, "r");
    assert_eq!(holds.len(), 1);
    assert_eq!((holds[0].0, &*holds[0].3), (5, "client 0, token 1"));
    assert!((145..=150).contains(&holds[0].1), "{holds:?}");
    let client: Vec<_> = bars(&data, "client 0")
        .into_iter()
        .map(|(from, to, kind, _)| (from, to, kind))
        .collect();
    let expected = [
        (0, 5, "granted"),
        (50, 55, "granted"),
        (60, 63, "seen"),
        (70, 70, "late"),
    ];
    assert_eq!(client, expected.map(|(from, to, kind)| (from, to, kind.to_owned())));
}

#[test]
fn no_text_ends_the_script_and_nothing_external_is_loaded() {
    let finding = Finding {
        checker: "log".to_owned(),
        message: "</script><b>".to_owned(),
        location: Location::of_partition(0),
    };
    let report = Report {
        verdict: Verdict::Fail,
        violations: vec![finding],
        ..Report::default()
    };
    let html = Page {
        plan: &Plan::draw(1),
        report: &report,
        command: "cargo sim run",
        trace: &[],
        evidence: &Evidence::default(),
        activities: &[],
    }
    .html();
    assert_eq!(html.matches("</script>").count(), 2);
    assert!(html.contains(r"\u003c/script>\u003cb>"));
    assert!(!html.contains("http") && !html.contains("{DATA}"));
}
