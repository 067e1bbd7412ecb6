//! The command of `kapu lock` as a job.
//!
//! It ends with its lock, even if `kapu` is killed, and the terminal works as usual.

use std::fs::File;
use std::path::Path;
use std::process::Command;

use kapu::types::NodeId;
use rustix::process::{Pid, Signal, kill_process};

use crate::harness::Cluster;
use crate::process::{Process, Terminal, is_alive, run, until};

/// A shell that writes the process ids of itself, a child and a grandchild to a file. All three ignore SIGHUP and
/// SIGTERM.
const FAMILY: &str =
    "trap '' HUP TERM; sh -c 'sleep 600 & echo $$ $! >> \"$0\"; wait' \"$0\" & echo $$ >> \"$0\"; wait";

/// Waits until the file at `path` has `count` process ids.
async fn pids(path: &Path, count: usize) -> Vec<u32> {
    until("every process of the command runs", async || {
        let text = std::fs::read_to_string(path).unwrap_or_default();
        let pids: Vec<_> = text.split_whitespace().filter_map(|pid| pid.parse().ok()).collect();
        (text.ends_with('\n') && pids.len() == count).then_some(pids)
    })
    .await
}

async fn all_end(pids: &[u32]) {
    until("every process of the command is gone", async || {
        pids.iter().all(|&pid| !is_alive(pid)).then_some(())
    })
    .await;
}

/// Otherwise the command would still run when the next holder starts.
#[tokio::test]
async fn a_command_and_its_grandchildren_end_when_kapu_is_killed() {
    let cluster = Cluster::start(1).await;
    let directory = tempfile::tempdir().expect("a temporary directory");
    let file = directory.path().join("pids");
    let mut command = cluster.at(&["lock", "a", "--", "sh", "-c", FAMILY]);
    let mut lock = Process::start(command.arg(&file));
    let pids = pids(&file, 3).await;
    assert!(pids.iter().all(|&pid| is_alive(pid)));
    lock.kill();
    all_end(&pids).await;
}

#[tokio::test]
async fn with_nohup_kapu_and_its_command_ignore_a_hangup() {
    let cluster = Cluster::start(1).await;
    let lock = cluster.at(&["lock", "a", "--", "sh", "-c", "kill -HUP $PPID $$; exit 3"]);
    let mut nohup = Command::new("nohup");
    nohup.arg(lock.get_program()).args(lock.get_args());
    let output = run(nohup.env("KAPU_ENDPOINTS", cluster.endpoint(NodeId(1)))).await;
    assert_eq!(output.status.code(), Some(3), "{output:?}");
}

/// Symptom: after SIGTERM, a shell exited, and the work below its `timeout` ran beside the next holder. The same
/// happened if `kapu` was killed while it waited for that work.
#[tokio::test]
async fn work_in_another_group_ends_after_a_signal_has_ended_its_shell() {
    let cluster = Cluster::start(1).await;
    let directory = tempfile::tempdir().expect("a temporary directory");
    let work = "sh -c 'trap \"\" TERM; echo $$ >> \"$0\"; exec sleep 600' \"$0\"";
    for (name, wrapper, grace) in [
        ("waits", "timeout 600", "100ms"),
        ("session", "setsid -w", "100ms"),
        ("hangup", "setsid -w", "100ms"),
        ("killed", "", "1h"),
    ] {
        let file = directory.path().join(name);
        let script = format!("trap 'exit 3' TERM HUP; echo $$ >> \"$0\"; {wrapper} {work} & wait");
        let mut command = cluster.at(&["lock", name, "--grace", grace, "--", "sh", "-c", &script]);
        let mut lock = Process::start(command.arg(&file));
        let pids = pids(&file, 2).await;
        lock.signal(if name == "hangup" { Signal::HUP } else { Signal::TERM });
        all_end(&pids[..1]).await;
        match name {
            "killed" => lock.kill(),
            _ => assert_eq!(lock.exit().await.code(), Some(3)),
        }
        all_end(&pids).await;
    }
}

