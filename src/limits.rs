//! All fixed limits of kapu.
//!
//! The modules that enforce a limit also have the tests for it. Limits that an operator can change are in
//! [`crate::config`]. `limits/api.rs` has those for the calls and streams at the port for clients, and
//! `limits/connecting.rs` those for opening a connection.

mod api;
mod checks;
mod connecting;

use std::num::NonZeroUsize;
use std::time::Duration;

pub use api::*;
pub use connecting::*;

/// The maximum length of a resource name, in bytes.
pub const RESOURCE_BYTES_MAX: usize = 1024;
/// The maximum length of an owner, in bytes.
pub const OWNER_BYTES_MAX: usize = 256;
/// The maximum length of an identity, in bytes. The common name of a certificate has the same limit.
pub const IDENTITY_BYTES_MAX: usize = 64;
/// The maximum length of the information that an owner gives about itself, in bytes.
pub const INFO_BYTES_MAX: usize = 4 * 1024;
/// A session may have this much information, even if `--info-bytes-max` is lower. Leases of etcd store a number there.
pub const SESSION_INFO_BYTES_RESERVED: usize = u64::MAX.ilog10() as usize + 1;
/// The maximum number of holders of one lock. If it is reached, further ones wait in its line.
pub const PERMITS_MAX: u32 = 1024;
/// The default and the maximum of `--session-locks-max`. One renewal changes all holds and waiters of a session.
pub const SESSION_LOCKS_MAX: usize = 4 * 1024;
/// The minimum lock lease, in milliseconds.
pub const TTL_MS_MIN: u64 = 1;
/// The maximum lock lease, in milliseconds: 24 hours.
pub const TTL_MS_MAX: u64 = 24 * 60 * 60 * 1000;

/// The maximum lease of a place in a line that the client library requests, in milliseconds. A waiter that is killed
/// blocks the others for at most this time. It equals the default lease, which then needs no further request.
pub const WAITER_TTL_MS_MAX: u64 = 30_000;

/// The same for a place that a node keeps for a client of REST. It is shorter, because the whole lease needs a
/// second request there in any case.
pub const KEPT_PLACE_TTL_MS_MAX: u64 = 15_000;

/// The maximum lease of a lock for Terraform until the node has seen the grant, in milliseconds.
pub const TERRAFORM_FIRST_TTL_MS_MAX: u64 = 15_000;

/// The maximum time for which a lock stays closed after a loss, in milliseconds: 24 hours.
pub const LOCK_DELAY_MS_MAX: u32 = 24 * 60 * 60 * 1000;

/// The number of fencing tokens that are skipped when a cluster is recovered: more than the lost nodes can have granted
/// after the last entry that is left.
pub const TOKENS_SKIPPED: u64 = 1 << 40;
/// More grants than a partition can make in a millisecond. See `lock::succession::tokens_skipped`.
pub const GRANTS_PER_MS_MAX: u64 = 1_000;
/// The number of revisions of the cluster map that a recovery skips: more than the number of changes in the old cluster
/// that the recovered node may have missed.
pub const REVISIONS_SKIPPED: u64 = 1 << 32;
/// The maximum first token of a cluster that replaces another one. It leaves enough tokens for more than 2^62 grants.
pub const FIRST_TOKEN_MAX: u64 = 1 << 62;
/// The highest `--first-token` without `--allow-large-tokens`. It leaves 2^52 tokens below 2^53, above which JavaScript
/// rounds numbers. A greater value is not forbidden, because clients may have seen such tokens.
pub const FIRST_TOKEN_USUAL_MAX: u64 = 1 << 52;
/// While leases are held and no commands are proposed, the minimum pause between two stamps of log time, in
/// milliseconds. If the next leader has restarted, leases become longer by the time since the last stamp. It is less
/// than a second, so that each stamp is durable within a second.
pub const STAMP_PAUSE_MS_MIN: u64 = 800;
/// The maximum pause between these stamps, used while there are only long leases, in milliseconds: a little less than a
/// minute.
pub const STAMP_PAUSE_MS_MAX: u64 = 55 * 1000;

