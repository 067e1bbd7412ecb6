# Alert rules for Prometheus, for kapu @VERSION@. Give each cluster its own `job`, whose name begins with kapu.
groups:
  - name: kapu
    rules:
      - alert: KapuClusterDown
        expr: max by (job) (up{job=~"kapu.*"} or max_over_time(kapu_ready[1d])) unless on (job) kapu_ready
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No node of {{ $labels.job }} replies to Prometheus."
          description: "Run `kapu status`. If the nodes run, check the certificate or the token of Prometheus."

      - alert: KapuNoLeader
        expr: min by (job) (kapu_leaderless_partitions) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.job }} have no leader. Their locks cannot be taken or renewed."
          description: "`kapu status` names the nodes to start. Use `kapu recover` only if their disks are lost."

      - alert: KapuSeveralClusters
        expr: count by (job) (count by (job, cluster_id) (kapu_node_info{cluster_id!~"0+"})) > 1
        labels: {severity: critical}
        annotations:
          summary: "The nodes of {{ $labels.job }} belong to {{ $value }} clusters, which may grant the same locks."
          description: "Stop all but one cluster. `kapu status` shows the id for each endpoint."

      - alert: KapuClusterIdChanged
        expr: count by (job) (count by (job, cluster_id) (max_over_time(kapu_node_info{cluster_id!~"0+"}[1d]))) > 1
        labels: {severity: critical}
        annotations:
          summary: "The nodes of {{ $labels.job }} have had {{ $value }} different cluster ids within a day."
          description: "One change is normal after a recovery or a restore. Otherwise locks may have two holders: stop the nodes that have lost their data. `kapu status` shows the id."

      - alert: KapuSecondClusterFound
        expr: kapu_node_warning{topic="second_cluster"} == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has found a second cluster with its name, which may grant the same locks."
          description: "`kapu status` names its address. Stop one of the two clusters."

      - alert: KapuDataDirectoryLost
        expr: kapu_node_warning{topic="data_directory"} == 1
        labels: {severity: critical}
        annotations:
          summary: "The data directory of {{ $labels.instance }} was deleted, moved or replaced. The node loses its data when it stops."
          description: "Do not stop it. Run `kapu backup`, and then do what its log says."

      - alert: KapuDiskHangs
        expr: avg_over_time(kapu_disk_hangs[2m]) > 0.25
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} does not complete writes or reads."
          description: "Look at the log of the kernel, and see 'A disk hangs' in OPERATIONS.md."

      - alert: KapuPaused
        expr: max by (job) (kapu_pause_remaining_seconds) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} grants no locks for another {{ $value | humanizeDuration }}."
          description: "It was recovered or restored, and waits until the leases of lost locks have ended."

      - alert: KapuNodeDown
        expr: max by (job, peer) (kapu_peer_up) == 0 unless on (job, peer) kapu_peer_draining == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.peer }} of {{ $labels.job }} is down or cut off, or its disk hangs."
          description: "Read its log. If it is down, start it with its data directory. After exit code 78, do what its last message says."

      - alert: KapuLinkDown
        expr: kapu_peer_up == 0 and on (job, peer) kapu_peer_up == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no contact with node {{ $labels.peer }}, but other nodes have."
          description: "If another node stops, all locks may stop. Check the firewalls and the routes between the peer ports of these two nodes."

      - alert: KapuNodeNotScraped
        expr: up == 0 and on (job) kapu_ready
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot read {{ $labels.instance }}, so alerts about that node are missing."
          description: "Start the node, or correct the target. Remove the targets of removed nodes."

      - alert: KapuTooFewReplicas
        expr: min by (job) (kapu_degraded_partitions) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.job }} have fewer live replicas than they should."
          description: "Start the missing nodes, repair hung disks, or add nodes with `kapu serve --join`. For a single node on purpose, set --replication 1."

      - alert: KapuNodeLags
        expr: sum by (job, peer) (kapu_peer_lag_entries and kapu_peer_up == 1) > 10000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.peer }} of {{ $labels.job }} lacks {{ $value }} entries."
          description: "Check its disk and its network. A new node may need minutes for a large state."

      - alert: KapuNodeDoesNotCatchUp
        expr: kapu_lagging_partitions > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not caught up in {{ $value }} partitions. Do not stop another node."
          description: "`kapu status` shows the progress. Check its disk and its link. Unlike KapuNodeLags, this also fires if the cluster has few writes."

      - alert: KapuLeadersChangeOften
        expr: sum by (job) (increase(kapu_leader_changes_total[5m])) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The leaders of {{ $labels.job }} have been changing for half an hour."
          description: "Unless you upgrade or add nodes, look for restarts, slow disks and lost packets. A higher --election-timeout may help."

      - alert: KapuRequestsFail
        expr: sum by (job) (rate(kapu_requests_total{outcome=~"no_leader|overloaded|unknown"}[5m])) > 0.01 * sum by (job) (rate(kapu_requests_total[5m]))
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "More than 1 % of the requests to {{ $labels.job }} fail."
          description: "Look at the queues and the disk times in the dashboard. Lower the load, or add nodes."

      - alert: KapuLimitReached
        expr: sum by (job, instance) (increase(kapu_requests_total{outcome="full"}[5m])) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses requests because a limit is reached."
          description: "The error of the client names the setting. `kapu list` and `kapu list --waiting` show what takes the room."

      - alert: KapuSlowDisk
        expr: histogram_quantile(0.99, rate(kapu_log_write_duration_seconds_bucket[5m])) > 0.1 or (histogram_quantile(0.99, rate(kapu_log_write_duration_seconds_bucket[5m])) > 0.01 and kapu_disk_is_slow == 1)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Writes of {{ $labels.instance }} take up to {{ $value | humanizeDuration }}."
          description: "Each grant waits for such a write, unless other nodes lead and are faster. Look for other programs on this disk, or use a faster one."

      - alert: KapuDiskAlmostFull
        expr: kapu_disk_free_bytes < 2 ^ 30
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of disk space left."
          description: "A node with a full disk ends. Free space, but delete nothing in the data directory."

      - alert: KapuLockMemoryAlmostFull
        expr: kapu_state_bytes / kapu_state_max_bytes > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Locks take {{ $value | humanizePercentage }} of their memory on {{ $labels.instance }}."
          description: "At the limit, no new locks are granted. Look for leaked locks with `kapu list`, or raise --state-bytes-max."

      - alert: KapuManyConnections
        expr: process_open_fds > 0.8 * clamp_max(process_max_fds, 65536) and on (job, instance) kapu_ready
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} open connections and files, which is near its limit."
          description: "Look for a program that creates a new client for each lock. Raise LimitNOFILE if it is below 65536."

      - alert: KapuManyStreams
        expr: kapu_open_streams > 0.5 * kapu_max_streams
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Clients keep {{ $value }} gRPC streams open on {{ $labels.instance }}, more than half of its limit."
          description: "Near the limit, new streams are refused. Search the node's log for `open gRPC streams`: the line names the host with the most. If it needs them, raise --streams-max."

      - alert: KapuStreamsRefused
        expr: increase(kapu_refused_streams_total[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has refused gRPC streams, because too many were open."
          description: "etcd clients may fail to renew their leases, and lose their locks. Search the node's log for `open gRPC streams`: the line names the host with the most. If it needs them, raise --streams-max."

      - alert: KapuUnreadReplies
        expr: increase(kapu_unread_disconnects_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has disconnected clients that did not read their replies in time."
          description: "Search the node's log for `unread replies`. Check whether the named client hangs, or sends requests faster than it reads."

      - alert: KapuUnfinishedRequests
        expr: increase(kapu_unfinished_disconnects_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has disconnected clients whose unfinished requests took too much memory."
          description: "Search the node's log for `unfinished requests`. Check whether the named client hangs, or starts calls without sending their whole body."

      - alert: KapuCertificateEndsSoon
        expr: kapu_certificate_expiry_timestamp_seconds - time() < 3 * 86400 and on (job, instance) kapu_node_warning{topic="certificate_ends"} == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The certificate of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}."
          description: "Then the node loses all connections. Replace its files, see `kapu certs --help`. It needs no restart."

      - alert: KapuSecurityFiles
        expr: kapu_node_warning{topic!~"second_cluster|data_directory"} == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a problem with its certificate, its access file or its audit log: {{ $labels.topic }}."
          description: "`kapu status` and the log of the node give the reason."

      - alert: KapuClocksDiffer
        expr: max by (job, peer) (kapu_peer_clock_ahead) == 1
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "The clock of node {{ $labels.peer }} of {{ $labels.job }} is ahead of another one."
          description: "Leases are not affected, but the times in logs are. Check the time service on all nodes. Restart a node after its clock was set back."

      - alert: KapuUpgradeUnfinished
        expr: max by (job) (kapu_supported_feature_level) > min by (job) (kapu_feature_level)
        for: 1d
        labels: {severity: info}
        annotations:
          summary: "Some nodes of {{ $labels.job }} still have an older version."
          description: "`kapu status` names them. Upgrade or remove them."
