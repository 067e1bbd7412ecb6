//! The locks on the web page.
//!
//! The cost of a call does not grow with the number of locks. Blocked locks come from the list of waiters, so a million
//! other locks cannot hide them. Unlike in `/v1/locks`, a partition that does not reply is left out and reported.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use axum::Extension;
use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};

use crate::api::Entrance;
use crate::api::rest::{Holder, Json, Params, Problem};
use crate::error::RequestError;
use crate::limits::{WEB_BLOCKED_MAX, WEB_LIST_PARTS_MAX, WEB_REQUESTS_MAX, WEB_ROWS_MAX};
use crate::lock::{ListRange, Listed, Outcome, Query, Request};
use crate::types::{PartitionId, Resource, check_prefix};

/// The timeout of one query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// The time for all queries of one step of a call.
const STEP_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Selection {
    #[serde(default)]
    prefix: String,
    /// Only held locks whose name, holder or information contains this text.
    #[serde(default)]
    text: String,
}

#[derive(Default, Serialize)]
pub struct Overview {
    /// Locks with waiters, in no order.
    blocked: Vec<Row>,
    has_more_blocked: bool,
    /// Held locks by name, also blocked ones.
    held: Vec<Row>,
    has_more_held: bool,
    /// The partitions that have not replied.
    missing: BTreeSet<u32>,
}

#[derive(Serialize)]
struct Row {
    resource: String,
    /// The first of the holders.
    holder: Holder,
    /// In [`Overview::held`], there may be more holders, and the waiters are not counted.
    holders: u64,
    waiters: u64,
}

/// The first locks in a list of one partition.
#[derive(Default)]
struct Sample {
    /// The first item of each lock, and the number of its items that were read.
    locks: Vec<(Listed, u64)>,
    has_more: bool,
}

pub async fn overview(
    Extension(entrance): Extension<Entrance>,
    Params(selection): Params<Selection>,
) -> Result<Json<Overview>, Problem> {
    let (reader, prefix) = (Reader::new(&entrance), check_prefix(&selection.prefix)?);
    let text = check_prefix(&selection.text)?.to_lowercase();
    let partitions = stream::iter((0..entrance.partitions()).map(PartitionId));
    let mut replies = partitions
        .map(|partition| reader.samples(partition, &prefix, &text))
        .buffer_unordered(WEB_REQUESTS_MAX);
    let (mut overview, mut lines) = (Overview::default(), Vec::new());
    while let Some((partition, reply)) = replies.next().await {
        match reply {
            Ok((waiters, holders)) => {
                lines.extend(
                    waiters
                        .locks
                        .into_iter()
                        .map(|(item, count)| (Reverse(count), item.resource)),
                );
                lines.sort();
                overview.has_more_blocked |= waiters.has_more || lines.len() > WEB_BLOCKED_MAX;
                lines.truncate(WEB_BLOCKED_MAX);
                overview.add_held(holders);
            }
            Err(RequestError::Denied(denied)) => return Err(denied.into()),
            Err(_) => overview.missing.extend([partition.0]),
        }
    }
    let names = lines.into_iter().map(|(_, name)| name).collect();
    overview.add_blocked(&entrance, names).await;
    Ok(Json(overview))
}

impl Overview {
    fn add_held(&mut self, sample: Sample) {
        self.held.extend(sample.locks.into_iter().map(|(item, holders)| Row {
            resource: item.resource.to_string(),
            holder: item.holder.into(),
            holders,
            waiters: 0,
        }));
        self.held.sort_by(|a, b| a.resource.cmp(&b.resource));
        self.has_more_held |= sample.has_more || self.held.len() > WEB_ROWS_MAX;
        self.held.truncate(WEB_ROWS_MAX);
    }

