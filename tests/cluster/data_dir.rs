//! Data directories that a node must refuse: it prints the reason, exits with an error, and does not change them.

use std::fs::File;
use std::io::{Seek, SeekFrom, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use kapu::node::{Env, storage};
use kapu::types::FencingToken;
use redb::{Database, TableDefinition};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::harness::free_address;
use crate::process::{Process, kapu, run, stderr, until};

/// A single node, with access to its data directory.
struct Single {
    directory: TempDir,
    listen: String,
}

impl Single {
    fn new() -> Self {
        Self {
            directory: tempfile::tempdir().expect("a temporary directory"),
            listen: free_address(),
        }
    }

    /// A stopped node whose data directory belongs to a cluster.
    async fn used() -> Self {
        let single = Self::new();
        single.cluster_id(&[]).await;
        single
    }

    fn data(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    /// The same data directory, with another client address.
    fn elsewhere(self, listen: &str) -> Self {
        let listen = listen.to_owned();
        Self { listen, ..self }
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = kapu();
        command
            .args(["serve", "--listen", &self.listen])
            .args(arguments)
            .arg("--data-dir")
            .arg(self.data());
        command
    }

    /// Starts the node and waits until it listens. A new node founds its cluster only after that.
    async fn start(&self) -> Process {
        let log = self.directory.path().join("stdout");
        let file = File::create(&log).expect("a file in a temporary directory");
        let mut node = Process::start(self.command(&[]).stdout(file));
        until("a node listens", async || {
            assert!(node.is_running(), "the node ended by itself");
            let text = std::fs::read_to_string(&log).expect("text output");
            text.starts_with("kapu node 1 listening on").then_some(())
        })
        .await;
        node
    }

    /// Starts the node with these arguments, and stops it when `kapu status` has printed the id of its cluster.
    async fn cluster_id(&self, arguments: &[&str]) -> String {
        let mut node = Process::start(&mut self.command(arguments));
        let id = until("a node has a cluster", async || {
            assert!(node.is_running(), "the node ended by itself");
            let output = run(kapu().args(["status", "--output", "json", "--endpoints", &self.listen])).await;
            let status: serde_json::Value = serde_json::from_slice(&output.stdout).ok()?;
            status["cluster_id"].as_str().map(str::to_owned)
        });
        let id = id.await;
        node.signal(Signal::TERM);
        assert_eq!(node.exit().await.code(), Some(0));
        id
    }

    /// Expects that the node does not start, and prints one line with all of `words`.
    async fn refuses(&self, arguments: &[&str], words: &[&str]) {
        self.refuses_with(1, arguments, words).await;
    }

    /// The same with another exit code.
    async fn refuses_with(&self, code: i32, arguments: &[&str], words: &[&str]) {
        let output = run(&mut self.command(arguments)).await;
        let said = stderr(&output);
        assert_eq!(output.status.code(), Some(code), "{said}");
        assert!(output.stdout.is_empty(), "it said that it listens");
        assert_eq!(
            said.lines().filter(|line| line.starts_with("kapu: ")).count(),
            1,
            "{said}"
        );
        assert!(
            !said.contains("panicked") && !said.contains("stack backtrace"),
            "{said}"
        );
        for word in words {
            assert!(said.contains(word), "{word:?} is not in: {said}");
        }
    }

    /// Expects that the node starts, so its data is unchanged.
    async fn starts(&self) {
        let mut node = self.start().await;
        node.signal(Signal::TERM);
        assert_eq!(node.exit().await.code(), Some(0));
    }

    /// Takes a lock, and returns its token.
    async fn token(&self, name: &str) -> u64 {
        let arguments = [
            "try-lock",
            name,
            "--owner=me",
            "--output=token",
            "--endpoints",
            &self.listen,
        ];
        let token = async || {
            String::from_utf8(run(kapu().args(arguments)).await.stdout)
                .ok()?
                .trim()
                .parse()
                .ok()
        };
        until("a lock is granted", token).await
    }

    /// Another node on a copy of the data directory.
    fn copy(&self) -> Self {
        let copy = Self::new();
        copy_directory(&self.data(), &copy.data());
        copy
    }
}

/// Symptom: a node with an empty data directory and the `KAPU_CLUSTER` of a client founded a cluster whose name was the
/// id of another one. Clients of that id then got held locks from it. A healthy node did not start any more.
#[tokio::test]
async fn the_id_of_a_cluster_is_accepted_by_its_nodes_and_founds_no_other_one() {
    let single = Single::new();
    let other = "00000000deadbeef";
    single
        .refuses_with(2, &["--cluster", other], &["is the id of a cluster, not a name"])
        .await;
    let own = single.cluster_id(&[]).await;
    single
        .refuses_with(78, &["--cluster", other], &["belongs to cluster kapu", &own, other])
        .await;
    assert_eq!(single.cluster_id(&["--cluster", &own]).await, own);
}

#[tokio::test]
async fn the_directory_of_another_node_cluster_number_of_partitions_or_engine_is_refused() {
    let single = Single::used().await;
    single
        .refuses_with(78, &["--node-id", "2"], &["log.redb", "node id 1", "node id 2"])
        .await;
    single
        .refuses_with(
            78,
            &["--cluster", "blue"],
            &["log.redb", "kapu", "blue", "correct --cluster"],
        )
        .await;
    single
        .refuses_with(
            78,
            &["--partitions", "8"],
            &["log.redb", "partitions 16,", "partitions 8", "give the stored number"],
        )
        .await;
    single
        .refuses_with(78, &["--log-engine", "redb"], &["--log-engine ring", "to redb"])
        .await;
    single.starts().await;
}

/// Symptom: with `--join`, the node ignored the name of the cluster. Without it, the refused start stored its first
/// token, and a later recovery skipped to that token.
#[tokio::test]
async fn a_start_for_another_cluster_neither_joins_nor_stores_its_first_token() {
    let single = Single::used().await;
    let (member, own) = (free_address(), free_address());
    for flags in [["--cluster", "blue"], ["--partitions", "8"]] {
        let joins = [&flags[..], &["--join", &member, "--peer-listen", &own]].concat();
        single.refuses_with(78, &joins, &["was created for"]).await;
    }
    let flags = ["--cluster", "blue", "--first-token", "1000"];
    single.refuses_with(78, &flags, &["was created for"]).await;
    let env = Env::system(&single.data()).expect("a data directory");
    assert_eq!(storage::stored_first_token(&env), Ok(None));
}

/// Symptom: two clusters had the default name. A start on the wrong directory was refused for its `--peers`, but a
/// later recovery of that directory skipped to its first token.
#[tokio::test]
async fn a_start_with_wrong_peers_or_a_wrong_engine_stores_no_first_token() {
    let single = Single::used().await;
    let stored = || storage::stored_first_token(&Env::system(&single.data()).expect("a data directory"));
    let peers = format!("--peers=1={},7={}", free_address(), free_address());
    for (flag, reason) in [(&*peers, "never had the nodes 7"), ("--log-engine=redb", "to redb")] {
        single
            .refuses_with(78, &["--node-id=1", "--first-token=1000", flag], &[reason])
            .await;
        assert_eq!(stored(), Ok(None));
    }
    single.cluster_id(&["--first-token=1000"]).await;
    assert_eq!(stored(), Ok(Some(kapu::types::FencingToken(1000))));
}

#[tokio::test]
async fn a_directory_in_use_is_refused_and_its_user_goes_on() {
    let single = Single::new();
    let mut user = single.start().await;
    let second = single.elsewhere(&free_address());
    second.refuses(&[], &["log.redb", "in use by another process"]).await;
    assert!(user.is_running());
}

#[tokio::test]
async fn a_port_in_use_is_refused_by_its_address() {
    let one = Single::new();
    let mut user = one.start().await;
    let other = Single::new().elsewhere(&one.listen);
    other.refuses(&[], &["cannot listen on", &one.listen]).await;
    // Symptom: the start had changed the data directory before it failed.
    assert!(!other.data().exists());
    let twice = Single::new();
    twice.refuses(&["--peer-listen", &twice.listen], &["must differ"]).await;
    assert!(user.is_running());
}

#[tokio::test]
async fn a_directory_that_is_not_writable_is_refused_by_its_path() {
    let single = Single::new();
    std::fs::create_dir(single.data()).expect("a directory");
    std::fs::set_permissions(single.data(), PermissionsExt::from_mode(0o500)).expect("own directory");
    if File::create(single.data().join("probe")).is_ok() {
        eprintln!("SKIPPED: this user may write to everything (root)");
        return;
    }
    single
        .refuses(&[], &[single.data().to_str().expect("a plain path"), "ermission"])
        .await;
}

#[tokio::test]
async fn a_path_that_is_no_directory_is_refused_by_its_path() {
    let single = Single::new();
    File::create(single.data()).expect("a file in a temporary directory");
    single
        .refuses(&[], &[single.data().to_str().expect("a plain path")])
        .await;
}

/// Symptom: a new node with the client address of another one led partitions, and their clients were sent to the other
/// node. So they lost their locks.
#[tokio::test]
async fn a_node_with_the_client_address_of_another_one_is_refused() {
    let other = Single::new();
    let mut running = other.start().await;
    let new = Single::new();
    let arguments = ["--advertise", other.listen.as_str()];
    new.refuses_with(2, &arguments, &["node 1", "--advertise"]).await;
    running.kill();
}

#[tokio::test]
async fn a_corrupt_file_is_refused_by_its_name_and_stays_as_it_is() {
    for file in ["log.redb", "state.redb"] {
        let single = Single::used().await;
        let path = single.data().join(file);
        overwrite(&path);
        let before = contents(&path);
        single.refuses_with(78, &[], &[file, "kapu node remove"]).await;
        assert!(contents(&path) == before, "{file} was changed");
    }
}

/// Overwrites the first pages of a file, like a wrong `dd` command.
fn overwrite(path: &Path) {
    let length = std::fs::metadata(path).expect("the file was created").len();
    #[expect(clippy::disallowed_methods, reason = "a test spoils a file")]
    let mut file = std::fs::OpenOptions::new()
        .write(true)
        .open(path)
        .expect("the file was created");
    file.seek(SeekFrom::Start(0)).expect("a file can be sought");
    file.write_all(&vec![0xA5; usize::try_from(length.min(64 * 1024)).expect("64 KiB")])
        .expect("a small write");
}

#[expect(clippy::disallowed_methods, reason = "a test looks at a file")]
fn contents(path: &Path) -> Vec<u8> {
    std::fs::read(path).expect("the file was created")
}

#[tokio::test]
async fn a_directory_of_a_newer_format_is_refused() {
    const META: TableDefinition<&str, &str> = TableDefinition::new("meta");
    let single = Single::used().await;
    {
        let database = Database::open(single.data().join("log.redb")).expect("a database that is not in use");
        let transaction = database.begin_write().expect("a transaction");
        let mut meta = transaction.open_table(META).expect("the table of identities");
        meta.insert("format", "8").expect("a row");
        drop(meta);
        transaction.commit().expect("a commit");
    }
    single.refuses_with(78, &[], &["log.redb", "format 8"]).await;
}

/// Symptom: a node whose data directory was deleted looked healthy, and repeated its tokens after a restart.
#[tokio::test]
async fn a_running_node_reports_that_its_data_directory_is_gone() {
    let single = Single::new();
    let _node = single.start().await;
    let check = async || run(kapu().args(["status", "--check", "--endpoints", &single.listen])).await;
    let is_well = async || check().await.status.success().then_some(());
    let elsewhere = single.directory.path().join("moved");
    until("the check passes", is_well).await;
    std::fs::rename(single.data(), &elsewhere).unwrap();
    until("the check fails", async || {
        let output = check().await;
        (!output.status.success() && stderr(&output).contains("data directory was deleted")).then_some(())
    })
    .await;
    std::fs::rename(&elsewhere, single.data()).unwrap();
    until("the check passes again", is_well).await;
}

pub fn copy_directory(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("a directory in a temporary one");
    for file in std::fs::read_dir(from).expect("a data directory") {
        let file = file.expect("a file");
        std::fs::copy(file.path(), to.join(file.file_name())).expect("room for a copy");
    }
}

/// Whether the file system of the tests records when a file was created. Without that, a node cannot recognize a copy.
pub fn can_recognize_copies() -> bool {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let can = directory.path().metadata().is_ok_and(|file| file.created().is_ok());
    if !can {
        eprintln!("SKIPPED: this file system has no creation times");
    }
    can
}

/// Symptom: a single node repeated its tokens after `mv` had copied its directory to another file system while it ran.
#[tokio::test]
async fn a_copy_of_a_running_single_node_is_refused_until_it_is_recovered() {
    let original = Single::new();
    if !can_recognize_copies() {
        return;
    }
    let mut node = original.start().await;
    original.token("before").await;
    // The files must not change during the copy.
    node.signal(Signal::STOP);
    let copy = original.copy();
    node.signal(Signal::CONT);
    let missing = original.token("after").await;
    node.kill();

    let recover = async |flag| {
        run(kapu()
            .args(["recover", flag, "--pause=1ms", "--data-dir"])
            .arg(copy.data()))
        .await
    };
    copy.refuses_with(78, &[], &["is a copy", "kapu recover"]).await;
    let unconfirmed = recover("--end-pause").await;
    assert!(stderr(&unconfirmed).contains("give --yes"), "{}", stderr(&unconfirmed));
    let dry = recover("--dry-run").await;
    assert!(dry.status.success(), "{dry:?}");
    copy.refuses_with(78, &[], &["is a copy"]).await;
    assert!(recover("--yes").await.status.success());
    let node = copy.start().await;
    assert!(copy.token("after").await > missing);
    node.signal(Signal::STOP);
    copy.copy().refuses_with(78, &[], &["is a copy"]).await;
}

#[tokio::test]
async fn a_copy_is_accepted_after_a_clean_stop_and_on_request_after_a_crash() {
    let single = Single::used().await.copy();
    if !can_recognize_copies() {
        return;
    }
    // After a crash, the directory itself is accepted, also with another name.
    single.start().await.kill();
    let renamed = Single::new();
    std::fs::rename(single.data(), renamed.data()).unwrap();
    renamed.start().await.kill();

    let copy = renamed.copy();
    copy.refuses_with(78, &[], &["is a copy", "--ignore-refusal"]).await;
    copy.cluster_id(&["--ignore-refusal"]).await;
    copy.starts().await;
}

/// Symptom: after a start with an old file was refused, the right file was refused too, and the locks were lost.
#[tokio::test]
async fn the_right_file_can_be_put_back_after_an_old_one_was_refused() {
    for is_overwritten in [false, true] {
        if !is_overwritten && !can_recognize_copies() {
            continue;
        }
        let single = Single::new();
        let [file, right] = [single.data().join("log.blobs"), single.directory.path().join("right")];
        let mut node = single.start().await;
        node.signal(Signal::STOP);
        let old = single.copy().directory;
        node.signal(Signal::CONT);
        let token = single.token("held").await;
        // Only a state that is ahead of the log shows that a file was overwritten. Its first write is complete when the
        // second one begins.
        for name in ["saved-1", "saved-2"].into_iter().filter(|_| is_overwritten) {
            single.token(name).await;
            let is_saved = || {
                contents(&single.data().join("state.redb"))
                    .windows(name.len())
                    .any(|bytes| bytes == name.as_bytes())
            };
            until("the state has the lock", async || is_saved().then_some(())).await;
        }
        node.kill();

        let put = |from: &Path, to: &Path| match is_overwritten {
            true => std::fs::copy(from, to).map(drop).unwrap(),
            false => std::fs::rename(from, to).unwrap(),
        };
        put(&file, &right);
        put(&old.path().join("data/log.blobs"), &file);
        single.refuses_with(78, &[], &[]).await;
        put(&right, &file);
        let _node = single.start().await;
        let held = run(kapu().args(["get", "held", "--output=json", "--endpoints", &single.listen])).await;
        assert!(
            String::from_utf8_lossy(&held.stdout).contains(&format!("\"fencing_token\":{token}")),
            "{held:?}"
        );
    }
}

#[tokio::test]
async fn the_status_shows_the_log_engine_of_the_first_start() {
    let single = Single::new();
    single.cluster_id(&["--log-engine", "redb"]).await;
    let _node = single.start().await;
    let status = run(kapu().args(["status", "--endpoints", &single.listen])).await;
    let status = String::from_utf8_lossy(&status.stdout);
    assert!(status.contains(" with redb "), "{status}");
}

/// Symptom: SQLite read the path as a URI, and wrote the log to the directory `data`.
#[tokio::test]
async fn sqlite_stays_in_a_data_directory_whose_name_looks_like_a_uri() {
    let single = Single::new();
    let mut command = kapu();
    command.args([
        "serve",
        "--log-engine=sqlite",
        "--data-dir=file:data",
        "--listen",
        &single.listen,
    ]);
    let mut node = Process::start(command.current_dir(&single.directory));
    let file = single.directory.path().join("file:data/blobs.sqlite");
    until("the database exists", async || {
        assert!(node.is_running(), "the node ended by itself");
        file.exists().then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_missing_file_of_sqlite_is_called_missing_and_can_be_put_back() {
    let single = Single::new();
    single.cluster_id(&["--log-engine", "sqlite"]).await;
    let (file, elsewhere) = (
        single.data().join("blobs.sqlite"),
        single.directory.path().join("moved"),
    );
    std::fs::rename(&file, &elsewhere).unwrap();
    single.refuses_with(78, &[], &["blobs.sqlite", "it is missing"]).await;
    File::create(&file).unwrap();
    single.refuses_with(78, &[], &["blobs.sqlite", "or empty"]).await;
    std::fs::rename(&elsewhere, &file).unwrap();
    single.starts().await;
}

/// Symptom: `kapu recover` refused the directory because its rows were ahead of its log, although they had all locks.
#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the test damages a file")]
async fn a_recovery_keeps_the_saved_locks_of_lost_commits() {
    let single = Single::new();
    single.cluster_id(&["--log-engine", "sqlite"]).await;
    let mut node = single.start().await;
    let find = |file: &str, name: &str| {
        let bytes = std::fs::read(single.data().join(file)).unwrap();
        bytes.windows(name.len()).position(|part| part == name.as_bytes())
    };
    let lock = async |name, owner| {
        let line = [
            "try-lock",
            name,
            "--owner",
            owner,
            "--ttl=1h",
            "--endpoints",
            &single.listen,
        ];
        run(kapu().args(line)).await.status.code()
    };
    single.token("ready").await;
    // The second save shows that the first one is complete.
    for name in ["first-lock", "second-lock"] {
        assert_eq!(lock(name, "keeper").await, Some(0));
        until("the lock is saved", async || find("state.redb", name)).await;
    }
    node.kill();
    let wal = File::options()
        .write(true)
        .open(single.data().join("blobs.sqlite-wal"))
        .unwrap();
    wal.set_len(find("blobs.sqlite-wal", "first-lock").unwrap() as u64)
        .unwrap();
    single
        .refuses_with(78, &[], &["or its -wal file", "run `kapu recover"])
        .await;

    let output = run(kapu()
        .args(["recover", "--yes", "--pause=1ms", "--data-dir"])
        .arg(single.data()))
    .await;
    let said = stderr(&output);
    assert_eq!(output.status.code(), Some(0), "{said}");
    assert_eq!(said.matches("may lack the last granted locks").count(), 1, "{said}");
    // The header and one frame are left. The entries of the recovery must not depend on the rest.
    wal.set_len(32 + 24 + 4096).unwrap();
    let _node = single.start().await;
    assert!(single.token("new").await > 1 << 40);
    assert_eq!(lock("first-lock", "other").await, Some(1), "it is still held");
}

/// Symptom: a start with `--first-token` ended before an election. The next one lacked the flag, and repeated tokens.
#[tokio::test]
async fn a_start_uses_the_first_token_of_an_interrupted_one() {
    for single in [Single::new(), Single::used().await] {
        storage::remember_first_token(&Env::system(&single.data()).unwrap(), FencingToken(7000)).unwrap();
        let _node = single.start().await;
        assert_eq!(single.token("a").await, 7000);
    }
}

/// Symptom: a failed join left a file, and `kapu restore` refused the directory.
#[test]
fn reading_the_first_token_creates_no_data_directory() {
    let single = Single::new();
    assert_eq!(
        storage::stored_first_token(&Env::system(&single.data()).unwrap()),
        Ok(None)
    );
    assert!(!single.data().exists());
}

/// Symptom: the entry with the first token was among the lost commits, and the tokens fell after the recovery.
#[tokio::test]
async fn a_recovery_knows_a_first_token_that_is_not_in_the_log() {
    let single = Single::used().await;
    let mut node = single.start().await;
    node.signal(Signal::KILL);
    node.exit().await;
    let single = single.copy();
    // This start has the right settings, but fails before it writes an entry.
    let first = kapu::limits::FIRST_TOKEN_USUAL_MAX;
    let flags = ["--first-token", &first.to_string()];
    single.refuses_with(78, &flags, &["is a copy"]).await;
    let recover = ["recover", "--yes", "--pause=1ms", "--data-dir"];
    let output = run(kapu().args(recover).arg(single.data())).await;
    assert!(output.status.success(), "{}", stderr(&output));
    let _node = single.start().await;
    assert!(single.token("new").await >= first + kapu::limits::TOKENS_SKIPPED);
}

/// Symptom: an interrupted recovery was repeated without the flag, and the remaining partitions had low tokens.
#[tokio::test]
async fn a_recovery_knows_the_first_token_of_an_earlier_one() {
    let single = Single::used().await;
    let recover = async |flags: &[&str]| {
        stderr(
            &run(kapu()
                .args(["recover", "--pause=1s"])
                .args(flags)
                .arg("--data-dir")
                .arg(single.data()))
            .await,
        )
    };
    recover(&["--yes", "--first-token=7000"]).await;
    for flags in [&[][..], &["--first-token=6000"]] {
        let said = recover(flags).await;
        assert!(said.contains("all tokens will be above 7000"), "{said}");
    }
}

/// Symptom: the start failed at a wrong setting, but had accepted the copy. The next start needed no flag.
#[tokio::test]
async fn ignore_refusal_has_no_effect_if_the_settings_are_wrong() {
    let original = Single::new();
    let mut node = original.start().await;
    // A copy from the time before the founding would be accepted.
    original.token("before").await;
    until("the feature level has risen", async || {
        let output = run(kapu().args(["status", "--output=json", "--endpoints", &original.listen])).await;
        let status: serde_json::Value = serde_json::from_slice(&output.stdout).ok()?;
        (status["feature_level"].as_u64()? > 1).then_some(())
    })
    .await;
    node.kill();
    let copy = original.copy();
    if !can_recognize_copies() {
        return;
    }
    let taken = std::net::TcpListener::bind(&copy.listen).unwrap();
    copy.refuses(&["--ignore-refusal"], &["cannot listen on"]).await;
    drop(taken);
    copy.refuses_with(78, &[], &["is a copy"]).await;
    let peers = format!("--peers=1={},7={}", free_address(), free_address());
    let flags = ["--ignore-refusal", "--node-id=1", &peers];
    copy.refuses_with(78, &flags, &["never had the nodes 7"]).await;
    copy.refuses_with(78, &[], &["is a copy"]).await;
    let flags = ["--ignore-refusal", "--feature-level=1"];
    copy.refuses_with(78, &flags, &["supports only level 1"]).await;
    copy.refuses_with(78, &[], &["is a copy"]).await;
}

/// Symptom: a mistyped directory, or an empty mount point, became a new cluster, whose tokens started at 1.
#[tokio::test]
async fn ignore_refusal_does_not_found_a_cluster() {
    let single = Single::new();
    let refuses = || single.refuses_with(2, &["--ignore-refusal"], &["belongs to no cluster"]);
    refuses().await;
    assert!(!single.data().exists());
    std::fs::create_dir(single.data()).unwrap();
    refuses().await;
    // Symptom: the file that was left made `kapu restore` refuse the directory.
    assert_eq!(single.data().read_dir().unwrap().count(), 0);
    storage::prepare(&Env::system(&single.data()).unwrap()).unwrap();
    refuses().await;
}

/// Symptom: an interrupted recovery had raised the terms of an outdated disk, which then seemed to be the newest.
#[tokio::test]
async fn a_dry_run_reports_an_interrupted_recovery() {
    let single = Single::new();
    single.cluster_id(&[]).await;
    let is_reported = async || {
        let output = run(kapu().args(["recover", "--dry-run", "--data-dir"]).arg(single.data())).await;
        assert!(output.status.success(), "{output:?}");
        let is_reported = stderr(&output).contains("was interrupted");
        assert_eq!(output.stdout.is_empty(), is_reported, "{output:?}");
        is_reported
    };
    assert!(!is_reported().await);
    storage::begin_recovery(&Env::system(&single.data()).unwrap()).unwrap();
    assert!(is_reported().await);
}

/// Symptom: `--pause 1h` was interrupted and repeated without the flag. The new cluster granted locks after 30 s.
#[tokio::test]
async fn an_interrupted_recovery_is_repeated_only_with_a_pause() {
    let single = Single::used().await;
    storage::begin_recovery(&Env::system(&single.data()).unwrap()).unwrap();
    let mut recover = kapu();
    let output = run(recover.args(["recover", "--yes", "--data-dir"]).arg(single.data())).await;
    assert!(
        output.status.code() == Some(2) && stderr(&output).contains("--pause"),
        "{output:?}"
    );
    assert!(run(recover.arg("--pause=1h")).await.status.success());
}

/// Symptom: only a start that failed had the warning, and the next one repeated tokens without it.
#[tokio::test]
async fn a_copy_that_was_made_after_a_clean_stop_has_a_warning_until_it_is_used() {
    let original = Single::new();
    original.cluster_id(&[]).await;
    let copy = original.copy();
    if !can_recognize_copies() {
        return;
    }
    let strangers = format!("--peers=1={},7={}", free_address(), free_address());
    let warns = async || stderr(&run(&mut copy.command(&["--node-id=1", &strangers])).await).contains("is a copy");
    assert!(warns().await && warns().await);
    let mut node = copy.start().await;
    copy.token("a").await;
    node.kill();
    assert!(!warns().await);
}
