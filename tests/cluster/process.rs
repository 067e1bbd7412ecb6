//! Runs the binary `kapu` as a child process, and inspects processes.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, ExitStatus, Output, Stdio};
use std::time::Duration;

use kapu::clock::{Clock, SystemClock};
use rustix::process::{Pid, Signal, kill_process};
use tokio::signal::unix::{SignalKind, signal};

/// Deadline of every wait. `KAPU_DEADLINE` sets another one, in seconds, for long measurements.
pub const DEADLINE: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(20);

fn deadline() -> Duration {
    let set = std::env::var("KAPU_DEADLINE").ok();
    set.map_or(DEADLINE, |seconds| {
        Duration::from_secs(seconds.parse().expect("KAPU_DEADLINE is a number"))
    })
}

/// The command `kapu`, without environment variables of the user. `KAPU_BINARY` selects another build.
pub fn kapu() -> Command {
    let mut command =
        Command::new(std::env::var_os("KAPU_BINARY").unwrap_or_else(|| env!("CARGO_BIN_EXE_kapu").into()));
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("KAPU_") {
            command.env_remove(name);
        }
    }
    command.stdin(Stdio::null());
    command
}

/// Polls until `found` returns a value. After the deadline, it panics with `what`.
pub async fn until<T>(what: &str, mut found: impl AsyncFnMut() -> Option<T>) -> T {
    let (start, deadline) = (SystemClock.now(), deadline());
    loop {
        if let Some(value) = found().await {
            return value;
        }
        assert!(
            SystemClock.now() - start < deadline,
            "still waiting after {deadline:?} until {what}"
        );
        SystemClock.sleep(POLL).await;
    }
}

/// A mask of signals in the status of a process.
pub fn signals(process: &str, field: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).expect("the process runs");
    let mask = status.lines().find_map(|line| line.strip_prefix(field));
    u64::from_str_radix(mask.expect("a mask of signals").trim(), 16).expect("a mask")
}

/// Makes new processes react to SIGHUP, even if the tests were started with `nohup`: a child inherits an ignored
/// signal, but not a handler.
fn allow_hangups() {
    if cfg!(target_os = "linux") && signals("self", "SigIgn:") & 1 != 0 {
        // The handler stays until the process ends.
        drop(signal(SignalKind::hangup()).expect("SIGHUP can be handled"));
    }
}

/// A child process that is killed at the end of the test.
pub struct Process(Child);

impl Process {
    pub fn start(command: &mut Command) -> Self {
        allow_hangups();
        Self(command.spawn().expect("the binary starts"))
    }

    pub fn pid(&self) -> Pid {
        Pid::from_raw(self.0.id().try_into().expect("a process id")).expect("a process id is not zero")
    }

    /// The pipe to the process's stdin.
    pub fn stdin(&mut self) -> ChildStdin {
        self.0.stdin.take().expect("stdin is a pipe")
    }

    pub fn is_running(&mut self) -> bool {
        self.0.try_wait().expect("a child can be waited for").is_none()
    }

    /// Sends a signal to a running process.
    pub fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).expect("the child has not been waited for");
    }

    pub async fn exit(&mut self) -> ExitStatus {
        until("a process ends", async || {
            self.0.try_wait().expect("a child can be waited for")
        })
        .await
    }

    /// Kills the process with SIGKILL, and waits for its end.
    pub fn kill(&mut self) {
        self.0.kill().expect("a child can be killed");
        self.0.wait().expect("a child can be waited for");
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Whether a process exists and is not a zombie.
pub fn is_alive(pid: u32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"));
    stat.is_ok_and(|stat| {
        !stat
            .rsplit_once(") ")
            .is_some_and(|(_, rest)| rest.starts_with(['Z', 'X']))
    })
}

/// Runs `kapu` to its end. The output goes to files, so that processes that it leaves behind do not block the test.
pub async fn run(command: &mut Command) -> Output {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let (stdout, stderr) = (directory.path().join("stdout"), directory.path().join("stderr"));
    let create = |path: &Path| File::create(path).expect("a file in a temporary directory");
    let mut process = Process::start(command.stdout(create(&stdout)).stderr(create(&stderr)));
    let status = process.exit().await;
    let read = |path: &Path| std::fs::read_to_string(path).expect("text output").into_bytes();
    Output {
        status,
        stdout: read(&stdout),
        stderr: read(&stderr),
    }
}

pub fn stdout(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

pub fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// The program, the arguments and the variables of `command`, in a shell with these limits.
pub fn limited(command: &Command, limits: &str) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("{limits}; exec \"$0\" \"$@\"")]);
    shell.arg(command.get_program()).args(command.get_args());
    shell.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
    shell
}

/// The limits with which no file grows beyond `blocks`.
pub fn small_disk(blocks: u32) -> String {
    format!("ulimit -f {blocks}")
}

/// A pseudo terminal, with a shell script as the session leader.
pub struct Terminal {
    keys: ChildStdin,
    screen: PathBuf,
    _session: Process,
}

impl Terminal {
    /// Runs `script` with the environment of `command`, which contains the address of the cluster. `$KAPU` is the
    /// binary.
    pub fn start(command: &Command, directory: &Path, script: &str) -> Self {
        let screen = directory.join("screen");
        let mut session = Command::new("script");
        session.args(["--quiet", "--flush", "--command", script]).arg(&screen);
        session.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
        session.env("KAPU", env!("CARGO_BIN_EXE_kapu")).env("SHELL", "/bin/sh");
        session.stdin(Stdio::piped()).stdout(Stdio::null());
        let mut session = Process::start(&mut session);
        Self {
            keys: session.stdin(),
            screen,
            _session: session,
        }
    }

    pub fn press(&mut self, keys: &str) {
        self.keys.write_all(keys.as_bytes()).expect("the terminal is open");
        self.keys.flush().expect("the terminal is open");
    }

    pub async fn shows(&self, text: &str) {
        until(&format!("the terminal shows {text:?}"), async || {
            let screen = std::fs::read_to_string(&self.screen).unwrap_or_default();
            screen.contains(text).then_some(())
        })
        .await;
    }
}