    async fn add_blocked(&mut self, entrance: &Entrance, names: Vec<Resource>) {
        let reader = &Reader::new(entrance);
        let read = |name: Resource| async move { (name.partition(entrance.partitions()), reader.row(&name).await) };
        let mut replies = stream::iter(names).map(read).buffer_unordered(WEB_REQUESTS_MAX);
        while let Some((partition, reply)) = replies.next().await {
            match reply {
                Ok(row) => self.blocked.extend(row.filter(|row| row.waiters > 0)),
                Err(_) => self.missing.extend([partition.0]),
            }
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Name {
    resource: String,
}

#[derive(Serialize)]
pub struct Details {
    partition: u32,
    /// The first holders and waiters: one part of each list.
    holders: Vec<Holder>,
    waiters: Vec<Holder>,
    holder_count: u64,
    waiter_count: u64,
}

pub async fn details(
    Extension(entrance): Extension<Entrance>,
    Params(name): Params<Name>,
) -> Result<Json<Details>, Problem> {
    let (reader, name) = (Reader::new(&entrance), Resource::new(&name.resource)?);
    let (partition, row) = (name.partition(entrance.partitions()), reader.row(&name).await?);
    let of_lock = |(items, _): (Vec<Listed>, bool)| {
        let items = items.into_iter().filter(|item| item.resource == name);
        items.map(|item| item.holder.into()).collect()
    };
    let [waiters, holders] = ranges(name.as_str());
    let (holder_count, waiter_count) = row.map_or((0, 0), |row| (row.holders, row.waiters));
    Ok(Json(Details {
        partition: partition.0,
        holders: of_lock(reader.part(partition, holders).await?),
        waiters: of_lock(reader.part(partition, waiters).await?),
        holder_count,
        waiter_count,
    }))
}

fn contains(Listed { resource, holder, .. }: &Listed, lowercase: &str) -> bool {
    let all = || {
        format!(
            "{resource}\n{}\n{}\n{}",
            holder.owner,
            holder.owner.identity(),
            holder.info.as_str()
        )
    };
    lowercase.is_empty() || all().to_lowercase().contains(lowercase)
}

/// The list of waiters, and the list of holders.
fn ranges(prefix: &str) -> [ListRange; 2] {
    [true, false].map(|waiters| ListRange {
        waiters,
        prefix: prefix.to_owned(),
        after: None,
    })
}

/// Sends queries for at most [`STEP_TIMEOUT`].
struct Reader<'a> {
    entrance: &'a Entrance,
    deadline: Duration,
}

impl<'a> Reader<'a> {
    fn new(entrance: &'a Entrance) -> Self {
        let deadline = entrance.clock().now() + STEP_TIMEOUT;
        Self { entrance, deadline }
    }

    /// The waiters and the holders of a partition.
    async fn samples(
        &self,
        partition: PartitionId,
        prefix: &str,
        text: &str,
    ) -> (PartitionId, Result<(Sample, Sample), RequestError>) {
        let [waiters, holders] = ranges(prefix);
        let waiters = self.sample(partition, waiters, "", WEB_BLOCKED_MAX);
        let holders = self.sample(partition, holders, text, WEB_ROWS_MAX);
        (partition, tokio::try_join!(waiters, holders))
    }

    /// Reads a list until it has more than `count` locks that contain `text`.
    async fn sample(
        &self,
        partition: PartitionId,
        mut range: ListRange,
        text: &str,
        count: usize,
    ) -> Result<Sample, RequestError> {
        let mut sample = Sample::default();
        for _ in 0..WEB_LIST_PARTS_MAX {
            let (items, is_last) = self.part(partition, range.clone()).await?;
            let is_hidden = |item: &Listed| item.resource.is_hidden_from(&range.prefix);
            let locks = items.chunk_by(|a, b| a.resource == b.resource);
            let locks = locks.filter(|items| !is_hidden(&items[0]));
            let found = |items: &[Listed]| {
                Some((
                    items.iter().find(|item| contains(item, text))?.clone(),
                    items.len() as u64,
                ))
            };
            sample.locks.extend(locks.filter_map(found));
            sample.has_more = !is_last;
            if !sample.has_more || sample.locks.len() > count {
                break;
            }
            // Skips the rest of the last lock, so that one long line cannot hide the other locks.
            range.after = items.last().map(|item| (item.resource.clone(), u64::MAX));
            if items.last().is_some_and(is_hidden) {
                range.skip_sessions();
            }
        }
        Ok(sample)
    }

    /// The next items, and whether they are the last ones.
    async fn part(&self, partition: PartitionId, range: ListRange) -> Result<(Vec<Listed>, bool), RequestError> {
        match self.query(Query::List { partition, range }).await? {
            Outcome::Listed { items, is_last, .. } => Ok((items, is_last)),
            _ => Err(RequestError::Unknown("the reply of the leader is not a list")),
        }
    }

    /// `None` if the lock is free.
    async fn row(&self, name: &Resource) -> Result<Option<Row>, RequestError> {
        Ok(match self.query(Query::Get { resource: name.clone() }).await? {
            Outcome::Got {
                holder,
                holders,
                waiters,
            } => Some(Row {
                resource: name.to_string(),
                holder: holder.into(),
                holders,
                waiters,
            }),
            _ => None,
        })
    }

    async fn query(&self, query: Query) -> Result<Outcome, RequestError> {
        if self.entrance.clock().now() > self.deadline {
            return Err(RequestError::Expired);
        }
        self.entrance
            .request_uncounted(Request::Query(query), QUERY_TIMEOUT)
            .await
    }
}
