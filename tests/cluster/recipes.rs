//! The commands of `RECIPES.md`, with a real cluster, a real database and real files.

use std::process::{Command, Stdio};

use rusqlite::{Connection, named_params};

use crate::harness::Cluster;
use crate::process::{Process, run, stderr, stdout, until};

const PAGE: &str = include_str!("../../RECIPES.md");

/// The blocks of code in the section with this title.
fn blocks(title: &str) -> Vec<&'static str> {
    let (_, section) = PAGE.split_once(&format!("\n## {title}\n")).expect("the section exists");
    let section = section.split("\n## ").next().expect("there is always a first part");
    let fenced = section.split("\n```").skip(1).step_by(2);
    fenced
        .map(|block| block.split_once('\n').expect("a block has lines").1)
        .collect()
}

/// A shell on this cluster that runs `script`, in which `kapu` is the tested binary.
fn shell(cluster: &Cluster, script: &str) -> Command {
    let mut command = Command::new("sh");
    let kapu = format!("kapu() {{ {} \"$@\"; }}\n", env!("CARGO_BIN_EXE_kapu"));
    command.args(["-c", &(kapu + script)]).stdin(Stdio::null());
    command.env("KAPU_ENDPOINTS", cluster.endpoints().join(","));
    command
}

#[tokio::test]
async fn a_job_on_several_machines_runs_once() {
    let cluster = Cluster::start(1).await;
    let script = blocks("One job on several machines")[0].replace("./report.sh", "echo done");
    let first = run(&mut shell(&cluster, &script)).await;
    assert_eq!((first.status.code(), stdout(&first).as_str()), (Some(0), "done\n"));
    let second = run(&mut shell(&cluster, &script)).await;
    assert_eq!((second.status.code(), stdout(&second).as_str()), (Some(75), ""));
    assert_eq!(stderr(&second), "");
}

/// Symptom: the example of `CLIENTS.md` took the owner from a refusal, and freed the lock of another program.
#[tokio::test]
async fn taking_a_lock_by_hand_leaves_another_holder_alone() {
    let cluster = Cluster::start(1).await;
    let mut examples = include_str!("../../CLIENTS.md").split("```sh\n");
    let example = examples.find(|text| text.contains("kapu try-lock deploy"));
    let (script, _) = example
        .and_then(|text| text.split_once("```"))
        .expect("the example exists");
    let free = stdout(&run(&mut shell(&cluster, script)).await);
    assert!(free.contains("unlocked"), "{free}");
    cluster
        .run_kapu(&["try-lock", "deploy", "--owner=other", "--ttl=10m"])
        .await;
    let busy = stdout(&run(&mut shell(&cluster, script)).await);
    assert!(
        busy.starts_with("busy resource=deploy holder_owner=other ") && busy.lines().count() == 1,
        "{busy}"
    );
}

#[tokio::test]
async fn each_machine_starts_after_one_migration() {
    let cluster = Cluster::start(1).await;
    let files = tempfile::tempdir().expect("a temporary directory");
    let script = blocks("A migration before the start")[0]
        .replace("./schema-is-current", "test -e schema")
        .replace("./migrate", "mkdir schema")
        .replace("exec ./app", "echo started");
    let mut machines = [(); 2].map(|()| shell(&cluster, &script));
    let [first, second] = machines.each_mut().map(|machine| run(machine.current_dir(&files)));
    let (first, second) = tokio::join!(first, second);
    // A second migration would fail, because the directory exists.
    assert_eq!(
        (stdout(&first), stdout(&second)),
        ("started\n".into(), "started\n".into())
    );
}

#[tokio::test]
async fn one_machine_leads_and_another_follows_it() {
    let cluster = Cluster::start(1).await;
    let files = tempfile::tempdir().expect("a temporary directory");
    let led = files.path().join("led");
    let work = format!("sh -c 'echo lead >> {}; exec sleep 60'", led.display());
    let script = blocks("One leader")[0].replace("./scheduler", &work);
    let script = format!("exec {}", script.replace("kapu", env!("CARGO_BIN_EXE_kapu")));
    let leaders = async |count: usize| {
        until("a machine leads", async || {
            let text = std::fs::read_to_string(&led).unwrap_or_default();
            (text.lines().count() == count).then_some(())
        })
        .await;
    };
    let mut first = Process::start(&mut shell(&cluster, &script));
    leaders(1).await;
    let mut second = Process::start(&mut shell(&cluster, &script));
    until("the second machine waits", async || {
        let line = cluster.run_kapu(&["list", "--waiting", "--output", "json"]).await;
        stdout(&line).contains("scheduler").then_some(())
    })
    .await;
    leaders(1).await;
    first.signal(rustix::process::Signal::TERM);
    first.exit().await;
    leaders(2).await;
    assert!(second.is_running());
}

