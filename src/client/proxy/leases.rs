//! Leases as etcd has them: one id owns locks in any partition, and one keep-alive renews them all.
//!
//! A session owns locks in one partition only. So a lease is a session in its *home* partition, and one more session in
//! each other partition in which it has wanted a lock. The home session owns a *link* to each of those:
//!
//! | lock | partition | owner | information |
//! |---|---|---|---|
//! | `.session/2/lease/ID` | 2, the home | `lease ID in 2` | the ttl in milliseconds, or `-` during a revocation |
//! | `.session/2/lease/ID/5` | 2 | `.session/2/lease/ID` | the token of the session in 5, when the link is *ready* |
//! | `.session/5/lease/ID` | 5 | `lease ID in 5` | |
//! | `orders/42` | 5 | `.session/5/lease/ID` | |
//!
//! **A lock lasts at least as long as the last successful keep-alive of its lease has promised.** A keep-alive first
//! renews the home session, then reads the links, and succeeds only if it has renewed all their sessions. A new session
//! is first linked, and then renewed to what is left of the home session. So either a concurrent keep-alive finds the
//! link, or it has already renewed the home session, and the new session copies that time. Only then is the link ready,
//! and only a session with a ready link takes locks.
//!
//! A session whose link is not ready may have missed a keep-alive, if the node that opened it has failed. It has had
//! no locks, so the next keep-alive renews it, or creates it again. If a limit refuses that, the keep-alive still
//! renews the sessions with ready links. Then it fails, because the link may become ready later.
//!
//! **A revocation closes all sessions.** It marks the home session, then reads the links. A call that gives time to an
//! unready session does that after the link exists, and then reads the mark. So at least one of the two closes that
//! session. Exception: if that call fails or is cancelled before it reads the mark, the session stays until its ttl
//! ends, and a delayed `Lock` can take a lock with it.

mod closing;
mod holding;
mod opening;
mod records;
mod renewing;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::sync::Semaphore;

use super::{Proxy, stopped};
use crate::client::{ClientError, List};
use crate::limits;
use crate::lock::{Acquire, Command, ListRange, Listed, Outcome, Request};
use crate::status::describe_pause;
use crate::types::{AcquisitionId, FencingToken, Info, LeaseId, Owner, PartitionId, Resource, check_ttl};
use records::{LeaseState, decode_link};

/// The leader accepts a forwarded request for at least 100 ms, even if less of its timeout is left
/// (`client/grpc/stream_time.rs`). COMPATIBILITY.md rounds the timeout and this margin up to 11 s.
const EXPIRY_MARGIN: Duration = Duration::from_millis(200);

/// A lease that has not ended.
#[derive(Clone, Copy, Debug)]
pub struct LeaseStatus {
    /// The time that each keep-alive gives it. During a revocation, the time that is left.
    pub ttl_ms: u64,
    /// The time that is left.
    pub expires_in_ms: u64,
    home: Session,
}

/// What the home session says about its lease.
struct Lease {
    home: Session,
    state: LeaseState,
    expires_in_ms: u64,
}

/// One session of a lease. The token distinguishes it from earlier ones with the same name.
#[derive(Clone, Copy, Debug)]
struct Session {
    partition: PartitionId,
    token: FencingToken,
}

impl Session {
    /// The other sessions of a lease use the token of its home session as their acquisition id. So a request for an
    /// old lease cannot change a new lease with the same id.
    const fn acquisition(self) -> AcquisitionId {
        AcquisitionId(self.token.0)
    }
}

/// The links of a lease.
#[derive(Default)]
struct Links {
    ready: Vec<Session>,
    unready: Vec<PartitionId>,
}

