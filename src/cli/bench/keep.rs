//! The benchmark of renewals: clients that hold many locks for a long time.
//!
//! It shows how many locks a cluster keeps alive. The load is on the nodes, so look at their processor time.

use std::time::Duration;

use tokio::task::JoinSet;

use crate::cli::bench::report::{Errors, KeepReport, rate};
use crate::cli::bench::{Names, kind};
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::{Output, progress, progress_end};
use crate::client::{Client, ClientError, LockGuard};
use crate::clock::{Clock, SystemClock};

/// How many locks each client takes at the same time.
const PARALLEL: usize = 8;

/// Takes `locks` locks with `clients` clients, and renews them for `length`. They end with their leases.
pub(super) async fn run(
    client: &Client,
    names: &Names,
    (clients, locks): (usize, u64),
    length: Duration,
    ttl: Duration,
    output: Output,
) -> Result<Exit, Failure> {
    let cluster = client.cluster().await?.map(|cluster| cluster.to_string());
    let start = SystemClock.now();
    let mut tasks = JoinSet::new();
    for number in 0..clients {
        // Clients of one process share their connections, but not their renewals.
        let client = cluster
            .as_ref()
            .map_or_else(|| client.clone(), |id| client.of_cluster(id));
        for part in 0..PARALLEL {
            let own = (number * PARALLEL + part) as u64..locks;
            let own: Vec<_> = own
                .step_by(clients * PARALLEL)
                .map(|lock| names.resource(lock))
                .collect();
            let client = client.clone();
            tasks.spawn(async move {
                let mut guards = Vec::with_capacity(own.len());
                for resource in own {
                    guards.push(client.lock(resource.as_str()).ttl(ttl).acquire_or_none().await);
                }
                guards
            });
        }
    }
    let (mut guards, mut errors): (Vec<LockGuard>, _) = (Vec::new(), Errors::default());
    let mut last_error: Option<ClientError> = None;
    while let Some(taken) = tasks.join_next().await {
        for taken in taken.expect("a client does not panic and is not aborted") {
            match taken {
                Ok(Some(guard)) => guards.push(guard),
                Ok(None) => *errors.entry("busy").or_default() += 1,
                Err(error) => {
                    *errors.entry(kind(&error)).or_default() += 1;
                    last_error = Some(error);
                }
            }
        }
        progress(format_args!("{} of {locks} locks held", guards.len()));
    }
    progress_end();
    if let (true, Some(error)) = (guards.is_empty(), last_error) {
        return Err(error.into());
    }
    let took = SystemClock.now() - start;
    SystemClock.sleep(length).await;
    let lost = guards.iter().filter(|guard| !guard.is_held()).count() as u64;
    output.print(&KeepReport {
        clients,
        locks: guards.len() as u64,
        locks_per_s: rate(guards.len() as u64, took),
        seconds: length.as_secs_f64(),
        lost,
        errors,
    })?;
    let is_complete = lost == 0 && guards.len() as u64 == locks;
    // The process ends now, and the locks end with their leases.
    guards.into_iter().for_each(std::mem::forget);
    Ok(if is_complete { Exit::Yes } else { Exit::No })
}
