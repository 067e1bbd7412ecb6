//! A test environment for cores: the disk is a vector, the clock a variable, and the network a loop.

use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use kapu::config::Keeping;
use kapu::error::PartitionError;
use kapu::hlc::{Hlc, HybridClock};
use kapu::machine::{self, Outbox, RestoreError, Row, StateMachine, Ticket};
use kapu::map::{Assignment, MapNode, Placement};
use kapu::partition::snapshots::{Finished, Step, Wanted};
use kapu::partition::{AdminRefusal, Applied, AppliedEntry, Core, Effects, Event, Flush, Now, Reply};
use kapu::raft::{
    Body, Config, DurableLog, Entry, EntryReader, HardState, Member, Membership, Message, Persist, Position, Raft,
    Role, SnapshotEnd, SnapshotRows,
};
use kapu::storage::StateMark;
use kapu::types::{Index, LogTime, NodeId, PartitionId, Term};

pub const HEARTBEAT_TICKS: u32 = 2;

/// So small that a follower needs a snapshot after a short absence.
const KEEPING: Keeping = Keeping {
    save_rows: 8 * 1024,
    save_ticks: 100,
    compact_entries: 1024,
    log_entries_max: 2_000,
    log_bytes_max: 64 << 20,
    snapshot_bytes_max: 1,
    events_for: Duration::from_mins(10),
};

pub fn node(id: u64) -> NodeId {
    NodeId(id)
}

/// What a state machine did since it was created.
#[derive(Clone, Copy, Default)]
struct Seen {
    applied: u64,
    log_time: LogTime,
}

/// Counts commands and sets deadlines. The command "wait" is answered by the next "wake" or alarm. Also counts the
/// commands that it applied since it was created.
#[derive(Default)]
struct Counter {
    count: u64,
    alarms: u64,
    alarm: Option<LogTime>,
    changed: bool,
    /// The size that it claims to have; the command "grow" sets it.
    bytes: usize,
    waiting: Vec<Ticket>,
    seen: Arc<Mutex<Seen>>,
}

impl Counter {
    fn wake(&mut self, answer: &str, out: &mut Outbox) {
        for ticket in self.waiting.drain(..) {
            out.answer(ticket, answer.to_owned());
        }
    }
}

impl StateMachine for Counter {
    fn advance(&mut self, now: LogTime, out: &mut Outbox) {
        let before = std::mem::replace(&mut self.seen.lock().unwrap().log_time, now);
        assert!(now >= before, "log time went back");
        if self.alarm.is_some_and(|alarm| alarm <= now) {
            self.alarm = None;
            self.alarms += 1;
            self.changed = true;
            self.wake("the alarm", out);
        }
    }

    fn apply(&mut self, now: LogTime, ticket: Ticket, command: &[u8], out: &mut Outbox) {
        let command = std::str::from_utf8(command).unwrap();
        if let Some(delay) = command.strip_prefix("alarm ") {
            self.alarm = Some(now.after(delay.parse().unwrap()));
        }
        self.count += 1;
        self.changed = true;
        self.seen.lock().unwrap().applied += 1;
        match command {
            "wait" => return self.waiting.push(ticket),
            "wake" => self.wake("a later command", out),
            "grow" => self.bytes = 1 << 30,
            _ => {}
        }
        out.answer(ticket, format!("{command} applied as {}", self.count));
    }

    fn query(&self, _now: LogTime, query: &[u8]) -> machine::Answer {
        assert_eq!(query, b"count");
        machine::Answer::new(format!("count {}, alarms {}", self.count, self.alarms))
    }

    fn bytes(&self) -> usize {
        self.bytes
    }

    fn next_deadline(&self) -> Option<LogTime> {
        self.alarm
    }

    fn changes(&self) -> usize {
        usize::from(self.changed)
    }

