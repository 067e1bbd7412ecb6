//! System resources of the binary outside of [`crate::env::Env`]: random numbers, file descriptors, client listener.

use std::fmt::Display;
use std::path::Path;
use std::sync::{Arc, RwLock};

use rand::TryRng;
use rand::rngs::SysRng;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;

use crate::api;
use crate::cli::exit::{Exit, Failure};
use crate::cli::fail_stop::FailStop;
use crate::cli::settings::ServeConfig;
use crate::clock::{BoxFuture, SystemClock};
use crate::env::{Env, THREAD_LIMIT_ADVICE, TokioSpawn};
use crate::limits::{DESCRIPTORS_MIN, THREADS_MIN};
use crate::network::GrpcNetwork;
use crate::server::descriptors_max;
use crate::service::LockHandle;
use crate::status::Findings;

/// A random number from the operating system.
///
/// # Errors
/// [`Failure`] if the system cannot provide one.
pub fn entropy() -> Result<u64, Failure> {
    SysRng.try_next_u64().map_err(no_entropy)
}

/// Random bytes from the operating system, for secrets.
///
/// # Errors
/// As [`entropy`].
pub fn random_bytes<const N: usize>() -> Result<[u8; N], Failure> {
    let mut bytes = [0; N];
    SysRng.try_fill_bytes(&mut bytes).map_err(no_entropy)?;
    Ok(bytes)
}

/// The environment of a node on this machine, with this network.
///
/// # Errors
/// As [`entropy`].
pub fn node_env(network: GrpcNetwork, data_dir: &Path) -> Result<Env, Failure> {
    let env = Env::system_with(network, data_dir).map_err(no_entropy)?;
    let spawn = Arc::new(FailStop(Arc::clone(&env.spawn)));
    Ok(Env { spawn, ..env })
}

fn no_entropy(error: impl Display) -> Failure {
    Failure::new(
        Exit::No,
        format_args!("cannot get random numbers from the system: {error}"),
    )
}

/// Raises the soft limit of file descriptors to the hard limit. The default soft limit is low only for old programs
/// that use `select`.
pub fn raise_descriptor_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: maximum,
        maximum,
    };
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        tracing::debug!("cannot raise the limit of file descriptors from {current:?}: {error}");
    }
}

/// Checks that this process may open enough files for a node.
///
/// # Errors
/// [`Failure`] with the limit, and how to raise it.
pub fn check_descriptor_limit() -> Result<(), Failure> {
    match descriptors_max() {
        DESCRIPTORS_MIN.. => Ok(()),
        limit => Err(Failure::new(
            Exit::NeedsOperator,
            format_args!(
                "this process may open only {limit} files, but a node needs at least {DESCRIPTORS_MIN}, and more in a \
                 large cluster. Raise the hard limit (`ulimit -Hn`, or LimitNOFILE in systemd), for example to 65536"
            ),
        )),
    }
}

/// Checks that this process may start enough threads for a node with `workers`. Otherwise a part of the node would wait
/// for its thread forever. The system has several kinds of limits, so this really starts the threads.
///
/// # Errors
/// [`Failure`] with the number of threads, and how to allow them.
pub fn check_thread_limit(workers: usize) -> Result<(), Failure> {
    let (needed, gate) = (workers + THREADS_MIN, RwLock::new(()));
    let started = std::thread::scope(|scope| {
        let closed = gate.write();
        let start = |_| std::thread::Builder::new().spawn_scoped(scope, || drop(gate.read()));
        let threads: Result<Vec<_>, _> = (0..needed).map(start).collect();
        drop(closed);
        // Unlike the end of the scope, a join waits until the system has ended the thread.
        threads.map(|threads| threads.into_iter().for_each(|thread| drop(thread.join())))
    });
    started.map_err(|error| {
        let message =
            format_args!("cannot start the {needed} further threads that a node needs: {error}. {THREAD_LIMIT_ADVICE}");
        Failure::new(Exit::No, message)
    })
}

/// Listens for clients until `stop` completes. The returned future serves the connections, and the requests
/// that other nodes forward through `network`.
///
/// # Errors
/// [`Failure`] if the address cannot be bound.
pub async fn serve_clients(
    config: &ServeConfig,
    node: LockHandle,
    network: GrpcNetwork,
    findings: watch::Receiver<Findings>,
    stop: CancellationToken,
    proxy_finished: oneshot::Sender<()>,
) -> Result<BoxFuture<'static, ()>, Failure> {
    let options = api::Options {
        reflection: config.reflection,
        streams_max: config.streams_max,
        exporter: api::Exporter::new(node.node(), &config.data_dir, network.security.credentials.tls.clone()),
        findings,
        open_probes: config.security.open_probes,
        any_host: config.security.tls_dir.is_some() || config.security.is_insecure,
        clock: Arc::new(SystemClock),
        spawn: Arc::new(FailStop(Arc::new(TokioSpawn))),
        seed: entropy()?,
    };
    let listener = api::Listener::bind(&config.listen).await;
    let listener = listener.map_err(|error| Failure::new(Exit::No, error))?;
    Ok(Box::pin(listener.serve(node, network, options, stop, proxy_finished)))
}
