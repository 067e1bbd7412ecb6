//! The client: sends a request to endpoints until there is an outcome or the timeout has passed.
//!
//! It connects the pure modules, [`super::router`] and [`super::retry`], to the network and the clock. It never changes
//! the owner of a request between attempts, and never reports a failure as definite if one of the attempts was
//! indefinite.

mod attempts;
mod cleanup;
mod finding;
mod guarded;
pub(super) mod line;
mod listing;
mod members;

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use guarded::Guarded;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::sync::{OnceCell, Semaphore, watch};

use super::cluster_choice::{ClusterChoice, Reasons};
use super::endpoint::Endpoint;
use super::refresh::RefreshTimer;
use super::renewal::Renewals;
use super::router::Router;
use super::{Caller, ClientError, LockAllBuilder, LockBuilder};
use crate::admin::Administrator;
use crate::clock::Clock;
use crate::env::{self, Spawn};
use crate::limits::LIST_REQUESTS_MAX;
use crate::lock::{Command, Outcome, Request};
use crate::status::NodeStatus;
use crate::types::{AcquisitionId, ClusterId, Owner, Resource};

/// The default timeout of one operation, retries included.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);
/// Characters that need no quoting in a shell, URL or file name. 20 of 32 give 100 random bits.
const OWNER_LETTERS: &[u8; 32] = b"0123456789abcdefghjkmnpqrstvwxyz";
const OWNER_LETTERS_COUNT: usize = 20;

/// The interfaces through which a client reaches the outside world.
#[derive(Clone)]
pub struct ClientEnv {
    /// Sends single attempts.
    pub caller: Arc<dyn Caller>,
    /// The clock. The client reads only [`Clock::now_with_suspend`].
    pub clock: Arc<dyn Clock>,
    /// Background tasks: lease renewals and unlocks.
    pub spawn: Arc<dyn Spawn>,
    /// The seed for jitter and new owners. It must differ between all clients of a cluster.
    pub seed: u64,
}

impl fmt::Debug for ClientEnv {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientEnv")
            .field("seed", &self.seed)
            .finish_non_exhaustive()
    }
}

/// A connection to a cluster. Cheap to clone; clones share what they know about the cluster.
///
/// The client needs some endpoints to start. While it is in use, it learns the addresses of nodes that are added, so it
/// still works when all of the first endpoints are gone. A client that is idle while all its endpoints are replaced
/// must be created again, with current endpoints.
#[derive(Clone)]
pub struct Client {
    core: Arc<Core>,
    timeout: Duration,
}

/// The state that all clones share.
struct Core {
    env: ClientEnv,
    endpoints: Vec<Endpoint>,
    /// The name or the id of the cluster, if the user has set one.
    configured: Option<String>,
    /// The cluster that requests name, once known. A client with one endpoint learns it after its first reply.
    cluster: OnceCell<AtomicU64>,
    /// See [`Client::learn_cluster`].
    has_asked_for_cluster: AtomicBool,
    /// Why the last attempt to find out the cluster or its partitions has failed.
    reasons: Mutex<Reasons>,
    /// The nodes that the founding of the cluster waits for, if a node has reported that it is not founded yet.
    founding: Mutex<Option<String>>,
    router: Mutex<Router>,
    refresh_timer: RefreshTimer,
    renewals: Renewals,
    guarded: Guarded,
    /// Each unlock in the background has a receiver. A flush sends a message, which shortens their pauses.
    background_unlocks: watch::Sender<()>,
    /// See [`Client::has_lost_lock_attempt`].
    has_lost_lock_attempt: AtomicBool,
    /// See [`LIST_REQUESTS_MAX`].
    list_permits: Arc<Semaphore>,
    rng: Mutex<StdRng>,
}

