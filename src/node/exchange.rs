//! Connects the partitions of a node with its network and with the cluster map.

use std::sync::Arc;

use crate::config::NodeConfig;
use crate::map::{Assignment, ClusterMap};
use crate::network::MessageSink;
use crate::node::directory::Directory;
use crate::node::mailboxes::Mailboxes;
use crate::node::roster::NodeRoster;
use crate::partition::mailbox::{Inbox, LoopSender, Queues, Troubles};
use crate::partition::sleepers::Heartbeats;
use crate::partition::{DiskWork, Event, Outbound};
use crate::raft::{Body, Message, NodeHeartbeat};
use crate::types::{NodeId, PartitionId, Term};

pub struct Exchange {
    own: NodeId,
    pub mailboxes: Arc<Mailboxes>,
    loops: Vec<LoopSender>,
    pub roster: Arc<NodeRoster>,
    pub directory: Arc<Directory>,
    fact_writes: Arc<DiskWork>,
}

impl Exchange {
    /// Also returns the inbox of each event loop.
    pub fn new(
        config: &NodeConfig,
        event_loops: usize,
        roster: NodeRoster,
        fact_writes: Arc<DiskWork>,
    ) -> (Arc<Self>, Vec<Inbox>) {
        let queues = Queues::new(config.partitions as usize + 1, event_loops);
        let exchange = Self {
            own: config.node_id,
            mailboxes: Mailboxes::new(queues.mailboxes).into(),
            loops: queues.senders,
            roster: roster.into(),
            directory: Directory::new(config).into(),
            fact_writes,
        };
        (exchange.into(), queues.inboxes)
    }

    pub fn tick(&self) {
        self.directory.tick();
        let slow = self.directory.slow_disks().slow_nodes();
        let troubles = Troubles {
            writes_hang: self.directory.own_writes_hang(),
            impaired: self.directory.impaired(),
            slow,
        };
        for event_loop in &self.loops {
            event_loop.tick(troubles.clone());
        }
        // Sleeping leaders get no ticks, but they must hand over too.
        if self.fact_writes.hangs() {
            self.notify_leaders_in_turn(|| Event::FactWritesHang);
        } else if self.directory.slow_disks().must_wake_leaders() {
            self.notify_leaders_in_turn(|| Event::Wake { checks_peers: false });
        }
    }

    fn notify_leaders_in_turn(&self, event: fn() -> Event) {
        for number in self.directory.own_leaders_in_turn() {
            self.mailboxes.all()[number].push(event());
        }
    }

    /// Passes a new map on. Only partitions with a new placement wake.
    pub fn set_map(&self, map: &Arc<ClusterMap>) {
        let (old, nodes) = (self.roster.map(), Arc::new(map.nodes.clone()));
        self.roster.set_map(map);
        self.directory.set_map(map);
        for (number, (placement, mailbox)) in map.placements.iter().zip(self.mailboxes.all()).enumerate() {
            if old.placements.get(number) != Some(placement) {
                mailbox.push(Event::Assigned(Assignment {
                    placement: Arc::clone(placement),
                    nodes: Arc::clone(&nodes),
                }));
            }
        }
    }
}

impl MessageSink for Exchange {
    fn deliver(&self, partition: PartitionId, message: Message) {
        if let Body::NodeHeartbeat(heartbeat) = &message.body {
            self.directory
                .record(message.from, &heartbeat.led, heartbeat.is_impaired);
            self.directory.slow_disks().record_peer(message.from, heartbeat.disk);
            if let Some((node, address)) = heartbeat
                .moved
                .as_ref()
                .filter(|(node, _)| !self.directory.hears(*node))
            {
                self.roster.add_hint(*node, address);
            }
            self.loops
                .iter()
                .for_each(|event_loop| event_loop.deliver(message.from, heartbeat));
        } else if let Some(mailbox) = self.mailboxes.get(partition) {
            mailbox.deliver(message);
        }
    }

    /// Learns what the peer leads, so that a node whose disk hangs can still forward requests to it.
    fn preview(&self, message: &Message) {
        if let Body::NodeHeartbeat(heartbeat) = &message.body {
            self.directory.record_leaderships(message.from, &heartbeat.led);
        }
    }
}

impl Outbound for Exchange {
    fn send(&self, messages: Vec<(PartitionId, Message)>) {
        self.roster.peers().send(messages);
    }

    fn send_heartbeats(
        &self,
        Heartbeats {
            writes_hang,
            read_hangs,
            write_times,
            led,
            mut followed,
        }: Heartbeats,
    ) {
        if writes_hang {
            self.directory.record_hung_write();
        }
        let disk_hangs = writes_hang || read_hangs || self.fact_writes.hangs();
        self.directory.record(self.own, &led, disk_hangs);
        self.directory.slow_disks().record_writes(write_times);
        let disk = self.directory.slow_disks().own();
        let moved = self.roster.next_moved(|node| self.directory.hears(node));
        // A node that stops starts no election, so a transfer to it would only pause the partition.
        let is_impaired = disk_hangs || self.directory.has_begun_to_stop();
        let message = |to| {
            let heartbeat = NodeHeartbeat {
                is_impaired: is_impaired || !self.directory.hears(to),
                led: Arc::clone(&led),
                followed: followed.remove(&to).unwrap_or_default(),
                moved: moved.clone(),
                disk,
            };
            (
                PartitionId(0),
                Message {
                    from: self.own,
                    to,
                    term: Term(0),
                    body: Body::NodeHeartbeat(heartbeat.into()),
                },
            )
        };
        self.send(self.roster.peers().nodes().into_iter().map(message).collect());
    }
}
