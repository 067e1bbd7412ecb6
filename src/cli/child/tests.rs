//! Tests of commands and their process groups, without the helper processes.

use std::process::Stdio;

use rustix::process::test_kill_process_group;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

use super::*;

const LONG: Duration = Duration::from_secs(60);
const SHORT: Duration = Duration::from_millis(50);

fn start(script: &str) -> Child {
    let mut command = Command::new("sh");
    command.args(["-c", script]).process_group(0).stdout(Stdio::piped());
    Child::spawn(command, catch(SignalKind::child()).unwrap()).unwrap()
}

/// Starts a script and waits until it prints that it is ready.
async fn start_ready(script: &str) -> Child {
    let mut child = start(script);
    let mut line = String::new();
    let mut stdout = BufReader::new(child.process.stdout.take().unwrap());
    stdout.read_line(&mut line).await.unwrap();
    assert_eq!(line, "ready\n");
    child
}

#[test]
fn a_program_is_found_where_the_system_searches() {
    let path = std::env::join_paths([env!("CARGO_MANIFEST_DIR"), "/bin"]).unwrap();
    let kind = |program: &str| find(program.as_ref(), Some(&path)).map_err(|error| error.kind());
    assert_eq!((kind("sh"), kind("/bin/sh")), (Ok(()), Ok(())));
    assert_eq!(kind("Cargo.toml"), Err(io::ErrorKind::PermissionDenied));
    assert_eq!(kind("./sh"), Err(io::ErrorKind::NotFound));
    assert_eq!(
        find("no-such-program".as_ref(), None).map_err(|error| error.kind()),
        Ok(())
    );
}

async fn stop(child: &mut Child, grace: Duration) -> Exit {
    child.end_within(Stop::Terminate, grace).await
}

#[tokio::test]
async fn the_commands_code_is_passed_on() {
    assert_eq!(start("exit 7").next().await, Change::Ended(Exit::Command(7)));
    assert_eq!(start("exit 0").next().await, Change::Ended(Exit::Command(0)));
}

#[tokio::test]
async fn a_command_ended_by_a_signal_gives_128_and_its_number() {
    assert_eq!(start("kill -9 $$").next().await, Change::Ended(Exit::Signal(9)));
    assert_eq!(Exit::Signal(9).code(), 137);
}

#[tokio::test]
async fn a_signal_is_forwarded() {
    // SIGTERM and not SIGINT: when tests run in the background SIGINT is ignored, and a shell cannot trap it then.
    let mut child = start_ready("trap 'exit 5' TERM; echo ready; while :; do sleep 0.01; done").await;
    child.forward(Received::Stop(Stop::Terminate));
    assert_eq!(child.next().await, Change::Ended(Exit::Command(5)));
}

#[tokio::test]
async fn a_command_may_clean_up_within_its_grace() {
    let mut child = start_ready("trap 'exit 6' TERM; echo ready; while :; do sleep 0.01; done").await;
    assert_eq!(stop(&mut child, LONG).await, Exit::Command(6));
}

#[tokio::test]
async fn a_stopped_command_may_clean_up_too() {
    let mut child = start_ready("trap 'exit 6' TERM; echo ready; while :; do sleep 0.01; done").await;
    child.groups.own.signal(Signal::STOP);
    assert_eq!(stop(&mut child, LONG).await, Exit::Command(6));
}

#[tokio::test]
async fn a_command_that_ignores_sigterm_is_killed_after_its_grace() {
    let mut child = start_ready("trap '' TERM; echo ready; while :; do sleep 0.01; done").await;
    assert_eq!(stop(&mut child, SHORT).await.code(), 137);
}

/// If only the shell ended, its child process would continue without the lock.
#[tokio::test]
async fn what_the_command_started_is_stopped_with_it() {
    let mut child = start_ready("(trap '' TERM; echo ready; exec sleep 60) & wait").await;
    let group = child.groups.own.leader();
    stop(&mut child, SHORT).await;
    while test_kill_process_group(group).is_ok_and(|()| !all_dead(group)) {
        SystemClock.sleep(SHORT).await;
    }
}

/// Whether all processes of a group are dead; their parent may not have waited for them yet.
fn all_dead(group: Pid) -> bool {
    let stats = std::fs::read_dir("/proc")
        .unwrap()
        .filter_map(|entry| std::fs::read_to_string(entry.ok()?.path().join("stat")).ok());
    stats
        .filter_map(|stat| Some(stat.rsplit_once(") ")?.1.to_owned()))
        .all(|stat| {
            let fields: Vec<_> = stat.split(' ').collect();
            fields[2] != group.as_raw_nonzero().to_string() || fields[0] == "Z"
        })
}

/// Symptom: the work below `timeout`, which starts a group of its own, ran beside the next holder.
#[tokio::test]
async fn a_group_that_the_command_has_started_is_stopped_with_it() {
    let work = "sh -c 'trap \"\" TERM; read line; echo $$; exec sleep 60'";
    assert_work_ends(&format!("echo | timeout 60 {work}; true")).await;
    // The parent of the shell below has ended, so that shell is found only as a member of the group.
    assert_work_ends(&format!(
        "(sh -c 'sleep 0.1; echo | timeout 60 \"$@\"; true' sh {work} &); sleep 60"
    ))
    .await;
    // The leader of this group ends before the search.
    assert_work_ends(&format!("exec bash -c 'set -m; true | \"$@\"; true' bash {work}")).await;
}

/// Symptom: after Ctrl-C, the work below `su -c` ran beside the next holder.
#[tokio::test]
async fn work_in_another_session_is_stopped_only_if_it_has_lost_its_parent_recently() {
    let mut child = start("setsid sh -c 'echo $$; exec sleep 600'; true");
    let group = group_of_work(&mut child).await;
    child.track_groups();
    child.groups.own.signal(Signal::KILL);
    assert_eq!(child.next().await, Change::Ended(Exit::Signal(9)));
    let mut after_stall = child.groups.clone();
    after_stall.note_with_parent_at(Duration::MAX);
    assert_eq!(after_stall.noted(), [Group::new(group)], "no search has missed it yet");
    child.track_groups();
    child.groups.note_with_parent_at(Duration::MAX);
    assert_eq!(child.groups.noted(), []);
    stop(&mut child, SHORT).await;
    assert_ends(group).await;
}

/// `script` prints the id of a process in another group.
async fn assert_work_ends(script: &str) {
    let mut child = start(script);
    let group = group_of_work(&mut child).await;
    stop(&mut child, SHORT).await;
    assert_ends(group).await;
}

async fn group_of_work(child: &mut Child) -> Pid {
    let mut line = String::new();
    let mut stdout = BufReader::new(child.process.stdout.take().unwrap());
    stdout.read_line(&mut line).await.unwrap();
    let group = rustix::process::getpgid(Pid::from_raw(line.trim().parse().unwrap())).unwrap();
    assert_ne!(group, child.groups.own.leader());
    group
}

async fn assert_ends(group: Pid) {
    for _ in 0..400 {
        if all_dead(group) {
            return;
        }
        SystemClock.sleep(SHORT).await;
    }
    panic!("the work still runs");
}