/// All methods fail with a [`ClientError`] if a partition does not reply in time, or if a limit is reached.
impl Proxy {
    /// Creates a lease with a random id, which is positive as a signed number. Its home is a partition that
    /// `is_preferred` accepts, if there is one.
    pub async fn create_lease(
        &self,
        ttl_ms: u64,
        is_preferred: impl Fn(PartitionId) -> bool,
    ) -> Result<LeaseId, ClientError> {
        loop {
            // Consecutive ids cover all partitions. With 62 random bits, they fit into an `i64`. Zero means "no id".
            let first = (self.client.new_acquisition().0 >> 2) + 1;
            let mut ids = (first..first + u64::from(self.partitions)).map(LeaseId);
            let id = ids
                .find(|id| is_preferred(self.home_partition(*id)))
                .unwrap_or(LeaseId(first));
            let answer = self
                .client
                .perform(&self.home_request(id, ttl_ms)?, self.client.timeout())
                .await?;
            // A lost attempt may arrive after the end of the lease, and bring it back without its locks.
            if granted(&answer.outcome)?.is_some() && !answer.in_doubt {
                return Ok(id);
            }
        }
    }

    /// Creates a lease with this id. Returns false if it exists.
    pub async fn create_lease_with_id(&self, id: LeaseId, ttl_ms: u64) -> Result<bool, ClientError> {
        let (request, expiry) = (self.home_request(id, ttl_ms)?, self.expiry_of_attempts());
        let answer = self.client.perform(&request, self.client.timeout()).await?;
        let Some((token, _)) = granted(&answer.outcome)? else {
            return Ok(false);
        };
        // A lost attempt could bring the lease back after its end. So renew the lease until that attempt has expired.
        while answer.in_doubt && self.client.now() < expiry {
            let renewal = self.client.now() + Duration::from_millis(ttl_ms / 3);
            self.sleep_until(renewal.min(expiry)).await?;
            let is_renewed = match self.read_same_lease(id, token).await? {
                Some(lease) => self.renew(id, lease).await?.is_some(),
                None => false,
            };
            if !is_renewed {
                let last = "the lease was revoked or has expired before this reply; use another id".to_owned();
                return Err(ClientError::Unknown { last });
            }
        }
        Ok(true)
    }

    /// The time after which no leader accepts a late attempt of a request that starts now.
    fn expiry_of_attempts(&self) -> Duration {
        self.client.now() + self.client.timeout() + EXPIRY_MARGIN
    }

    async fn sleep_until(&self, time: Duration) -> Result<(), ClientError> {
        let sleep = self.client.env().clock.sleep(time.saturating_sub(self.client.now()));
        self.stop.run_until_cancelled(sleep).await.ok_or_else(stopped)
    }

    fn home_request(&self, id: LeaseId, ttl_ms: u64) -> Result<Request, ClientError> {
        let (session, acquisition) = (
            self.session_name(id, self.home_partition(id)),
            self.client.new_acquisition(),
        );
        let wanted = Acquire::new(
            session,
            id.session_owner(self.home_partition(id)),
            check_ttl(ttl_ms)?,
            acquisition,
        );
        let info = LeaseState::Open { ttl_ms }.encode();
        Ok(Acquire { info, ..wanted }.into())
    }

    /// The lease with this id, if it exists. After a keep-alive that has failed, its sessions have different times
    /// left. The shortest one counts. A lease whose revocation has begun has no time left.
    pub async fn time_to_live(&self, id: LeaseId) -> Result<Option<LeaseStatus>, ClientError> {
        let Some(lease) = self.read_lease(id).await? else {
            return Ok(None);
        };
        let status = |ttl_ms, expires_in_ms| LeaseStatus {
            ttl_ms,
            expires_in_ms,
            home: lease.home,
        };
        let LeaseState::Open { ttl_ms } = lease.state else {
            return Ok(Some(status(lease.expires_in_ms, 0)));
        };
        let Some(links) = self.links(id, lease.home).await? else {
            return Ok(None);
        };
        let time_left = |other: Session| async move {
            let holder = self
                .client
                .holder(self.session_name(id, other.partition).as_str())
                .await?;
            let holder = holder.filter(|holder| holder.fencing_token == other.token);
            Ok(holder.map_or(0, |holder| holder.expires_in_ms))
        };
        // A read must not take the permits that keep-alives need.
        let times = try_send_each(self.client.list_permits(), links.ready, time_left).await?;
        let shortest = times.into_iter().fold(lease.expires_in_ms, u64::min);
        Ok(Some(status(ttl_ms, shortest)))
    }

