//! Random histories with sessions: their rules hold after each command, also in a table that was restored.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::model::Saved;
use super::steps::command;
use super::{Acquire, Command, Outcome, Query, Table};
use crate::lock::{ListRange, Listed};
use crate::machine::Ticket;
use crate::types::{FencingToken, Identity, LogTime, Owner, PartitionId, Resource};

/// Makes sessions of the locks `a` and `b`, which are then also the owners `y` and `z`.
fn with_sessions(mut command: Command, choice: u64) -> Command {
    let rename = |name: &str| match name {
        "a" | "y" => ".session/0/a".to_owned(),
        "b" | "z" => ".session/0/b".to_owned(),
        other => other.to_owned(),
    };
    if let Command::Lock(Acquire { resource, owner, .. })
    | Command::Extend { resource, owner, .. }
    | Command::Unlock { resource, owner, .. } = &mut command
    {
        *resource = Resource::new(&rename(resource.as_str())).unwrap();
        *owner = Owner::new(rename(&owner.to_string()).as_bytes()).unwrap();
    }
    match command {
        Command::ForceRelease {
            resource, skips_delay, ..
        } => Command::ForceRelease {
            resource: Resource::new(&rename(resource.as_str())).unwrap(),
            fencing_token: FencingToken(choice),
            skips_delay,
            by: Identity::default(),
        },
        Command::Lock(wanted) if choice == 0 => wanted.leave(),
        Command::Lock(wanted) if choice == 1 => Command::SetInfo {
            resource: wanted.resource,
            owner: wanted.owner,
            fencing_token: FencingToken(wanted.ttl_ms / 3),
            info: wanted.info,
        },
        command => command,
    }
}

fn list(table: &Table, now: LogTime, waiters: bool) -> Vec<Listed> {
    let (partition, range) = (
        PartitionId(0),
        ListRange {
            waiters,
            ..ListRange::default()
        },
    );
    let Outcome::Listed { items, .. } = table.query(now, &Query::List { partition, range }) else {
        panic!("not a list")
    };
    items.into_iter().filter(|item| !item.holder.is_lost).collect()
}

fn check(table: &Table, now: LogTime) {
    let (holds, waiters, mut seen) = (list(table, now, false), list(table, now, true), BTreeSet::new());
    for item in holds.iter().chain(&waiters) {
        let Some(name) = item.holder.owner.session() else {
            continue;
        };
        let session = holds.iter().find(|hold| hold.resource.as_str() == name);
        let lease = session.map(|session| session.holder.expires_in_ms);
        assert_eq!(
            lease,
            Some(item.holder.expires_in_ms),
            "{item:?} has the lease of its session"
        );
        assert!(seen.insert((name, &item.resource)), "{item:?} is there twice");
    }
    assert_eq!(table.has_session_locks(), !seen.is_empty());
}

proptest! {
    #[test]
    fn locks_have_the_lease_of_their_session(steps in prop::collection::vec((command(), 0..12_u64), 1..200)) {
        let (mut table, mut restored, mut saved) = (Table::default(), Table::default(), Saved::default());
        let mut now = LogTime(0);
        for (command, choice) in steps {
            let (command, ticket) = (with_sessions(command, choice), Ticket::default());
            now = now.after(choice / 10);
            prop_assert_eq!(table.apply(now, ticket, &command), restored.apply(now, ticket, &command));
            check(&table, now);
            saved.write(restored.take_changes());
            restored = saved.load(now);
            prop_assert_eq!(table.digest(), restored.digest());
        }
    }
}
