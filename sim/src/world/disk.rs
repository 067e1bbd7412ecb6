//! A simulated disk with lost writes, stalls, errors and corruption.
//!
//! [`DiskState`] survives the process; a [`SimDisk`] is the handle of one process. After a crash, handles of the old
//! process always fail. This matters because madsim drops the futures of a killed node only after the kill, and redb
//! would use that moment for a clean shutdown, so that no crash would ever be tested. Delays are simulated in
//! [`Disk::pace`], which storage awaits before each commit.
//!
//! A failed sync loses the data that it should save. The node must then restart on a machine that was power-cycled,
//! because no operating system defines what its cache holds after a failed sync. Durable data changes only through the
//! faults that flip bits or replace the content.

mod file;

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use kapu::clock::BoxFuture;
use kapu::env::{Disk, DiskFile};
use kapu::limits;
use rand::RngExt;
use rand::rngs::StdRng;

use self::file::{FileState, Lost, SimFile};
use super::{true_ns, true_sleep};
use crate::trace::Trace;

/// Duration of a sync without faults, in microseconds.
const SYNC_US: std::ops::RangeInclusive<u64> = 100..=300;
/// How often a stalled operation checks whether the stall is over.
const STALL_LOOK: Duration = Duration::from_millis(20);
/// The share of unsynced sectors that survives a crash: one of these is drawn for each crash.
const SURVIVAL: [f64; 4] = [0.0, 0.5, 0.9, 1.0];

/// The share of used sectors that gets a flipped bit: one of these is drawn for each fault. A file has a few hundred
/// sectors.
const ROT_SHARE: [f64; 4] = [0.003, 0.01, 0.03, 0.3];

/// The active faults of a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskFaults {
    /// Every sync takes this much longer.
    pub slow_by: Duration,
    /// Syncs block before they write.
    pub is_stalled: bool,
    /// Reads of old entries for followers block, while syncs work.
    pub reads_stall: bool,
    /// Syncs write and then block.
    pub blocks_after_sync: bool,
    /// Writes fail because the disk is full.
    pub is_full: bool,
    /// The next sync fails.
    pub sync_fails: bool,
}

/// Counters of a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Done {
    /// Successful syncs.
    pub syncs: u64,
    /// Syncs and writes that failed because of a planned fault.
    pub errors: u64,
    /// Crashes that lost unsynced data.
    pub crashes_with_loss: u64,
    /// Sectors that were lost in crashes.
    pub sectors_lost: u64,
    /// Reads that were blocked for so long that they count as hung.
    pub hung_reads: u64,
}

/// A copy of the durable content of a disk.
#[derive(Clone, Default)]
pub struct Image(BTreeMap<String, Vec<u8>>);

impl Image {
    /// The name and the content of each file.
    pub fn files(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.0.iter().map(|(name, bytes)| (name.as_str(), bytes.as_slice()))
    }

    /// The content of the file `name`.
    #[must_use]
    pub fn file(&self, name: &str) -> Option<&[u8]> {
        self.0.get(name).map(Vec::as_slice)
    }
}

/// The state of a disk, which survives the process. Clones share it.
#[derive(Clone)]
pub struct DiskState(Arc<Mutex<State>>);

struct State {
    node: u64,
    trace: Trace,
    files: BTreeMap<String, FileState>,
    /// Incremented when a process starts or ends, to invalidate old handles.
    boot: u64,
    faults: DiskFaults,
    done: Done,
    /// Duration of a sync without faults, in microseconds.
    sync_us: std::ops::RangeInclusive<u64>,
    /// Draws the durations of syncs.
    pace: StdRng,
    /// Draws the writes that survive a crash.
    crash_rng: StdRng,
}

impl DiskState {
    /// An empty disk. Its random choices are drawn from `seed`.
    #[must_use]
    pub fn new(node: u64, seed: u64, trace: Trace) -> Self {
        Self(Arc::new(Mutex::new(State {
            node,
            trace,
            files: BTreeMap::new(),
            boot: 0,
            faults: DiskFaults::default(),
            done: Done::default(),
            sync_us: SYNC_US,
            pace: kapu::env::rng(seed, &format!("syncs of node {node}")),
            crash_rng: kapu::env::rng(seed, &format!("crashes of node {node}")),
        })))
    }

    /// Sets the duration of each sync without faults, in milliseconds.
    pub fn set_pace(&self, (least_ms, most_ms): (u64, u64)) {
        self.lock().sync_us = least_ms * 1_000..=most_ms * 1_000;
    }

    /// Returns a handle for the next process, and invalidates all others.
    #[must_use]
    pub fn boot(&self) -> SimDisk {
        let mut state = self.lock();
        state.boot += 1;
        let boot = state.boot;
        SimDisk {
            disk_state: self.clone(),
            boot,
        }
    }

    /// Cuts the power: any subset of the unsynced writes survives, and every handle becomes invalid.
    pub fn crash(&self) {
        let mut state = self.lock();
        let State { files, crash_rng, .. } = &mut *state;
        let survives = SURVIVAL[crash_rng.random_range(0..SURVIVAL.len())];
        let lost: Lost = files
            .values_mut()
            .map(|file| file.lose_power(survives, crash_rng))
            .sum();
        state.boot += 1;
        state.done.crashes_with_loss += u64::from(lost.0 > 0);
        state.done.sectors_lost += lost.0;
        let (trace, node) = (state.trace.clone(), state.node);
        trace.note(true_ns(), "power lost", node, &lost.0.to_le_bytes());
    }

