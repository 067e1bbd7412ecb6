//! A disk that times the syncs of another one, and counts the written bytes.

use std::path::Path;
use std::sync::Arc;
use std::{fmt, io};

use super::{Metrics, seconds};
use crate::env::{BoxFuture, Clock, Disk, DiskFile, Env};

/// Passes all calls on.
pub struct TimedDisk {
    disk: Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
    metrics: Arc<Metrics>,
}

impl TimedDisk {
    /// Wraps the disk of `env`.
    #[must_use]
    pub fn new(env: &Env, metrics: Arc<Metrics>) -> Self {
        let (disk, clock) = (Arc::clone(&env.disk), Arc::clone(&env.clock));
        Self { disk, clock, metrics }
    }
}

impl Disk for TimedDisk {
    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        Ok(Box::new(TimedFile {
            file: self.disk.open(name)?,
            clock: Arc::clone(&self.clock),
            metrics: Arc::clone(&self.metrics),
            labels: [("file", name.to_owned())],
        }))
    }

    fn pace(&self) -> BoxFuture<'_, ()> {
        self.disk.pace()
    }

    fn pace_read(&self) -> BoxFuture<'_, ()> {
        self.disk.pace_read()
    }

    fn linger(&self) -> BoxFuture<'_, ()> {
        self.disk.linger()
    }

    fn location(&self) -> String {
        self.disk.location()
    }

    fn directory(&self) -> Option<&Path> {
        self.disk.directory()
    }
}

struct TimedFile {
    file: Box<dyn DiskFile>,
    clock: Arc<dyn Clock>,
    metrics: Arc<Metrics>,
    /// Its series begins with the first sync. `SQLite` syncs its files itself, and a zero would be wrong there.
    labels: [(&'static str, String); 1],
}

impl fmt::Debug for TimedFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.file.fmt(f)
    }
}

impl DiskFile for TimedFile {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file.read(offset, out)
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.metrics.disk_written.inc_by(data.len() as u64);
        self.file.write(offset, data)
    }

    fn sync_data(&self) -> io::Result<()> {
        let began = self.clock.now();
        self.file.sync_data()?;
        let took = seconds(began, self.clock.now());
        self.metrics.disk_sync.get_or_create(&self.labels).observe(took);
        Ok(())
    }
}
