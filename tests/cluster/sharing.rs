//! Commands that share locks, take several, list them, or free them by force.

use std::io::Write;
use std::os::unix::fs::PermissionsExt;

use serde_json::Value;

use crate::harness::Cluster;
use crate::process::{run, stderr, stdout};

async fn json(cluster: &Cluster, line: &[&str]) -> (Option<i32>, Value) {
    let output = cluster.run_kapu(&[line, &["--output", "json"]].concat()).await;
    let value = serde_json::from_slice(&output.stdout);
    (
        output.status.code(),
        value.unwrap_or_else(|_| panic!("{}", stderr(&output))),
    )
}

#[tokio::test]
async fn a_command_runs_with_several_locks_that_others_see() {
    let cluster = Cluster::start_with(1, 3).await;
    let script = "echo \"$KAPU_RESOURCE/$KAPU_SLOT\"; \"$0\" list; \"$0\" list b --output json";
    let line = [
        "lock",
        "c",
        "a",
        "b",
        "--info",
        "tea\tat five",
        "--",
        "sh",
        "-c",
        script,
    ];
    let output = cluster
        .run_kapu(&[&line[..], &[env!("CARGO_BIN_EXE_kapu")]].concat())
        .await;
    let text = stdout(&output);
    assert!(text.starts_with("c a b/0 0 0\nLOCK "), "{text}{}", stderr(&output));
    let names: Vec<_> = text.lines().skip(2).filter_map(|line| line.get(..1)).collect();
    assert_eq!(names, ["a", "b", "c", "{"], "all partitions, in order");
    assert_eq!(
        text.matches(r"tea\tat five").count(),
        4,
        "no control characters: {text}"
    );
    let (_, free) = json(&cluster, &["list"]).await;
    assert_eq!(free["items"], Value::Array(Vec::new()));
}

#[tokio::test]
async fn a_list_can_be_read_in_parts() {
    let cluster = Cluster::start_with(1, 3).await;
    for number in 0..5 {
        let name = format!("lock-{number}");
        assert_eq!(json(&cluster, &["try-lock", &name]).await.0, Some(0));
    }
    let (_, first) = json(&cluster, &["list", "lock-", "--limit", "3"]).await;
    let (_, rest) = json(&cluster, &["list", "lock-", "--limit", "3", "--after", "lock-2"]).await;
    let names = |page: &Value| {
        let items = page["items"].as_array().expect("a list");
        items
            .iter()
            .map(|item| item["resource"].as_str().unwrap_or_default().to_owned())
            .collect::<Vec<_>>()
    };
    assert_eq!(
        (names(&first), &first["more"]),
        (vec!["lock-0".into(), "lock-1".into(), "lock-2".into()], &true.into())
    );
    assert_eq!(
        (names(&rest), &rest["more"]),
        (vec!["lock-3".into(), "lock-4".into()], &false.into())
    );
}

#[tokio::test]
async fn a_forced_release_needs_the_token_of_the_holder() {
    let cluster = Cluster::start(1).await;
    let output = cluster
        .run_kapu(&["try-lock", "a", "--owner", "me", "--ttl", "1m", "--output", "token"])
        .await;
    let token = stdout(&output).trim().to_owned();
    let (code, wrong) = json(&cluster, &["force-release", "a", "--token", "999"]).await;
    assert_eq!((code, &wrong["outcome"]), (Some(1), &"invalid_owner".into()));
    let (code, freed) = json(&cluster, &["force-release", "a", "--token", &token]).await;
    assert_eq!((code, &freed["outcome"]), (Some(0), &"unlocked".into()));
    let waits = ["try-lock", "a", "--wait", "10s", "--ttl", "100ms"];
    assert_eq!(json(&cluster, &waits).await.0, Some(0));
    assert_eq!(
        json(&cluster, &waits).await.0,
        Some(0),
        "it waits for the end of the lease"
    );
}

/// Symptom: when the wait was over, the command left the line, and freed the hold that the owner had already.
#[tokio::test]
async fn a_wait_in_vain_does_not_free_what_the_owner_holds() {
    let cluster = Cluster::start(1).await;
    let line = ["try-lock", "a", "--owner", "me", "--shared"];
    assert_eq!(json(&cluster, &line).await.0, Some(0));
    let waits = ["try-lock", "a", "--owner", "me", "--wait", "300ms"];
    let (code, busy) = json(&cluster, &waits).await;
    assert_eq!((code, &busy["outcome"]), (Some(1), &"busy".into()));
    let (code, got) = json(&cluster, &["get", "a"]).await;
    assert_eq!((code, &got["waiters"]), (Some(0), &0.into()));
}