/// The maximum id of a founder. Higher ids are for nodes that join later.
pub const FOUNDER_ID_MAX: u64 = 1 << 32;
/// The maximum number of nodes in a cluster. Each of them is connected to all others.
pub const NODES_MAX: usize = 200;
/// The maximum number of voters that the cluster map gives a partition.
pub const REPLICATION_MAX: usize = 5;
/// The smallest number of voters that survives one failure.
pub const TOLERANT_VOTERS_MIN: usize = 3;
/// The maximum number of members of a partition with keys: its old voters and its new ones.
pub const PARTITION_MEMBERS_MAX: usize = 2 * REPLICATION_MAX;
/// A node counts as silent after this number of election timeouts without a heartbeat.
pub const SILENT_AFTER_TIMEOUTS: u64 = 2;
/// A voter lags if it lacks an entry that was committed this number of ticks ago. It detects that after at most twice
/// this number.
pub const LAG_TICKS: u64 = 150;
/// The maximum length of the name of a zone, in bytes.
pub const ZONE_BYTES_MAX: usize = 32;
/// The maximum number of replicas that move to one node at the same time. Others wait, except for the repairs of the
/// system partition, and of partitions that are moving already.
pub const NODE_MOVES_MAX: usize = 16;
/// The maximum number of partitions that one command of the cluster map moves, or marks as moved. While this number of
/// partitions is moving, no further move begins only to balance the load.
pub const MOVES_MAX: usize = 256;
/// The number of partitions whose placements share a row.
pub const PLACEMENTS_PER_ROW: usize = 64;
/// The maximum number of sleeping replicas that an event loop wakes between two node heartbeats because a peer has
/// failed or returned. As many wake because the disk hangs. Others wait, unless they get a request.
pub const WAKES_MAX: usize = 128;
/// The number of failed attempts to contact an excluded founder (`--found-without`) before the others continue without
/// it. They take at least two seconds.
pub const ABSENT_TRIES_MIN: u32 = 8;
/// The maximum number of predecessors in a cluster map. The latest are kept.
pub const PREDECESSORS_MAX: usize = 16;
/// How far above the highest used id an operator may choose a new node id. A greater id is probably a typing error.
pub const NODE_ID_AHEAD_MAX: u64 = 1000;
/// The maximum number of ranges of node ids in the cluster map.
pub const ID_RANGES_MAX: usize = 1024;
/// The maximum number of milliseconds by which a hybrid timestamp may be ahead of the local wall clock. A greater one
/// is reported and ignored.
///
/// If it is followed, timestamps become less accurate; if it is ignored, the order of events between nodes is lost. No
/// guarantee depends on either. With NTP, clocks differ by milliseconds. One second is enough for a leap second that
/// one machine inserts and another one smears. A clock with a greater error is not synchronised, and would advance the
/// clocks of all other nodes.
pub const HLC_AHEAD_MS_MAX: u64 = 1000;
/// If the time of a partition is more than this ahead of a wall clock, in milliseconds, `kapu status` and the audit log
/// say so; it never goes back. A recovery then needs `--first-token`, as does the restore of a backup with such a date.
pub const PARTITION_TIME_AHEAD_MS_MAX: u64 = 60 * 1000;
/// The maximum number of partitions in a cluster.
pub const PARTITIONS_MAX: u32 = 16 * 1024;
/// The maximum length of a cluster's name, in bytes.
pub const CLUSTER_BYTES_MAX: usize = 64;
/// The minimum election timeout, in milliseconds. With a shorter one, a tick would be shorter than a slow fsync.
pub const ELECTION_TIMEOUT_MS_MIN: u64 = 100;
/// The maximum election timeout, in milliseconds: one minute.
pub const ELECTION_TIMEOUT_MS_MAX: u64 = 60 * 1000;
/// The maximum factor by which the election timeout grows while elections fail or syncs are slow: with the default of
/// 400 ms, up to 6.4 s. A leader with a hung disk steps down after that time at the latest.
pub const ELECTION_TIMEOUT_RAISED_MAX: u32 = 16;
/// The number of writes after which a raised election timeout is adjusted to the slowest of them.
pub const FAST_WRITES_MIN: u32 = 8;
/// The maximum number of worker threads of a node.
pub const THREADS_MAX: usize = 256;
/// The maximum size of the log lines that wait until they are written to stderr, in bytes.
pub const STDERR_BYTES_MAX: usize = 1024 * 1024;
/// The same for the audit log: some seconds of full load.
pub const AUDIT_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The minimum lease of a lock for a command, in milliseconds. A shorter one could end before the command has started.
pub const COMMAND_TTL_MS_MIN: u64 = 100;
/// The maximum duration on the command line, in milliseconds: 24 hours, as for a lease.
pub const DURATION_MS_MAX: u64 = TTL_MS_MAX;
/// The maximum number of workers of a benchmark.
pub const BENCH_WORKERS_MAX: usize = 16 * 1024;
/// The maximum number of locks in a benchmark.
pub const BENCH_LOCKS_MAX: u64 = 100_000_000;

