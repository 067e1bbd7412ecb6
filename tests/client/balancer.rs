//! A client whose only endpoint is a load balancer.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};

use kapu::admin::AdminCaller;
use kapu::client::{CallOptions, Caller};
use kapu::clock::{BoxFuture, Clock};
use kapu::env::Spawn;
use kapu::error::CallError;
use kapu::lock::Outcome;
use kapu::status::NodeStatus;

use super::cluster::{Health, address};
use super::*;

const BALANCER: &str = "balancer:1";

/// The balancer sends all calls to node 0.
struct Network {
    world: World,
    cluster: Cluster,
    /// Whether a firewall drops the packets to the nodes.
    has_firewall: bool,
    /// Whether node 0 knows no leader.
    is_cut_off: AtomicBool,
    /// Whether node 0 knows the leader, but cannot forward requests to it.
    cannot_forward: AtomicBool,
    /// The number of the next calls that the balancer refuses.
    refusals: AtomicU32,
    /// The nodes whose status the client has requested directly.
    asked: Mutex<BTreeSet<String>>,
}

impl Network {
    fn drop_packets<T>(&self, endpoint: &str, timeout: Duration) -> BoxFuture<'static, Result<T, CallError>> {
        let (timer, endpoint, reason) = (self.world.sleep(timeout), endpoint.to_owned(), "no reply".to_owned());
        Box::pin(async move {
            timer.await;
            Err(CallError::Unreachable { endpoint, reason })
        })
    }
}

impl AdminCaller for Network {
    fn status(&self, endpoint: &str, timeout: Duration) -> BoxFuture<'static, Result<NodeStatus, CallError>> {
        match endpoint {
            BALANCER => self.cluster.status(&address(0), timeout),
            _ if self.has_firewall => self.drop_packets(endpoint, timeout),
            _ => {
                self.asked.lock().unwrap().insert(endpoint.to_owned());
                self.cluster.status(endpoint, timeout)
            }
        }
    }
}