/// Symptom: a SIGHUP ended the parent of the work. A second SIGHUP, the loss of the lock, or the watcher then missed
/// the work.
#[tokio::test]
async fn work_in_another_session_ends_after_a_hangup_has_ended_its_parent() {
    let cluster = Cluster::start(1).await;
    let directory = tempfile::tempdir().expect("a temporary directory");
    let report = "echo $$ >> \"$0\"; exec sleep 600";
    let script = format!("trap 'trap - HUP; {report}' HUP TERM; (setsid -w sh -c '{report}' \"$0\"; true) & wait");
    for name in ["lost", "hangup", "killed", "terminated"] {
        let file = directory.path().join(name);
        let mut command = cluster.at(&["lock", name, "--grace", "1h", "--", "sh", "-c", &script]);
        let mut lock = Process::start(command.arg(&file));
        pids(&file, 1).await;
        let first = if name == "terminated" {
            Signal::TERM
        } else {
            Signal::HUP
        };
        lock.signal(first);
        let pids = pids(&file, 2).await;
        match name {
            "lost" => assert!(
                cluster
                    .run_kapu(&["force-release", name, "--token", "1"])
                    .await
                    .status
                    .success()
            ),
            "killed" | "terminated" => lock.signal(Signal::KILL),
            _ => lock.signal(Signal::HUP),
        }
        lock.exit().await;
        all_end(&pids).await;
    }
}

/// Symptom: the watcher ended the shell just before `kapu` searched for its groups. Several locks, because the order
/// varies.
#[tokio::test]
async fn work_in_another_group_ends_with_the_lease() {
    const LOCKS: usize = 6;
    let cluster = Cluster::start(1).await;
    let directory = tempfile::tempdir().expect("a temporary directory");
    let file = directory.path().join("pids");
    let script = "timeout 600 sh -c 'trap \"\" TERM; echo $$ >> \"$0\"; exec sleep 600' \"$0\"; true";
    let start = |number: usize| {
        let name = number.to_string();
        let mut command = cluster.at(&["lock", &name, "--ttl", "2s", "--grace", "1s", "--", "sh", "-c", script]);
        Process::start(command.arg(&file))
    };
    let _locks: Vec<_> = (0..LOCKS).map(start).collect();
    let pids = pids(&file, LOCKS).await;
    cluster.signal(NodeId(1), Signal::STOP);
    all_end(&pids).await;
}

/// The watcher of a command: the child process of `kapu` with this name.
async fn watcher(lock: &Process, earlier: Option<Pid>) -> Pid {
    until("kapu has a watcher", async || {
        let processes = std::fs::read_dir("/proc").expect("Linux has it").filter_map(Result::ok);
        let pids = processes.filter_map(|process| process.file_name().to_str()?.parse::<i32>().ok());
        let is_watcher = |pid: &i32| {
            let text = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
            // The name is in parentheses; the state and the parent follow.
            let (_, rest) = text.rsplit_once(") ").unwrap_or_default();
            let parent = format!(" {} ", lock.pid());
            let name = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            name.starts_with("lock-watcher") && rest.get(1..).is_some_and(|rest| rest.starts_with(&parent))
        };
        let found = pids.filter(is_watcher).filter_map(Pid::from_raw);
        found.into_iter().find(|pid| Some(*pid) != earlier)
    })
    .await
}

/// Symptom: the watcher of a command was killed, and later `kapu`. Then the command ran beside the next holder.
#[tokio::test]
async fn a_watcher_that_was_killed_is_replaced() {
    let cluster = Cluster::start(1).await;
    let directory = tempfile::tempdir().expect("a temporary directory");
    let file = directory.path().join("pids");
    let mut command = cluster.at(&["lock", "a", "--", "sh", "-c", FAMILY]);
    let mut lock = Process::start(command.arg(&file));
    let pids = pids(&file, 3).await;
    let first = watcher(&lock, None).await;
    kill_process(first, Signal::KILL).expect("it runs");
    watcher(&lock, Some(first)).await;
    lock.kill();
    all_end(&pids).await;
}