/// The time between SIGTERM and SIGKILL for a command whose `kapu lock` was killed, in milliseconds. It must end within
/// a second.
pub const ORPHAN_GRACE_MS: u64 = 500;

/// The maximum payload of one log entry, in bytes.
pub const ENTRY_BYTES_MAX: usize = 256 * 1024;
/// The maximum length of a command of a state machine, in bytes.
pub const COMMAND_BYTES_MAX: usize = 64 * 1024;
/// The maximum size of all commands in one entry. The rest of [`ENTRY_BYTES_MAX`] is for their overhead.
pub const ENTRY_COMMAND_BYTES_MAX: usize = 128 * 1024;
/// The maximum number of commands in one entry.
pub const ENTRY_COMMANDS_MAX: usize = 1024;
/// The maximum size of the entries in one append message, including their overhead: two entries of maximum size fit.
pub const APPEND_BYTES_MAX: usize = 520 * 1024;
/// The maximum number of append messages in flight to one follower.
pub const APPENDS_IN_FLIGHT_MAX: usize = 128;
/// The maximum size of the entries in flight to one follower, including their overhead.
pub const APPEND_BYTES_IN_FLIGHT_MAX: usize = 8 * 1024 * 1024;
/// The maximum number of entries that a leader reads from its disk for a follower at a time. Other fetches
/// and a stop of the node wait for this read.
pub const FETCH_ENTRIES_MAX: u64 = 64;
/// If reading these entries takes longer, the disk counts as hung.
pub const FETCH_TIME_MAX: Duration = Duration::from_secs(5);
/// If the state store completes none of its writes for this time, the node reports that. The limit is high because
/// one write can contain many rows. Requests do not wait for these writes.
pub const STATE_WRITE_TIME_MAX: Duration = Duration::from_secs(30);
/// If no write of a fact (`storage::Fact`) completes for this time, the disk counts as hung. Such a write is
/// small, but it has two syncs, and may wait for the removal of old entries.
pub const FACT_WRITE_TIME_MAX: Duration = Duration::from_secs(30);
/// The maximum size of uncommitted entries at a leader, in bytes. Above it, proposals are refused as overloaded.
pub const UNCOMMITTED_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The maximum size of the recent entries that a partition keeps in memory for replicas that lack them. Older ones are
/// read from the log store.
pub const LOG_TAIL_BYTES_MAX: usize = 1024 * 1024;
/// The maximum number of entries that a partition keeps for slow followers. A follower that needs older ones
/// gets a snapshot.
pub const LOG_ENTRIES_KEPT_MAX: u64 = 256 * 1024;
/// Their maximum size in bytes. Both limits are multiplied by 1 + (size of the partition's state / this size).
pub const LOG_BYTES_KEPT_MAX: u64 = 64 * 1024 * 1024;
/// The number of ticks for which a leader keeps a log of the size of its state for a follower that does not reply.
pub const LOG_KEPT_FOR_SILENT_TICKS: u32 = 3000;
/// The number of entries that all partitions of a node together may keep only to compact their logs less often.
pub const UNCOMPACTED_ENTRIES_MAX: u64 = 64 * 1024;
/// The maximum number of missing entries with which a learner counts as up to date, and may become a voter.
pub const CAUGHT_UP_ENTRIES_MAX: u64 = 1024;
/// The maximum size of the entries that are applied at once, in bytes.
pub const APPLY_BYTES_MAX: usize = 1024 * 1024;

