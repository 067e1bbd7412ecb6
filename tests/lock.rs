//! The behaviour of the lock table, with one golden script for each rule.
//!
//! Each file in `tests/scripts/lock` contains commands, and below them the answers of the table. A runner has one
//! table, the log time, and the rows that a state store would have. A changed answer is shown as a diff; `ci/fix`
//! writes it to the script for review.
//!
//! Random histories are tested in the module of the table, against a simple model.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;

use goldenscript::{ArgumentConsumer, Command as Line};
use kapu::lock::{Acquire, Command, Event, HoldId, Holder, ListRange, Listed, Outcome, Query, Succession, Table};
use kapu::machine::Ticket;
use kapu::types::{AcquisitionId, FencingToken, Identity, Index, Info, LogTime, Owner, PartitionId, Permits, Resource};

type Answer = Result<String, Box<dyn Error>>;

/// Declares one test for each script, and one that finds scripts without a test.
macro_rules! scripts {
    ($($name:ident)*) => {
        $(
            #[test]
            fn $name() {
                let path = format!("{SCRIPTS}/{}", stringify!($name));
                let mut script = Script::default();
                script.table.keep_events(true);
                goldenscript::run(&mut script, path).expect("the script runs");
            }
        )*

        #[test]
        fn every_script_is_run() {
            let declared: BTreeSet<String> = [$(stringify!($name)),*].map(String::from).into();
            let entries = std::fs::read_dir(SCRIPTS).expect("the scripts are there");
            let found = entries.map(|entry| entry.expect("an entry").file_name().to_string_lossy().into_owned());
            assert_eq!(found.collect::<BTreeSet<_>>(), declared);
        }
    };
}

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scripts/lock");

scripts! {
    a_change_of_one_lock_leaves_the_others_alone
    a_forced_release_hits_only_the_hold_with_its_token
    a_free_lock_is_granted_with_the_next_token
    a_held_lock_is_busy_for_others_for_its_remaining_lease
    a_late_request_of_an_earlier_hold_does_not_touch_a_later_one
    a_huge_ttl_never_ends_and_nothing_overflows
    a_jump_of_log_time_ends_what_it_passes_and_nothing_else
    a_lease_ends_at_its_exact_millisecond
    a_lost_lock_stays_closed_for_its_delay
    a_lock_that_ended_between_two_saves_leaves_no_row
    a_retried_acquire_keeps_the_token_and_never_shortens_the_lease
    a_retried_release_does_not_free_a_newer_hold
    a_table_that_replaces_another_waits_and_skips_tokens
    a_waiter_that_disappears_holds_the_lock_only_for_the_rest_of_its_lease
    a_waiter_that_leaves_or_repeats_its_request
    a_session_renews_and_ends_its_holds_and_places
    a_session_that_asks_again_keeps_its_place_and_its_hold
    a_waiter_leaves_but_a_holder_does_not
    a_recovery_ends_all_sessions
    a_holder_replaces_its_information
    a_zero_ttl_ends_at_once
    an_idle_lock_is_held_for_its_whole_lease
    an_unlock_by_another_owner_is_refused
    an_unlock_of_a_free_lock_says_so
    changed_rows_are_saved_once
    damaged_rows_are_refused
    each_change_is_reported_once
    expired_lock_is_granted_to_the_next_with_a_greater_token
    extend_after_a_release_does_not_revive_the_lock
    extend_by_another_owner_is_refused_and_changes_nothing
    extend_cannot_revive_an_ended_lock
    only_a_final_extend_shortens_a_lease
    get_names_the_holder_until_the_log_has_passed_the_lease_end
    holders_tell_others_about_themselves
    lists_are_ordered_and_continue_after_any_item
    log_time_never_goes_back
    many_holds_are_kept_alive_together
    readers_enter_together_and_never_pass_a_writer
    restart_keeps_owner_token_lease_and_grant_counter
    semaphores_give_each_holder_a_slot
    sixty_thousand_leases_end_at_once_and_a_renewed_one_lives_on
    the_format_of_rows_is_pinned
    the_next_deadline_is_the_earliest_lease_end
    tokens_grow_over_release_expiry_and_restart
    waiters_get_the_lock_in_the_order_of_their_arrival
    waiters_survive_a_restart
}

/// One table, with the state that a partition would keep for it.
#[derive(Default)]
struct Script {
    table: Table,
    now: u64,
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The owners of the commands so far. The position here is the number of the ticket.
    asked: Vec<Owner>,
}