    fn take_changes(&mut self) -> Vec<Row> {
        self.changed = false;
        let value = [self.count, self.alarms].map(u64::to_le_bytes).concat();
        vec![Row {
            key: Bytes::from_static(b"counter"),
            value: Some(value.into()),
        }]
    }

    fn restore(&mut self, _key: &[u8], value: &[u8]) -> Result<(), RestoreError> {
        self.count = u64::from_le_bytes(value[..8].try_into().unwrap());
        self.alarms = u64::from_le_bytes(value[8..].try_into().unwrap());
        Ok(())
    }

    fn digest(&self) -> u64 {
        self.count * 1000 + self.alarms
    }
}

#[derive(Clone, Default)]
struct Disk(Arc<Mutex<Durable>>);

#[derive(Default)]
struct Durable {
    hard_state: HardState,
    base: Position,
    entries: Vec<Entry>,
    /// How often entries were read.
    reads: usize,
    rows: Vec<Row>,
    mark: StateMark,
}

impl EntryReader for Disk {
    fn read(&self, first: Index, last: Index, _bytes_max: usize) -> Vec<Entry> {
        let mut durable = self.0.lock().unwrap();
        durable.reads += 1;
        durable
            .entries
            .iter()
            .filter(|entry| (first..=last).contains(&entry.index))
            .cloned()
            .collect()
    }
}

impl Disk {
    fn write(&self, persist: &Persist) {
        let mut durable = self.0.lock().unwrap();
        durable.hard_state = persist.hard_state.unwrap_or(durable.hard_state);
        if let Some(base) = persist.reset {
            durable.entries.clear();
            durable.base = base;
        }
        if let Some(first) = persist.entries.first() {
            let kept = durable.entries.partition_point(|entry| entry.index < first.index);
            durable.entries.truncate(kept);
        }
        durable.entries.extend(persist.entries.iter().cloned());
    }

    fn log(&self) -> (HardState, DurableLog) {
        let durable = self.0.lock().unwrap();
        let mut term_runs: Vec<Position> = Vec::new();
        for entry in durable.entries.iter().filter(|entry| entry.index > durable.base.index) {
            if term_runs.last().is_none_or(|run| run.term != entry.term) {
                term_runs.push(Position {
                    term: entry.term,
                    index: entry.index,
                });
            }
        }
        let last = durable.entries.last().map_or(durable.base, |e| Position {
            term: e.term,
            index: e.index,
        });
        (
            durable.hard_state,
            DurableLog {
                replaced: false,
                base: durable.base,
                last,
                term_runs,
            },
        )
    }
}

/// The answer to a caller.
#[derive(Clone, Default)]
pub struct Answer(Arc<Mutex<Option<Result<String, PartitionError>>>>);

impl Answer {
    fn reply(&self) -> Reply {
        let cell = Arc::clone(&self.0);
        Reply::new(move |result| {
            // The answer to `Event::Confirm` contains nothing.
            let text = result.map(|answer| answer.open().unwrap_or_default());
            assert!(cell.lock().unwrap().replace(text).is_none(), "answered twice");
        })
    }

    pub fn get(&self) -> Option<Result<String, PartitionError>> {
        self.0.lock().unwrap().clone()
    }

    pub fn text(&self) -> String {
        self.get().expect("answered").expect("with an outcome")
    }
}

/// An event that happens once.
#[derive(Clone, Default)]
pub struct Flag(Arc<Mutex<bool>>);

impl Flag {
    pub fn is_set(&self) -> bool {
        *self.0.lock().unwrap()
    }
}

