//! Tests of the output and the exit code for each outcome, and of the requests of `try-lock --wait`.

use std::sync::{Arc, Mutex};

use super::*;
use crate::admin::AdminCaller;
use crate::cli::holder::finish_unlocks;
use crate::cli::output::Report;
use crate::client::{CallOptions, Caller, ClientEnv};
use crate::clock::{BoxFuture, paused};
use crate::env::TokioSpawn;
use crate::error::{CallError, RequestError};
use crate::lock::Holder;
use crate::status::NodeStatus;
use crate::types::Full;

fn answer(outcome: Outcome) -> Answer {
    let caller = Owner::new(b"me").unwrap();
    Answer::of(&Resource::new("a").unwrap(), Some(&caller), outcome)
}

fn json(outcome: Outcome) -> String {
    serde_json::to_string(&answer(outcome)).unwrap()
}

const TOKEN: FencingToken = FencingToken(7);

fn holder() -> Holder {
    Holder {
        owner: Owner::new(b"you").unwrap(),
        info: Info::new("you@host").unwrap(),
        fencing_token: TOKEN,
        held_for_ms: 3,
        expires_in_ms: 9,
        is_lost: false,
    }
}

fn got() -> Outcome {
    Outcome::Got {
        holder: holder(),
        holders: 1,
        waiters: 0,
    }
}

#[test]
fn the_json_of_each_outcome_has_the_promised_shape() {
    let locked = Outcome::Locked {
        fencing_token: TOKEN,
        expires_in_ms: 30_000,
        slot: 0,
    };
    assert_eq!(
        json(locked),
        r#"{"outcome":"locked","resource":"a","owner":"me","fencing_token":7,"expires_in_ms":30000,"slot":0}"#
    );
    let extended = Outcome::Extended {
        fencing_token: TOKEN,
        expires_in_ms: 5,
        waiters: 2,
    };
    assert_eq!(
        json(extended),
        r#"{"outcome":"extended","resource":"a","owner":"me","fencing_token":7,"expires_in_ms":5,"waiters":2}"#
    );
    let got = got();
    assert_eq!(
        json(got),
        r#"{"outcome":"got","resource":"a","owner":"you","fencing_token":7,"expires_in_ms":9,"held_for_ms":3,"holders":1,"waiters":0,"info":"you@host"}"#
    );
    assert_eq!(
        json(Outcome::Unlocked),
        r#"{"outcome":"unlocked","resource":"a","owner":"me"}"#
    );
    assert_eq!(
        json(Outcome::LockDoesNotExist),
        r#"{"outcome":"lock_does_not_exist","resource":"a"}"#
    );
    assert_eq!(
        json(Outcome::InvalidOwner),
        r#"{"outcome":"invalid_owner","resource":"a"}"#
    );
}

#[test]
fn a_refusal_never_names_the_caller_as_the_holder() {
    assert_eq!(
        json(Outcome::Busy(holder())),
        r#"{"outcome":"busy","resource":"a","holder_owner":"you","holder_fencing_token":7,"expires_in_ms":9,"held_for_ms":3,"info":"you@host"}"#
    );
}

#[test]
fn text_is_one_line_of_the_same_words() {
    let locked = Outcome::Locked {
        fencing_token: TOKEN,
        expires_in_ms: 30_000,
        slot: 0,
    };
    assert_eq!(
        answer(locked).text(),
        "locked resource=a owner=me fencing_token=7 expires_in_ms=30000 slot=0\n"
    );
    assert_eq!(answer(Outcome::InvalidOwner).text(), "invalid_owner resource=a\n");
}

#[test]
fn busy_not_held_and_wrong_owner_are_a_no_and_the_rest_a_yes() {
    let yes = [
        Outcome::Locked {
            fencing_token: TOKEN,
            expires_in_ms: 1,
            slot: 0,
        },
        Outcome::Extended {
            fencing_token: TOKEN,
            expires_in_ms: 1,
            waiters: 0,
        },
        Outcome::Unlocked,
        got(),
    ];
    let no = [
        Outcome::Busy(holder()),
        Outcome::Paused { ends_in_ms: 1 },
        Outcome::LockDoesNotExist,
        Outcome::InvalidOwner,
    ];
    assert!(yes.into_iter().all(|outcome| answer(outcome).yes));
    assert!(no.into_iter().all(|outcome| !answer(outcome).yes));
}

/// A node that gives these outcomes in turn, then refuses all requests, and records them.
struct Script {
    outcomes: Vec<Result<Outcome, RequestError>>,
    requests: Mutex<Vec<Request>>,
}

impl AdminCaller for Script {
    fn status(&self, _: &str, _: Duration) -> BoxFuture<'static, Result<NodeStatus, CallError>> {
        Box::pin(std::future::pending())
    }
}