#[tokio::test]
async fn workers_have_numbers_and_readers_share() {
    let cluster = Cluster::start(1).await;
    let workers = blocks("Workers with numbers")[0];
    assert_eq!(
        stdout(&run(&mut shell(&cluster, workers)).await),
        "I am worker 0 of 3\n"
    );
    let readers = blocks("Readers and writers")[0];
    let mut commands = readers.lines().filter_map(|line| line.split('#').next());
    let [reader, writer] = [(); 2].map(|()| commands.next().expect("two commands"));
    let writer = writer
        .replace("./rebuild-catalogue.sh", "echo alone")
        .replace("--wait forever", "--wait 0s");
    let inner = format!("{}; {writer}", reader.replace("./serve-catalogue.sh", "echo shared"));
    let kapu = env!("CARGO_BIN_EXE_kapu");
    let both = format!(
        "kapu lock catalogue --shared -- sh -c '{}'",
        inner.replace("kapu ", &format!("{kapu} "))
    );
    let output = run(&mut shell(&cluster, &both)).await;
    assert_eq!(
        (output.status.code(), stdout(&output).as_str()),
        (Some(75), "shared\n"),
        "{}",
        stderr(&output)
    );
}

#[test]
fn a_database_refuses_a_late_holder() {
    let database = Connection::open_in_memory().expect("SQLite works");
    let [create, fence] = blocks("A fence in SQL")[..] else {
        panic!("the section has two blocks");
    };
    database.execute_batch(create).expect("the table is created");
    let write = |lock: &str, token: i64| {
        let values = named_params! { ":lock": lock, ":token": token };
        database.execute(fence, values).expect("the statement is valid")
    };
    let changed = [("a", 5), ("a", 5), ("a", 7), ("a", 6), ("b", 6), ("a", 7)].map(|(lock, token)| write(lock, token));
    assert_eq!(changed, [1, 1, 1, 0, 1, 1]);
}

#[tokio::test]
async fn an_operator_sees_who_has_a_lock_and_frees_it() {
    let cluster = Cluster::start(1).await;
    let script = format!(
        "kapu try-lock db-migrate --ttl 1h\n{}",
        blocks("Who has this lock?")[0].replace("64", "1")
    );
    let output = run(&mut shell(&cluster, &script)).await;
    assert!(
        stdout(&output).ends_with("unlocked resource=db-migrate\n"),
        "{}",
        stdout(&output)
    );
}

#[tokio::test]
async fn a_file_system_refuses_a_late_holder() {
    let files = tempfile::tempdir().expect("a temporary directory");
    let function = blocks("A fence in a file system")[0];
    let write = async |token: &str, command: &str| {
        let script = format!("{function}\nfenced report {token} sh -c '{command}'");
        let mut shell = Command::new("sh");
        let output = run(shell.args(["-c", &script]).current_dir(&files)).await;
        let content = std::fs::read_to_string(files.path().join("report")).unwrap_or_default();
        (output.status.success(), content)
    };
    let is = |success, content: &str| (success, format!("{content}\n"));
    assert_eq!(write("9", "echo nine").await, is(true, "nine"));
    assert_eq!(write("10", "echo ten").await, is(true, "ten"));
    assert_eq!(write("9", "echo late").await, is(false, "ten"));
    assert_eq!(write("10", "echo again").await, is(true, "again"));
    assert_eq!(
        write("11", "echo half; exit 1").await,
        is(false, "again"),
        "the command failed"
    );
    // Symptom: after two tokens in one variable, all later writes were accepted.
    for token in ["\"11 12\"", "\"\"", "x"] {
        assert_eq!(write(token, "echo bad").await, is(false, "again"), "{token}");
    }
    assert_eq!(write("9", "echo late").await, is(false, "again"));
    // Another holder writes while this one still works.
    let inner = "until grep -q fast report; do sleep 0.01; done; echo slow";
    let (slow, fast) = tokio::join!(write("12", inner), write("13", "echo fast"));
    assert_eq!((slow.0, fast.0), (false, true));
    assert_eq!(write("12", "echo late").await, is(false, "fast"));
}