/// Symptom: a stopped `kapu lock` did not renew its lease, but its command still ran beside that of the next holder.
#[tokio::test]
async fn a_command_ends_with_its_lease_when_kapu_is_stopped() {
    let cluster = Cluster::start(1).await;
    let directory = tempfile::tempdir().expect("a temporary directory");
    let file = directory.path().join("pids");
    let mut command = cluster.at(&["lock", "a", "--ttl", "2s", "--grace", "100ms", "--", "sh", "-c", FAMILY]);
    let lock = Process::start(command.arg(&file));
    let pids = pids(&file, 3).await;
    lock.signal(Signal::STOP);
    all_end(&pids).await;
    lock.signal(Signal::CONT);
}

/// Symptom: the exit code was often 143, without a message, so a script did not learn that the lock was lost.
/// Cause: the watcher stopped the command before `kapu` noticed the loss. Several locks, because the order varies.
#[tokio::test]
async fn a_lost_lock_is_reported_even_if_the_watcher_stops_the_command_first() {
    const LOCKS: usize = 8;
    let cluster = Cluster::start(1).await;
    let directory = tempfile::tempdir().expect("a temporary directory");
    let file = directory.path().join("pids");
    let errors = directory.path().join("errors");
    let stderr = File::create(&errors).expect("a file in a temporary directory");
    let start = |number: usize| {
        let name = number.to_string();
        let script = "echo $$ >> \"$0\"; exec sleep 600";
        let mut command = cluster.at(&["lock", &name, "--ttl", "2s", "--", "sh", "-c", script]);
        Process::start(command.arg(&file).stderr(stderr.try_clone().expect("a file handle")))
    };
    let mut locks: Vec<_> = (0..LOCKS).map(start).collect();
    pids(&file, LOCKS).await;
    cluster.signal(NodeId(1), Signal::STOP);
    for lock in &mut locks {
        assert_eq!(lock.exit().await.code(), Some(76));
    }
    let errors = std::fs::read_to_string(&errors).expect("text output");
    assert_eq!(errors.matches("the lock was lost").count(), LOCKS, "{errors}");
}

/// Symptom: the command was stopped in the middle of its work, but `kapu` exited with 0.
/// Cause: a renewal arrived in the last milliseconds of the lease, and the watcher learned of it too late.
#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "it writes to a pipe")]
async fn a_command_that_the_watcher_has_stopped_has_failed_although_the_lock_is_held() {
    let cluster = Cluster::start(1).await;
    let directory = tempfile::tempdir().expect("a temporary directory");
    let file = directory.path().join("pids");
    let script = "trap 'exit 0' TERM; sleep 600 & echo $$ >> \"$0\"; wait";
    let mut lock = Process::start(cluster.at(&["lock", "a", "--", "sh", "-c", script]).arg(&file));
    pids(&file, 1).await;
    let pipe = format!("/proc/{}/fd/0", watcher(&lock, None).await);
    // A `Message::Lease` that has ended, with a grace of 10 s.
    let lease = [0, 0, 10_000_000_000].map(u64::to_le_bytes);
    until("the command is stopped", async || {
        let _ = std::fs::write(&pipe, lease.as_flattened());
        (!lock.is_running()).then_some(())
    })
    .await;
    assert_eq!(lock.exit().await.code(), Some(76));
}

const CTRL_C: &str = "\x03";
const CTRL_D: &str = "\x04";
const CTRL_Z: &str = "\x1a";

#[tokio::test]
async fn a_command_at_a_terminal_ends_with_its_grandchildren_when_kapu_is_killed() {
    let cluster = Cluster::start(1).await;
    let directory = tempfile::tempdir().expect("a temporary directory");
    let file = directory.path().join("pids");
    let script = format!(
        "echo $$ > {0}.lock; exec \"$KAPU\" lock a -- sh -c '{1}' {0}",
        file.display(),
        FAMILY.replace('\'', "'\\''")
    );
    let _terminal = Terminal::start(&cluster.at(&[]), directory.path(), &script);
    let command = pids(&file, 3).await;
    let lock = pids(&file.with_extension("lock"), 1).await[0];
    let lock = Pid::from_raw(lock.try_into().expect("a process id")).expect("a process id");
    kill_process(lock, Signal::KILL).expect("kapu runs");
    all_end(&command).await;
}