impl Core {
    fn new(
        env: ClientEnv,
        endpoints: Vec<Endpoint>,
        configured: Option<String>,
        rng: StdRng,
        list_permits: Arc<Semaphore>,
    ) -> Arc<Self> {
        let caller = Arc::clone(&env.caller);
        let core = Arc::new(Self {
            router: Mutex::new(Router::new(endpoints.clone())),
            refresh_timer: RefreshTimer::new(env.clock.now_with_suspend()),
            env,
            endpoints,
            configured,
            cluster: OnceCell::new(),
            has_asked_for_cluster: AtomicBool::new(false),
            reasons: Mutex::default(),
            founding: Mutex::default(),
            renewals: Renewals::default(),
            guarded: Guarded::default(),
            background_unlocks: watch::Sender::default(),
            has_lost_lock_attempt: AtomicBool::new(false),
            list_permits,
            rng: Mutex::new(rng),
        });
        caller.on_forced_release(Arc::<Self>::downgrade(&core));
        core
    }

    /// Whether the status comes from the client's cluster, after [`Core::adopt_cluster`].
    fn is_of_cluster(&self, status: &NodeStatus) -> bool {
        self.adopt_cluster(status);
        self.known_cluster() == Some(status.cluster_id)
    }

    /// Makes the cluster of the status that of the client, if it has none yet, or if the new one was recovered from it.
    fn adopt_cluster(&self, status: &NodeStatus) {
        let cluster = status.cluster_id;
        // `set` fails if there is a value, or if another thread is about to set one.
        if cluster != ClusterId::default()
            && self.cluster.set(AtomicU64::new(cluster.0)).is_err()
            && let Some(own) = self.cluster.get()
            && status.predecessors.contains(&ClusterId(own.load(Relaxed)))
        {
            own.store(cluster.0, Relaxed);
        }
    }

    /// The cluster that requests name, if it is known.
    fn known_cluster(&self) -> Option<ClusterId> {
        self.cluster.get().map(|cluster| ClusterId(cluster.load(Relaxed)))
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let endpoints: Vec<_> = self.core.endpoints.iter().map(Endpoint::as_str).collect();
        f.debug_struct("Client")
            .field("endpoints", &endpoints)
            .field("timeout", &self.timeout)
            .finish_non_exhaustive()
    }
}

/// The outcome of an operation, with details of the attempts.
pub(super) struct Answer {
    pub outcome: Outcome,
    /// When the successful attempt began.
    pub sent: Duration,
    /// An earlier attempt was indefinite: it may have taken effect, or may still do so.
    pub in_doubt: bool,
}

impl Answer {
    /// The outcome of a command that frees a lock. If the reply to an earlier attempt was lost, and the hold is gone,
    /// that attempt has freed it.
    pub fn into_freed(self) -> Outcome {
        match self.outcome {
            Outcome::LockDoesNotExist | Outcome::InvalidOwner if self.in_doubt => Outcome::Unlocked,
            outcome => outcome,
        }
    }
}

impl Client {
    /// A client of the cluster at `endpoints`: each text is `host:port`, `http://host:port`, or several of them
    /// separated by commas. It connects when the first request is sent.
    ///
    /// # Errors
    /// [`ClientError::BadEndpoint`].
    #[doc(hidden)]
    pub fn new(env: ClientEnv, endpoints: impl IntoIterator<Item = impl Into<String>>) -> Result<Self, ClientError> {
        Self::new_sharing_permits(env, endpoints, Semaphore::new(LIST_REQUESTS_MAX).into())
    }

    /// As [`Client::new`], for a node: its clients share one limit for the requests of lists.
    pub(crate) fn new_sharing_permits(
        env: ClientEnv,
        endpoints: impl IntoIterator<Item = impl Into<String>>,
        list_permits: Arc<Semaphore>,
    ) -> Result<Self, ClientError> {
        let endpoints = Endpoint::parse_all(endpoints)?;
        let rng = env::rng(env.seed, "client");
        let core = Core::new(env, endpoints, None, rng, list_permits);
        Ok(Self {
            core,
            timeout: TIMEOUT_DEFAULT,
        })
    }