/// The number of copies that backups have open on one node. Further backups retry until their timeout.
pub const BACKUP_COPIES_MAX: usize = 8;
/// A node closes a copy that is not read for this time. The backup then begins that partition again.
pub const BACKUP_IDLE_MAX: Duration = Duration::from_secs(8);
/// It also closes a copy of this age, because its file grows while a copy is open.
pub const BACKUP_AGE_MAX: Duration = Duration::from_mins(30);
/// How often a backup begins a partition again. After that, it fails.
pub const BACKUP_RESTARTS_MAX: usize = 3;

/// The maximum length of a row's key, in bytes.
pub const ROW_KEY_BYTES_MAX: usize = 4 * 1024;
/// The maximum length of a row's value, in bytes.
pub const ROW_VALUE_BYTES_MAX: usize = 256 * 1024;
/// The maximum size of the keys and values in one message of a snapshot. A message has at least one row.
pub const SNAPSHOT_ROWS_BYTES_MAX: usize = 128 * 1024;
/// The first and smallest size that a receiver asks for. Each message that is not late raises the size by this step.
pub const SNAPSHOT_ROWS_BYTES_STEP: usize = 8 * 1024;
/// A message is late if it needs this number of ticks more than the shortest round trip. The size is then halved.
pub const SNAPSHOT_LATE_TICKS: u32 = 6;
/// The upper limit for that shortest round trip. A longer one may only show that other transfers fill the link.
pub const SNAPSHOT_ROUND_TRIP_TICKS_MAX: u32 = 10;
/// The maximum size of a log that a new replica gets as entries. Above it, the replica gets a snapshot.
pub const WHOLE_LOG_BYTES_MAX: u64 = 32 * 1024;
/// The maximum number of entries in such a log.
pub const WHOLE_LOG_ENTRIES_MAX: u64 = 256;
/// The maximum number of snapshot messages that a replica requests between two ticks. This limits the network bandwidth
/// of a transfer.
pub const SNAPSHOT_MESSAGES_PER_TICK_MAX: u32 = 16;
/// The maximum number of received messages of a snapshot that wait for the disk. They share one sync.
pub const SNAPSHOT_WRITES_MAX: usize = 64;
/// The maximum number of snapshots that a node receives at the same time. Other partitions wait.
pub const SNAPSHOTS_RECEIVED_MAX: usize = 4;
/// The number of ticks after which missing rows are requested again.
pub const SNAPSHOT_ASK_AGAIN_TICKS: u32 = 10;
/// That interval doubles with each repetition, up to this number. Two of them fit into [`SNAPSHOT_IDLE_TICKS_MAX`], so
/// one lost request does not end a transfer.
pub const SNAPSHOT_ASK_AGAIN_TICKS_MAX: u32 = 80;
/// The number of ticks without rows after which a transfer is replaced by another offer.
pub const SNAPSHOT_REPLACE_TICKS: u32 = 30;
/// The number of ticks without rows after which a transfer ends, so that another partition can have its place.
pub const SNAPSHOT_ABANDON_TICKS: u32 = 500;
/// The number of ticks without requests after which an open snapshot is closed.
pub const SNAPSHOT_IDLE_TICKS_MAX: u32 = 200;
/// Replaces [`SNAPSHOT_IDLE_TICKS_MAX`] during an unfinished transfer, because a new snapshot would restart it.
pub const SNAPSHOT_INTERRUPTED_TICKS_MAX: u32 = LOG_KEPT_FOR_SILENT_TICKS;
/// The factor by which the limits of the log are greater while a follower receives a snapshot.
pub const LOG_KEPT_FOR_SNAPSHOT_MAX: u64 = 4;
/// The maximum number of waiting requests for snapshot rows. Above it they are dropped; followers send them again.
pub const SNAPSHOT_REQUESTS_MAX: usize = 64;
/// The number of ticks for which moves to an impaired node continue: on a slow link, their own data can delay the
/// heartbeats. By default it is 5 s, so a drain finds another target before its command gives up.
pub const IMPAIRED_MOVE_TICKS_MAX: u32 = 250;
/// The number of ticks between two comparisons of a partition's members with the cluster map.
pub const FOLLOW_MAP_TICKS: u32 = 5;
/// The number of ticks between two checks whether another replica should be the leader.
pub const BALANCE_TICKS: u32 = 50;
/// The maximum number of ticks between two automatic attempts to transfer the leadership. The interval doubles after
/// each failed attempt.
pub const BALANCE_TICKS_MAX: u32 = 3200;
/// The interval also doubles with each transfer to the preferred replica, until that has led for this time.
pub const STEADY_LEADERSHIP_MIN: Duration = Duration::from_secs(30);
/// A node gives up its leaderships if its writes to the log take this many times as long as those of most nodes.
pub const SLOW_DISK_FACTOR: u32 = 4;
/// A disk starts to count as slow only if its writes take at least this long.
pub const SLOW_DISK_WRITE_TIME_MIN: Duration = Duration::from_millis(20);
/// A disk counts as slow after slow writes in this number of election timeouts. Those without writes are skipped.
pub const SLOW_DISK_PERIODS: usize = 5;
/// After this number of election timeouts without writes, a node reports no write time. Below [`SLOW_DISK_PERIODS`].
pub const SLOW_DISK_IDLE_PERIODS: u32 = 3;
/// A slow disk must become this many times as fast as the limits above. Otherwise a disk near these limits would move
/// the leaders again and again.
pub const SLOW_DISK_END_FACTOR: u32 = 2;
/// The number of election timeouts for which a slow disk must be fast again: 30 s by default.
pub const SLOW_DISK_END_PERIODS: u32 = 75;
/// The maximum number of requests in progress in one partition. Above it, requests are refused as overloaded. A request
/// that waits in the line of a lock does not count.
pub const PENDING_REQUESTS_MAX: usize = 32 * 1024;
/// The maximum size of the waiting requests in all partitions of a node, each including [`REQUEST_COST_BYTES`]. Above
/// it, requests are refused as overloaded. Proposed entries whose callers wait are included, so this also limits the
/// uncommitted data of a node.
pub const NODE_REQUEST_BYTES_MAX: usize = 256 * 1024 * 1024;
/// The approximate overhead of a waiting request, in bytes.
pub const REQUEST_COST_BYTES: usize = 512;
/// The approximate overhead of a held lock on a 64-bit machine, in bytes.
pub const HELD_LOCK_COST_BYTES: usize = 300;
/// The lowest `--state-bytes-max`: room for a lock with a short name. A node refuses to start with less.
pub const STATE_BYTES_MIN: u64 = 1024;
/// A node needs this many times its `--state-bytes-max` of memory for its locks. It warns of a lower limit.
pub const MEMORY_PER_STATE_BYTE: u64 = 4;
/// It should have this much more for clients that hang: for their unread replies, and their unfinished requests.
pub const CLIENT_MEMORY_BYTES: u64 = 2 * BACKLOG_BYTES_MAX as u64;
/// The maximum size of the holds in one request that keeps them alive, in bytes. Each counts with the length of its
/// name and [`KEPT_ALIVE_COST_BYTES`].
pub const KEPT_ALIVE_BYTES_MAX: usize = 12 * 1024;
/// The size of a hold in such a request, and in its reply, without the name of its lock.
pub const KEPT_ALIVE_COST_BYTES: usize = 24;
/// The size of a hold of the lock `name`, as it counts towards [`KEPT_ALIVE_BYTES_MAX`].
#[must_use]
pub const fn kept_alive_bytes(name: &str) -> usize {
    KEPT_ALIVE_COST_BYTES + name.len()
}
/// The maximum number to which a waiter's place in the line is counted, because each waiter asks for it every few
/// seconds.
pub const AHEAD_MAX: usize = 1000;
/// The same as [`HELD_LOCK_COST_BYTES`] for a waiter.
pub const WAITER_COST_BYTES: usize = 360;
/// The size of the events that a node keeps for watchers, in bytes. Busy partitions may use what the others do not
/// need.
pub const STATE_EVENTS_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The time for which the nodes keep events after the last request of a watcher.
pub const STATE_EVENTS_KEPT_FOR: Duration = Duration::from_mins(10);

