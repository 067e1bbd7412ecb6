//! Tests of the client library with a simulated cluster and simulated time.
//!
//! There is one file for each subject: routing and errors, acquisition, guards, work under a lock, and a sweep over
//! random seeds. The gRPC caller has its own tests.

#![expect(clippy::unwrap_used, reason = "helpers of tests are tests")]

mod acquisition;
mod attempts;
mod balancer;
mod cluster;
mod executor;
mod guards;
mod lists;
mod proxy;
mod replaced;
mod restored;
mod sharing;
mod sweep;
mod watches;
mod work;

use std::sync::Arc;
use std::time::Duration;

use kapu::client::{Client, ClientEnv};
use kapu::lock::{Acquire, Command, HoldId, Query, Request};
use kapu::types::{AcquisitionId, Owner, Resource};

use cluster::Cluster;
use executor::{Executor, World};

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// A client with the addresses of all three nodes.
fn client(world: &World, cluster: &Cluster, seed: u64) -> Client {
    client_of(world, cluster, seed, &["node-0:2070", "node-1:2070", "node-2:2070"])
}

fn client_of(world: &World, cluster: &Cluster, seed: u64, endpoints: &[&str]) -> Client {
    let (clock, spawn) = (Arc::new(world.clone()), Arc::new(world.clone()));
    let env = ClientEnv {
        caller: Arc::new(cluster.clone()),
        clock,
        spawn,
        seed,
    };
    Client::new(env, endpoints.iter().copied()).unwrap()
}

/// A world, a cluster of one partition led by node 0, and a client.
fn setup() -> (Executor, Cluster, Client) {
    let executor = Executor::new();
    let cluster = Cluster::new(&executor.world, 1, 1);
    let client = client(&executor.world, &cluster, 1);
    (executor, cluster, client)
}

fn owner(name: &str) -> Owner {
    Owner::new(name.as_bytes()).unwrap()
}

fn try_lock(name: &str, by: &str, ttl_ms: u64) -> Request {
    let (resource, owner) = (Resource::new(name).unwrap(), owner(by));
    Request::Command(Command::Lock(Acquire::new(
        resource,
        owner,
        ttl_ms,
        AcquisitionId::default(),
    )))
}

fn unlock(name: &str, by: &str) -> Request {
    let (resource, owner) = (Resource::new(name).unwrap(), owner(by));
    let hold = HoldId::Any;
    Request::Command(Command::Unlock { resource, owner, hold })
}

fn get(name: &str) -> Request {
    Request::Query(Query::Get {
        resource: Resource::new(name).unwrap(),
    })
}
