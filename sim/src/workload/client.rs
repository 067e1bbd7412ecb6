//! One client after another: each acts until the workload stops or until it crashes. Then a new one replaces it.
//!
//! A replacement has a new number, a new address and new habits, and knows nothing about its predecessor.

use std::sync::Arc;
use std::time::Duration;

use kapu::client::{Caller, Client, ClientEnv, LockGuard};
use kapu::types::{Owner, Resource};
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::sync::watch;

use super::gate::Gate;
use super::load::Mix;
use super::{Common, acts};
use crate::fenced::Attempt;

/// Clients from this number on check their results themselves. Their attempts are not in the history.
pub const UNRECORDED: u64 = 4_000;

/// Maximum time between the crash of a client and the start of its replacement.
const REPLACE_MS_MAX: u64 = 500;
/// Maximum latency of a write to the resource.
const WRITE_MS_MAX: u64 = 10;
/// Maximum latency of a slow write; one of ten writes is slow.
const SLOW_WRITE_MS_MAX: u64 = 300;

/// The state of the client after an act.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum After {
    /// The client goes on.
    Alive,
    /// The client has crashed.
    Dead,
}

/// One client, with everything that its acts need.
pub struct Actor {
    /// The number of the client.
    pub number: u64,
    /// The client library.
    pub client: Client,
    /// The caller of the library, for attempts without the library.
    pub caller: Arc<dyn Caller>,
    /// Pauses and kills the client's process.
    pub gate: Gate,
    /// The habits of the client.
    pub mix: Mix,
    /// Random numbers for its acts.
    pub rng: StdRng,
    /// The last lock that it took, or may have taken, without a guard.
    pub earlier: Option<(Resource, Owner)>,
    /// State that all clients share.
    pub common: Arc<Common>,
    /// Becomes true when the workload stops.
    pub stopped: watch::Receiver<bool>,
}

/// Runs one client after another until the workload stops.
pub async fn run(common: Arc<Common>, stopped: watch::Receiver<bool>) {
    while !*stopped.borrow() {
        let mut actor = Actor::new(Arc::clone(&common), stopped.clone());
        actor.run().await;
        let pause = actor.draw_ms(1..=REPLACE_MS_MAX);
        actor.rest(pause).await;
    }
}

impl Actor {
    /// Creates a client with a new number.
    pub fn new(common: Arc<Common>, stopped: watch::Receiver<bool>) -> Self {
        let number = common.next_client();
        Self::numbered(common, number, stopped)
    }

    /// Creates the client with this number.
    pub fn numbered(common: Arc<Common>, number: u64, stopped: watch::Receiver<bool>) -> Self {
        let setting = &common.setting;
        let mut rng = kapu::env::rng(setting.seed, &format!("client {number}"));
        let mix = setting.load.draw_mix(&mut rng);
        let gate = Gate::default();
        let spawn = gate.spawner(Arc::clone(&setting.spawn));
        let machine = setting.machines.create(number, Arc::clone(&spawn));
        // The final check expects no lost attempts, but a node may still have a connection to an ended process.
        let mut caller = match *stopped.borrow() {
            true => machine.caller,
            false => super::forwarding::caller_of(&common, number, machine.caller),
        };
        if number < UNRECORDED {
            caller = common.recorder.recording(number, caller);
        }
        let env = ClientEnv {
            caller: Arc::clone(&caller),
            clock: machine.clock,
            spawn,
            seed: rng.random(),
        };
        let client = Client::new(env, setting.endpoints.clone()).expect("the endpoints are valid");
        // Some endpoints may belong to no cluster, or to another one, so the client gets the id of its cluster.
        let client = client
            .of_cluster(&setting.cluster.to_string())
            .with_timeout(Duration::from_millis(mix.timeout_ms));
        common.recorder.note("clients");
        Self {
            number,
            client,
            caller,
            gate,
            mix,
            rng,
            earlier: None,
            common,
            stopped,
        }
    }

    async fn run(&mut self) {
        while !self.is_stopped() {
            let act = self.mix.act(&mut self.rng);
            let name = self.common.setting.load.name(self.mix.hot_percent, &mut self.rng);
            self.common.begin(self.number, act, &name);
            let after = acts::perform(self, act, &name).await;
            self.common.end(self.number);
            if after == After::Dead {
                return;
            }
            let think = self.draw_ms(0..=self.mix.think_ms * 2);
            self.rest(think).await;
        }
    }

    /// Whether the workload has stopped.
    pub fn is_stopped(&self) -> bool {
        *self.stopped.borrow()
    }

    /// Waits, but at most until the workload stops.
    pub async fn rest(&mut self, pause: Duration) {
        let timer = self.common.setting.truth.sleep(pause);
        tokio::select! {
            biased;
            _ = self.stopped.wait_for(|stopped| *stopped) => {}
            () = timer => {}
        }
    }

    /// Waits, even if the workload stops.
    pub async fn pass(&self, pause: Duration) {
        self.common.setting.truth.sleep(pause).await;
    }

    /// Increments a counter.
    pub fn note(&self, fact: &'static str) {
        self.common.recorder.note(fact);
    }

    /// Draws a duration from this range of milliseconds.
    pub fn draw_ms(&mut self, ms: std::ops::RangeInclusive<u64>) -> Duration {
        Duration::from_millis(self.rng.random_range(ms))
    }

    /// Returns true in `percent` of a hundred cases.
    pub fn sometimes(&mut self, percent: u32) -> bool {
        self.rng.random_range(0..100) < percent
    }

    /// Writes as a careful client does: it checks its guard, then sends. The lease may end before the write arrives.
    pub async fn write(&mut self, guard: &LockGuard) {
        if !guard.is_held() {
            return;
        }
        let slow = self.sometimes(10);
        let way = self.draw_ms(0..=if slow { SLOW_WRITE_MS_MAX } else { WRITE_MS_MAX });
        self.pass(way).await;
        self.arrive(guard, guard.is_held());
    }

    /// Delivers a write to the resource. `believed_held` is what the guard says at this time.
    pub fn arrive(&self, guard: &LockGuard, guard_held: bool) {
        let accepted = self.common.fenced.write(&Attempt {
            client: self.number,
            resource: guard.resource().as_str(),
            owner: &guard.owner().to_string(),
            token: guard.fencing_token().0,
            at_ns: self.common.recorder.now_ns(),
            guard_held,
        });
        if !accepted {
            self.note("fence_refusals");
        }
    }
}
