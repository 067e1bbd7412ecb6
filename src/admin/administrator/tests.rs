//! Tests of the retries of an administrator, with scripted nodes.

use std::future::{pending, ready};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::admin::{BackupCursor, BackupPart, BackupStep};
use crate::clock::paused;
use crate::limits::BACKUP_IDLE_MAX;

/// The name of an endpoint says how it answers the request for the status of another node.
#[derive(Default)]
struct Relays {
    requests: AtomicUsize,
}

impl AdminCaller for Relays {
    fn administer(
        &self,
        endpoint: &str,
        _: ClusterId,
        _: AdminRequest,
        _: Duration,
    ) -> BoxFuture<'static, Result<AdminReply, AdminError>> {
        match (endpoint, self.requests.fetch_add(1, Ordering::Relaxed)) {
            ("replies", _) | ("refuses once", 1..) => Box::pin(ready(Ok(AdminReply::Status(Box::default())))),
            ("hangs", _) => Box::pin(pending()),
            _ => Box::pin(ready(Err(AdminError::Refused("it is cut off".to_owned())))),
        }
    }

    fn status(&self, _: &str, _: Duration) -> BoxFuture<'static, Result<NodeStatus, CallError>> {
        Box::pin(pending())
    }
}

async fn finds_status_through(endpoints: &[&str]) -> bool {
    let endpoints = endpoints.iter().map(ToString::to_string).collect();
    let administrator = Administrator::new(Arc::new(Relays::default()), paused::clock(), endpoints);
    administrator.status_of(NodeId(9)).await.is_some()
}

/// Symptom: `kapu status` asked only the first node, which was the one that was cut off.
#[tokio::test(start_paused = true)]
async fn the_status_of_a_node_is_requested_through_the_first_three_endpoints() {
    assert!(finds_status_through(&["refuses", "hangs", "replies"]).await);
    assert!(!finds_status_through(&["refuses", "refuses", "refuses", "replies"]).await);
}

/// Symptom: behind a load balancer with a node that was cut off, each third `kapu status` missed leaders.
#[tokio::test(start_paused = true)]
async fn a_single_endpoint_gets_several_requests() {
    assert!(finds_status_through(&["refuses once"]).await);
}

/// Fails first with `first`, and then always with `later`.
struct Failing {
    first: Mutex<Option<AdminError>>,
    later: AdminError,
}

impl AdminCaller for Failing {
    fn administer(
        &self,
        _: &str,
        _: ClusterId,
        _: AdminRequest,
        _: Duration,
    ) -> BoxFuture<'static, Result<AdminReply, AdminError>> {
        let first = self.first.lock().unwrap().take();
        Box::pin(ready(Err(first.unwrap_or_else(|| self.later.clone()))))
    }

    fn status(&self, _: &str, _: Duration) -> BoxFuture<'static, Result<NodeStatus, CallError>> {
        Box::pin(pending())
    }
}

fn failing(first: &AdminError, later: &AdminError) -> Administrator {
    let (first, later) = (Mutex::new(Some(first.clone())), later.clone());
    Administrator::new(Arc::new(Failing { first, later }), paused::clock(), vec!["a".into()])
}

async fn error_of(step: RemovalStep, first: &AdminError, later: &AdminError) -> AdminError {
    let request = AdminRequest::Remove(NodeId(4), step);
    failing(first, later).administer(request, |_| true).await.unwrap_err()
}

/// Reports after this time that the change has begun.
struct Slow(Duration);

impl AdminCaller for Slow {
    fn administer(
        &self,
        _: &str,
        _: ClusterId,
        _: AdminRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<AdminReply, AdminError>> {
        let (sleep, is_in_time) = (paused::clock().sleep(self.0.min(timeout)), self.0 <= timeout);
        Box::pin(async move {
            sleep.await;
            let lost = AdminError::Unknown("no answer in time".to_owned());
            is_in_time.then_some(AdminReply::Begun).ok_or(lost)
        })
    }

    fn status(&self, _: &str, _: Duration) -> BoxFuture<'static, Result<NodeStatus, CallError>> {
        Box::pin(pending())
    }
}