#[tokio::test]
async fn a_command_at_a_terminal_ends_with_its_grandchildren_when_its_lock_is_lost() {
    let cluster = Cluster::start(1).await;
    let directory = tempfile::tempdir().expect("a temporary directory");
    let file = directory.path().join("pids");
    let script = format!(
        "\"$KAPU\" lock a --ttl 600ms --grace 200ms -- sh -c '{1}' {0}; echo \"code $?\"",
        file.display(),
        FAMILY.replace('\'', "'\\''")
    );
    let terminal = Terminal::start(&cluster.at(&[]), directory.path(), &script);
    let command = pids(&file, 3).await;
    cluster.signal(NodeId(1), Signal::STOP);
    terminal.shows("code 76").await;
    all_end(&command).await;
}

#[tokio::test]
async fn ctrl_c_reaches_the_command_and_the_script_gets_the_terminal_back() {
    let cluster = Cluster::start(1).await;
    let directory = tempfile::tempdir().expect("a temporary directory");
    let command = "trap \"exit 9\" INT; echo ready; while :; do sleep 0.05; done";
    let script = format!("\"$KAPU\" lock a -- sh -c '{command}'; echo \"code $?\"; read line; echo \"then $line\"");
    let mut terminal = Terminal::start(&cluster.at(&[]), directory.path(), &script);
    terminal.shows("ready").await;
    terminal.press(CTRL_C);
    terminal.shows("code 9").await;
    terminal.press("more\n");
    terminal.shows("then more").await;
}

#[tokio::test]
async fn ctrl_z_suspends_the_job_and_fg_continues_it() {
    let cluster = Cluster::start(1).await;
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut terminal = Terminal::start(&cluster.at(&[]), directory.path(), "exec bash --norc --noprofile -i");
    terminal.press("\"$KAPU\" lock a -- sed -u 's/^/got /'\n");
    terminal.press("one\n");
    terminal.shows("got one").await;
    terminal.press(CTRL_Z);
    terminal.shows("Stopped").await;
    terminal.press("echo $((41 + 1)) at the prompt\n");
    terminal.shows("42 at the prompt").await;
    terminal.press("fg\n");
    terminal.press("two\n");
    terminal.shows("got two").await;
    terminal.press(CTRL_D);
    terminal.press("echo code $((100 + $?))\n");
    terminal.shows("code 100").await;
}

/// `less` reads the terminal while the command writes to a pipe.
#[tokio::test]
async fn a_command_in_a_pipeline_leaves_the_terminal_to_its_reader() {
    let cluster = Cluster::start(1).await;
    let directory = tempfile::tempdir().expect("a temporary directory");
    let reader = "read line; read key < /dev/tty; echo \"$line $key\"";
    let script = format!("\"$KAPU\" lock a -- sh -c 'echo first; sleep 600' | sh -c '{reader}'");
    let mut terminal = Terminal::start(&cluster.at(&[]), directory.path(), &script);
    terminal.press("second\n");
    terminal.shows("first second").await;
    terminal.press(CTRL_C);
}

/// `sudo` reads a password from the terminal even if its output is redirected.
#[tokio::test]
async fn a_command_in_a_pipeline_gets_the_terminal_when_it_reads_it() {
    let cluster = Cluster::start(1).await;
    let directory = tempfile::tempdir().expect("a temporary directory");
    let command = "read key < /dev/tty; echo \"got $key\"";
    let script = format!("\"$KAPU\" lock a -- sh -c '{command}' | cat");
    let mut terminal = Terminal::start(&cluster.at(&[]), directory.path(), &script);
    terminal.press("a password\n");
    terminal.shows("got a password").await;
}