impl Caller for Network {
    fn call(
        &self,
        endpoint: &str,
        options: CallOptions,
        request: Request,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Outcome, CallError>> {
        let leader = self.cluster.lock().leaders[0];
        let finds_no_leader = self.is_cut_off.load(Relaxed) || (options.forward && self.cannot_forward.load(Relaxed));
        match endpoint {
            _ if finds_no_leader && [BALANCER, &address(0)].contains(&endpoint) => {
                let without_leader = Cluster::new(&self.world, 1, 1);
                without_leader.lock().leaders = vec![None];
                without_leader.call(&address(0), options, request, timeout)
            }
            BALANCER if self.refusals.load(Relaxed) > 0 => {
                self.refusals.fetch_sub(1, Relaxed);
                self.drop_packets(endpoint, Duration::ZERO)
            }
            BALANCER => {
                let node = leader.filter(|_| options.forward).unwrap_or(0);
                self.cluster.call(&address(node), options, request, timeout)
            }
            _ if self.has_firewall => self.drop_packets(endpoint, timeout),
            _ => self.cluster.call(endpoint, options, request, timeout),
        }
    }
}

/// A cluster of five nodes that node 0 leads, and a client that has learned their addresses.
fn setup(has_firewall: bool) -> (Executor, Arc<Network>, Client) {
    setup_with_leader(has_firewall, 0)
}

fn setup_with_leader(has_firewall: bool, leader: usize) -> (Executor, Arc<Network>, Client) {
    let mut executor = Executor::new();
    let (world, cluster) = (executor.world.clone(), Cluster::new(&executor.world, 1, 1));
    cluster.lock().health = vec![Health::Up; 5];
    cluster.lock().members = vec![1, 2, 3, 4, 0];
    cluster.lock().leaders = vec![Some(leader)];
    let network = Arc::new(Network {
        world: world.clone(),
        cluster,
        has_firewall,
        is_cut_off: AtomicBool::new(false),
        cannot_forward: AtomicBool::new(false),
        refusals: AtomicU32::new(0),
        asked: Mutex::default(),
    });
    let env = ClientEnv {
        caller: network.clone(),
        clock: Arc::new(world.clone()),
        spawn: Arc::new(world),
        seed: 1,
    };
    let client = Client::new(env, [BALANCER]).unwrap();
    for _ in 0..2 {
        time_request(&mut executor, &client);
        executor.run_for(ms(11_000));
    }
    (executor, network, client)
}

fn time_request(executor: &mut Executor, client: &Client) -> Duration {
    let (before, client) = (executor.world.now(), client.clone());
    let answer = executor.block_on(async move { client.request(get("a")).await });
    assert_eq!(answer, Ok(Outcome::LockDoesNotExist));
    executor.world.now() - before
}

/// Symptom: a renewal was seconds late, because the client tried all nodes in a row.
#[test]
fn blocked_nodes_cost_no_time_while_there_is_a_leader() {
    let (mut executor, network, client) = setup(true);
    for leader in [0, 3, 1, 0] {
        network.cluster.lock().leaders = vec![Some(leader)];
        for _ in 0..3 {
            assert!(time_request(&mut executor, &client) < ms(100), "with leader {leader}");
            executor.run_for(ms(4000));
        }
    }
}

#[test]
fn an_election_costs_the_timeout_of_only_one_blocked_node() {
    let (mut executor, network, client) = setup(true);
    let (cluster, timer) = (network.cluster.clone(), executor.world.sleep(ms(1000)));
    cluster.lock().leaders = vec![None];
    let elect = async move {
        timer.await;
        cluster.lock().leaders = vec![Some(2)];
    };
    executor.world.spawn("election", Box::pin(elect));
    assert!(time_request(&mut executor, &client) < ms(2200));
}

#[test]
fn a_restart_of_the_balancer_costs_the_timeout_of_only_one_blocked_node() {
    for leader in [0, 3] {
        let (mut executor, network, client) = setup_with_leader(true, leader);
        network.refusals.store(1, Relaxed);
        assert!(time_request(&mut executor, &client) < ms(2200), "with leader {leader}");
    }
}

#[test]
fn without_a_firewall_the_client_asks_one_node_and_goes_directly_to_the_leader() {
    let (mut executor, network, client) = setup(false);
    assert_eq!(network.asked.lock().unwrap().len(), 1);
    network.cluster.lock().leaders = vec![Some(3)];
    time_request(&mut executor, &client);
    network.cluster.lock().health[0] = Health::Hung;
    // A request and its reply take 1 ms each.
    assert_eq!(time_request(&mut executor, &client), ms(2));
}

#[test]
fn each_node_gets_its_turn_if_the_balancer_is_of_no_use() {
    let (mut executor, network, client) = setup(false);
    network.is_cut_off.store(true, Relaxed);
    let mut state = network.cluster.lock();
    state.health[1..4].fill(Health::Down);
    state.leaders = vec![Some(4)];
    drop(state);
    assert!(time_request(&mut executor, &client) < ms(2000));
}

#[test]
fn a_leader_that_replies_needs_no_forwarding() {
    let (mut executor, network, client) = setup(false);
    network.cannot_forward.store(true, Relaxed);
    network.cluster.lock().health[2..4].fill(Health::Hung);
    network.cluster.lock().leaders = vec![Some(4)];
    assert!(time_request(&mut executor, &client) < ms(100));
}

#[test]
fn a_leader_that_was_down_gets_its_turn_if_the_balancer_cannot_forward() {
    let (mut executor, network, client) = setup(false);
    network.cannot_forward.store(true, Relaxed);
    let (cluster, timer) = (network.cluster.clone(), executor.world.sleep(ms(30)));
    cluster.lock().health[1..].fill(Health::Down);
    cluster.lock().leaders = vec![Some(4)];
    let restart = async move {
        timer.await;
        cluster.lock().health[4] = Health::Up;
    };
    executor.world.spawn("restart", Box::pin(restart));
    assert!(time_request(&mut executor, &client) < ms(5000));
}

#[test]
fn the_balancer_is_not_preferred_while_its_node_hangs() {
    let (mut executor, network, client) = setup(false);
    for leader in [4, 4, 4, 0, 0, 0] {
        network.cluster.lock().leaders = vec![Some(leader)];
        time_request(&mut executor, &client);
        executor.run_for(ms(11_000));
    }
    network.cluster.lock().health[0] = Health::Hung;
    network.cluster.lock().leaders = vec![Some(1)];
    assert!(time_request(&mut executor, &client) < ms(2200));
}