impl Caller for Script {
    fn call(
        &self,
        _: &str,
        _: CallOptions,
        request: Request,
        _: Duration,
    ) -> BoxFuture<'static, Result<Outcome, CallError>> {
        let mut requests = self.requests.lock().unwrap();
        let outcome = self.outcomes.get(requests.len()).cloned();
        requests.push(request);
        Box::pin(async {
            outcome
                .unwrap_or(Err(RequestError::Expired))
                .map_err(CallError::Request)
        })
    }
}

fn scripted(outcomes: Vec<Outcome>) -> (Arc<Script>, Client) {
    scripted_with_errors(outcomes.into_iter().map(Ok).collect())
}

fn scripted_with_errors(outcomes: Vec<Result<Outcome, RequestError>>) -> (Arc<Script>, Client) {
    let requests = Mutex::default();
    let script = Arc::new(Script { outcomes, requests });
    let env = ClientEnv {
        caller: script.clone(),
        clock: paused::clock(),
        spawn: Arc::new(TokioSpawn),
        seed: 1,
    };
    (script, Client::new(env, ["node:1"]).unwrap())
}

fn wanted() -> Acquire {
    let (name, owner) = (Resource::new("a").unwrap(), Owner::new(b"me").unwrap());
    Acquire::new(name, owner, TTL_MS, AcquisitionId::default())
}

const TTL_MS: u64 = 1_000;

fn locked(token: u64) -> Outcome {
    Outcome::Locked {
        fencing_token: FencingToken(token),
        expires_in_ms: TTL_MS,
        slot: 0,
    }
}

/// Waits for a lock with a delay. The first grant ends before its extend; `between` follows, and then a second grant.
/// Returns the requests.
async fn lose_first_grant(is_new_owner: bool, between: &[Outcome]) -> Vec<Request> {
    let extended = Outcome::Extended {
        fencing_token: FencingToken(2),
        expires_in_ms: TTL_MS,
        waiters: 0,
    };
    let (script, client) = scripted([&[locked(1), Outcome::InvalidOwner], between, &[locked(2), extended]].concat());
    let wanted = Acquire {
        lock_delay_ms: 60_000,
        ..wanted()
    };
    let outcome = take(&client, wanted, is_new_owner, AcquisitionId(5), Duration::MAX).await;
    assert_eq!(outcome, Ok(locked(2)));
    script.requests.lock().unwrap().clone()
}

fn unlocked_holds(requests: &[Request]) -> Vec<HoldId> {
    let hold = |request: &Request| match request {
        Request::Command(Command::Unlock { hold, .. }) => Some(*hold),
        _ => None,
    };
    requests.iter().filter_map(hold).collect()
}

/// Symptom: the command ended with `invalid_owner` although its wait had just begun.
#[tokio::test(start_paused = true)]
async fn a_new_owner_frees_a_grant_that_has_ended_and_waits_on() {
    let requests = lose_first_grant(true, &[Outcome::Unlocked]).await;
    assert_eq!(unlocked_holds(&requests), [HoldId::Token(FencingToken(1))]);
}

#[tokio::test(start_paused = true)]
async fn a_given_owner_waits_on_and_keeps_the_delay_of_its_first_hold() {
    let requests = lose_first_grant(false, &[]).await;
    assert_eq!(unlocked_holds(&requests), []);
}

/// Symptom: the command said "busy", but its place in the line got the lock later, for an owner that nobody knew.
#[tokio::test(start_paused = true)]
async fn a_wait_that_cannot_leave_its_line_is_unknown() {
    let wait = async |outcomes: &[Outcome]| {
        let (_, client) = scripted(outcomes.to_vec());
        wait_in_line(&client, wanted(), Duration::ZERO, Earlier::default()).await
    };
    let (ahead, holder) = (0, holder());
    let (busy, waiting) = (Outcome::Busy(holder.clone()), Outcome::Waiting { ahead, holder });
    assert_eq!(wait(&[waiting.clone(), Outcome::InvalidOwner]).await, Ok(busy));
    assert!(matches!(wait(&[waiting]).await, Err(ClientError::Unknown { .. })));
    let unconfirmed = Acquire {
        ttl_ms: 2 * TTL_MS,
        ..wanted()
    };
    let (_, client) = scripted(vec![locked(1)]);
    let granted = wait_in_line(&client, unconfirmed, Duration::from_secs(60), Earlier::default()).await;
    assert!(!granted.unwrap_err().is_definite(), "it has the lock");
    assert!(wait(&[]).await.unwrap_err().is_definite(), "it never had a place");
}

