//! The REST calls that show holders and waiters.

use axum::extract::Extension;
use axum::response::Response;
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use utoipa::{IntoParams, ToSchema};

use super::extract::Params;
use super::problem::{Kind, Problem};
use super::{Json, Node, answer};
use crate::limits::{PAGE_BYTES_MAX, PAGE_ITEMS_MAX};
use crate::lock::{self, ListRange, Outcome, Query, Request};
use crate::types::{Resource, check_prefix};

#[derive(Serialize, ToSchema)]
pub struct Holder {
    /// In hexadecimal if it is not a printable text. `unlock` does not accept that form; use `force-release`.
    owner: String,
    /// The identity of the client; missing without authentication.
    #[serde(skip_serializing_if = "String::is_empty")]
    identity: String,
    info: String,
    /// Zero for a waiter.
    fencing_token: u64,
    held_for_ms: u64,
    expires_in_ms: u64,
    /// The owner has lost the lock, which stays closed for `expires_in_ms`.
    is_lost: bool,
}

impl From<lock::Holder> for Holder {
    fn from(holder: lock::Holder) -> Self {
        Self {
            owner: holder.owner.to_string(),
            identity: holder.owner.identity().to_owned(),
            info: holder.info.to_string(),
            fencing_token: holder.fencing_token.0,
            held_for_ms: holder.held_for_ms,
            expires_in_ms: holder.expires_in_ms,
            is_lost: holder.is_lost,
        }
    }
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct Get {
    /// The name of the lock.
    #[param(min_length = 1, max_length = 1024)]
    resource: String,
}

#[derive(Serialize, ToSchema)]
struct Held {
    /// The first of the holders.
    holder: Holder,
    holders: u64,
    waiters: u64,
}

/// Show the holder of a lock
///
/// A free lock is the error 404.
#[utoipa::path(get, path = "/v1/lock", operation_id = "get_lock", params(Get), responses((status = OK, body = Held)))]
pub async fn get(Extension(entrance): Node, Params(params): Params<Get>) -> Result<Response, Problem> {
    let resource = Resource::new(&params.resource)?;
    let reply = |outcome| match outcome {
        Outcome::Got {
            holder,
            holders,
            waiters,
        } => Ok(Held {
            holder: holder.into(),
            holders,
            waiters,
        }),
        // The name shows a mistake in its encoding, such as a `+` that has become a space.
        Outcome::LockDoesNotExist => Err(Problem::new(
            Kind::NotHeld,
            format!("nobody holds {:?}", params.resource),
        )),
        other => Err(other.into()),
    };
    answer(&entrance, Request::Query(Query::Get { resource }), reply).await
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct List {
    /// Only locks whose names begin with this text. Without it, sessions and leases of etcd (`.session/`) are hidden.
    #[serde(default)]
    #[param(max_length = 1024)]
    prefix: String,
    /// Lists the waiters and not the holders.
    #[serde(default)]
    waiting: bool,
    /// The value of `next` in the page before. Empty or missing for the first page.
    after: Option<String>,
    /// The maximum number of items in the page.
    #[param(minimum = 1, maximum = 1000, default = 1000)]
    limit: Option<usize>,
}

#[derive(Serialize, ToSchema)]
pub struct Page {
    /// Up to `limit`, ordered by the names of their locks. Fewer if they are large.
    // Already serialized, to measure the size of the page.
    #[schema(value_type = Vec<Item>)]
    items: Vec<Box<RawValue>>,
    /// If there may be more items: the value of `after` for the next page.
    next: Option<String>,
}

#[derive(Serialize, ToSchema)]
struct Item {
    resource: String,
    /// The slot of a holder; for a waiter, a number that grows along the line.
    number: u64,
    permits: u32,
    #[serde(flatten)]
    holder: Holder,
}

/// List holders or waiters
#[utoipa::path(get, path = "/v1/locks", operation_id = "list_locks", params(List), responses((status = OK, body = Page)))]
pub async fn list(Extension(entrance): Node, Params(params): Params<List>) -> Result<Json<Page>, Problem> {
    let limit = params.limit.unwrap_or(PAGE_ITEMS_MAX);
    if !(1..=PAGE_ITEMS_MAX).contains(&limit) {
        let detail =
            format!("`limit` is {limit}; give 1 to {PAGE_ITEMS_MAX}, and send `next` as `after` for more items");
        return Err(Problem::new(Kind::InvalidInput, detail));
    }
    let after = params.after.filter(|after| !after.is_empty());
    let range = ListRange {
        waiters: params.waiting,
        prefix: check_prefix(&params.prefix)?,
        after: after.as_deref().map(decode_after).transpose()?,
    };
    let mut list = entrance.proxy().client().list_range(range).await?;
    let (mut items, mut bytes, mut next) = (Vec::new(), 0, None);
    while next.is_none()
        && let Some(listed) = list.next_shown().await?
    {
        let item = Item {
            resource: listed.resource.to_string(),
            number: listed.number,
            permits: listed.permits.0,
            holder: listed.holder.into(),
        };
        let json = to_raw_value(&item).expect("an item has only texts and numbers");
        bytes += json.get().len();
        let is_full = items.len() + 1 == limit || bytes >= PAGE_BYTES_MAX;
        next = is_full.then(|| encode_after(&item));
        items.push(json);
    }
    Ok(Json(Page { items, next }))
}

fn encode_after(last: &Item) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(format!("{}/{}", last.number, last.resource))
}

fn decode_after(text: &str) -> Result<(Resource, u64), Problem> {
    let parse = || {
        let text = String::from_utf8(BASE64_URL_SAFE_NO_PAD.decode(text).ok()?).ok()?;
        let (number, resource) = text.split_once('/')?;
        Some((Resource::new(resource).ok()?, number.parse().ok()?))
    };
    parse().ok_or_else(|| {
        Problem::new(
            Kind::InvalidInput,
            "`after` must be the value of `next` in the page before",
        )
    })
}