/// One core with its environment.
pub struct Bench {
    pub core: Core,
    ticks: u32,
    pub now: Duration,
    /// The current wall-clock time.
    pub wall: Duration,
    /// The hybrid times of all applied entries that have one, in order.
    pub stamps: Vec<Hlc>,
    /// The reported entries with commands.
    pub told: Vec<AppliedEntry>,
    hybrid: HybridClock,
    pub sent: Vec<Message>,
    pub saved: StateMark,
    pub compacted: Vec<Position>,
    disk: Disk,
    voters: Vec<NodeId>,
    id: NodeId,
    writing: Vec<Persist>,
    seen: Arc<Mutex<Seen>>,
    /// The snapshot that is open for followers.
    open: Option<(StateMark, Vec<Row>)>,
    /// Received rows of a snapshot.
    staged: Vec<Row>,
    /// Number of installed snapshots.
    pub installed: usize,
    /// Number of state machines that the core has given away to be freed.
    pub discarded: usize,
    /// Whether writes to the log do not complete.
    pub disk_hangs: bool,
    /// Whether the test reports to the core that a snapshot is open.
    pub opens_by_hand: bool,
}

impl Bench {
    fn boot(id: NodeId, voters: Vec<NodeId>, disk: Disk, now: Duration) -> Self {
        let config = Config {
            id,
            heartbeat_ticks: HEARTBEAT_TICKS,
            election_ticks: 10,
            terms_skipped_max: 9,
        };
        let (hard_state, log) = disk.log();
        let (mark, rows) = {
            let durable = disk.0.lock().unwrap();
            (durable.mark.clone(), durable.rows.clone())
        };
        let seen = Arc::new(Mutex::new(Seen::default()));
        let mut machine = Counter {
            seen: Arc::clone(&seen),
            ..Counter::default()
        };
        for row in rows {
            machine.restore(&row.key, &row.value.unwrap()).unwrap();
        }
        let rng = kapu::env::rng(id.0, "raft");
        let membership = if mark == StateMark::default() {
            Membership::of_voters(voters.iter().map(|node| (*node, format!("node-{node}:1"))))
        } else {
            mark.membership.clone()
        };
        let raft = Raft::new(
            config,
            hard_state,
            log,
            mark.applied.index,
            membership,
            Box::new(disk.clone()),
            rng,
        );
        let mut core = Core::new(PartitionId(0), raft, Box::new(machine), mark.clone()).with_keeping(KEEPING);
        core.observe();
        let (sent, compacted, writing, stamps, told) = Default::default();
        Self {
            core,
            ticks: 0,
            now,
            wall: Duration::from_secs(1_000_000),
            stamps,
            told,
            hybrid: HybridClock::default(),
            sent,
            saved: mark,
            compacted,
            disk,
            voters,
            id,
            writing,
            seen,
            open: None,
            opens_by_hand: false,
            staged: Vec::new(),
            installed: 0,
            discarded: 0,
            disk_hangs: false,
        }
    }

    pub fn fresh_single() -> Self {
        Self::boot(node(1), vec![node(1)], Disk::default(), Duration::from_secs(77))
    }

    /// A single node that leads and accepts commands.
    pub fn single() -> Self {
        let mut bench = Self::fresh_single();
        bench.tick_until(Role::Leader);
        bench.settle();
        bench
    }

    pub fn of_three(id: u64) -> Self {
        Self::boot(
            node(id),
            (1..=3).map(node).collect(),
            Disk::default(),
            Duration::from_secs(100 * id),
        )
    }

    /// Restarts the process. State that was not durable is lost.
    pub fn restart(self) -> Self {
        Self::boot(self.id, self.voters, self.disk, self.now)
    }

    pub fn disk_reads(&self) -> usize {
        self.disk.0.lock().unwrap().reads
    }

    pub fn replayed(&self) -> u64 {
        self.seen.lock().unwrap().applied
    }

    pub fn propose(&mut self, command: &str) -> Answer {
        let answer = Answer::default();
        self.core.handle(Event::Propose {
            command: command.to_owned().into(),
            reply: answer.reply(),
        });
        answer
    }

    /// Proposes a command for a caller that waits until `deadline`.
    pub fn propose_until(&mut self, command: &str, deadline: Duration) -> Answer {
        let answer = Answer::default();
        self.core.handle(Event::Propose {
            command: command.to_owned().into(),
            reply: answer.reply().until(deadline),
        });
        answer
    }

