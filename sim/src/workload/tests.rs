//! Tests of the whole workload against a small lock server that loses messages, with tokio's paused time.

use std::sync::atomic::{AtomicU64, Ordering};

use kapu::admin::AdminCaller;
use kapu::client::CallOptions;
use kapu::clock::{BoxFuture, paused};
use kapu::env::TokioSpawn;
use kapu::error::{CallError, RequestError};
use kapu::lock::{Command, Outcome, Request, Table};
use kapu::machine::Ticket;
use kapu::status::{NodeStatus, PartitionStatus};
use kapu::types::{ClusterId, LogTime, Resource};

use super::*;
use crate::history::Seen;

pub fn resource(name: &str) -> Resource {
    Resource::new(name).unwrap()
}

/// A single node that answers at once. Of every `lose_every` attempts, one request is lost, one reply is lost, and one
/// request is refused.
struct Server {
    clock: Arc<dyn Clock>,
    table: Mutex<Table>,
    attempts: AtomicU64,
    lose_every: u64,
}

impl Server {
    fn decide(&self, request: &Request) -> Outcome {
        let now = LogTime(u64::try_from(self.clock.now().as_millis()).unwrap());
        let mut table = self.table.lock().unwrap();
        table.advance(now);
        let outcome = match request {
            Request::Query(query) => table.query(now, query),
            Request::Watch(_) => unreachable!("there are no subscribers"),
            Request::Command(command) => match (table.apply(now, Ticket::default(), command), command) {
                (Some(outcome), _) => outcome,
                (None, Command::Lock(wanted)) => table.waiting(now, wanted).unwrap(),
                (None, _) => unreachable!("only requests for a lock wait"),
            },
        };
        // Waiting callers ask again.
        table.take_answers();
        outcome
    }
}

struct ServerCaller(Arc<Server>);

impl AdminCaller for ServerCaller {
    fn status(&self, _: &str, _: Duration) -> BoxFuture<'static, Result<NodeStatus, CallError>> {
        let status = NodeStatus {
            cluster: "sim".to_owned(),
            cluster_id: ClusterId(1),
            partitions: vec![PartitionStatus::default()],
            ..NodeStatus::default()
        };
        Box::pin(std::future::ready(Ok(status)))
    }
}

impl Caller for ServerCaller {
    fn call(
        &self,
        endpoint: &str,
        _: CallOptions,
        request: Request,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Outcome, CallError>> {
        let (server, endpoint) = (Arc::clone(&self.0), endpoint.to_owned());
        Box::pin(async move {
            let attempt = server.attempts.fetch_add(1, Ordering::Relaxed);
            let lost = attempt % server.lose_every;
            server.clock.sleep(Duration::from_millis(1 + attempt % 3)).await;
            if lost == 1 {
                return Err(RequestError::Stopping.into());
            }
            let until = server.clock.now() + timeout / 4 * 3;
            let mut outcome = (lost != 0).then(|| server.decide(&request));
            while matches!(outcome, Some(Outcome::Waiting { .. })) && server.clock.now() < until {
                server.clock.sleep(Duration::from_millis(5)).await;
                outcome = Some(server.decide(&request));
            }
            match outcome {
                Some(outcome) if lost != server.lose_every / 2 => Ok(outcome),
                _ => {
                    server.clock.sleep(timeout).await;
                    let reason = "lost".to_owned();
                    Err(CallError::Lost { endpoint, reason })
                }
            }
        })
    }
}

/// Never answers, and ignores the timeout.
struct SilentCaller;

impl AdminCaller for SilentCaller {
    fn status(&self, _: &str, _: Duration) -> BoxFuture<'static, Result<NodeStatus, CallError>> {
        Box::pin(std::future::pending())
    }
}

impl Caller for SilentCaller {
    fn call(&self, _: &str, _: CallOptions, _: Request, _: Duration) -> BoxFuture<'static, Result<Outcome, CallError>> {
        Box::pin(std::future::pending())
    }
}

/// Loses every request at once.
struct LosingCaller;

impl AdminCaller for LosingCaller {
    fn status(&self, _: &str, _: Duration) -> BoxFuture<'static, Result<NodeStatus, CallError>> {
        Box::pin(std::future::pending())
    }
}

impl Caller for LosingCaller {
    fn call(
        &self,
        endpoint: &str,
        _: CallOptions,
        _: Request,
        _: Duration,
    ) -> BoxFuture<'static, Result<Outcome, CallError>> {
        let (endpoint, reason) = (endpoint.to_owned(), "lost".to_owned());
        Box::pin(std::future::ready(Err(CallError::Lost { endpoint, reason })))
    }
}

struct TestMachines(Arc<dyn Clock>, Arc<dyn Caller>);

impl ClientMachines for TestMachines {
    fn create(&self, _: u64, _: Arc<dyn Spawn>) -> ClientMachine {
        let (clock, caller) = (Arc::clone(&self.0), Arc::clone(&self.1));
        ClientMachine { caller, clock }
    }
}