/// Symptom: the command said only "busy", and its delayed first attempt got the lock later.
#[tokio::test(start_paused = true)]
async fn a_busy_lock_after_a_lost_attempt_has_a_warning() {
    for (first, is_lost) in [(RequestError::Unknown("lost"), true), (RequestError::Expired, false)] {
        let script = vec![Err(first), Ok(Outcome::Busy(holder())), Ok(Outcome::InvalidOwner)];
        let (_, client) = scripted_with_errors(script.clone());
        let outcome = take(&client, wanted(), true, AcquisitionId(5), Duration::ZERO).await;
        assert_eq!(outcome, Ok(Outcome::Busy(holder())));
        assert_eq!(warning_about_lost_attempt(&client, &wanted().owner).is_some(), is_lost);

        let (_, client) = scripted_with_errors(script);
        assert!(client.lock("a").acquire_or_none().await.unwrap().is_none());
        assert_eq!(warning_about_lost_attempt(&client, &wanted().owner).is_some(), is_lost);
    }
}

/// Symptom: the leader hung when the wait ended. The command left the line at the next leader, but exited with 70.
#[tokio::test(start_paused = true)]
async fn a_wait_that_has_left_its_line_is_busy_after_a_lost_reply() {
    let got = Outcome::Got {
        holder: holder(),
        holders: 1,
        waiters: 0,
    };
    let (_, client) = scripted(vec![Outcome::InvalidOwner, got]);
    let lost = Err(ClientError::Unknown { last: "lost".into() });
    let outcome = leave_line(&client, wanted(), lost, &Earlier::default()).await;
    assert_eq!(outcome, Ok(Outcome::Busy(holder())));
}

/// Symptom: with slow disks, `kapu lock` exited with 70 for a busy lock: it waited only a second for its unlock.
#[tokio::test(start_paused = true)]
async fn an_unlock_after_a_busy_lock_may_take_the_whole_timeout() {
    let mut script = vec![Err(RequestError::Unknown("lost")), Ok(Outcome::Busy(holder()))];
    script.extend(vec![Err(RequestError::Expired); 40]);
    script.push(Ok(Outcome::InvalidOwner));
    let (_, client) = scripted_with_errors(script);
    let acquired = client.lock("a").acquire_or_none().await;
    assert!(finish_unlocks(&client, acquired).await.unwrap().is_none());
}

/// Symptom: `kapu lock a b` said only that `b` was not free, but `a` stayed locked.
#[tokio::test(start_paused = true)]
async fn an_acquisition_that_cannot_give_back_its_first_lock_is_unknown() {
    for last in [None, Some(Outcome::Unlocked)] {
        let is_unknown = last.is_none();
        let (_, client) = scripted([locked(1), Outcome::Busy(holder())].into_iter().chain(last).collect());
        let client = client.with_timeout(Duration::from_millis(100));
        let locks = client.lock_all(["a", "b"]);
        let acquired = locks
            .each(|lock| lock.ttl(Duration::from_millis(TTL_MS)))
            .acquire_or_none()
            .await;
        let acquired = finish_unlocks(&client, acquired).await;
        assert_eq!(acquired.is_err_and(|error| !error.is_definite()), is_unknown);
    }
}

/// Symptom: a wait exited with 69, which promises no effect. Then its delayed attempt got the lock.
#[tokio::test(start_paused = true)]
async fn a_failed_wait_is_unknown_if_an_earlier_attempt_was_lost() {
    for (first, is_lost) in [(RequestError::Unknown("lost"), true), (RequestError::Expired, false)] {
        let (_, client) = scripted_with_errors(vec![Err(first), Ok(Outcome::Busy(holder()))]);
        client.request(wanted().into()).await.unwrap();
        let failed = client.request(wanted().into()).await.map(Some);
        for last in [failed, Err(Full::Node(1).into())] {
            assert!(last.as_ref().is_err_and(ClientError::is_definite));
            assert_eq!(finish_unlocks(&client, last).await.unwrap_err().is_definite(), !is_lost);
        }
    }
}

/// Symptom: `try-lock --wait` ended at once at a limit, while `kapu lock` tried again.
#[tokio::test(start_paused = true)]
async fn a_wait_outlasts_a_limit() {
    let full = || Err(RequestError::Full(Full::Line(1)));
    for wait in [Duration::MAX, FULL_PAUSE_MAX] {
        let (_, client) = scripted_with_errors(vec![full(), full(), Ok(locked(1))]);
        assert_eq!(
            take(&client, wanted(), true, AcquisitionId(5), wait).await,
            Ok(locked(1))
        );
    }
}

/// Symptom: the command said "busy" for a semaphore with free permits.
#[tokio::test(start_paused = true)]
async fn a_wait_that_ends_at_a_limit_names_it_also_if_the_lock_has_a_holder() {
    let (_, client) = scripted(vec![Outcome::InvalidOwner, got()]);
    let full = Err(ClientError::Full(Full::Session(1)));
    assert_eq!(
        leave_line(&client, wanted(), full.clone(), &Earlier::default()).await,
        full
    );
}
