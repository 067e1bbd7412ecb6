//! Tests of the node processes, with a shell script instead of `kapu serve`.

use tempfile::TempDir;

use super::*;
use crate::cli::logging::LogFormat;

const LONG: Duration = Duration::from_secs(60);
/// A script that runs until its stdin ends or it receives SIGTERM.
const OBEDIENT: &str = "echo started; trap 'exit 0' TERM; cat <&0 & wait";

/// Three test nodes, each of which runs `script` with the arguments of a node.
fn fake(script: &str) -> (TempDir, Nodes) {
    let directory = tempfile::tempdir().unwrap();
    let binary = directory.path().join("kapu");
    // A child process writes the file. If this process did, a child of another test could inherit the open file, and
    // the script would fail to start with "text file busy".
    let written = std::process::Command::new("sh")
        .args(["-c", r#"printf '#!/bin/sh\n%s\n' "$0" > "$1" && chmod +x "$1""#, script])
        .arg(&binary)
        .status();
    assert!(written.unwrap().success());
    let data = directory.path().to_owned();
    let plan = Plan {
        binary,
        data,
        nodes: 3,
        partitions: Some(5),
        log_engine: None,
        certs: None,
        peer_protocol: Default::default(),
        log_format: LogFormat::Text,
    };
    (directory, Nodes::new(plan))
}

/// Waits until each node has printed that it started.
async fn started(nodes: &Nodes) {
    for node in &nodes.running {
        while !tail(&node.log).contains("started") {
            SystemClock.sleep(DEATH_POLL).await;
        }
    }
}

#[tokio::test]
async fn each_node_has_its_own_address_directory_and_log() {
    let (directory, mut nodes) = fake("echo started \"$@\"; cat");
    nodes.start().unwrap();
    started(&nodes).await;
    let endpoints = nodes.endpoints();
    for (id, address) in (1..).zip(&endpoints) {
        let log = tail(&directory.path().join(format!("node-{id}.log")));
        assert!(
            log.contains(&format!("--node-id {id} --listen {address} --peers 1=127.0.0.1:")),
            "{log}"
        );
        assert!(log.contains(&format!("/node-{id} --partitions 5")), "{log}");
    }
    nodes.kill().await;
    assert!(!nodes.are_running());
}

#[tokio::test]
async fn nodes_stop_after_sigterm() {
    let (_directory, mut nodes) = fake(OBEDIENT);
    nodes.start().unwrap();
    started(&nodes).await;
    nodes.stop(LONG).await;
    assert!(!nodes.are_running());
}

#[tokio::test]
async fn nodes_that_do_not_stop_are_killed() {
    let (_directory, mut nodes) = fake("trap '' TERM; echo started; cat");
    nodes.start().unwrap();
    started(&nodes).await;
    nodes.stop(Duration::from_millis(50)).await;
    assert!(!nodes.are_running());
}

#[tokio::test]
async fn a_node_sees_its_stdin_end_when_its_parent_is_gone() {
    let (_directory, mut nodes) = fake("echo started; cat; exit 9");
    nodes.start().unwrap();
    started(&nodes).await;
    drop(nodes.running[1].process.stdin.take());
    let death = nodes.next_death().await;
    assert_eq!((death.node, death.status.code()), (2, Some(9)));
    assert!(nodes.are_running());
    nodes.kill().await;
}

#[tokio::test]
async fn an_unexpected_end_is_reported_once_with_the_last_log_lines() {
    let (_directory, mut nodes) =
        fake("for i in $(seq 100); do echo line $i; done; echo the disk is on fire >&2; exit 74");
    nodes.start().unwrap();
    let mut told = Vec::new();
    for _ in 0..3 {
        told.push(nodes.next_death().await);
    }
    told.sort_by_key(|death| death.node);
    assert_eq!(told.iter().map(|death| death.node).collect::<Vec<_>>(), [1, 2, 3]);
    let text = told[0].to_string();
    assert!(text.contains("node 1 ended unexpectedly (exit status: 74)"), "{text}");
    assert!(
        text.contains("line 100\nthe disk is on fire") && !text.contains("line 50\n"),
        "{text}"
    );
    assert!(!nodes.are_running() && !told[0].port_was_taken());
}

#[tokio::test]
async fn a_clean_end_is_not_reported_as_a_failure() {
    let (_directory, mut nodes) = fake("echo the last line");
    nodes.start().unwrap();
    let text = nodes.next_death().await.to_string();
    assert!(
        text.contains("was stopped or removed") && !text.contains("the last line"),
        "{text}"
    );
    nodes.kill().await;
}

#[tokio::test]
async fn a_port_in_use_is_detected() {
    let (_directory, mut nodes) = fake("echo 'kapu: cannot listen on 127.0.0.1:1: in use' >&2; exit 1");
    nodes.start().unwrap();
    assert!(nodes.next_death().await.port_was_taken());
    nodes.kill().await;
}