/// The approximate memory of such an event, without its texts, and its size in a reply.
pub const STATE_EVENT_COST_BYTES: usize = 160;

/// The maximum number of events that are searched for one answer, so that many watchers cannot block a partition.
pub const STATE_EVENTS_SEARCHED_MAX: usize = 4 * 1024;

/// The maximum time for which a caller waits for events, in milliseconds, also if it gives no timeout. So the place of
/// a caller that has gone becomes free.
pub const WATCH_MS_MAX: u64 = 60_000;

/// The same for a request that passes through the forwarder, as all unary calls do. The leader does not learn that the
/// client of such a request has gone.
pub const FORWARDED_WATCH_MS_MAX: u64 = 10_000;

/// The default of the maximum number of callers that wait for the events of one partition. Above it, they get
/// [`Full::Watchers`](crate::types::Full).
pub const WATCHERS_MAX_DEFAULT: usize = 4 * 1024;

/// The default of the maximum number of waiters in the line of one lock: as many as a node has client connections.
pub const LOCK_WAITERS_MAX_DEFAULT: NonZeroUsize = NonZeroUsize::new(CLIENT_CONNECTIONS_MAX).expect("it is not zero");

/// The maximum number of waiting administration requests in one partition. Above it, they are refused as overloaded.
pub const ADMIN_REQUESTS_MAX: usize = 64;
/// The maximum number of events that are kept for a subscriber. Above it the oldest are lost, and the subscriber
/// receives their number. Must be a power of two. An event may contain the commands of one entry, which have at most
/// [`ENTRY_COMMAND_BYTES_MAX`] bytes.
pub const EVENTS_KEPT_MAX: usize = 1024;
/// The maximum number of waiting messages of peers in one partition. Above it they are dropped; Raft sends them again.
pub const PENDING_MESSAGES_MAX: usize = 4 * 1024;