    /// The lease whose home session has `token`. `None` if it has ended, also if a later lease has the same id.
    async fn read_same_lease(&self, id: LeaseId, token: FencingToken) -> Result<Option<Lease>, ClientError> {
        Ok(self.read_lease(id).await?.filter(|lease| lease.home.token == token))
    }

    async fn read_lease(&self, id: LeaseId) -> Result<Option<Lease>, ClientError> {
        let partition = self.home_partition(id);
        let holder = self
            .client
            .active_holder(self.session_name(id, partition).as_str())
            .await?;
        Ok(holder.and_then(|holder| {
            Some(Lease {
                state: LeaseState::decode(&holder.info)?,
                expires_in_ms: holder.expires_in_ms,
                home: Session {
                    partition,
                    token: holder.fencing_token,
                },
            })
        }))
    }

    fn set_info_command(&self, id: LeaseId, resource: Resource, fencing_token: FencingToken, info: Info) -> Command {
        Command::SetInfo {
            owner: self.lock_owner(id, resource.partition(self.partitions)),
            resource,
            fencing_token,
            info,
        }
    }

    /// All leases. Stops at `count_max + 1`.
    pub async fn list_leases(&self, count_max: usize) -> Result<Vec<LeaseId>, ClientError> {
        let partitions = (0..self.partitions).map(PartitionId);
        let prefixes = partitions
            .map(|partition| (partition, self.sessions_prefix(partition)))
            .collect();
        let select = |item: Listed| {
            let id = LeaseId::of_session(item.resource.as_str())?;
            (self.home_partition(id) == item.resource.partition(self.partitions) && !item.holder.is_lost).then_some(id)
        };
        self.scan(prefixes, select, count_max).await
    }

    /// The holds of a lease. Stops at `count_max + 1`. This reads all locks of its partitions.
    pub async fn holds(
        &self,
        id: LeaseId,
        lease: &LeaseStatus,
        count_max: usize,
    ) -> Result<Vec<(Resource, FencingToken)>, ClientError> {
        let mut sessions = self.links(id, lease.home).await?.unwrap_or_default().ready;
        sessions.push(lease.home);
        let owners = sessions
            .iter()
            .map(|session| (session.partition, self.lock_owner(id, session.partition)));
        let owners = BTreeMap::from_iter(owners);
        let prefixes = owners.keys().map(|partition| (*partition, String::new())).collect();
        let select = |item: Listed| {
            let owner = owners.get(&item.resource.partition(self.partitions))?;
            let is_own = item.holder.owner.as_bytes() == owner.as_bytes() && !item.resource.is_session();
            is_own.then_some((item.resource, item.holder.fencing_token))
        };
        self.scan(prefixes, select, count_max).await
    }

    /// The links of `home`. `None` if it has ended, because its links have ended with it.
    async fn links(&self, id: LeaseId, home: Session) -> Result<Option<Links>, ClientError> {
        let mut links = Links::default();
        if self.partitions == 1 {
            return Ok(Some(links));
        }
        let select = |link: Listed| Some((link.resource.linked_partition()?, decode_link(&link.holder.info)));
        let prefixes = vec![(home.partition, self.session_name(id, home.partition).links_prefix())];
        for (partition, token) in self.scan(prefixes, select, self.partitions as usize).await? {
            match token {
                Some(token) => links.ready.push(Session { partition, token }),
                None => links.unready.push(partition),
            }
        }
        let is_complete = self.read_same_lease(id, home.token).await?.is_some();
        Ok(is_complete.then_some(links))
    }