    /// A client with the same endpoints that uses only the cluster with this name or id. It shares no state with this
    /// client.
    ///
    /// Without a name or id, a client uses the cluster that more than half of its endpoints belong to.
    #[must_use]
    pub fn of_cluster(&self, cluster: &str) -> Self {
        let Core { env, endpoints, .. } = &*self.core;
        let rng = env::rng(env.seed, "client of a named cluster");
        let configured = Some(cluster.to_owned());
        let list_permits = Semaphore::new(LIST_REQUESTS_MAX).into();
        Self {
            core: Core::new(env.clone(), endpoints.clone(), configured, rng, list_permits),
            timeout: self.timeout,
        }
    }

    /// The same client with another timeout for one operation, retries included. Default 10 s.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        let core = Arc::clone(&self.core);
        Self { core, timeout }
    }

    /// Returns a builder for a lock.
    pub fn lock(&self, name: &str) -> LockBuilder {
        LockBuilder::new(self.clone(), name)
    }

    /// A lock that elects a leader: it waits without a time limit, and [`Client::observe`] shows `info`, such as the
    /// address of this program. The leader resigns with [`LockGuard::release`](super::LockGuard::release).
    pub fn campaign(&self, name: &str, info: impl Into<String>) -> LockBuilder {
        self.lock(name).wait(Duration::MAX).info(info)
    }

    /// Returns a builder for several locks, which are acquired all or none.
    ///
    /// ```no_run
    /// # async fn example(client: kapu::Client) -> Result<(), kapu::ClientError> {
    /// let accounts = client.lock_all(["account-7", "account-9"]);
    /// let wait = std::time::Duration::from_secs(10);
    /// let guards = accounts.each(|lock| lock.wait(wait)).acquire().await?;
    /// println!("both are locked");
    /// guards.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn lock_all(&self, names: impl IntoIterator<Item = impl Into<String>>) -> LockAllBuilder {
        LockAllBuilder::new(self.lock(""), names.into_iter().map(Into::into).collect())
    }

    /// A new random owner: 20 letters and digits.
    #[doc(hidden)]
    #[must_use]
    pub fn new_owner(&self) -> Owner {
        let mut rng = lock(&self.core.rng);
        let letters: [u8; OWNER_LETTERS_COUNT] =
            std::array::from_fn(|_| OWNER_LETTERS[rng.random_range(0..OWNER_LETTERS.len())]);
        Owner::new(&letters).expect("twenty letters are an owner")
    }

    /// A new random acquisition id. Never zero.
    #[doc(hidden)]
    #[must_use]
    pub fn new_acquisition(&self) -> AcquisitionId {
        AcquisitionId(lock(&self.core.rng).random_range(1..=u64::MAX))
    }

    /// Sends one request to the leader of its partition, and retries the same request until the timeout.
    ///
    /// The outcome is that of the attempt that got a reply. But if the reply to an earlier attempt of an `Unlock` was
    /// lost and the owner does not hold the lock any more, it is `Unlocked`.
    ///
    /// # Errors
    /// [`ClientError`]; [`ClientError::Unknown`] only for commands.
    #[doc(hidden)]
    pub async fn request(&self, request: Request) -> Result<Outcome, ClientError> {
        let answer = self.perform(&request, self.timeout).await?;
        Ok(match request {
            Request::Command(Command::Unlock { .. }) => answer.into_freed(),
            _ => answer.outcome,
        })
    }

    /// As [`Client::request`], for an unlock or a forced release of a hold that a user has named, perhaps wrongly.
    ///
    /// # Errors
    /// [`ClientError`]. It is [`ClientError::Unknown`] also if a reply was lost, and the retry finds another hold.
    #[doc(hidden)]
    pub async fn free_named_hold(&self, command: Command) -> Result<Outcome, ClientError> {
        let answer = self.perform(&Request::Command(command), self.timeout()).await?;
        if answer.in_doubt && answer.outcome == Outcome::InvalidOwner {
            let last = "a reply was lost, and the lock has another hold now. Either the named hold was freed, or the \
                        owner or token is wrong";
            return Err(ClientError::Unknown { last: last.to_owned() });
        }
        Ok(answer.into_freed())
    }

    /// Whether the user has set the cluster.
    #[doc(hidden)]
    #[must_use]
    pub fn has_configured_cluster(&self) -> bool {
        self.core.configured.is_some()
    }

    /// The cluster that this client uses. `None` for a client with one endpoint and no configured cluster, until it
    /// has learned the cluster of that endpoint, shortly after its first reply.
    ///
    /// # Errors
    /// [`ClientError::Unreachable`] if too few endpoints reply within the timeout, and [`ClientError::WhichCluster`].
    pub async fn cluster(&self) -> Result<Option<ClusterId>, ClientError> {
        if self.must_find_cluster() {
            self.find_cluster(self.timeout).await?;
        }
        Ok(self.core.known_cluster())
    }

    /// Sets the cluster, unless it is already known. Nodes of other clusters refuse the requests of this client from
    /// now on.
    #[doc(hidden)]
    pub fn use_cluster(&self, cluster: ClusterId) {
        // `set` keeps a value that exists.
        let _ = self.core.cluster.set(AtomicU64::new(cluster.0));
    }

    /// The cluster that requests name at the moment; zero, which means any cluster, while it is not known.
    #[must_use]
    pub(super) fn request_cluster_id(&self) -> ClusterId {
        self.core.known_cluster().unwrap_or_default()
    }

    /// The cluster to display for the `statuses` of several endpoints: the one that the client uses, or else the one
    /// that most endpoints belong to. `None` if two clusters have equally many. Sufficient for display; use
    /// [`Client::cluster`] before a change.
    #[doc(hidden)]
    pub fn shown_cluster<'a>(&self, statuses: impl Iterator<Item = (&'a str, &'a NodeStatus)>) -> Option<ClusterId> {
        let mut choice = ClusterChoice::new(self.core.configured.as_deref(), &self.core.endpoints);
        statuses.for_each(|(endpoint, status)| choice.add(endpoint, status));
        let own = self.core.known_cluster();
        own.or_else(|| choice.leading().map(|(cluster, _)| cluster))
    }

    /// Administers the cluster of this client, at its configured endpoints. A cluster that is not known yet is not
    /// checked.
    #[doc(hidden)]
    #[must_use]
    pub fn administrator(&self) -> Administrator {
        let Core { env, endpoints, .. } = &*self.core;
        let endpoints = endpoints.iter().map(Endpoint::to_string).collect();
        let caller: Arc<dyn Caller> = Arc::clone(&env.caller);
        Administrator::new(caller, Arc::clone(&env.clock), endpoints)
            .of_cluster(self.request_cluster_id())
            .with_timeout(self.timeout)
    }

    pub(crate) fn env(&self) -> &ClientEnv {
        &self.core.env
    }

    /// The address of the node that leads the partition of `resource`, if the client knows it.
    pub(super) fn leader_of(&self, resource: &Resource) -> Option<String> {
        lock(&self.core.router).leader_of(resource).map(Endpoint::to_string)
    }

    /// The partition of `resource`, if the client knows how many there are.
    pub(super) fn partition_of(&self, resource: &Resource) -> Option<usize> {
        lock(&self.core.router).partition_of(resource)
    }

    /// The locks of this client that are renewed.
    pub(super) fn renewals(&self) -> &Renewals {
        &self.core.renewals
    }

    /// The holds of this client.
    pub(super) fn guarded(&self) -> &Guarded {
        &self.core.guarded
    }

    pub(crate) const fn timeout(&self) -> Duration {
        self.timeout
    }

    /// The time on the only clock that the client reads; it includes the time in which the machine was suspended.
    pub(super) fn now(&self) -> Duration {
        self.core.env.clock.now_with_suspend()
    }

    /// The next pause of `backoff`, with jitter.
    pub(super) fn pause(&self, backoff: &mut super::retry::Backoff) -> Duration {
        backoff.pause(&mut *lock(&self.core.rng))
    }

    pub(super) fn endpoints_text(&self) -> String {
        let texts: Vec<_> = self.core.endpoints.iter().map(Endpoint::as_str).collect();
        texts.join(",")
    }
}

/// Ignores poisoning: each statement leaves the guarded data consistent, so a panic in another thread does no harm.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
