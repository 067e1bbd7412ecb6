//! A hold belongs to its identity, also after its command and its row were encoded.

use super::model::History;
use super::steps::Step;
use super::{Acquire, Command, Outcome, Table};
use crate::lock::HoldId;
use crate::machine::Ticket;
use crate::types::{AcquisitionId, FencingToken, Identity, Info, LogTime, Owner, Resource};
use crate::wire::{Logged, decode_logged, encode_command};

/// Replicates one command, and restarts the table.
fn send(table: &mut Table, rows: &mut Rows, identity: &str, mut command: Command) -> Option<Outcome> {
    command.set_identity(&Identity::new(identity).unwrap());
    assert_eq!(
        decode_logged(&encode_command(&command)),
        Ok(Logged::Command(command.clone()))
    );
    let outcome = table.apply(LogTime(0), Ticket::default(), &command);
    rows.extend(table.take_changes().into_iter().map(|row| (row.key, row.value)));
    let digest = std::mem::take(table).digest();
    for (key, value) in rows.iter().filter_map(|(key, value)| Some((key, value.as_ref()?))) {
        table.restore(key, value).unwrap();
    }
    assert_eq!(table.digest(), digest);
    outcome
}

type Rows = std::collections::BTreeMap<bytes::Bytes, Option<bytes::Bytes>>;

fn sender() -> impl FnMut(&str, Command) -> Option<Outcome> {
    let (mut table, mut rows) = Default::default();
    move |identity, command| send(&mut table, &mut rows, identity, command)
}

fn acquire(name: &str, owner: &str) -> Acquire {
    Acquire::new(
        Resource::new(name).unwrap(),
        Owner::new(owner.as_bytes()).unwrap(),
        100,
        AcquisitionId(0),
    )
}

#[test]
fn another_identity_with_the_same_owner_and_token_changes_nothing() {
    let (mut send, wanted) = (sender(), acquire("a", "x"));
    let (resource, owner) = (|| wanted.resource.clone(), || wanted.owner.clone());
    let (hold, fencing_token, ttl_ms) = (HoldId::Any, FencingToken(1), 1);
    let unlock = || Command::Unlock {
        resource: resource(),
        owner: owner(),
        hold,
    };
    let keep_alive = || Command::KeepAlive {
        holds: vec![(resource(), fencing_token)],
        ttl_ms,
        by: Identity::default(),
    };
    send("first", Command::Lock(wanted.clone()));
    assert_eq!(send("second", Command::Lock(wanted.clone().waiting())), None);
    for other in ["third", ""] {
        for command in [
            unlock(),
            Command::Extend {
                resource: resource(),
                owner: owner(),
                ttl_ms,
                hold,
                is_final: true,
            },
            Command::SetInfo {
                resource: resource(),
                owner: owner(),
                fencing_token,
                info: Info::default(),
            },
        ] {
            assert_eq!(send(other, command), Some(Outcome::InvalidOwner));
        }
        assert!(matches!(
            send(other, Command::Lock(wanted.clone())),
            Some(Outcome::Busy(_))
        ));
        assert!(matches!(send(other, keep_alive()), Some(Outcome::KeptAlive { lost, .. }) if lost == [0]));
        assert_eq!(send(other, wanted.leave()), Some(Outcome::LockDoesNotExist));
    }
    assert!(matches!(send("first", keep_alive()), Some(Outcome::KeptAlive { lost, .. }) if lost.is_empty()));
    for holder in ["first", "second"] {
        assert_eq!(send(holder, unlock()), Some(Outcome::Unlocked));
    }
}

#[test]
fn a_session_takes_locks_only_for_its_identity() {
    let (mut send, join) = (sender(), Command::Lock(acquire("a", ".session/0/s")));
    send("first", Command::Lock(acquire(".session/0/s", "x")));
    assert_eq!(send("second", join.clone()), Some(Outcome::LockDoesNotExist));
    assert!(matches!(send("first", join), Some(Outcome::Locked { .. })));
}

/// A history that the random test found: the owner gets a shared hold, while its exclusive request still waits.
#[test]
fn a_refused_upgrade_leaves_the_line_as_it_is() {
    let lock = |owner, acquisition, ttl_ms, permits| {
        let (name, owner) = (Resource::new("c").unwrap(), Owner::new(str::as_bytes(owner)).unwrap());
        let mut wanted = Acquire::new(name, owner, ttl_ms, AcquisitionId(acquisition)).waiting();
        wanted.permits.0 = permits;
        Step::Apply(Command::Lock(wanted))
    };
    let mut history = History::default();
    for step in [
        lock("z", 0, 5, 1),
        lock("y", 1, 9, 2),
        lock("y", 0, 9, 1),
        Step::Wait(5),
        lock("y", 0, 1, 1),
    ] {
        history.run(&step).unwrap();
    }
    assert_eq!(history.table.waiters("c"), 1);
}
