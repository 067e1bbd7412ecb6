//! The metrics that come from the operating system. A value that it does not provide is left out.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::registry::Registry;
use rustix::time::{ClockId, clock_gettime};

use super::gauge;
use crate::clock::{Clock as _, SystemClock};
use crate::server;

pub struct Process {
    data_dir: PathBuf,
    started: Duration,
}

impl Process {
    pub fn new(data_dir: &Path) -> Self {
        Self {
            data_dir: data_dir.to_owned(),
            started: SystemClock.wall(),
        }
    }

    pub fn add(&self, out: &mut Registry) {
        let cpu = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default();
        out.register(
            "process_cpu_seconds",
            "Processor time",
            ConstCounter::new(cpu.as_secs_f64()),
        );
        out.register(
            "process_start_time_seconds",
            "The start of this node",
            gauge(self.started.as_secs()),
        );
        out.register(
            "process_max_fds",
            "The limit of file descriptors",
            gauge(server::descriptors_max()),
        );
        if let Some(count) = open_descriptors() {
            out.register("process_open_fds", "Open connections and files", gauge(count));
        }
        if let Some(bytes) = resident_bytes() {
            out.register("process_resident_memory_bytes", "Memory in use", gauge(bytes));
        }
        if let Ok(disk) = rustix::fs::statvfs(&self.data_dir) {
            let bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
            out.register(
                "kapu_disk_free_bytes",
                "Free space for the data directory",
                gauge(bytes),
            );
        }
    }
}

/// Since Linux 6.2, the size of the folder is the number. To list 60,000 connections would delay requests.
fn open_descriptors() -> Option<u64> {
    let folder = Path::new("/proc/self/fd");
    match folder.metadata().ok()?.len() {
        0 => Some(folder.read_dir().ok()?.count() as u64),
        count => Some(count),
    }
}

fn resident_bytes() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    Some(line.trim().strip_suffix(" kB")?.parse::<u64>().ok()? * 1024)
}
