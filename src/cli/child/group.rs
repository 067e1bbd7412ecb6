//! The process groups of a command: its own, and those that its processes have started.

use std::collections::BTreeMap;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};

use crate::clock::{Clock, SystemClock};

/// How often to check whether a group has ended: the kernel does not report it.
const POLL: Duration = Duration::from_millis(20);

/// A process group, identified by its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Group(Pid);

impl Group {
    /// The group with this leader.
    pub const fn new(leader: Pid) -> Self {
        Self(leader)
    }

    /// The process id of the leader.
    pub const fn leader(self) -> Pid {
        self.0
    }

    /// Sends a signal to all processes of the group. Errors are ignored: they mean that the group has ended, or that
    /// only processes of other users are left.
    ///
    /// SIGTERM is followed by SIGCONT, because a stopped process does not handle signals.
    pub fn signal(self, signal: Signal) {
        let _ = kill_process_group(self.0, signal);
        if signal == Signal::TERM {
            let _ = kill_process_group(self.0, Signal::CONT);
        }
    }

    fn has_ended(self) -> bool {
        matches!(test_kill_process_group(self.0), Err(Errno::SRCH))
    }
}

/// The group of a command, and the groups that its processes have started, as `timeout` does.
///
/// These are found in `/proc`, through their parents. So search before a signal ends a parent.
#[derive(Clone, Debug)]
pub struct Groups {
    /// The group of the command.
    pub own: Group,
    descendants: Vec<Group>,
}

impl Groups {
    /// Only the group of the command, until the first search.
    pub const fn new(own: Group) -> Self {
        let descendants = Vec::new();
        Self { own, descendants }
    }

    fn all(&self) -> impl Iterator<Item = Group> {
        [self.own].into_iter().chain(self.descendants.iter().copied())
    }

    /// Forgets the groups that have ended. Call this often, because their ids may be used again.
    pub fn forget_ended(&mut self) {
        self.descendants.retain(|group| !group.has_ended());
    }

    /// Adds new groups.
    pub fn search(&mut self) {
        let processes = processes();
        let group_of = |pid| processes.get(&pid).map(|process| process.group);
        self.forget_ended();
        while let Some(new) = processes.iter().find_map(|(pid, &Process { parent, group })| {
            let is_new = group.0.as_raw_pid() == *pid && self.all().all(|known| known != group);
            (is_new && self.all().any(|known| Some(known) == group_of(parent))).then_some(group)
        }) {
            self.descendants.push(new);
        }
    }

    /// Searches, and then sends a signal to all groups.
    pub fn signal(&mut self, signal: Signal) {
        self.search();
        self.all().for_each(|group| group.signal(signal));
    }

    /// Waits until all processes have ended.
    pub async fn ended(&self) {
        while !self.all().all(Group::has_ended) {
            SystemClock.sleep(POLL).await;
        }
    }

    /// Whether a group has only processes of other users left, such as those that `sudo` has started. Signals do not
    /// reach them.
    pub fn is_beyond_reach(&self) -> bool {
        self.all()
            .any(|group| matches!(test_kill_process_group(group.0), Err(Errno::PERM)))
    }
}

struct Process {
    parent: i32,
    group: Group,
}

/// All processes by their ids; none if the system has no `/proc`.
fn processes() -> BTreeMap<i32, Process> {
    let read = |entry: std::fs::DirEntry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        #[expect(clippy::disallowed_methods, reason = "the file is not in a data directory")]
        let stat = std::fs::read(entry.path().join("stat")).ok()?;
        // The name is in parentheses, and may have any bytes. The state, the parent and the group follow.
        let rest = str::from_utf8(stat.rsplit(|byte| *byte == b')').next()?).ok()?;
        let mut numbers = rest.split_whitespace().skip(1).map(|field| field.parse().ok());
        let (parent, group) = (numbers.next()??, numbers.next()?.filter(|id| *id > 0)?);
        let group = Group(Pid::from_raw(group)?);
        Some((pid, Process { parent, group }))
    };
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(read).collect()
}