/// The maximum number of endpoints that a client knows, configured and learned ones together, and of its connections.
pub const CLIENT_ENDPOINTS_MAX: usize = 256;
/// The maximum length of an endpoint: a DNS name of 253 bytes, a colon, and a port.
pub const ENDPOINT_BYTES_MAX: usize = 259;

/// The maximum size of a frame between nodes, in bytes.
pub const FRAME_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The same in JSON, where a byte of a payload may take three.
pub const JSON_FRAME_BYTES_MAX: usize = 4 * FRAME_BYTES_MAX;
/// The maximum number of messages in one frame.
pub const FRAME_MESSAGES_MAX: usize = 8 * 1024;
/// The maximum length of a node's address, in bytes.
pub const ADDRESS_BYTES_MAX: usize = 256;
/// The maximum size of an encoded refusal, in bytes. It is sent in the headers of a reply, for which gRPC allows 8 KiB.
pub const REFUSAL_BYTES_MAX: usize = 2 * 1024;
/// The maximum term, index, round, sequence or incarnation that is accepted from a peer, so that an increment never
/// overflows.
pub const COUNTER_MAX: u64 = u64::MAX / 2;
/// How long the check of a removal waits for a new entry on the disks of the others, in milliseconds. It is shorter
/// than the timeout of a client's attempt.
pub const REMOVAL_CHECK_MS_MAX: u64 = 1_000;
/// The maximum number of earlier incarnations that a node stores, and sends at the start of each connection to a peer.
/// A peer that was off during more restarts than this accepts any later incarnation with a higher commit counter.
pub const EARLIER_LIVES_MAX: usize = 1_024;
/// A node remembers the addresses of at most this number of callers from other clusters with the same name.
pub const FOREIGN_CALLERS_MAX: usize = 16;
/// The search for a second cluster probes and remembers at most this number of IP addresses for one host name.
pub const NAME_ADDRESSES_MAX: usize = 64;
/// The maximum number of terms that an election skips, at random. So the terms of two histories differ, if a majority
/// of the disks was replaced by old copies, and a replica detects that its committed entries are not those of the
/// leader. 2^48 elections are possible.
pub const TERMS_SKIPPED_MAX: u64 = 65_535;
/// The maximum number of nodes whose disks and addresses a node keeps. Above it, nodes that are not members are
/// removed.
pub const PEERS_HEARD_MAX: usize = 2 * NODES_MAX;
/// The maximum interval between two frames to a peer, in milliseconds. A longer silence shows that the connection or
/// the node has failed.
pub const PEER_SILENT_MS: u64 = 250;
/// While the stream of a peer is open and its last frame is not older than this, in milliseconds, other processes with
/// its disk are refused. Three consecutive frames may be lost.
pub const PEER_ALIVE_MS: u64 = 4 * PEER_SILENT_MS;
/// If a node is refused for this time because another process uses its disk, in milliseconds, it stops. If that process
/// were its own predecessor, it would have ended by then.
pub const DISK_SHARED_MS_MAX: u64 = 5 * PEER_ALIVE_MS;
/// A node that stops waits for the next leaders of its partitions for two election timeouts, but at least this long.
pub const HAND_OVER_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// A node that stops waits at most this long for the next leaders, and at the same time for the waiters of etcd to
/// leave their lines.
pub const HAND_OVER_TIMEOUT_MAX: Duration = Duration::from_secs(3);
/// The maximum number of waiting messages for one peer. Above it they are dropped; Raft sends them again.
pub const PEER_QUEUE_MESSAGES_MAX: usize = 32 * 1024;
/// The maximum size of the entries that wait for one peer, in bytes. Above it, messages are dropped.
pub const PEER_QUEUE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The maximum number of client connections of a node.
pub const CLIENT_CONNECTIONS_MAX: usize = 64 * 1024;
/// The maximum number of peer connections of a node: two for each peer (frames, and forwarded requests), and broken
/// ones that are not detected yet.
pub const PEER_CONNECTIONS_MAX: usize = 512;
/// The lowest descriptor limit with which `kapu serve` starts. It is enough for a cluster of three nodes. A larger
/// cluster needs more, because each peer takes about four descriptors.
pub const DESCRIPTORS_MIN: usize = 96;
/// `kapu serve` starts only if the system allows this many further threads besides the workers. About half of them run
/// all the time; the others are for snapshots and backups.
pub const THREADS_MIN: usize = 16;
/// The file descriptors that are reserved for peer connections, files, listeners and the runtime.
pub const DESCRIPTORS_RESERVED: usize = 2 * PEER_CONNECTIONS_MAX;
/// A connection of HTTP/1.1 is closed if its client answers no TCP probe, or has no room for more bytes, for this time.
pub const HTTP1_SILENT_MS: u32 = 20_000;
/// The connections that wait until a port accepts them. Above it, a client waits a second for each new attempt. The
/// default of 128 is too low when all clients of a dead node arrive together.
pub const LISTEN_BACKLOG: i32 = 4096;
/// After this many new connections, a port lets all other tasks run. With more, a storm of connections delays the calls
/// on open ones. With fewer, a busy node accepts too slowly, and health checks time out.
pub const ACCEPT_BATCH: usize = 16;
/// A connection between nodes gets a ping after this time without data, and is closed after the same time without
/// a reply.
pub const PEER_PING_INTERVAL: Duration = Duration::from_secs(2);
/// The connection for forwarded requests gets a ping after this time without data.
pub const FORWARD_PING_INTERVAL: Duration = Duration::from_millis(500);
/// It is closed after this time without a reply. So a node replaces a dead one after 2.5 s, half of a lease of 5 s.
pub const FORWARD_PING_TIMEOUT: Duration = Duration::from_secs(2);
/// A connection that is not authenticated yet is closed after this number of bytes.
pub const STRANGER_BYTES_MAX: usize = 64 * 1024;
/// The same for refused calls.
pub const STRANGER_CALLS_MAX: usize = 8;
/// The bytes that are read from such a connection before other tasks run.
pub const STRANGER_READ_BYTES_MAX: usize = 256;
/// The number of unauthenticated connections, oldest first, that a full port considers for eviction.
pub const EVICTION_CANDIDATES_MAX: usize = PEER_CONNECTIONS_MAX;
/// After a node has ended a connection of HTTP/2, it discards further bytes for up to this time, until the other side
/// closes too. It must exceed a round trip.
pub const CLOSING_READ_TIME_MAX: Duration = Duration::from_secs(1);
/// How long a connection may stay open after its certificate has expired.
pub const CERTIFICATE_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The same for the connections of a node to its peers. A peer with an expired certificate leads for this time,
/// although nobody can connect to it. So this must be below the default timeout of clients.
pub const PEER_CERTIFICATE_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The maximum size of a file with certificates, keys or identities, in bytes.
pub const SECURITY_FILE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The maximum number of addresses that one method of discovery returns.
pub const DISCOVERED_MAX: usize = 256;
/// The maximum size of a reply of a service registry, in bytes.
pub const REGISTRY_REPLY_BYTES_MAX: usize = DISCOVERED_MAX * 4096;
/// The maximum size of a client's request, in bytes.
pub const REQUEST_BYTES_MAX: usize = 16 * 1024;
/// The maximum size of the reply to a request, in bytes. A client refuses greater ones.
pub const REPLY_BYTES_MAX: usize = 16 * 1024;
/// The maximum size of one part of a list, in bytes. The longest item fits.
pub const LIST_BYTES_MAX: usize = 8 * 1024;
/// The lists of a client, or of REST and etcd at a node, share this many permits for requests. A list without a permit
/// sends one request at a time. With a limit for each list, many lists would put a long queue before the renewals.
pub const LIST_REQUESTS_MAX: usize = 64;
/// The maximum size of an encoded membership, in the log and in a status.
pub const MEMBERSHIP_BYTES_MAX: usize = 64 + NODES_MAX * (ADDRESS_BYTES_MAX + 16);
/// The maximum number of nodes in a status. It is greater than that of a cluster, because the partitions change their
/// members at different times.
pub const STATUS_NODES_MAX: usize = PEERS_HEARD_MAX;
/// The maximum size of one partition in a status: numbers, its members, and the leader's information about each of
/// them.
pub const PARTITION_STATUS_BYTES_MAX: usize = 256 + PARTITION_MEMBERS_MAX * (ADDRESS_BYTES_MAX + 48);
/// The maximum size of a node's status, and of its decoded lists, in bytes. A client refuses greater ones.
pub const STATUS_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The maximum size of one group commit, in bytes.
pub const GROUP_COMMIT_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The maximum number of group commits in the log file. Above it the oldest are removed, and their live entries are
/// moved.
pub const LOG_BLOBS_MAX: usize = 128 * 1024;
/// The maximum size of the group commits in the log file, in bytes.
pub const LOG_BLOB_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The maximum number of group commits from which one step moves live entries.
pub const COLLECT_BLOBS_MAX: usize = 4096;
/// The maximum size of these group commits. At least one group commit is removed.
pub const COLLECT_BYTES_MAX: usize = 1024 * 1024;
/// The maximum number of moved entries of one partition that are removed in one step after they were compacted.
/// Usually one step moves fewer, so their number does not grow.
pub const COLLECT_ROWS_MAX: u64 = 64 * 1024;
/// The maximum number of obsolete rows, from replaced snapshots, that are removed in one transaction.
pub const LEFTOVER_ROWS_MAX: usize = 4096;
/// The page cache of the log file, in bytes. It is small, because partitions keep recent entries in memory.
pub const LOG_CACHE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The page cache of the state file, in bytes.
pub const STATE_CACHE_BYTES_MAX: usize = 128 * 1024 * 1024;

/// The maximum number of client connections of a process that may open `descriptors` files. If the descriptor limit is
/// low, clients get half of it.
#[must_use]
pub const fn client_connections(descriptors: usize) -> usize {
    let others = min(DESCRIPTORS_RESERVED, descriptors / 2);
    min(descriptors - others, CLIENT_CONNECTIONS_MAX)
}

/// The maximum number of peer connections of a process that may open `descriptors` files: at most a quarter of them.
#[must_use]
pub const fn peer_connections(descriptors: usize) -> usize {
    min(PEER_CONNECTIONS_MAX, descriptors / 4)
}

const fn min(a: usize, b: usize) -> usize {
    if a < b { a } else { b }
}
