//! Measures running clusters of etcd or kapu with the crate `etcd-client`, in turn.
//!
//! `cargo bench --bench etcd -- ADDRESS..` takes the address of the leader of each cluster. Each worker has a lease,
//! and locks and unlocks in a loop; all workers share one connection. The result is the median of the runs.

use std::time::Duration;

use etcd_client::{Client, Error, LockOptions};
use kapu::clock::{Clock, SystemClock};
use tokio::task::JoinSet;

const RUNS: usize = 3;
const LENGTH: Duration = Duration::from_secs(3);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let addresses: Vec<_> = std::env::args().skip(1).filter(|word| !word.starts_with('-')).collect();
    if addresses.is_empty() {
        println!("usage: cargo bench --bench etcd -- ADDRESS..");
    }
    for (workers, locks) in [(1, 1), (64, 64), (256, 256), (64, 1)] {
        let mut rates = vec![Vec::new(); addresses.len()];
        for _ in 0..RUNS {
            for (address, rates) in addresses.iter().zip(&mut rates) {
                rates.push(measure(address, workers, locks).await?);
            }
        }
        for (address, mut rates) in addresses.iter().zip(rates) {
            rates.sort_by(f64::total_cmp);
            let rate = rates[RUNS / 2];
            let each_ms = 1000.0 * f64::from(locks) / rate;
            println!(
                "{address}: {workers} workers, {locks} locks: {rate:.0} cycles/s, a lock is granted every {each_ms:.2} ms"
            );
        }
    }
    Ok(())
}

/// The cycles per second of one run.
async fn measure(address: &str, workers: u32, locks: u32) -> Result<f64, Error> {
    let (client, mut tasks) = (Client::connect([address], None).await?, JoinSet::new());
    let start = SystemClock.now();
    for worker in 0..workers {
        tasks.spawn(work(
            client.clone(),
            format!("bench-{}", worker % locks),
            start + LENGTH,
        ));
    }
    let cycles = tasks.join_all().await.into_iter().sum::<Result<f64, _>>()?;
    Ok(cycles / (SystemClock.now() - start).as_secs_f64())
}

async fn work(mut client: Client, name: String, end: Duration) -> Result<f64, Error> {
    let (lease, mut cycles) = (client.lease_grant(60, None).await?.id(), 0.0);
    while SystemClock.now() < end {
        let lock = client
            .lock(name.as_str(), Some(LockOptions::new().with_lease(lease)))
            .await?;
        client.unlock(lock.key()).await?;
        cycles += 1.0;
    }
    client.lease_revoke(lease).await?;
    Ok(cycles)
}
