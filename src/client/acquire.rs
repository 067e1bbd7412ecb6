//! Acquiring a lock: one attempt, or a place in the line until the lock is held or the time is over.
//!
//! All attempts of one acquisition use the same owner and the same acquisition id. An attempt whose reply was lost may
//! still take effect, so an acquisition that ends without a guard, or whose future is dropped, sends an unlock in the
//! background. That also ends its waiting.
//!
//! The node replies when the lock is granted. If this takes too long, it replies `Waiting`. Then the client repeats the
//! request at once, and keeps its place. Its lease counts from the last request, and not from the reply.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::ClientError;
use super::client::line::{Earlier, WAIT_MAX};
use super::client::{Answer, Client};
use super::error::none_if_busy;
use super::guard::{Grant, HoldTime, LockGuard};
use super::lease::Lease;
use super::reentrant::ReentrantLock;
use super::retry::Backoff;
use super::waiting::Waiting;
use crate::clock::millis;
use crate::lock::{Acquire, Command, HoldId, Outcome, Request};
use crate::types::{self, FencingToken, Info, Owner, Permits, Resource};

const TTL_DEFAULT: Duration = Duration::from_secs(30);
// Otherwise each waiter with the default needs a second request.
const _: () = assert!(TTL_DEFAULT.as_millis() <= crate::limits::WAITER_TTL_MS_MAX as u128);
/// The pauses after a busy reply, and while the cluster is not reachable.
const BUSY_PAUSE_MIN: Duration = Duration::from_millis(20);
const BUSY_PAUSE_MAX: Duration = Duration::from_millis(250);
/// How long a node may wait before it replies to the first request. It is short, so that the program soon knows what it
/// waits for.
const FIRST_WAIT: Duration = Duration::from_secs(1);
/// How long to try to leave the line before the program learns that it does not have the lock.
const LEAVE_MAX: Duration = Duration::from_secs(1);

type OnWaiting = Arc<dyn Fn(&Resource, &Waiting) + Send + Sync>;

/// A lock to acquire, with its options.
#[derive(Clone)]
#[must_use = "nothing is locked before `acquire` or `with_lock`"]
pub struct LockBuilder {
    client: Client,
    name: String,
    ttl: Duration,
    wait: Duration,
    owner: Option<Owner>,
    permits: u32,
    info: String,
    lock_delay: Duration,
    hold_time: HoldTime,
    is_renewed: bool,
    on_waiting: Option<OnWaiting>,
}

impl fmt::Debug for LockBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LockBuilder")
            .field("name", &self.name)
            .field("ttl", &self.ttl)
            .field("wait", &self.wait)
            .field("owner", &self.owner)
            .finish_non_exhaustive()
    }
}

impl LockBuilder {
    pub(super) fn new(client: Client, name: &str) -> Self {
        let name = name.to_owned();
        Self {
            client,
            name,
            ttl: TTL_DEFAULT,
            wait: Duration::ZERO,
            owner: None,
            permits: 1,
            info: String::new(),
            lock_delay: Duration::ZERO,
            hold_time: HoldTime::default(),
            is_renewed: true,
            on_waiting: None,
        }
    }

    /// A lock with these options that the tasks of this program can hold together.
    #[must_use]
    pub fn reentrant(self) -> ReentrantLock {
        ReentrantLock::new(self)
    }

    pub(super) const fn client(&self) -> &Client {
        &self.client
    }

    /// The same options for another lock.
    pub(super) fn named(&self, name: &str) -> Self {
        let name = name.to_owned();
        Self { name, ..self.clone() }
    }

    /// Separates `at_least` and `at_most` from the other options.
    pub(super) fn split_hold_time(self) -> (Self, HoldTime) {
        let hold_time = self.hold_time;
        let free = Self {
            hold_time: HoldTime::default(),
            ..self
        };
        (free, hold_time)
    }

    /// How long [`LockBuilder::acquire`] waits.
    pub(super) const fn waits(&self) -> Duration {
        self.wait
    }

    /// Shares the lock with all others that share it, as readers do. While they hold it, nobody gets it exclusively.
    /// Those who wait for it exclusively are not overtaken. At most 1,024 programs hold a lock at the same time.
    pub fn shared(self) -> Self {
        self.permits(Permits::SHARED.0)
    }

    /// Allows `permits` programs to hold the lock at the same time, this one included: 1 to 1,024, by default 1. All
    /// programs should use the same number; if they do not, the lowest one of the holders counts. [`LockGuard::slot`]
    /// tells the holders apart.
    pub const fn permits(mut self, permits: u32) -> Self {
        self.permits = permits;
        self
    }

    /// What others see who want the lock or list it, such as the host and the command of this program: at most 4,096
    /// bytes. Default: nothing.
    pub fn info(mut self, info: impl Into<String>) -> Self {
        self.info = info.into();
        self
    }