    pub fn query(&mut self, query: &str) -> Answer {
        let answer = Answer::default();
        self.core.handle(Event::Query {
            query: query.to_owned().into(),
            reply: answer.reply(),
        });
        answer
    }

    pub fn confirm(&mut self) -> Answer {
        let answer = Answer::default();
        self.core.handle(Event::Confirm(answer.reply()));
        answer
    }

    pub fn query_now(&mut self, query: &str) -> String {
        let answer = self.query(query);
        self.settle();
        answer.text()
    }

    pub fn hand_over(&mut self) -> Flag {
        let flag = Flag::default();
        let cell = Arc::clone(&flag.0);
        self.core
            .handle(Event::BeginStop(Box::new(move || *cell.lock().unwrap() = true)));
        self.flush();
        flag
    }

    /// Requests another leader. This replica must lead.
    pub fn transfer_leader(&mut self, to: NodeId) {
        assert_eq!(self.try_transfer_leader(Some(to)), Ok(to));
    }

    pub fn try_transfer_leader(&mut self, to: Option<NodeId>) -> Result<NodeId, AdminRefusal> {
        let (tell, told) = std::sync::mpsc::channel();
        let reply = Box::new(move |answer| tell.send(answer).unwrap());
        self.core.handle(Event::TransferLeader { to, reply });
        self.flush();
        told.try_recv().unwrap()
    }

    /// Checks whether a replica could be removed. Returns the receiver of the result.
    pub fn check_removal(&mut self, node: NodeId) -> Receiver<Result<(), AdminRefusal>> {
        let (tell, told) = std::sync::mpsc::channel();
        let reply = Box::new(move |answer| tell.send(answer).unwrap());
        self.core.handle(Event::CheckRemoval { node, reply });
        self.flush();
        told
    }

    /// Gives the node a placement with these voters, the leader first.
    pub fn place(&mut self, voters: &[u64]) {
        self.place_with(voters, &[]);
    }

    /// The same, with new priorities for the first nodes.
    pub fn place_with(&mut self, voters: &[u64], priorities: &[u8]) {
        let mut priorities = priorities.iter().copied();
        let members = self.core.members().newest;
        let node = |(id, member): (&NodeId, &Member)| {
            let node = MapNode {
                peer_address: member.address.clone(),
                priority: priorities.next().unwrap_or(member.priority),
                ..MapNode::default()
            };
            (*id, node)
        };
        let placement = Placement {
            voters: voters.iter().copied().map(NodeId).collect(),
            revision: 1,
            ..Placement::default()
        };
        self.core.handle(Event::Assigned(Assignment {
            placement: placement.into(),
            nodes: Arc::new(members.members().iter().map(node).collect()),
        }));
    }

    pub fn checkpoint(&mut self) -> Flag {
        let flag = Flag::default();
        let cell = Arc::clone(&flag.0);
        self.core
            .handle(Event::Checkpoint(Reply::new(move |_| *cell.lock().unwrap() = true)));
        self.flush();
        self.flush();
        flag
    }

    pub fn log_time(&self) -> u64 {
        self.seen.lock().unwrap().log_time.0
    }

    pub fn step(&mut self, from: NodeId, term: Term, body: Body) {
        self.core.handle(Event::Message(Message {
            from,
            to: self.id,
            term,
            body,
        }));
    }

    pub fn hear_leader(&mut self, leader: NodeId) {
        self.step(
            leader,
            Term(1),
            Body::Heartbeat {
                commit: Index(0),
                round: 0,
                compact: Index(0),
                held_by_all: Index(0),
            },
        );
        self.settle();
    }

