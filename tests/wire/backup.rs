//! The rows of a backup, from their record to the rows of a new cluster.
//!
//! The checksums of a whole file would refuse each changed input before that.

use kapu::admin::BackupPart;
use kapu::limits;
use kapu::lock::{Acquire, Command, Restoration, Table};
use kapu::machine::Ticket;
use kapu::types::{AcquisitionId, LogTime, Owner, Resource};
use kapu::wire::pb;
use prost::Message as _;

use crate::decoders::Decoder;

pub fn decoders() -> Vec<Decoder> {
    vec![Decoder {
        name: "backup: part",
        decode: |bytes| restore(bytes).is_some(),
        good: vec![pb::BackupPart::from(part()).encode_to_vec().into()],
        memory_per_byte: 128,
        input_bytes_max: 2 * limits::SNAPSHOT_ROWS_BYTES_MAX,
    }]
}

fn restore(bytes: &[u8]) -> Option<()> {
    let part = BackupPart::from(pb::BackupPart::decode(bytes).ok()?);
    let mut restoration = Restoration::new(2);
    for (key, value) in &part.rows {
        restoration.add(part.log_time, key, value).ok()?;
    }
    let first_token = restoration.first_token(0)?;
    restoration.finish(first_token, 1).ok().map(drop)
}

/// Two holds and a waiter.
fn part() -> BackupPart {
    let mut table = Table::default();
    for (resource, owner) in [("a", "x"), ("b", "x"), ("b", "y")] {
        let resource = Resource::new(resource).expect("it is valid");
        let owner = Owner::new(owner.as_bytes()).expect("it is valid");
        let wanted = Acquire::new(resource, owner, 9_000, AcquisitionId(1)).waiting();
        table.apply(LogTime(5), Ticket::default(), &Command::Lock(wanted));
    }
    let rows = table.take_changes().into_iter();
    BackupPart {
        log_time: LogTime(7),
        rows: rows.filter_map(|row| Some((row.key, row.value?))).collect(),
        next: None,
    }
}