    /// Keeps the lock for at least this time, at most 24 h, also if the program releases it earlier or ends. So a short
    /// job that several machines start at the same time runs once.
    pub const fn at_least(mut self, time: Duration) -> Self {
        self.hold_time.at_least = Some(time);
        self
    }

    /// Loses the lock after this time, also if the program still works. So a program that hangs does not keep it for
    /// ever.
    pub const fn at_most(mut self, time: Duration) -> Self {
        self.hold_time.at_most = Some(time);
        self
    }

    /// Keeps the lock closed for this time, at most 24 h, if the program loses it. So the program, or what it has
    /// started, can notice the loss and stop before others begin. When the program has stopped, it can open the lock
    /// earlier with [`LockGuard::release`]. Default zero: rely on the fencing token.
    pub const fn lock_delay(mut self, time: Duration) -> Self {
        self.lock_delay = time;
        self
    }

    /// The duration of the lease, in whole milliseconds. Default 30 s. The client renews the lease after a third of it.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// How long to wait while others hold the lock or the cluster is not reachable. Default zero: one attempt.
    /// [`Duration::MAX`]: no limit.
    ///
    /// The waiters of a lock get it in the order in which they came. A client that cannot reach the cluster for the
    /// duration of the lease, or for 30 s, loses its place, and goes to the end of the line. If the cluster is not
    /// reachable, the last attempt may take the client's timeout in addition.
    pub fn wait(mut self, wait: Duration) -> Self {
        self.wait = wait;
        self
    }

    /// Calls `report` with the name of the lock, and the reason why it is not granted yet. The first call comes within
    /// a second. Later calls come every few seconds, or several times a second without a place in line.
    /// [`Waiting::Paused`] is also reported without a wait.
    pub fn on_waiting(mut self, report: impl Fn(&Resource, &Waiting) + Send + Sync + 'static) -> Self {
        self.on_waiting = Some(Arc::new(report));
        self
    }

    /// The owner of the lock. Default: a random one. A readable name helps operators to see which program holds a lock.
    /// It must be a text in UTF-8, and must not begin with `.session/`.
    ///
    /// Two acquisitions with the same owner exclude each other: the owner does not make the lock reentrant. To lock
    /// again at once, await [`LockGuard::release`] first; after a mere drop of the guard, the lock is freed a moment
    /// later.
    pub fn owner(mut self, owner: Owner) -> Self {
        self.owner = Some(owner);
        self
    }

    /// Turns off the renewal in the background: the lock is lost when its lease ends, unless the program calls
    /// [`LockGuard::extend`]. So a program that hangs does not keep the lock.
    pub fn without_renewal(mut self) -> Self {
        self.is_renewed = false;
        self
    }

    /// Acquires the lock, runs `work` with the fencing token, and releases the lock.
    ///
    /// If the lock is lost, `work` is cancelled: its future is dropped at the `await` where it waits, before this
    /// returns. The client also checks the lease each time that `work` continues after an `await`, so it does not go on
    /// after the machine was suspended for too long.
    ///
    /// This cannot stop code between two `await`s, threads, tasks that `work` has spawned, or a write that is already
    /// sent. Only the fencing token protects from these: send it with each write. To clean up after a loss, use
    /// [`LockBuilder::acquire`] and [`LockGuard::lost`] instead.
    ///
    /// Code that blocks its thread can stop the renewal, also in a runtime with several threads. Run it with
    /// `tokio::task::spawn_blocking`.
    ///
    /// ```no_run
    /// # async fn example(client: kapu::Client) -> Result<(), kapu::ClientError> {
    /// let lock = client.lock("nightly-report");
    /// match lock.with_lock(async |token| write_report(token.0).await).await {
    ///     Err(kapu::ClientError::Busy { .. }) => println!("another program holds the lock"),
    ///     bytes => println!("wrote {} bytes", bytes?),
    /// }
    /// # Ok(())
    /// # }
    /// # async fn write_report(fencing_token: u64) -> usize { 0 }
    /// ```
    ///
    /// # Errors
    /// As [`LockBuilder::acquire`], and [`ClientError::LockLost`] if the lock was lost before `work` was complete. If
    /// that happened during its last step, all of `work` has run, and its result is dropped. The lock is still
    /// released, so no lock delay follows. A failed release is no error; the lock then ends with its lease.
    pub async fn with_lock<T>(self, work: impl AsyncFnOnce(FencingToken) -> T) -> Result<T, ClientError> {
        let guard = self.acquire().await?;
        let result = guard.cancel_if_lost(work(guard.fencing_token())).await;
        let result = result.ok_or(ClientError::LockLost)?;
        // The last step may have blocked the thread until after the lease.
        let was_in_time = guard.is_held();
        // A failure has no consequence: the guard frees the lock in the background.
        let _ = guard.release().await;
        was_in_time.then_some(result).ok_or(ClientError::LockLost)
    }

