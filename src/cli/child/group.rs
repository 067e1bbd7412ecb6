//! The process groups of a command: its own, and those that its processes have started.

use std::collections::BTreeSet;
use std::time::Duration;

use nix::unistd::{getpgid, getpgrp, getsid};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};

use crate::clock::{Clock, SystemClock};

/// How often to check whether a group has ended: the kernel does not report it.
pub const POLL: Duration = Duration::from_millis(20);

/// A group in another session is stopped with the command for this time after its parent has ended. Later it counts as
/// a daemon.
const DAEMON_AFTER: Duration = Duration::from_secs(5);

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

    fn of(process: Pid) -> Option<Self> {
        Pid::from_raw(getpgid(Some(for_nix(process))).ok()?.as_raw()).map(Self)
    }

    fn has_ended(self) -> bool {
        matches!(test_kill_process_group(self.0), Err(Errno::SRCH))
    }
}

/// The group of a command, and the groups that its processes have started, as `timeout` does.
///
/// These are found in `/proc`, through their parents. A signal from another process may end a parent at any time, so
/// search at least once a second, and before each signal.
#[derive(Clone, Debug)]
pub struct Groups {
    /// The group of the command.
    pub own: Group,
    descendants: Vec<Group>,
    /// All groups at the recent signals that the command may survive, also those in other sessions.
    noted: Vec<Group>,
    /// The groups in other sessions, each with the time of the first search that could not reach it through a parent.
    in_other_sessions: Vec<(Group, Option<Duration>)>,
}

impl Groups {
    /// Only the group of the command, until the first search.
    pub const fn new(own: Group) -> Self {
        Self {
            own,
            descendants: Vec::new(),
            noted: Vec::new(),
            in_other_sessions: Vec::new(),
        }
    }

    fn all(&self) -> impl Iterator<Item = Group> {
        [self.own].into_iter().chain(self.descendants.iter().copied())
    }

    /// Adds new groups, and forgets those that have ended, because their ids may be used again. A process in another
    /// session may be about to become a daemon, so its group is kept apart.
    pub fn search(&mut self) {
        let found = self.search_for(|pid| getsid(Some(for_nix(pid))) == getsid(None));
        let others = &mut self.in_other_sessions;
        others.retain(|(group, _)| !found.contains(group) && !group.has_ended());
        for (_, lost_at) in &mut *others {
            lost_at.get_or_insert_with(|| SystemClock.now());
        }
        others.extend(found.into_iter().map(|group| (group, None)));
    }

    /// Notes the groups in other sessions that may still have had their parents at `time`.
    pub fn note_with_parent_at(&mut self, time: Duration) {
        for (group, lost_at) in self.in_other_sessions.clone() {
            if lost_at.is_none_or(|lost_at| lost_at >= time) {
                self.note(group);
            }
        }
    }

    /// Adds all new groups, also those in other sessions. Call this only when the command is about to end.
    pub fn search_all(&mut self) {
        self.search_for(|_| true);
    }

    /// Notes the groups in other sessions. [`Groups::signal`] includes them, until [`Groups::forget_noted`].
    pub fn note_all(&mut self) {
        self.search();
        let mut all = self.clone();
        all.search_all();
        all.include_noted();
        self.noted = all.descendants;
    }

    /// Notes a group that another process has found.
    pub fn note(&mut self, group: Group) {
        self.noted.extend((!self.noted.contains(&group)).then_some(group));
    }

    /// The noted groups.
    pub fn noted(&self) -> &[Group] {
        &self.noted
    }

    /// Forgets the noted groups, because the command has survived the signal.
    pub fn forget_noted(&mut self) {
        self.noted.clear();
    }

    fn include_noted(&mut self) {
        for group in std::mem::take(&mut self.noted) {
            self.descendants.extend((!self.contains(group)).then_some(group));
        }
    }

    /// Adds the new groups whose process `counts`, and returns the other new ones.
    fn search_for(&mut self, counts: impl Fn(Pid) -> bool) -> Vec<Group> {
        self.descendants.retain(|group| !group.has_ended());
        self.noted.retain(|group| !group.has_ended());
        let (mut parents, mut others) = (processes(), Vec::new());
        parents.retain(|pid| Group::of(*pid).is_some_and(|group| self.contains(group)));
        let mut seen = BTreeSet::from_iter(parents.iter().map(|pid| pid.as_raw_pid()));
        while let Some(parent) = parents.pop() {
            for child in children(parent).into_iter().filter(|pid| seen.insert(pid.as_raw_pid())) {
                let new = Group::of(child).filter(|group| for_nix(group.0) != getpgrp() && !self.contains(*group));
                match new {
                    Some(group) if counts(child) => self.descendants.push(group),
                    _ => others.extend(new),
                }
                parents.push(child);
            }
        }
        others
    }

    fn contains(&self, group: Group) -> bool {
        self.all().any(|known| known == group)
    }

    /// Includes the groups in other sessions that were noted, or had their parents within the last
    /// [`DAEMON_AFTER`]. Returns all groups except for the command's own.
    pub fn include_all(&mut self) -> &[Group] {
        // A signal may not have passed through `kapu`. For example, Ctrl-C ends `su -c`, but not the work below it.
        self.note_with_parent_at(SystemClock.now().saturating_sub(DAEMON_AFTER));
        self.include_noted();
        self.search_all();
        &self.descendants
    }

    /// Sends a signal to all groups, after [`Groups::include_all`].
    pub fn signal(&mut self, signal: Signal) {
        self.include_all();
        self.signal_known(signal);
    }

    /// Sends a signal to the groups that are already included, without a search.
    pub fn signal_known(&self, signal: Signal) {
        self.all().for_each(|group| group.signal(signal));
    }

    /// Whether all processes have ended, and their parents have waited for them.
    pub fn have_ended(&self) -> bool {
        self.all().all(Group::has_ended)
    }

    /// Waits until all processes have ended.
    pub async fn ended(&self) {
        while !self.have_ended() {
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

/// Threads of the kernel have the group and the session zero, which `rustix` does not allow.
fn for_nix(pid: Pid) -> nix::unistd::Pid {
    nix::unistd::Pid::from_raw(pid.as_raw_pid())
}

/// All processes; none if the system has no `/proc`.
fn processes() -> Vec<Pid> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?));
    pids.collect()
}

/// The children of all threads of a process; none if the system does not list them.
pub fn children(parent: Pid) -> Vec<Pid> {
    let threads = std::fs::read_dir(format!("/proc/{parent}/task")).into_iter().flatten();
    let lists = threads.filter_map(|thread| std::fs::read_to_string(thread.ok()?.path().join("children")).ok());
    let text: String = lists.collect();
    let pids = text
        .split_whitespace()
        .filter_map(|pid| Pid::from_raw(pid.parse().ok()?));
    pids.collect()
}