fn start(clock: Arc<dyn Clock>, caller: Arc<dyn Caller>) -> Workload {
    let load = Load {
        clients: 8,
        hot_names: 2,
        cold_names: 5,
        ttl_ms: (40, 600),
        think_ms: 10,
        watchers: 1,
        watch_ms: 20,
        watcher_has_lock: false,
        sharers: 4,
        lock_delay_ms: 50,
        subscribers: 0,
        forwarding_percent: 0,
        lease_holders: 0,
    };
    Workload::start(Setting {
        seed: 1,
        load,
        endpoints: vec!["a:1".to_owned()],
        partitions: 1,
        cluster: ClusterId(1),
        truth: Arc::clone(&clock),
        spawn: Arc::new(TokioSpawn),
        machines: Arc::new(TestMachines(clock, caller)),
    })
}

/// Runs a workload for a minute, with a server that loses one of ten messages. Returns it with everything that did not
/// end.
async fn run() -> (Workload, Vec<String>) {
    run_with(20).await
}

/// The same with a server that loses two of `lose_every` messages.
async fn run_with(lose_every: u64) -> (Workload, Vec<String>) {
    let clock = paused::clock();
    let server = Arc::new(Server {
        clock: Arc::clone(&clock),
        table: Mutex::default(),
        attempts: AtomicU64::new(1),
        lose_every,
    });
    let workload = start(Arc::clone(&clock), Arc::new(ServerCaller(server)));
    clock.sleep(Duration::from_secs(60)).await;
    let left = workload.stop_and_drain().await;
    (workload, left)
}

#[tokio::test(start_paused = true)]
async fn clients_do_every_act_and_every_act_ends() {
    let (workload, left) = run().await;
    assert_eq!(left, Vec::<String>::new());
    let facts = workload.facts();
    for name in [
        "grants",
        "regrants",
        "busy",
        "waiting",
        "granted_in_line",
        "extends",
        "unlocks",
        "gets",
        "invalid_owner",
        "does_not_exist",
        "unknown",
        "expiries",
        "retries_after_unknown",
        "resolved_retries",
        "late_writes",
        "late_writes_refused",
        "acquired",
        "acquisitions_busy",
        "guards_lost",
        "released",
        "guards_dropped",
        "cancels",
        "paused_acquisitions",
        "paused_past_lease",
        "clients_crashed",
        "late_extends",
        "shorter_leases",
        "held_to_end",
        "relocked",
        "floods",
        "retries_as_new_owner",
        "shares",
        "shares_cancelled",
        "forced_releases",
        "listed",
        "locked_together",
        "kept_alive_together",
        "collections_kept",
    ] {
        assert!(
            facts.get(name).is_some_and(|count| *count > 0),
            "no {name} in {facts:#?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_correct_server_refuses_no_write_of_a_holder() {
    let (workload, _) = run().await;
    let writes = workload.writes();
    assert!(writes.iter().any(|write| !write.accepted));
    let broken: Vec<_> = writes.iter().filter(|w| w.guard_held && !w.accepted).collect();
    assert!(broken.is_empty(), "{broken:#?}");
}

#[tokio::test(start_paused = true)]
async fn the_same_seed_does_the_same() {
    let (first, second) = (run().await.0, run().await.0);
    // At the end, tokio wakes the clients in a random order.
    let end_ns = 60_000_000_000;
    let history = |workload: &Workload| {
        let mut operations = workload.operations();
        operations.retain(|o| o.call_ns < end_ns && o.return_ns.is_none_or(|return_ns| return_ns < end_ns));
        let writes = workload.writes().into_iter().take_while(|write| write.at_ns < end_ns);
        (operations, writes.collect::<Vec<_>>())
    };
    assert!(history(&first) == history(&second));
}

#[tokio::test(start_paused = true)]
async fn no_operation_starts_after_the_drain() {
    let (workload, _) = run().await;
    let before = workload.operations().len();
    paused::clock().sleep(Duration::from_secs(60)).await;
    assert_eq!(workload.operations().len(), before);
}

#[tokio::test(start_paused = true)]
async fn the_final_check_queries_leases_before_and_after_their_end() {
    let (workload, _) = run_with(u64::MAX).await;
    let before = workload.operations().len();
    assert_eq!(workload.final_check().await, Vec::<String>::new());
    let seen = &workload.operations()[before..];
    let outcomes = |outcome| {
        let last = seen.iter().filter(|o| o.resource.starts_with("last-"));
        last.filter(|o| o.outcome == outcome).count()
    };
    let (locked, got, free) = (Seen::Locked, Seen::Got, Seen::LockDoesNotExist);
    assert_eq!([locked, got, free].map(outcomes), [16, 16, 16]);
    let others = workload.common.setting.load.names().count() as u64;
    assert_eq!(workload.facts()["free_at_end"], 16 + others);
}

#[tokio::test(start_paused = true)]
async fn errors_of_the_final_check_are_reported() {
    let workload = start(paused::clock(), Arc::new(LosingCaller));
    let told = workload.final_check().await;
    assert!(told[0].starts_with("the final check: "), "{told:?}");
}

#[tokio::test(start_paused = true)]
async fn unfinished_acts_and_attempts_are_described() {
    let clock = paused::clock();
    let workload = start(Arc::clone(&clock), Arc::new(SilentCaller));
    clock.sleep(Duration::from_secs(1)).await;
    let left = workload.stop_and_drain().await;
    assert!(left.iter().any(|words| words.contains("has been at")), "{left:#?}");
    assert!(
        left.iter().any(|words| words.contains("waits for the answer to")),
        "{left:#?}"
    );
}