    /// Acquires the lock. If the lease ended before this returns, for example because the process was suspended, the
    /// guard is already lost.
    ///
    /// If this returns no guard, it has left the line. If it cannot reach the cluster for that, or if its future is
    /// dropped, the client continues in the background.
    ///
    /// # Errors
    /// [`ClientError::Busy`] if the lock stayed busy for the whole wait, or another [`ClientError`]. With
    /// [`ClientError::Unknown`], an attempt may have taken effect; the lock is then freed in the background, or at the
    /// latest when its lease and its lock delay are over.
    pub async fn acquire(self) -> Result<LockGuard, ClientError> {
        let resource = Resource::new(&self.name)?;
        let ttl_ms = check_ttl(self.ttl)?;
        self.hold_time.at_least.map(check_ttl).transpose()?;
        let permits = match self.permits {
            // Only in the protocol does zero mean the default.
            0 => Err(types::InvalidInput::ManyPermits(0)),
            permits => types::check_permits(permits),
        }?;
        let info = Info::new(&self.info)?;
        let lock_delay_ms = u32::try_from(millis(self.lock_delay)).unwrap_or(u32::MAX);
        let owner = self.owner.unwrap_or_else(|| self.client.new_owner());
        if owner.session().is_some() {
            return Err(ClientError::SessionAsOwner(owner));
        }
        let id = self.client.new_acquisition();
        let acquisition = Acquisition {
            client: self.client,
            wanted: Acquire {
                permits,
                lock_delay_ms: types::check_lock_delay(lock_delay_ms)?,
                info,
                ..Acquire::new(resource, owner, ttl_ms, id)
            },
            is_renewed: self.is_renewed,
            on_waiting: self.on_waiting,
            may_hold: false,
            earlier: Earlier::default(),
        };
        let guard = acquisition.run_to_end(self.wait).await?;
        let guard = guard.ok_or(ClientError::Busy { resource: self.name })?;
        guard.start_hold_time(self.hold_time).await;
        Ok(guard)
    }

    /// Waits as long as [`LockBuilder::acquire`], but returns `None` if the lock stays busy. With `None`, the caller
    /// does not hold the lock.
    ///
    /// # Errors
    /// The other errors of [`LockBuilder::acquire`].
    pub async fn acquire_or_none(self) -> Result<Option<LockGuard>, ClientError> {
        none_if_busy(self.acquire().await)
    }
}

fn check_ttl(ttl: Duration) -> Result<u64, types::InvalidInput> {
    types::check_ttl(millis(ttl))
}

/// An acquisition in progress. If it is dropped while it may hold the lock, it frees the lock.
struct Acquisition {
    client: Client,
    /// The same in all attempts, except whether it waits.
    wanted: Acquire,
    is_renewed: bool,
    on_waiting: Option<OnWaiting>,
    /// An attempt was sent that may have taken effect, or may still do so.
    may_hold: bool,
    earlier: Earlier,
}

impl Acquisition {
    /// Leaves nothing behind without a guard, if the cluster replies: the program may end right after this, and with it
    /// the tasks in the background.
    async fn run_to_end(mut self, wait: Duration) -> Result<Option<LockGuard>, ClientError> {
        let result = self.run(wait).await;
        if self.may_hold {
            let timeout = self.client.timeout().min(LEAVE_MAX);
            let unlock = Request::Command(self.unlock_command());
            self.may_hold = self.client.perform(&unlock, timeout).await.is_err();
        }
        match result {
            Err(error) if self.may_hold && error.is_definite() => Err(ClientError::Unknown {
                last: error.to_string(),
            }),
            result => result,
        }
    }

