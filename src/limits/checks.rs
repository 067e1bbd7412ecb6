//! The limits must fit each other. The compiler checks that.

use super::*;

const _: () = {
    assert!(HELD_LOCK_COST_BYTES <= WAITER_COST_BYTES);
    // After a change of leader, all waiters of a client repeat their requests at once.
    assert!(PIPELINE_WAITERS_MAX * 2 <= PENDING_REQUESTS_MAX);
    // The keep-alives of one stream fit into the lease permits of its connection. Slow keep-alives can exceed them; a
    // call then sends one request at a time.
    assert!(STREAM_REQUESTS_MAX * LEASE_REQUESTS_MAX <= CONNECTION_LEASE_REQUESTS_MAX);
    // One connection leaves room for others.
    let streams = CONNECTION_STREAMS_MAX as usize + CONNECTION_STREAM_REQUESTS_MAX + CONNECTION_LEASE_REQUESTS_MAX;
    let of_node = SLOW_KEEP_ALIVES_MAX + PROXY_TASKS_REVOCATIONS_UNTIL + CANCELLED_REVOCATION_REQUESTS_MAX;
    assert!(streams + of_node + 2 * PIPELINE_REQUESTS_MAX <= FORWARDED_REQUESTS_MAX);
    assert!(PIPELINE_WAITERS_MAX + PROXY_TASKS_MAX < PEER_PIPELINE_WAITERS_MAX);
    assert!(WATCHED_PARTITIONS_MAX < PEER_PIPELINE_WAITERS_MAX);
    // The pipeline to a leader has room for renewals.
    assert!(FORWARD_WINDOW_REQUESTS + FORWARD_URGENT_LEAVES_MAX < PIPELINE_REQUESTS_MAX);
    // A few connections that leak streams do not limit the others.
    assert!(CONNECTION_STREAMS_MAX as usize * 8 <= STREAMS_MAX_DEFAULT);
    // One large reply fits, and so do the replies to the requests in progress of a pipeline, without its waiters and
    // watches. The factor is a margin for the overhead in memory.
    assert!(PIPELINE_REQUESTS_MAX * REPLY_BYTES_MAX * 2 <= BACKLOG_BYTES_MAX);
    assert!(STATUS_BYTES_MAX * 2 <= BACKLOG_BYTES_MAX);
    assert!(ETCD_LIST_ITEMS_MAX * RESOURCE_BYTES_MAX * 2 <= BACKLOG_BYTES_MAX);
    // A query string with two escaped names leaves half of the head for tokens and cookies.
    assert!(2 * 3 * RESOURCE_BYTES_MAX <= HEAD_BYTES_MAX as usize / 2);
    // A request that never ends counts as hung for most of its time.
    assert!(UNFINISHED_AGE_MAX.as_millis() * 4 <= BODY_TIME_MAX.as_millis());
    // One connection may start all its gRPC calls before it finishes their requests.
    assert!(CONNECTION_STREAMS_MAX as usize * (CALL_COST_BYTES + REQUEST_BYTES_MAX) * 2 <= BACKLOG_BYTES_MAX);
    assert!(PARTITIONS_MAX as usize <= WATCHED_PARTITIONS_MAX);
    assert!(WATCHED_PARTITIONS_MAX / WATCH_WEIGHT_MIN as usize * 4 <= WATCHERS_MAX_DEFAULT);
    assert!(PEER_CONNECTIONS_MAX > NODES_MAX * 2 + 64);
    assert!(RESOURCE_BYTES_MAX + OWNER_BYTES_MAX + INFO_BYTES_MAX + 256 <= REQUEST_BYTES_MAX);
    assert!(REQUEST_BYTES_MAX <= COMMAND_BYTES_MAX);
    // The smallest request of a pipeline has more than 12 bytes on the wire.
    assert!(CLIENT_STREAM_WINDOW_BYTES / 12 * 256 <= CLIENT_CONNECTION_WINDOW_BYTES / 2);
    assert!(REQUEST_BYTES_MAX as u64 <= CLIENT_STREAM_WINDOW_BYTES as u64);
    assert!(COMMAND_BYTES_MAX <= ENTRY_COMMAND_BYTES_MAX);
    assert!(ENTRY_COMMAND_BYTES_MAX + ENTRY_COMMANDS_MAX * 16 <= ENTRY_BYTES_MAX);
    assert!(NODES_MAX <= CLIENT_ENDPOINTS_MAX);
    // A membership counts its members in one byte, and one command founds the cluster.
    assert!(NODES_MAX <= u8::MAX as usize && NODES_MAX * (ADDRESS_BYTES_MAX + 32) <= COMMAND_BYTES_MAX);
    assert!(NODES_MAX * (2 * ADDRESS_BYTES_MAX + ZONE_BYTES_MAX + 96) + ID_RANGES_MAX * 24 <= ROW_VALUE_BYTES_MAX);
    assert!(PLACEMENTS_PER_ROW * (NODES_MAX + PARTITION_MEMBERS_MAX + 8) * 11 <= ROW_VALUE_BYTES_MAX);
    assert!(MOVES_MAX * (REPLICATION_MAX + 2) * 11 <= COMMAND_BYTES_MAX);
    // A node heartbeat for all partitions fits into one frame.
    assert!(PARTITIONS_MAX as usize * 128 < FRAME_BYTES_MAX);
    assert!(OWNER_BYTES_MAX + INFO_BYTES_MAX + ADDRESS_BYTES_MAX + 1024 <= REPLY_BYTES_MAX);
    assert!(RESOURCE_BYTES_MAX + OWNER_BYTES_MAX + INFO_BYTES_MAX + 256 <= LIST_BYTES_MAX);
    assert!(LIST_BYTES_MAX * 2 <= REPLY_BYTES_MAX);
    assert!(KEPT_ALIVE_COST_BYTES + RESOURCE_BYTES_MAX <= KEPT_ALIVE_BYTES_MAX);
    assert!(KEPT_ALIVE_BYTES_MAX + 256 <= REQUEST_BYTES_MAX);
    assert!(KEPT_ALIVE_BYTES_MAX + 256 <= REPLY_BYTES_MAX);
    // All partitions including the system partition, all nodes with two addresses and a clock, and 4 KiB for the node
    // itself.
    assert!(
        (PARTITIONS_MAX as usize + 1) * PARTITION_STATUS_BYTES_MAX
            + STATUS_NODES_MAX * (3 * ADDRESS_BYTES_MAX + ZONE_BYTES_MAX + 128)
            + 4 * 1024
            <= STATUS_BYTES_MAX
    );
    assert!(MEMBERSHIP_BYTES_MAX <= ENTRY_BYTES_MAX);
    assert!(ADDRESS_BYTES_MAX <= ENDPOINT_BYTES_MAX);
    // A row of maximum size fits into one frame, and one message of each partition into the queue.
    assert!(
        ROW_KEY_BYTES_MAX * 2 + ROW_VALUE_BYTES_MAX + SNAPSHOT_ROWS_BYTES_MAX + MEMBERSHIP_BYTES_MAX <= FRAME_BYTES_MAX
    );
    // The request for a message of a snapshot is repeated at most once before that message counts as late.
    assert!(SNAPSHOT_ROUND_TRIP_TICKS_MAX + SNAPSHOT_LATE_TICKS < 2 * SNAPSHOT_ASK_AGAIN_TICKS);
    assert!((PARTITIONS_MAX as usize) < PEER_QUEUE_MESSAGES_MAX);
    assert!(RESOURCE_BYTES_MAX <= ROW_KEY_BYTES_MAX && OWNER_BYTES_MAX + 1024 <= ROW_VALUE_BYTES_MAX);
    // A follower can accept everything that its leader may have in flight.
    assert!(APPENDS_IN_FLIGHT_MAX <= PENDING_MESSAGES_MAX);
    assert!(ADDRESS_BYTES_MAX * 2 <= REFUSAL_BYTES_MAX);
    assert!(ENTRY_BYTES_MAX <= APPEND_BYTES_MAX);
    assert!(APPEND_BYTES_MAX <= APPEND_BYTES_IN_FLIGHT_MAX);
    assert!(APPEND_BYTES_MAX * 2 <= FRAME_BYTES_MAX);
    assert!(FRAME_BYTES_MAX <= PEER_QUEUE_BYTES_MAX);
    assert!(FRAME_MESSAGES_MAX <= PEER_QUEUE_MESSAGES_MAX);
    assert!(APPEND_BYTES_MAX <= GROUP_COMMIT_BYTES_MAX);
    assert!(EVENTS_KEPT_MAX.is_power_of_two());
    assert!(UNCOMMITTED_BYTES_MAX >= APPEND_BYTES_IN_FLIGHT_MAX);
    assert!(NODE_REQUEST_BYTES_MAX >= UNCOMMITTED_BYTES_MAX);
    assert!(NODE_REQUEST_BYTES_MAX >= PENDING_REQUESTS_MAX * REQUEST_COST_BYTES);
};