    /// Changes the active faults.
    pub fn set_faults(&self, change: impl FnOnce(&mut DiskFaults)) {
        change(&mut self.lock().faults);
    }

    /// The active faults.
    #[must_use]
    pub fn faults(&self) -> DiskFaults {
        self.lock().faults
    }

    /// Ends all faults.
    pub fn heal(&self) {
        self.lock().faults = DiskFaults::default();
    }

    /// The counters so far.
    #[must_use]
    pub fn done(&self) -> Done {
        self.lock().done
    }

    /// Copies the durable content.
    #[must_use]
    pub fn image(&self) -> Image {
        let state = self.lock();
        let durable = |(name, file): (&String, &FileState)| (name.clone(), file.durable().to_vec());
        Image(state.files.iter().map(durable).collect())
    }

    /// Replaces the whole content. Every handle becomes invalid.
    pub fn replace(&self, image: Image) {
        let mut state = self.lock();
        state.boot += 1;
        state.files = image.0.into_iter().map(|(name, bytes)| (name, bytes.into())).collect();
        let (trace, node) = (state.trace.clone(), state.node);
        trace.note(true_ns(), "replaced", node, b"");
    }

    /// Flips bits in the durable content, and returns the number of changed sectors. The power must be off.
    pub fn rot(&self, choice: u64) -> u64 {
        let mut state = self.lock();
        let mut rng = kapu::env::rng(choice, "rot");
        let share = ROT_SHARE[rng.random_range(0..ROT_SHARE.len())];
        let rotten = state.files.values_mut().map(|file| file.rot(share, &mut rng)).sum();
        let (trace, node) = (state.trace.clone(), state.node);
        trace.note(true_ns(), "rot", node, &u64::to_le_bytes(rotten));
        rotten
    }

    /// A copy with only the durable content and without faults, for the inspection at the end of a run.
    #[must_use]
    pub fn durable_copy(&self) -> Self {
        let state = self.lock();
        let copy = Self::new(state.node, 0, Trace::new(None).expect("without a file"));
        let files = state
            .files
            .iter()
            .map(|(name, file)| (name.clone(), file.durable_copy()));
        copy.lock().files = files.collect();
        copy
    }

    /// For each file, its name and a copy of the disk with one flipped bit in the last writes to that file.
    #[must_use]
    pub fn copies_with_last_write_flipped(&self, seed: u64) -> Vec<(String, Self)> {
        let mut rng = kapu::env::rng(seed, "last writes");
        let names: Vec<_> = self.lock().files.keys().cloned().collect();
        let flip = |name: String| {
            let file = self.lock().files[&name].copy_with_last_write_flipped(&mut rng)?;
            let copy = self.durable_copy();
            copy.lock().files.insert(name.clone(), file);
            Some((name, copy))
        };
        names.into_iter().filter_map(flip).collect()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no panic while it is locked")
    }
}

/// The handle of one process.
#[derive(Clone)]
pub struct SimDisk {
    disk_state: DiskState,
    boot: u64,
}

impl std::fmt::Debug for SimDisk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SimDisk(boot {})", self.boot)
    }
}

impl SimDisk {
    /// The state of the disk, if this handle is still valid.
    fn alive(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.disk_state.lock();
        if state.boot == self.boot {
            Ok(state)
        } else {
            Err(io::Error::other("the machine is off"))
        }
    }

    /// The state of the disk, if this handle is valid and the disk has space.
    fn with_space(&self) -> io::Result<MutexGuard<'_, State>> {
        let mut state = self.alive()?;
        if state.faults.is_full {
            state.done.errors += 1;
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(state)
    }

    /// The duration of the next sync; none while the disk stalls.
    fn draw_pace(&self) -> Option<Duration> {
        let mut state = self.disk_state.lock();
        let sync_us = state.sync_us.clone();
        let took = Duration::from_micros(state.pace.random_range(sync_us)) + state.faults.slow_by;
        (!state.faults.is_stalled || state.boot != self.boot).then_some(took)
    }
}

impl Disk for SimDisk {
    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        self.alive()?.files.entry(name.to_owned()).or_default();
        Ok(Box::new(SimFile::new(self.clone(), name)))
    }

    fn pace(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            loop {
                if let Some(took) = self.draw_pace() {
                    return true_sleep(took).await;
                }
                true_sleep(STALL_LOOK).await;
            }
        })
    }

    fn pace_read(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut waited = Duration::ZERO;
            while self.alive().is_ok_and(|state| state.faults.reads_stall) {
                true_sleep(STALL_LOOK).await;
                waited += STALL_LOOK;
            }
            self.disk_state.lock().done.hung_reads += u64::from(waited > limits::FETCH_TIME_MAX);
            self.pace().await;
        })
    }

    fn linger(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            while self.alive().is_ok_and(|state| state.faults.blocks_after_sync) {
                true_sleep(STALL_LOOK).await;
            }
        })
    }

    fn location(&self) -> String {
        format!("disk {}", self.disk_state.lock().node)
    }
}

#[cfg(test)]
mod tests;