    /// Receives an entry with this payload, and commits it.
    pub fn receive_entry(&mut self, leader: NodeId, payload: &'static [u8]) -> Effects {
        let entry = Entry {
            index: Index(1),
            term: Term(1),
            payload: Bytes::from_static(payload),
        };
        let (prev, commit) = (Position::default(), Index(1));
        self.step(
            leader,
            Term(1),
            Body::Append {
                prev,
                entries: vec![entry],
                commit,
                round: 0,
            },
        );
        self.flush();
        self.complete_write();
        self.flush_core()
    }

    pub fn tick(&mut self) {
        self.core.handle(Event::Tick);
        // The event loop does this.
        self.ticks += 1;
        if self.ticks.is_multiple_of(KEEPING.save_ticks) {
            self.core.handle(Event::Save);
        }
        self.flush();
    }

    /// Ticks until this role is reached. The writes of the new role are still pending then.
    pub fn tick_until(&mut self, role: Role) {
        for _ in 0..100 {
            self.tick();
            while self.core.status().role != role && !self.writing.is_empty() {
                self.complete_write();
            }
            if self.core.status().role == role {
                return;
            }
        }
        panic!("never became {role:?}");
    }

    fn complete_write(&mut self) {
        let persist = self.writing.remove(0);
        self.disk.write(&persist);
        self.core.handle(Event::Persisted(persist.id));
    }

    pub fn begin_flush(&mut self) -> (Option<Persist>, Flush) {
        self.core.begin_flush(Now {
            monotonic: self.now,
            hybrid: self.hybrid.now(self.wall),
        })
    }

    /// Both steps of a flush. Starts the write of the first one.
    pub fn flush_core(&mut self) -> Effects {
        let (write, flush) = self.begin_flush();
        self.writing.extend(write);
        let mut effects = self.core.end_flush(flush);
        self.stamps
            .extend(effects.applied.iter().filter_map(|applied: &Applied| applied.hlc));
        self.told.append(&mut effects.entries);
        effects
    }

    pub fn flush(&mut self) {
        let effects = self.flush_core();
        assert_eq!(effects.failure, None);
        self.writing.extend(effects.late_writes);
        self.sent.extend(effects.send);
        self.compacted.extend(effects.compact);
        if let Some(base) = effects.compact {
            self.disk.0.lock().unwrap().base = base;
        }
        if let Some((mark, rows)) = effects.save {
            let mut durable = self.disk.0.lock().unwrap();
            (durable.mark, durable.rows, self.saved) = (mark.clone(), rows, mark.clone());
            drop(durable);
            self.core.handle(Event::StateSaved(mark));
        }
        let more = !effects.fetch.is_empty() || !effects.snapshots.is_empty() || effects.install.is_some();
        for fetch in effects.fetch {
            let read = Ok(self.disk.read(fetch.first, fetch.last, usize::MAX));
            self.core.handle(Event::Fetched { fetch, read });
        }
        effects.snapshots.into_iter().for_each(|step| self.carry_snapshot(step));
        if let Some(mark) = effects.install {
            self.install(mark);
        }
        if more {
            self.flush();
        }
    }

    fn carry_snapshot(&mut self, step: Step) {
        match step {
            Step::Open => {
                let durable = self.disk.0.lock().unwrap();
                let opened = durable.mark.applied;
                self.open = Some((durable.mark.clone(), durable.rows.clone()));
                drop(durable);
                if !self.opens_by_hand {
                    self.core.handle(Event::SnapshotOpened(opened));
                }
            }
            Step::Read(Wanted { to, after, .. }) => {
                let (mark, rows) = self.open.clone().expect("it is open");
                let rows = rows.into_iter().filter(|row| row.key > after);
                let mut rows = SnapshotRows {
                    at: mark.applied,
                    after: after.clone(),
                    rows: rows.map(|row| (row.key, row.value.unwrap())).collect(),
                    checksum: 0,
                    end: Some(SnapshotEnd {
                        log_time: mark.log_time,
                        hlc: mark.hlc,
                        membership: mark.membership,
                    }),
                };
                rows.checksum = rows.computed_checksum();
                self.core.handle(Event::SnapshotRead {
                    to,
                    rows: Box::new(rows),
                });
            }
            Step::Receive(at) => self.core.handle(Event::SnapshotStaged {
                at,
                after: Bytes::new(),
                finished: None,
            }),
            Step::Stage(rows) => self.stage(rows),
            Step::Close | Step::Abandon => self.open = None,
            Step::Discard(_) => self.discarded += 1,
        }
    }