impl goldenscript::Runner for Script {
    fn run(&mut self, line: &Line) -> Answer {
        let mut args = line.consume_args();
        if let Some(now) = args.lookup_parse("at")? {
            self.now = now;
        }
        let answer = match line.name.as_str() {
            "try_lock" | "lock" | "extend" | "unlock" | "leave" | "set_info" => self.apply(&line.name, &mut args),
            "get" => self.get(&mut args),
            "list" => self.list(&mut args),
            "force_release" => self.force_release(&mut args),
            "keep_alive" => self.keep_alive(&mut args),
            "succeed" => self.succeed(&mut args),
            "advance" => self.advance(),
            "deadline" => Ok(self.table.next_deadline().map_or("none".into(), |end| end.to_string())),
            "fill" => self.fill(&mut args),
            "changes" => Ok(format!("{} rows", self.table.changes())),
            "events" => Ok(self.events()),
            "save" => Ok(self.save()),
            "restart" => self.restart(),
            "restore" => self.restore(&mut args),
            other => Err(format!("unknown command {other}").into()),
        }?;
        args.reject_rest()?;
        Ok(answer)
    }
}

impl Script {
    /// `try_lock NAME OWNER TTL [acquisition=N] [permits=N] [delay=MS] [info=TEXT]`, `lock` with the same arguments,
    /// `extend NAME OWNER TTL`, `unlock NAME OWNER`, the last two with `[token=N]` or `[acquisition=N]`, `extend` with
    /// `[final=true]`: applies a command at the current log time. Prints its outcome, and those of earlier commands
    /// that have waited.
    /// Also `leave NAME OWNER [acquisition=N]` and `set_info NAME OWNER TEXT token=N`.
    fn apply(&mut self, name: &str, args: &mut ArgumentConsumer<'_>) -> Answer {
        let resource = Resource::new(positional(args)?)?;
        let owner = Owner::new(positional(args)?.as_bytes())?;
        let acquisition = args.lookup_parse::<u64>("acquisition")?.map(AcquisitionId);
        let token = args.lookup_parse::<u64>("token")?.map(FencingToken);
        let hold = match (token, acquisition) {
            (Some(token), _) => HoldId::Token(token),
            (None, Some(acquisition)) => HoldId::Acquisition(acquisition),
            (None, None) => HoldId::Any,
        };
        let command = match name {
            "unlock" => Command::Unlock {
                resource,
                owner: owner.clone(),
                hold,
            },
            "leave" => Command::Leave {
                resource,
                owner: owner.clone(),
                acquisition: acquisition.unwrap_or_default(),
            },
            "set_info" => Command::SetInfo {
                resource,
                owner: owner.clone(),
                fencing_token: token.unwrap_or_default(),
                info: Info::new(positional(args)?)?,
            },
            "extend" => Command::Extend {
                resource,
                owner: owner.clone(),
                ttl_ms: positional(args)?.parse()?,
                hold,
                is_final: args.lookup_parse("final")?.unwrap_or_default(),
            },
            _ => Command::Lock(Acquire {
                permits: Permits(args.lookup_parse("permits")?.unwrap_or(1)),
                info: Info::new(args.lookup("info").map_or("", |info| &info.value))?,
                lock_delay_ms: args.lookup_parse("delay")?.unwrap_or_default(),
                waits: name == "lock",
                ..Acquire::new(
                    resource,
                    owner.clone(),
                    positional(args)?.parse()?,
                    acquisition.unwrap_or_default(),
                )
            }),
        };
        let ticket = Ticket {
            index: Index(1),
            number: self.asked.len(),
        };
        self.asked.push(owner);
        let outcome = self.table.apply(LogTime(self.now), ticket, &command);
        let outcome = outcome.or_else(|| match &command {
            Command::Lock(wanted) => self.table.waiting(LogTime(self.now), wanted),
            _ => None,
        });
        let outcome = outcome.ok_or("the command has no outcome, and does not wait")?;
        Ok(describe(&outcome) + &self.later())
    }

    /// The outcomes of commands that have waited.
    fn later(&mut self) -> String {
        let answers = self.table.take_answers().into_iter();
        let line = |(ticket, outcome): (Ticket, Outcome)| match self.asked.get(ticket.number) {
            Some(owner) if ticket.index == Index(1) => format!("\nfor {owner}: {}", describe(&outcome)),
            _ => format!("\nfor an unknown caller: {}", describe(&outcome)),
        };
        answers.map(line).collect()
    }