/// Symptom: a slow removal blamed a running node with "no answer in time". Cause: the last attempt had only a few
/// milliseconds.
#[tokio::test(start_paused = true)]
async fn an_attempt_with_little_time_does_not_blame_its_node() {
    for (reply_ms, expected) in [(400, "is not complete yet"), (1_100, "no answer in time")] {
        let caller = Arc::new(Slow(Duration::from_millis(reply_ms)));
        let administrator = Administrator::new(caller, paused::clock(), vec!["a".into()]);
        let brief = administrator.with_timeout(Duration::from_secs(1));
        let error = brief.await_removal(NodeId(4)).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

/// Symptom: a node with a wrong id tried to join for ever, because the first endpoint lost all replies.
#[tokio::test(start_paused = true)]
async fn the_refusal_of_a_new_node_is_final() {
    let (lost, refused) = (AdminError::Unknown("lost".into()), AdminError::Refused("no".into()));
    let admitted = failing(&lost, &refused).admit(None, MapNode::default()).await;
    assert_eq!(admitted, Err(refused));
}

/// Symptom: after a lost reply, the retry moved the leadership back to the node that should give it away.
#[tokio::test(start_paused = true)]
async fn a_transfer_to_any_node_is_not_repeated_after_a_lost_reply() {
    let (lost, later) = (AdminError::Unknown("lost".into()), AdminError::NotNow("later".into()));
    for (to, is_repeated) in [(None, false), (Some(NodeId(2)), true)] {
        let error = failing(&lost, &later).transfer_leader(PartitionId(0), to).await;
        assert_eq!(error != Err(lost.clone()), is_repeated);
    }
}

/// Symptom: `kapu node remove` said that the request had no effect, but the node was removed. Cause: the reply was
/// lost, and the retries found no node. Or a retry was refused, and the first attempt arrived later.
#[tokio::test(start_paused = true)]
async fn a_change_with_a_lost_reply_stays_unknown() {
    let kinds = [AdminError::Unknown, AdminError::Unreachable, AdminError::Refused];
    let [lost, cut, refused] = kinds.map(|kind| kind("why".to_owned()));
    for step in [RemovalStep::Begin, RemovalStep::Drain, RemovalStep::Cancel] {
        assert!(matches!(error_of(step, &lost, &cut).await, AdminError::Unknown(_)));
        assert!(matches!(error_of(step, &lost, &refused).await, AdminError::Unknown(_)));
        assert_eq!(error_of(step, &cut, &refused).await, refused);
    }
    for later in [&lost, &cut] {
        let error = error_of(RemovalStep::Watch, &lost, later).await;
        assert!(matches!(error, AdminError::Unreachable(_)), "{error}");
    }
}

/// The node with the first copy of a backup dies before that is read. Later copies need some attempts.
#[derive(Default)]
struct FirstCopyIsLost {
    copies: AtomicUsize,
    slow_reads: usize,
    reads: AtomicUsize,
}

impl AdminCaller for FirstCopyIsLost {
    fn administer(
        &self,
        _: &str,
        _: ClusterId,
        request: AdminRequest,
        _: Duration,
    ) -> BoxFuture<'static, Result<AdminReply, AdminError>> {
        let next = match request {
            AdminRequest::Backup(BackupStep::Read(BackupCursor { copy: 0, .. })) => {
                Err(AdminError::Unreachable("the node is dead".to_owned()))
            }
            AdminRequest::Backup(BackupStep::Read(_))
                if self.reads.fetch_add(1, Ordering::Relaxed) < self.slow_reads =>
            {
                Err(AdminError::Unknown("no answer in time".to_owned()))
            }
            AdminRequest::Backup(BackupStep::Read(_)) => Ok(None),
            _ => Ok(Some(BackupCursor {
                node: NodeId(1),
                copy: self.copies.fetch_add(1, Ordering::Relaxed) as u64,
                after: "".into(),
            })),
        };
        let reply = |next| {
            AdminReply::Backup(BackupPart {
                next,
                ..BackupPart::default()
            })
        };
        Box::pin(ready(next.map(reply)))
    }

    fn status(&self, _: &str, _: Duration) -> BoxFuture<'static, Result<NodeStatus, CallError>> {
        Box::pin(pending())
    }
}

/// Symptom: after the death of a leader, a backup stood still for its whole `--timeout`.
#[tokio::test(start_paused = true)]
async fn a_backup_begins_a_partition_again_when_its_copy_must_be_closed() {
    let clock = paused::clock();
    let administrator = Administrator::new(
        Arc::new(FirstCopyIsLost::default()),
        Arc::clone(&clock),
        vec!["a".into()],
    );
    let (patient, started) = (administrator.with_timeout(Duration::from_hours(1)), clock.now());
    patient.back_up_partition(PartitionId(0), |_| ()).await.unwrap();
    assert!((BACKUP_IDLE_MAX..=BACKUP_IDLE_MAX + ADMIN_TIMEOUT_MAX).contains(&(clock.now() - started)));
}

/// Symptom: with a slow disk, each copy was given up after 10 s, and the backup failed.
#[tokio::test(start_paused = true)]
async fn a_later_copy_gets_the_whole_timeout() {
    let slow = FirstCopyIsLost {
        slow_reads: 2000,
        ..FirstCopyIsLost::default()
    };
    let administrator = Administrator::new(Arc::new(slow), paused::clock(), vec!["a".into()]);
    let patient = administrator.with_timeout(PAUSE * 2100);
    patient.back_up_partition(PartitionId(0), |_| ()).await.unwrap();
}

/// A load balancer that has given the first connection to a node without a leader.
#[derive(Default)]
struct Balancer {
    reconnects: AtomicUsize,
}

impl AdminCaller for Balancer {
    fn administer(
        &self,
        _: &str,
        _: ClusterId,
        _: AdminRequest,
        _: Duration,
    ) -> BoxFuture<'static, Result<AdminReply, AdminError>> {
        let no_leader = NotLeader {
            partition: PartitionId(0),
            partitions: 1,
            leader: None,
        };
        Box::pin(ready(match self.reconnects.load(Ordering::Relaxed) {
            0 => Err(AdminError::NotLeader(no_leader)),
            _ => Ok(AdminReply::Done),
        }))
    }

    fn status(&self, _: &str, _: Duration) -> BoxFuture<'static, Result<NodeStatus, CallError>> {
        Box::pin(pending())
    }

    fn reconnect(&self, _: &str) {
        self.reconnects.fetch_add(1, Ordering::Relaxed);
    }
}

#[tokio::test(start_paused = true)]
async fn a_change_gets_a_new_connection_if_the_node_knows_no_leader() {
    let administrator = Administrator::new(Arc::new(Balancer::default()), paused::clock(), vec!["a".into()]);
    assert_eq!(administrator.keep_node(NodeId(4)).await, Ok(()));
}