#[tokio::test]
async fn a_check_of_the_status_fails_if_a_node_is_missing() {
    let mut cluster = Cluster::start(3).await;
    let check = cluster.at(&["status", "--check"]);
    let status = async |mut command| run(&mut command).await.status.code();
    crate::process::until("all nodes take part", async || {
        (status(cluster.at(&["status", "--check"])).await == Some(0)).then_some(())
    })
    .await;
    cluster.kill(kapu::types::NodeId(3));
    assert_eq!(status(check).await, Some(1));
}

/// Symptom: the lock was not renewed any more while the command was stopped, so the next holder worked beside it.
#[tokio::test]
async fn a_command_that_runs_too_long_keeps_its_lock_until_it_has_ended() {
    let cluster = Cluster::start(1).await;
    let script = "trap 'sleep 1; echo ended; exit' TERM; while :; do sleep 0.05; done";
    let line = [
        "lock",
        "a",
        "--ttl",
        "500ms",
        "--at-most",
        "300ms",
        "--",
        "sh",
        "-c",
        script,
    ];
    let first = run(&mut cluster.at(&line)).await;
    assert_eq!(
        (first.status.code(), stdout(&first).as_str()),
        (Some(124), "ended\n"),
        "{}",
        stderr(&first)
    );
    let (code, got) = json(&cluster, &["get", "a"]).await;
    assert_eq!((code, &got["outcome"]), (Some(1), &"lock_does_not_exist".into()));
}

/// Symptom: a mistyped command blocked the job on all machines for the least time.
#[tokio::test]
async fn a_command_that_cannot_start_does_not_keep_its_lock() {
    let cluster = Cluster::start(1).await;
    let output = cluster
        .run_kapu(&["lock", "a", "--at-least", "1h", "--", "./no-such-command"])
        .await;
    assert_eq!(output.status.code(), Some(127));
    assert_eq!(json(&cluster, &["get", "a"]).await.0, Some(1));
    let executable = PermissionsExt::from_mode(0o755);
    let mut script = tempfile::Builder::new().permissions(executable).tempfile().unwrap();
    writeln!(script, "#!/no/such/interpreter").unwrap();
    // An open file cannot be executed.
    let script = script.into_temp_path();
    let line = ["lock", "a", "--at-least", "1h", "--", script.to_str().unwrap()];
    assert_eq!(cluster.run_kapu(&line).await.status.code(), Some(127));
    assert_eq!(json(&cluster, &["get", "a"]).await.0, Some(1));
}

/// Symptom: a job that had done its work, and then called a missing program, ran on every machine.
#[tokio::test]
async fn a_job_that_fails_keeps_its_lock_whatever_its_exit_code_is() {
    let cluster = Cluster::start(1).await;
    let line = ["lock", "a", "--at-least", "1h", "--", "sh", "-c", "no-such-program"];
    assert_eq!(cluster.run_kapu(&line).await.status.code(), Some(127));
    assert_eq!(
        cluster.run_kapu(&line).await.status.code(),
        Some(75),
        "it does not wait"
    );
    let (_, list) = json(&cluster, &["list", "a"]).await;
    assert_eq!(list["items"][0]["permits"], 1);
}

/// Symptom: the hint had the name in double quotes, so a shell ran a command that another client had put into a name.
#[tokio::test]
async fn the_hint_for_the_rest_of_a_list_is_safe_in_a_shell() {
    let cluster = Cluster::start(1).await;
    for name in ["$(id)", "a'$(id)'", "b\n", "c"] {
        assert_eq!(json(&cluster, &["try-lock", name]).await.0, Some(0));
    }
    for (limit, hint) in [
        ("1", "--after='$(id)'"),
        ("2", "higher --limit"),
        ("3", "higher --limit"),
    ] {
        let output = cluster.run_kapu(&["list", "--limit", limit]).await;
        assert!(stderr(&output).contains(hint), "{output:?}");
    }
}