    /// `get NAME`: queries the holder at the current log time, without advancing the table.
    fn get(&self, args: &mut ArgumentConsumer<'_>) -> Answer {
        let resource = Resource::new(positional(args)?)?;
        Ok(describe(&self.table.query(LogTime(self.now), &Query::Get { resource })))
    }

    /// `list [PREFIX] [waiters=true] [after=NAME/NUMBER]`: lists holds or waiters.
    fn list(&self, args: &mut ArgumentConsumer<'_>) -> Answer {
        let after = match args.lookup("after").and_then(|after| after.value.split_once('/')) {
            Some((name, number)) => Some((Resource::new(name)?, number.parse()?)),
            None => None,
        };
        let range = ListRange {
            waiters: args.lookup_parse("waiters")?.unwrap_or_default(),
            prefix: args.next_pos().map_or_else(String::new, |prefix| prefix.value.clone()),
            after,
        };
        let partition = PartitionId(0);
        Ok(describe(
            &self.table.query(LogTime(self.now), &Query::List { partition, range }),
        ))
    }

    /// `keep_alive TTL NAME/TOKEN..`: prolongs several holds.
    fn keep_alive(&mut self, args: &mut ArgumentConsumer<'_>) -> Answer {
        let ttl_ms = positional(args)?.parse()?;
        let mut holds = Vec::new();
        while let Some(hold) = args.next_pos() {
            let (name, token) = hold.value.split_once('/').ok_or("write NAME/TOKEN")?;
            holds.push((Resource::new(name)?, FencingToken(token.parse()?)));
        }
        let command = Command::KeepAlive {
            holds,
            ttl_ms,
            by: Identity::default(),
        };
        let outcome = self.table.apply(LogTime(self.now), Ticket::default(), &command);
        Ok(describe(&outcome.ok_or("a renewal never waits")?) + &self.later())
    }

    /// `force_release NAME TOKEN [skips_delay=true]`: ends a hold without its owner.
    fn force_release(&mut self, args: &mut ArgumentConsumer<'_>) -> Answer {
        let command = Command::ForceRelease {
            resource: Resource::new(positional(args)?)?,
            fencing_token: FencingToken(positional(args)?.parse()?),
            skips_delay: args.lookup_parse("skips_delay")?.unwrap_or_default(),
            by: Identity::default(),
        };
        let outcome = self.table.apply(LogTime(self.now), Ticket::default(), &command);
        Ok(describe(&outcome.ok_or("a release never waits")?) + &self.later())
    }

    /// `succeed FIRST PAUSE [skip=COUNT] [ends_pause=true] [ends_sessions=true]`: replaces an incomplete table.
    fn succeed(&mut self, args: &mut ArgumentConsumer<'_>) -> Answer {
        let succession = Succession {
            first_token: FencingToken(positional(args)?.parse()?),
            tokens_skipped: args.lookup_parse("skip")?.unwrap_or_default(),
            pause_ms: positional(args)?.parse()?,
            ends_pause: args.lookup_parse("ends_pause")?.unwrap_or_default(),
            ends_sessions: args.lookup_parse("ends_sessions")?.unwrap_or_default(),
        };
        self.table.succeed(LogTime(self.now), &succession);
        Ok(self.later().trim_start().to_owned())
    }

    /// `advance at=MS`: an entry without commands.
    fn advance(&mut self) -> Answer {
        self.table.advance(LogTime(self.now));
        Ok(self.later().trim_start().to_owned())
    }

    /// `fill COUNT TTL`: takes `COUNT` locks, each with its own owner.
    fn fill(&mut self, args: &mut ArgumentConsumer<'_>) -> Answer {
        let (count, ttl_ms): (u64, u64) = (positional(args)?.parse()?, positional(args)?.parse()?);
        for i in 0..count {
            let (resource, owner) = (Resource::new(&format!("fill-{i}"))?, Owner::new(&i.to_le_bytes())?);
            self.table.apply(
                LogTime(self.now),
                Ticket::default(),
                &Command::Lock(Acquire::new(resource, owner, ttl_ms, AcquisitionId::default())),
            );
        }
        Ok(String::new())
    }

