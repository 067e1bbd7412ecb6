//! The limits of the protocols at the port for clients.

use std::time::Duration;

use super::{PENDING_REQUESTS_MAX, REQUEST_BYTES_MAX};

/// The maximum number of open streams and unary calls of one client connection. Above it they wait at the client.
pub const CONNECTION_STREAMS_MAX: u32 = 4 * 1024;
/// The maximum number of calls of one connection that are cancelled before the node has started them. Above it the
/// connection is closed. During a pause of the node, all calls of a client may time out.
pub const CONNECTION_CANCELLED_CALLS_MAX: usize = CONNECTION_STREAMS_MAX as usize;
/// The default of `--streams-max`, which limits the open gRPC streams of a node. Unary calls do not count. Refusals
/// begin earlier: with room for 100 more streams, a connection that has 100 gets no new one.
pub const STREAMS_MAX_DEFAULT: usize = 64 * 1024;
/// Each connection may have this many gRPC streams, even if the node then exceeds `--streams-max`.
pub const CONNECTION_STREAMS_RESERVED: usize = 8;
/// The limit for queued calls: calls of clients whose task has not run yet. Above it, further bursts of calls wait.
/// A turn empties the socket, so each thread and the oldest burst can exceed the limit by [`CONNECTION_STREAMS_MAX`]
/// and [`CONNECTION_CANCELLED_CALLS_MAX`].
pub const QUEUED_CALLS_MAX: usize = 1024;
/// Each connection may queue this many calls without waiting. They do not count towards [`QUEUED_CALLS_MAX`].
pub const QUEUED_CALLS_RESERVED: usize = 8;
/// Waiting bursts take a break of this many rounds of the scheduler for each [`QUEUED_CALLS_MAX`] calls.
pub const BREAK_ROUNDS: usize = 32;
/// After this time, the rest of these rounds is skipped. So other tasks cannot starve the bursts.
pub const BREAK_ROUNDS_TIME_MAX: Duration = Duration::from_millis(100);
/// A node logs a warning if a burst of calls has waited for this time.
pub const BURST_WAIT_WARNING: Duration = Duration::from_secs(1);
/// How long a connection with a burst, or of a stranger, stops reading so that queued calls can run. After a mere
/// yield, `h2` would read again in the same task.
pub const READ_PAUSE: Duration = Duration::from_millis(1);
/// The maximum number of etcd's calls that wait on one connection: `Lock`, `Campaign` and `Observe`. Above it they are
/// refused, so that the calls which renew and free the locks still get a stream.
pub const CONNECTION_WAITERS_MAX: usize = CONNECTION_STREAMS_MAX as usize / 4 * 3;
/// The flow control window of a client's stream: the maximum size of requests that the node has not read yet.
///
/// The HTTP/2 library closes a connection with too many small unread frames: each frame costs 256 bytes minus its
/// length, and the total may be half of the connection's window. With this window, one pipeline never reaches that
/// limit, even if the node is overloaded. A burst on several streams can. So can one stream of frames below 8 bytes,
/// such as etcd's keep-alives for lease ids below 128.
pub const CLIENT_STREAM_WINDOW_BYTES: u32 = 64 * 1024;
/// How long a node reads and discards the rest of a call that it has refused or ended. It must exceed a round trip.
pub const ENDED_CALL_READ_TIME_MAX: Duration = Duration::from_secs(1);
/// The flow control window of a client's connection.
pub const CLIENT_CONNECTION_WINDOW_BYTES: u32 = 4 * 1024 * 1024;
/// The maximum number of requests in progress in one pipeline, without waiters and watches. At the limit, the stream is
/// not read.
pub const PIPELINE_REQUESTS_MAX: usize = 4 * 1024;
/// The maximum number of requests in one pipeline that wait for a lock, and separately for events. Above it, they are
/// refused as overloaded.
pub const PIPELINE_WAITERS_MAX: usize = 16 * 1024;
/// The maximum number of forced releases that a client has not read in one pipeline. It is not told of further ones.
pub const PIPELINE_NOTICES_MAX: usize = 256;
/// The maximum number of requests in the forwarder, also for partitions that this node leads. Pipelines without
/// `forward` bypass it. It applies separately to waiters, watches, renewals and other requests. Above it, they are
/// refused as overloaded.
pub const FORWARDED_REQUESTS_MAX: usize = 80 * 1024;
/// The same as [`PIPELINE_WAITERS_MAX`], for the pipeline of another node. All its clients share it.
pub const PEER_PIPELINE_WAITERS_MAX: usize = FORWARDED_REQUESTS_MAX;
/// The maximum number of requests without a reply that a node has forwarded to one leader. Further ones wait at the
/// node. The rest of the leader's pipeline is left for renewals. `client/grpc/window.rs` says which requests count.
pub const FORWARD_WINDOW_REQUESTS: usize = PIPELINE_REQUESTS_MAX / 4 * 3;
/// The maximum number of `Leave` requests without a reply that have passed this window. Further ones wait for their
/// turn. Otherwise they would delay renewals if thousands of waiters disconnect together.
pub const FORWARD_URGENT_LEAVES_MAX: usize = PIPELINE_REQUESTS_MAX / 8;
/// The maximum number of `Leave` requests that a forwarder has in one partition of its own node. Further ones wait, so
/// that the partition has room for renewals. An `Unlock` passes those that wait, so the limit must not be low.
pub const OWN_LEAVES_MAX: usize = PENDING_REQUESTS_MAX / 4;
/// The maximum number of tasks that a node runs for clients of REST and etcd, and that can outlive their call: a place
/// in a line until the node has given it up, the opening of a session, and a revocation. Above it, requests that wait
/// are refused as overloaded.
pub const PROXY_TASKS_MAX: usize = PIPELINE_WAITERS_MAX;
/// From this number of tasks on, a `Lock` of etcd first reads from its partition. So calls to a partition without a
/// leader cannot use up the tasks.
pub const PROXY_TASKS_CHECK_FROM: usize = PROXY_TASKS_MAX / 16;
/// Until the node has this many tasks of any kind, a revocation continues after its call was cancelled. Later ones end
/// with their calls, so that those that wait for a leader cannot use up the tasks.
pub const PROXY_TASKS_REVOCATIONS_UNTIL: usize = PROXY_TASKS_MAX / 4;
/// The maximum number of requests of all cancelled revocations, without one request of each. The limit of a connection
/// does not work for them, because they outlive it. At the limit, they send one request at a time.
pub const CANCELLED_REVOCATION_REQUESTS_MAX: usize = 8 * 1024;
/// The maximum number of waiting requests of all REST watches at one node. A watch has one in each partition that it
/// watches. Above it, a new watch is refused.
pub const WATCHED_PARTITIONS_MAX: usize = 16 * 1024;
/// A REST watch counts as at least this many requests. Otherwise the open watches at one node could take all
/// [`WATCHERS_MAX_DEFAULT`](super::WATCHERS_MAX_DEFAULT) places of a partition. Closed ones still can: each keeps its
/// place at the leader for up to 6 s.
pub const WATCH_WEIGHT_MIN: u32 = 16;
/// The maximum number of watchers that run in one round of the scheduler. It fits into the queue of one tokio thread.
pub const WATCHERS_PER_ROUND: usize = 128;
/// The maximum number of requests in progress in one stream of Kahuna or etcd. At the limit, the stream is not read.
pub const STREAM_REQUESTS_MAX: usize = 256;
/// The minimum age of a slow keep-alive of etcd, and the interval of its checks. See `api/etcd/keep_alives.rs`.
pub const KEEP_ALIVE_SLOW_AFTER: Duration = Duration::from_millis(100);
/// A keep-alive becomes slow only if more than this number count towards the limit of its stream.
pub const STREAM_CROWDED_ABOVE: usize = STREAM_REQUESTS_MAX / 2;
/// The maximum number of slow keep-alives of a node. They count neither towards [`STREAM_REQUESTS_MAX`] nor towards
/// [`CONNECTION_STREAM_REQUESTS_MAX`]. At the limit, no further one becomes slow.
pub const SLOW_KEEP_ALIVES_MAX: usize = 8 * 1024;
/// The maximum number of keep-alives in progress in one stream, with the slow ones. At the limit, it is not read.
pub const STREAM_KEEP_ALIVES_MAX: usize = SLOW_KEEP_ALIVES_MAX / 2;
/// The maximum number of requests in progress in all streams of Kahuna and etcd on one connection, without the first
/// request of each. Above it, a stream ends.
pub const CONNECTION_STREAM_REQUESTS_MAX: usize = 16 * 1024;
/// The maximum number of requests in a stream of Kahuna that wait to reach a leader. Further ones get `MustRetry`.
pub const BATCH_LEADER_WAITS_MAX: usize = STREAM_REQUESTS_MAX / 2;
/// The maximum number of partitions in which one call renews or ends a lease of etcd at a time.
pub const LEASE_REQUESTS_MAX: usize = 128;
/// The maximum number of requests with which the calls of one connection renew or end leases of etcd. One request of
/// each call is not counted. At the limit, a call sends one request at a time, and a large lease may end. So the limit
/// is high: requests to a partition without a leader count until their timeout.
pub const CONNECTION_LEASE_REQUESTS_MAX: usize = 32 * 1024;
/// The maximum size of the path and the headers of a request, in bytes. See also [`http1_head_bytes_max`].
pub const HEAD_BYTES_MAX: u32 = 16 * 1024;
/// A connection of HTTP/1 is closed if the head of its next request is not complete after this time, so this is also
/// the idle timeout. A request fails if it is sent while the node closes the connection. Therefore the value is above
/// the idle timeout of many load balancers (60 s), and differs from common intervals between renewals.
pub const HTTP1_HEAD_TIME_MAX: Duration = Duration::from_secs(75);
/// The maximum size of the body of a REST request, in bytes. JSON needs up to six bytes for each byte of a text.
pub const BODY_BYTES_MAX: usize = 6 * REQUEST_BYTES_MAX;
/// The same for a gRPC call with one request. Its message has a prefix of five bytes.
pub const GRPC_BODY_BYTES_MAX: usize = 5 + REQUEST_BYTES_MAX;
/// The maximum time in which the body of a REST request, or of a gRPC call with one request, must arrive.
pub const BODY_TIME_MAX: Duration = Duration::from_secs(10);
/// Extra time after [`BODY_TIME_MAX`], in which a node that was suspended reads its sockets.
pub const BODY_GRACE: Duration = Duration::from_millis(100);
/// The maximum number of items in one page of a list over REST.
pub const PAGE_ITEMS_MAX: usize = 1000;
/// Such a page also ends with the item at which its JSON reaches this number of bytes.
pub const PAGE_BYTES_MAX: usize = 512 * 1024;
/// The maximum number of lists that one connection has requested and not read, and the same for other large replies.
/// Further calls wait, and are refused after their timeout.
pub const CONNECTION_LARGE_REPLIES_MAX: usize = 32;
/// The maximum memory of the replies that the clients of a node have not read, in bytes, and separately of the requests
/// that they have not finished. Above it, the node closes connections with such a backlog.
pub const BACKLOG_BYTES_MAX: usize = 256 * 1024 * 1024;
/// The backlog of a connection counts in whole steps of this size. A connection with less is never closed.
pub const BACKLOG_STEP_BYTES: usize = 16 * 1024;
/// A connection whose unread replies have this age counts as hung. The age grows no further; otherwise small old
/// replies would outweigh those of a greedy client.
pub const UNREAD_AGE_MAX: Duration = Duration::from_secs(10);
/// The same for unfinished requests.
pub const UNFINISHED_AGE_MAX: Duration = Duration::from_secs(2);
/// The approximate memory that the transport needs for one part of a response body, without its bytes.
pub const RESPONSE_PART_COST_BYTES: usize = 400;
/// The approximate memory of one header of a request, without its bytes.
pub const HEADER_COST_BYTES: usize = 128;
/// The approximate memory of a call. It counts with an unfinished request, and with the first part of a response. The
/// smallest message of gRPC keeps a buffer of this size alive.
pub const CALL_COST_BYTES: usize = 8 * 1024;
/// The approximate memory of a reply that waits in a stream of Kahuna or etcd. These replies are all small.
pub const STREAM_REPLY_COST_BYTES: usize = 1024;
/// The text of a gRPC error is cut after this many encoded bytes. It is sent in a header, and does not count as unread.
pub const GRPC_MESSAGE_BYTES_MAX: usize = 4 * 1024;
/// The maximum number of held locks in one update of the web page.
pub const WEB_ROWS_MAX: usize = 50;
/// The maximum number of locks with waiters in one update of the web page. Each takes one query.
pub const WEB_BLOCKED_MAX: usize = 256;
/// The maximum number of parts that one update of the web page reads from each list of a partition.
pub const WEB_LIST_PARTS_MAX: usize = 8;
/// The maximum number of partitions or locks that one update of the web page reads at a time.
pub const WEB_REQUESTS_MAX: usize = 64;
/// The maximum number of leases, or of keys of a lease, in a reply to a client of etcd. Above it, the call fails.
pub const ETCD_LIST_ITEMS_MAX: usize = 64 * 1024;

/// The maximum size of the path and the headers with HTTP/1: [`HEAD_BYTES_MAX`], plus room for the id of a watch.
///
/// A browser may send the id in a header and in the URL, which has at most 64 KiB. HTTP/2 gets no such room: one
/// connection can have thousands of heads. hyper checks the limit only between two reads, so twice the size may pass.
#[must_use]
pub fn http1_head_bytes_max(partitions: u32) -> usize {
    let id = 32 * partitions as usize;
    HEAD_BYTES_MAX as usize + id + id.min(64 * 1024)
}
