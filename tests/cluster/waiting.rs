//! Twenty clients wait for one lock while leaders are killed: the order is kept, and each of them gets the lock.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use kapu::client::{Client, Waiting};
use kapu::clock::{Clock, SystemClock};
use kapu::types::FencingToken;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::harness::Cluster;
use crate::requests::name;

const WAITERS: usize = 20;
const LOCK: &str = "busy";
const WAIT: Duration = Duration::from_secs(300);
/// How long each waiter keeps the lock.
const HOLD: Duration = Duration::from_millis(50);

/// The waiters in the order of their grants: the place in the line, and the token.
type Served = Arc<Mutex<Vec<(u64, FencingToken)>>>;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiters_keep_their_order_when_leaders_are_killed() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let first = client.lock(LOCK).acquire().await.unwrap();
    let (served, mut waiters) = (Served::default(), JoinSet::new());
    let (tell, mut told) = mpsc::unbounded_channel();
    for _ in 0..WAITERS {
        waiters.spawn(wait(client.clone(), tell.clone(), Arc::clone(&served)));
    }
    for _ in 0..WAITERS {
        told.recv().await.unwrap();
    }
    let victim = cluster.leader_of(&name(LOCK)).await;
    cluster.kill(victim);
    first.release().await.unwrap();
    cluster.start_node(victim);
    cluster.ready().await;
    let victim = cluster.leader_of(&name(LOCK)).await;
    cluster.kill(victim);
    waiters.join_all().await;

    let served = served.lock().unwrap();
    let places: Vec<_> = served.iter().map(|(place, _)| *place).collect();
    assert_eq!(places, (0..WAITERS as u64).collect::<Vec<_>>(), "{served:?}");
    assert!(served.is_sorted_by_key(|(_, token)| *token), "{served:?}");
}

/// Waits for the lock, and reports once that it is in the line.
async fn wait(client: Client, tell: mpsc::UnboundedSender<()>, served: Served) {
    let place = Arc::new(Mutex::new(None));
    let seen = Arc::clone(&place);
    let lock = client.lock(LOCK).wait(WAIT).on_waiting(move |_, waiting| {
        let mut place = seen.lock().expect("no panic");
        if let (None, Waiting::InLine { ahead, .. }) = (&*place, waiting) {
            *place = Some(*ahead);
            tell.send(()).expect("the test runs");
        }
    });
    let guard = lock.acquire().await.expect("each waiter is served");
    let place = place.lock().expect("no panic").expect("it waited");
    served.lock().expect("no panic").push((place, guard.fencing_token()));
    SystemClock.sleep(HOLD).await;
    guard.release().await.expect("the cluster answers");
}
