//! `kapu list`: the held locks, or those who wait for them.

use serde::Serialize;

use crate::cli::exit::{Exit, Failure};
use crate::cli::holder::with_identity;
use crate::cli::output::{Output, Report, note, printable, table};
use crate::client::Client;
use crate::lock::{ListRange, Listed};
use crate::types::{Permits, Resource, SESSION_PREFIX, check_prefix};

/// Arguments of `kapu list`.
#[derive(Debug, clap::Args)]
pub struct ListArgs {
    /// Only locks whose names begin with this text. Sessions and leases of etcd are shown only with a prefix: .session/
    #[arg(default_value = "", hide_default_value = true, value_parser = check_prefix)]
    prefix: String,
    /// List those who wait, in the order in which they get the lock
    #[arg(long)]
    waiting: bool,
    /// The maximum number of lines. All holders of a lock are listed together, even if there are more
    #[arg(long, default_value_t = 1000, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    /// Continue after the lock with this name
    #[arg(long, value_name = "NAME", value_parser = Resource::new)]
    after: Option<Resource>,
}

#[derive(Debug, Serialize)]
struct Page {
    items: Vec<Item>,
    /// Whether there are more.
    more: bool,
}

#[derive(Debug, Serialize)]
struct Item {
    resource: String,
    /// Missing for a waiter.
    #[serde(skip_serializing_if = "Option::is_none")]
    slot: Option<u64>,
    /// How many holders the owner allows: 1 for itself alone, 1,024 with `--shared`.
    permits: u32,
    owner: String,
    /// The identity of the client; missing without authentication.
    #[serde(skip_serializing_if = "String::is_empty")]
    identity: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    fencing_token: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    held_for_ms: Option<u64>,
    expires_in_ms: u64,
    /// It has lost the lock, which stays closed for `expires_in_ms`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    lost: bool,
    info: String,
}

/// Prints a part of the list.
///
/// # Errors
/// [`Failure`] if a partition does not reply.
pub async fn run(args: ListArgs, client: &Client, output: Output) -> Result<Exit, Failure> {
    let range = ListRange {
        waiters: args.waiting,
        prefix: args.prefix,
        after: args.after.map(|name| (name, u64::MAX)),
    };
    let mut list = client.list_range(range).await?;
    let mut page = Page {
        items: Vec::new(),
        more: false,
    };
    while let Some(listed) = list.next_shown().await? {
        let last = page.items.last();
        // The list continues after a whole lock, but the line of one lock may be long.
        let is_next_lock = |last: &&Item| args.waiting || last.resource != listed.resource.as_str();
        if page.items.len() >= args.limit as usize
            && let Some(last) = last.filter(is_next_lock)
        {
            // Users paste the hint into a shell. A name without escapes and single quotes is safe there.
            let name = &last.resource;
            match name != listed.resource.as_str() && printable(name) == *name && !name.contains('\'') {
                true => note(format_args!("there are more; continue with --after='{name}'")),
                false => note("there are more; give a higher --limit to see them"),
            }
            page.more = true;
            break;
        }
        page.items.push(Item::of(listed, args.waiting));
    }
    output.print(&page)?;
    if list.has_hidden() {
        note(format_args!(
            "sessions and leases of etcd are not shown; see `kapu list {SESSION_PREFIX}`"
        ));
    }
    Ok(Exit::Yes)
}

impl Item {
    fn of(listed: Listed, is_waiter: bool) -> Self {
        let Listed {
            resource,
            number,
            holder,
            permits,
        } = listed;
        let if_held = |value| (!is_waiter).then_some(value);
        Self {
            resource: resource.to_string(),
            slot: if_held(number),
            permits: permits.0,
            owner: holder.owner.to_string(),
            identity: holder.owner.identity().to_owned(),
            fencing_token: if_held(holder.fencing_token.0),
            held_for_ms: if_held(holder.held_for_ms),
            expires_in_ms: holder.expires_in_ms,
            lost: holder.is_lost,
            info: holder.info.as_str().to_owned(),
        }
    }
}

impl Report for Page {
    fn text(&self) -> String {
        let seconds = |ms: u64| format!("{:.1} s", ms as f64 / 1000.0);
        let number = |number: Option<u64>| number.map_or_else(|| "-".to_owned(), |number| number.to_string());
        let head = [
            "LOCK",
            "OWNER",
            "TOKEN",
            "SLOT",
            "MODE",
            "HELD FOR",
            "LEASE LEFT",
            "INFORMATION",
        ];
        let mut rows = vec![head.map(String::from).to_vec()];
        rows.extend(self.items.iter().map(|item| {
            vec![
                printable(&item.resource),
                with_identity(&item.owner, &item.identity),
                number(item.fencing_token),
                number(item.slot),
                match Permits(item.permits) {
                    Permits(1) => "alone".to_owned(),
                    Permits::SHARED => "shared".to_owned(),
                    Permits(permits) => format!("{permits} permits"),
                },
                match item.held_for_ms {
                    None => "waits".to_owned(),
                    Some(_) if item.lost => "lost".to_owned(),
                    Some(since) => seconds(since),
                },
                seconds(item.expires_in_ms),
                printable(&item.info),
            ]
        }));
        table(&rows)
    }
}