    fn stage(&mut self, rows: SnapshotRows) {
        let mut machine = Counter {
            seen: Arc::clone(&self.seen),
            ..Counter::default()
        };
        let staged = rows.rows.into_iter().map(|(key, value)| {
            machine.restore(&key, &value).unwrap();
            Row {
                key,
                value: Some(value),
            }
        });
        self.staged = staged.collect();
        let machine = Box::new(machine);
        let finished = rows.end.map(|end| Box::new(Finished { machine, end }));
        self.core.handle(Event::SnapshotStaged {
            at: rows.at,
            after: Bytes::from_static(b"counter"),
            finished,
        });
    }

    fn install(&mut self, mark: StateMark) {
        let mut durable = self.disk.0.lock().unwrap();
        durable.rows = std::mem::take(&mut self.staged);
        durable.mark = mark.clone();
        self.saved = mark;
        self.installed += 1;
        drop(durable);
        self.core.handle(Event::SnapshotInstalled);
    }

    pub fn persist_all(&mut self) {
        while !self.writing.is_empty() {
            self.complete_write();
        }
        self.flush();
    }

    /// Processes effects and writes until there are none.
    pub fn settle(&mut self) {
        self.flush();
        while !self.writing.is_empty() && !self.disk_hangs {
            self.persist_all();
        }
    }

    /// Ticks until the rows are saved.
    pub fn save_state(&mut self) {
        for _ in 0..110 {
            self.tick();
            self.settle();
        }
    }
}

/// Three replicas and the network between them.
pub struct Replicas(Vec<Bench>);

pub fn replicas() -> Replicas {
    Replicas((1..=3).map(Bench::of_three).collect())
}

impl Replicas {
    pub fn node(&mut self, index: usize) -> &mut Bench {
        &mut self.0[index]
    }

    /// Delivers all messages until there are none.
    pub fn settle(&mut self) {
        self.settle_where(|_| true);
    }

    /// The same, while one replica is disconnected.
    pub fn settle_without(&mut self, away: usize) {
        self.settle_where(|message| message.to != node(away as u64 + 1));
    }

    /// The same, while all other messages are lost.
    pub fn settle_where(&mut self, arrives: impl Fn(&Message) -> bool) {
        loop {
            let mut messages = Vec::new();
            for bench in &mut self.0 {
                bench.settle();
                messages.append(&mut bench.sent);
            }
            if messages.is_empty() {
                return;
            }
            for message in messages {
                let to = usize::try_from(message.to.0).unwrap() - 1;
                if arrives(&message) {
                    self.0[to].core.handle(Event::Message(message));
                }
            }
        }
    }

    /// Makes this replica the leader of a new group, before the election timeouts of the others end.
    pub fn elect(&mut self, index: usize) {
        for _ in 0..20 {
            self.0[index].tick();
            self.settle();
        }
        assert_eq!(self.leader(), index);
    }

    /// Ticks the current leader.
    pub fn pass(&mut self, ticks: u32) {
        for _ in 0..ticks {
            let leader = self.leader();
            self.0[leader].tick();
            self.settle();
        }
    }

    /// Restarts the process of a replica.
    pub fn restart(&mut self, index: usize) {
        let bench = self.0.remove(index);
        self.0.insert(index, bench.restart());
    }

    /// The index of the current leader.
    pub fn leader(&self) -> usize {
        let leads = |bench: &Bench| bench.core.status().role == Role::Leader;
        self.0.iter().position(leads).expect("there is a leader")
    }
}
