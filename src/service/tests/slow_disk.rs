//! Nodes with disks of different speeds.

use std::io;
use std::sync::atomic::AtomicU64;

use super::*;
use crate::admin::AdminRequest;
use crate::clock::paused;
use crate::env::{Disk, DiskFile};

const PARTITIONS_PER_NODE: usize = 2;

struct SlowDisk {
    disk: Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
    sync_ms: AtomicU64,
}

impl Disk for SlowDisk {
    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        self.disk.open(name)
    }

    fn pace(&self) -> BoxFuture<'_, ()> {
        self.clock.sleep(Duration::from_millis(self.sync_ms.load(Relaxed)))
    }

    fn location(&self) -> String {
        self.disk.location()
    }
}

struct Nodes<const N: usize> {
    clock: Arc<dyn Clock>,
    nodes: Vec<Node>,
    disks: Vec<Arc<SlowDisk>>,
}

impl<const N: usize> Nodes<N> {
    fn partitions() -> u32 {
        u32::try_from(N * PARTITIONS_PER_NODE).unwrap()
    }

    async fn start() -> Self {
        let (clock, network) = (paused::clock(), MemoryNetwork::default());
        let (mut nodes, mut disks) = (Vec::new(), Vec::new());
        for id in (1..=N as u64).map(NodeId) {
            let (mut env, mut config) = (Env::memory(&network).unwrap(), voter(id, N as u64));
            let disk = Arc::new(SlowDisk {
                disk: env.disk,
                clock: Arc::clone(&clock),
                sync_ms: 1.into(),
            });
            disks.push(Arc::clone(&disk));
            (env.disk, env.clock, config.partitions) = (disk, Arc::clone(&clock), Self::partitions());
            nodes.push(start(env, config, FencingToken(1)).await.unwrap());
        }
        let started = Self { clock, nodes, disks };
        assert_eq!(started.run([1; N], 10).await, [PARTITIONS_PER_NODE; N]);
        started
    }

    /// Writes to one partition, while the others sleep. Returns how many partitions each node leads after that.
    async fn run(&self, sync_ms: [u64; N], seconds: u64) -> [usize; N] {
        for (disk, ms) in self.disks.iter().zip(sync_ms) {
            disk.sync_ms.store(ms, Relaxed);
        }
        let end = self.clock.now() + Duration::from_secs(seconds);
        while self.clock.now() < end {
            for node in &self.nodes {
                // Only the leader accepts it.
                let _ = LockHandle::new(node.handle()).request(try_lock("a")).await;
            }
            self.clock.sleep(Duration::from_millis(200)).await;
        }
        let leaders = (0..Self::partitions()).map(|number| self.nodes[0].handle().leader(PartitionId(number)));
        std::array::from_fn(|at| {
            leaders
                .clone()
                .filter(|leader| *leader == Some(NodeId(at as u64 + 1)))
                .count()
        })
    }
}

/// Symptom: one slow disk delayed the grants of a third of all locks, for as long as it was slow.
#[tokio::test(start_paused = true)]
async fn a_node_leads_nothing_while_its_disk_is_much_slower_than_the_others() {
    let three = Nodes::<3>::start().await;
    for sync_ms in [50, 300, 1000] {
        assert_eq!(three.run([1, 1, sync_ms], 15).await, [3, 3, 0], "{sync_ms} ms");
        let third = three.nodes[2].handle();
        assert!(third.brief_status().disk_is_slow && third.is_live(third.id()));
        assert_eq!(three.run([1, 1, 1], 20).await[2], 0);
        assert_eq!(three.run([1, 1, 1], 20).await, [2, 2, 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn leaders_stay_if_each_commit_needs_a_slow_disk() {
    let three = Nodes::<3>::start().await;
    for sync_ms in [[100, 100, 100], [1, 1, 1], [1, 100, 100]] {
        assert_eq!(three.run(sync_ms, 15).await, [2, 2, 2], "{sync_ms:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_transfer_goes_to_a_slow_node_only_if_the_operator_names_it() {
    let three = Nodes::<3>::start().await;
    assert_eq!(three.run([1, 1, 50], 10).await[2], 0);
    for (to, led) in [(None, 0), (Some(NodeId(3)), 6)] {
        for number in 0..Nodes::<3>::partitions() {
            for node in &three.nodes {
                let _ = node
                    .handle()
                    .administer(AdminRequest::TransferLeader(PartitionId(number), to))
                    .await;
            }
        }
        assert_eq!(three.run([1, 1, 50], 10).await[2], led);
    }
}

/// Symptom: all nodes counted as slow, so all leaders stayed on the only disk that still was.
#[tokio::test(start_paused = true)]
async fn leaders_avoid_the_slow_disk_if_the_nodes_take_turns() {
    let three = Nodes::<3>::start().await;
    for slow in [0, 2, 1] {
        let mut sync_ms = [1; 3];
        sync_ms[slow] = 150;
        assert_eq!(three.run(sync_ms, 8).await[slow], 0, "{sync_ms:?}");
    }
}

/// Symptom: in a cluster of four, one node got all leaderships of the slow node.
#[tokio::test(start_paused = true)]
async fn the_leaderships_of_a_slow_node_are_spread() {
    let four = Nodes::<4>::start().await;
    // Only the nodes with a replica of the busy partition notice a slow disk.
    let busy = try_lock("a").partition(Nodes::<4>::partitions());
    let slow = four.nodes[0].handle().leader(busy).unwrap();
    let mut led = four
        .run([1, 2, 3, 4].map(|id| if NodeId(id) == slow { 50 } else { 1 }), 15)
        .await;
    led.sort_unstable();
    assert_eq!(led, [0, 2, 3, 3]);
}