    async fn run(&mut self, wait: Duration) -> Result<Option<LockGuard>, ClientError> {
        let deadline = self.client.now().saturating_add(wait);
        let mut backoff = Backoff::new(BUSY_PAUSE_MIN, BUSY_PAUSE_MAX);
        let mut waits = Backoff::new(FIRST_WAIT, WAIT_MAX);
        loop {
            let left = deadline.saturating_sub(self.client.now());
            // Without time left, a last attempt finds out whether the cluster is reachable, and whether the lock was
            // granted now. No attempt is cancelled, because it would then not be known whether it took effect.
            let wait = match left {
                Duration::ZERO => left,
                left => self.client.pause(&mut waits).min(left),
            };
            let (start, answer) = (self.client.now(), self.request_and_confirm(wait, left).await);
            let answer = match self.earlier.note(start..self.client.now(), answer) {
                Err(error @ ClientError::Full(_)) if !left.is_zero() => {
                    self.pause_after(error, &mut waits, deadline).await;
                    continue;
                }
                Err(error) if error.is_retryable() && !left.is_zero() => {
                    self.pause_after(error, &mut backoff, deadline).await;
                    continue;
                }
                answer => answer?,
            };
            if let Some(waiting) = Waiting::of(&answer.outcome, !left.is_zero()) {
                self.report(&waiting);
            }
            match answer.outcome {
                Outcome::Locked {
                    fencing_token,
                    expires_in_ms,
                    slot,
                } => {
                    let lease = Lease::granted(answer.sent, expires_in_ms);
                    return Ok(Some(self.hold(fencing_token, slot, lease).await));
                }
                Outcome::Waiting { .. } if left.is_zero() => return Ok(None),
                // The node has done the waiting, so the next request needs no pause.
                Outcome::Waiting { .. } => {}
                // `LockDoesNotExist` and `InvalidOwner` come from `confirm`: the hold ended before the extend.
                Outcome::Busy(_) | Outcome::Paused { .. } | Outcome::LockDoesNotExist | Outcome::InvalidOwner => {
                    if left.is_zero() {
                        return Ok(None);
                    }
                    self.pause(&mut backoff, deadline).await;
                }
                outcome => return Err(ClientError::unexpected(&outcome)),
            }
        }
    }

    fn unlock_command(&self) -> Command {
        Command::Unlock {
            resource: self.wanted.resource.clone(),
            owner: self.wanted.owner.clone(),
            hold: HoldId::Acquisition(self.wanted.acquisition),
        }
    }

    fn report(&self, waiting: &Waiting) {
        if let Some(report) = &self.on_waiting {
            report(&self.wanted.resource, waiting);
        }
    }

    async fn pause_after(&self, error: ClientError, backoff: &mut Backoff, deadline: Duration) {
        if self.client.now() < deadline {
            self.report(&Waiting::Retrying(error));
            self.pause(backoff, deadline).await;
        }
    }

    async fn pause(&self, backoff: &mut Backoff, deadline: Duration) {
        let left = deadline.saturating_sub(self.client.now());
        let pause = self.client.pause(backoff).min(left);
        self.client.env().clock.sleep(pause).await;
    }

    /// The guard for the lock.
    async fn hold(&mut self, fencing_token: FencingToken, slot: u32, lease: Lease) -> LockGuard {
        self.may_hold = false;
        let ttl = Duration::from_millis(self.wanted.ttl_ms);
        let mut guard = LockGuard::new(
            self.client.clone(),
            Grant {
                resource: self.wanted.resource.clone(),
                owner: self.wanted.owner.clone(),
                ttl,
                fencing_token,
                slot,
                lock_delay: Duration::from_millis(self.wanted.lock_delay_ms.into()),
            },
            lease,
        );
        // A lock without renewal may have waited for a part of its lease. If this fails, the guard has the rest.
        if !self.is_renewed && self.client.now() >= lease.renew_at(ttl) {
            let _ = guard.extend().await;
        }
        if self.is_renewed {
            guard.start_renewal();
        }
        guard
    }

    async fn request_and_confirm(&mut self, wait: Duration, left: Duration) -> Result<Answer, ClientError> {
        self.client.free_unconfirmed(&self.wanted, &mut self.earlier).await?;
        let answer = self.request(wait, left).await?;
        self.client.confirm(&self.wanted, answer, &mut self.earlier).await
    }

    /// One request, which may need several attempts, and may take `wait` if the lock is held. It ends soon after
    /// `left`. `may_hold` is false afterwards only if this request and all earlier ones were definitely refused.
    async fn request(&mut self, wait: Duration, left: Duration) -> Result<Answer, ClientError> {
        let doubt_before = self.may_hold;
        self.may_hold = true;
        let wanted = self.wanted.clone();
        let answer = match wait {
            Duration::ZERO => self.client.perform(&wanted.into(), self.client.timeout()).await,
            _ => self.client.perform_in_line(wanted, wait, left).await,
        };
        self.may_hold = match &answer {
            Ok(Answer {
                outcome: Outcome::Busy(_) | Outcome::Paused { .. },
                in_doubt,
                ..
            }) => doubt_before || *in_doubt,
            Ok(_) => true,
            Err(error) => doubt_before || !error.is_definite(),
        };
        answer
    }
}

impl Drop for Acquisition {
    fn drop(&mut self) {
        if self.may_hold {
            let unlock = self.unlock_command();
            let time = Duration::from_millis(self.wanted.ttl_ms + u64::from(self.wanted.lock_delay_ms));
            self.client.finish_in_background(move || unlock.clone(), time);
        }
    }
}