    /// `events`: what has happened since the last `events`.
    fn events(&mut self) -> String {
        let line = |event: Event| {
            let holder = match event.fencing_token.0 {
                0 => event.owner.to_string(),
                token => format!("{} token={token}", event.owner),
            };
            let lease = match event.expires_in_ms {
                0 => String::new(),
                left => format!(" for {left} ms"),
            };
            format!("{:?} {}: {holder}{lease}", event.kind, event.resource)
        };
        let lines: Vec<_> = self.table.take_events().map(line).collect();
        lines.join("\n")
    }

    /// `save`: saves the changed rows to the store and prints them.
    fn save(&mut self) -> String {
        let mut lines = Vec::new();
        for row in self.table.take_changes() {
            let key = row.key.escape_ascii().to_string();
            match row.value {
                Some(value) => {
                    lines.push(format!("{key} = {}", value.escape_ascii()));
                    self.rows.insert(row.key.to_vec(), value.to_vec());
                }
                None => {
                    lines.push(format!("{key} removed"));
                    self.rows.remove(&row.key[..]);
                }
            }
        }
        lines.join("\n")
    }

    /// `restart`: creates a new table from the saved rows, and advances it to the saved log time.
    fn restart(&mut self) -> Answer {
        self.table = Table::default();
        self.table.keep_events(true);
        for (key, value) in &self.rows {
            self.table.restore(key, value)?;
        }
        self.table.advance(LogTime(self.now));
        Ok(String::new())
    }

    /// `restore KEY VALUE`: loads one row.
    fn restore(&mut self, args: &mut ArgumentConsumer<'_>) -> Answer {
        let (key, value) = (positional(args)?, positional(args)?);
        let bytes = |text: &str| {
            text.chars()
                .map(|c| u8::try_from(u32::from(c)))
                .collect::<Result<Vec<u8>, _>>()
        };
        self.table.restore(&bytes(key)?, &bytes(value)?)?;
        Ok(String::new())
    }
}

fn positional<'a>(args: &mut ArgumentConsumer<'a>) -> Result<&'a str, Box<dyn Error>> {
    let argument = args.next_pos().ok_or("an argument is missing")?;
    Ok(&argument.value)
}

fn describe(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Locked {
            fencing_token,
            expires_in_ms,
            slot: 0,
        } => format!("locked token={fencing_token} for {expires_in_ms} ms"),
        Outcome::Locked {
            fencing_token,
            expires_in_ms,
            slot,
        } => format!("locked token={fencing_token} slot={slot} for {expires_in_ms} ms"),
        Outcome::Busy(holder) => format!("busy: {}", describe_holder(holder)),
        Outcome::Paused { ends_in_ms } => format!("paused for {ends_in_ms} ms"),
        Outcome::Waiting { ahead, holder } => format!("waits for {ahead} others and {}", describe_holder(holder)),
        Outcome::Extended {
            fencing_token,
            expires_in_ms,
            waiters,
        } => format!("extended token={fencing_token} for {expires_in_ms} ms, {waiters} wait"),
        Outcome::KeptAlive { lost, wanted, .. } => {
            let lost: Vec<_> = lost.iter().map(usize::to_string).collect();
            let wanted = wanted
                .iter()
                .map(|(place, waiters)| format!(", {waiters} wait for number {place}"));
            format!("kept alive, lost [{}]{}", lost.join(" "), wanted.collect::<String>())
        }
        Outcome::Unlocked => "unlocked".into(),
        Outcome::Got {
            holder,
            holders,
            waiters,
        } => format!("{}; {holders} hold it, {waiters} wait", describe_holder(holder)),
        Outcome::LockDoesNotExist => "lock does not exist".into(),
        Outcome::InvalidOwner => "invalid owner".into(),
        Outcome::Listed { items, .. } => {
            let line = |item: &Listed| format!("{} {}: {}", item.resource, item.number, describe_holder(&item.holder));
            items.iter().map(line).collect::<Vec<_>>().join("\n")
        }
        Outcome::Watched { .. } | Outcome::Compacted { .. } => unreachable!("the partition answers these requests"),
    }
}

fn describe_holder(holder: &Holder) -> String {
    let Holder {
        owner,
        info,
        fencing_token,
        held_for_ms,
        expires_in_ms,
        is_lost,
    } = holder;
    let info = match info.as_str() {
        "" => String::new(),
        info => format!(" ({info})"),
    };
    let lost = if *is_lost { ", lost" } else { "" };
    format!("{owner}{info} token={fencing_token} since {held_for_ms} ms, {expires_in_ms} ms left{lost}")
}