    /// The selected holds of some partitions, each with its prefix. Stops at `count_max + 1`.
    async fn scan<T>(
        &self,
        prefixes: Vec<(PartitionId, String)>,
        select: impl Fn(Listed) -> Option<T>,
        count_max: usize,
    ) -> Result<Vec<T>, ClientError> {
        let range = |prefix| ListRange {
            prefix,
            ..ListRange::default()
        };
        let mut found = Vec::new();
        // A list keeps one reply of each partition in memory. The order does not matter, so read them in groups.
        for prefixes in prefixes.chunks(limits::LIST_REQUESTS_MAX) {
            let ranges = prefixes
                .iter()
                .map(|(partition, prefix)| (*partition, range(prefix.clone())));
            let mut list = List::of_partitions(&self.client, ranges.collect());
            while found.len() <= count_max
                && let Some(item) = list.next().await?
            {
                found.extend(select(item));
            }
        }
        Ok(found)
    }

    async fn command(&self, command: Command) -> Result<Outcome, ClientError> {
        self.client.request(Request::Command(command)).await
    }

    /// The name of the session of a lease in a partition.
    fn session_name(&self, id: LeaseId, partition: PartitionId) -> Resource {
        Resource::new(&format!("{}{id}", self.sessions_prefix(partition))).expect("the name is short")
    }

    /// The owner of its locks in a partition.
    fn lock_owner(&self, id: LeaseId, partition: PartitionId) -> Owner {
        Owner::new(self.session_name(id, partition).as_str().as_bytes()).expect("the name is short")
    }

    fn sessions_prefix(&self, partition: PartitionId) -> String {
        LeaseId::sessions_prefix(&self.identity, partition)
    }

    fn home_partition(&self, id: LeaseId) -> PartitionId {
        PartitionId(u32::try_from(id.0 % u64::from(self.partitions)).expect("below a u32"))
    }
}

/// Sends the requests of one lease to its partitions. The results are in any order; an error cancels the others.
///
/// One request at a time needs no permit. Nothing waits for a permit, because requests to partitions without a leader
/// may have them all.
async fn try_send_each<I, T, F: Future<Output = Result<T, ClientError>>>(
    permits: &Semaphore,
    items: Vec<I>,
    request: impl Fn(I) -> F,
) -> Result<Vec<T>, ClientError> {
    let (mut unsent, mut running) = (items.into_iter(), FuturesUnordered::new());
    // The permits belong to the call and not to a request, so the last request in progress has none.
    let (mut held, mut results) = (Vec::new(), Vec::new());
    loop {
        let concurrency = (running.len() + unsent.len()).min(limits::LEASE_REQUESTS_MAX);
        held.truncate(concurrency.saturating_sub(1));
        held.extend((held.len() + 1..concurrency).map_while(|_| permits.try_acquire().ok()));
        while running.len() <= held.len()
            && let Some(item) = unsent.next()
        {
            running.push(request(item));
        }
        match running.next().await {
            Some(result) => results.push(result?),
            None => return Ok(results),
        }
    }
}

fn valid_ttl(ms: u64) -> u64 {
    ms.clamp(limits::TTL_MS_MIN, limits::TTL_MS_MAX)
}

/// The token and the lease of a grant. `None` if the lock is busy, or if the session that wants it has ended.
fn granted(outcome: &Outcome) -> Result<Option<(FencingToken, u64)>, ClientError> {
    match outcome {
        Outcome::Locked {
            fencing_token,
            expires_in_ms,
            ..
        } => Ok(Some((*fencing_token, *expires_in_ms))),
        Outcome::Busy(_) | Outcome::LockDoesNotExist => Ok(None),
        Outcome::Paused { ends_in_ms } => Err(ClientError::NotNow(describe_pause(*ends_in_ms))),
        outcome => Err(ClientError::unexpected(outcome)),
    }
}
