# Alerts for Prometheus. `critical` is for now, `warning` for working hours.
groups:
  - name: varve
    rules:
      - alert: VarveDown
        expr: up{job="varve"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} cannot be scraped'
      - alert: VarveNotReady
        expr: varve_state{state="ok"} == 0 unless on (instance) varve_state{state="damaged"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has not been ready for 5 minutes; /health says why'
      - alert: VarveReadOnly
        expr: varve_state{state="read_only"} == 1
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} takes no writes after a failed write or sync'
          description: It stays so until a restart. See /health and the log, and check the disk first.
      - alert: VarveNoSpace
        expr: varve_state{state="no_space"} == 1
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} has no room for writes'
          description: Reads go on. It takes writes again by itself when there is room.
      - alert: VarveWritesStalled
        expr: varve_state{state="stalled"} == 1
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} refuses writes or keeps them waiting; /health says why'
      - alert: VarveDamagedTables
        expr: varve_tables_damaged > 0
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} has {{ $value }} damaged tables: reads of some keys fail'
          description: |
            The log names file and offset. All else is served. If the disk had failed for a while, POST
            /admin/compact takes back what can be read again; else restore a backup, or see
            what varve discard-damaged would lose. A node of a cluster fetches a peer's store instead
            (CLUSTER.md).
      - alert: VarveDiskFillsUp
        expr: varve_disk_free_bytes / varve_disk_size_bytes < 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has {{ $value | humanizePercentage }} of its disk left'
          description: Compactions need space for their output.
      - alert: VarveServerErrors
        expr: |
          sum by (instance) (rate(varve_http_requests_total{code=~"5..", route!="/health"}[5m]))
            / sum by (instance) (rate(varve_http_requests_total{route!="/health"}[5m])) > 0.01
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} fails {{ $value | humanizePercentage }} of its requests'
      - alert: VarveDamagedData
        expr: increase(varve_http_requests_total{code="500"}[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} answered 500: data may be damaged, or its disk fails'
          description: The log names file and offset. varve-tool verify reads a closed store in full.
      - alert: VarveWritesSlowed
        expr: rate(varve_stall_seconds_total[5m]) + rate(varve_slowdown_seconds_total[5m]) > 0.2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} delays writes: compaction does not keep up'
      - alert: VarveCompactionBehind
        expr: varve_debt_ratio > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} is about to stall writes until compaction has caught up'
      - alert: VarveSlowSyncs
        expr: histogram_quantile(0.99, rate(varve_wal_sync_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} needs {{ $value | humanizeDuration }} to sync its log'
      - alert: VarveConnectionsNearLimit
        expr: varve_http_connections / varve_http_connections_limit > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has {{ $value | humanizePercentage }} of its connections'
      - alert: VarveFollowersNearLimit
        expr: varve_waiting_requests / varve_waiting_requests_limit > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} will soon refuse followers; raise max_connections'
      - alert: VarveFollowersLost
        expr: increase(varve_changes_followers_lost_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Followers of {{ $labels.instance }} fell behind the log that is kept
          description: They have to copy all keys again. Raise changes_keep_bytes.
      - alert: VarveFilesNearLimit
        expr: process_open_fds{job="varve"} / process_max_fds{job="varve"} > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has {{ $value | humanizePercentage }} of its descriptors'
      - alert: VarveTokensRefused
        expr: sum by (instance) (rate(varve_http_auth_failures_total[5m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} refuses {{ $value | humanize }} requests a second'
      - alert: VarveCertificateEnds
        expr: varve_tls_certificate_expiry_timestamp_seconds - time() < 14 * 24 * 3600
        labels: {severity: warning}
        annotations:
          summary: A certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}
          description: The label certificate says which one.
      - alert: VarveBackupOld
        expr: time() - varve_last_backup_timestamp_seconds > 2 * 24 * 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has made no backup for two days'
          description: The log says why one failed. The setting backup_interval_ms makes them.
      # The nodes of a cluster share a history, and one copy protects them all.
      - alert: VarveOffsiteBackupOld
        expr: |
          time() - max by (history) (
            varve_offsite_backup_timestamp_seconds * on (instance) group_left (history) varve_history_info
          ) > 5 * 60
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The newest writes of the store {{ $labels.history }} have no copy on another machine
          description: |
            varve backup to does not run, cannot write to its bucket, or is still sending a base. See
            journalctl -u varve-backup, and BACKUP.md.
      - alert: VarveTailCut
        expr: varve_recovery_truncated_frames > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} cut whole frames off a torn log when it opened'
          description: They were never acknowledged as durable. A copy of the tail is in the store.
  - name: varve-cluster
    rules:
      - alert: VarveNoQuorum
        expr: varve_state{state="cut_off"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} cannot reach the log, and serves only stale reads'
          description: Its /health names the cause. varve cluster status shows etcd's members.
      # A node that starts sees ready peers while it fetches. One that sees none cannot start.
      - alert: VarveClusterDown
        expr: varve_cluster_nodes_ready == 0 unless on (instance) varve_state{state="failed"} == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} sees no node that is ready, not even itself'
          description: Its /health says what it waits for.
      - alert: VarveNodeFailed
        expr: varve_state{state="failed"} == 1
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} has closed its store, and only its etcd runs'
          description: Its /health says why. See "Replace a damaged store" in CLUSTER.md.
      - alert: VarveClusterSplit
        expr: varve_cluster_foreign_hosts > 0
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} finds machines in another cluster of the same name'
          description: |
            Some machines have missed a restore, and both sides may accept writes. See "Back up, and
            restore" in CLUSTER.md.
      - alert: VarveEtcdAlarm
        expr: varve_cluster_etcd_alarms > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} finds that etcd has raised an alarm, and takes no writes'
          description: varve cluster status names it.
      - alert: VarveNoSpareMachine
        expr: varve_cluster_can_lose == 0 and varve_cluster_ready == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The cluster of {{ $labels.instance }} stops if one more machine fails
          description: varve cluster status shows which node or which member of etcd is missing.
      - alert: VarveNodeMissing
        expr: varve_cluster_nodes - varve_cluster_nodes_ready > 0 and varve_cluster_ready == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} sees {{ $value }} nodes that are not ready'
          description: The next failure may stop the cluster. varve cluster status names the nodes.
      - alert: VarveNodeBehind
        expr: varve_cluster_lag_entries > 1000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} is {{ $value }} entries behind the log'
          description: Its disk or its link is too slow. Once the log is trimmed, it has to fetch.
      - alert: VarveFetchingLong
        expr: rate(varve_cluster_fetched_bytes_total[15m]) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has been fetching the store of a peer for an hour'
          description: If it starts again and again, the log is trimmed first. Raise etcd_keep_bytes.
      - alert: VarveLogNotTrimmed
        expr: varve_cluster_log_bytes / varve_cluster_log_bytes_limit > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: etcd holds {{ $value | humanizePercentage }} of the log at which puts are refused
          description: Fewer than two nodes keep up. Start or remove the others.
      - alert: VarvePutsRefused
        expr: varve_cluster_puts_refused == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} refuses puts, because disks or etcd are nearly full'
          description: Its /health says which. Deletes still work.
      - alert: VarveCannotHeal
        expr: varve_cluster_needs_healing == 1
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} needs the store of a peer, and cannot replace its own'
          description: Its log says why. It needs two other nodes that keep up, and room on its disk.
      - alert: VarveGroupDown
        expr: varve_cluster_groups_down > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} finds no healthy node in {{ $value }} groups'
          description: The keys of their slots cannot be reached. varve cluster status names them.
      - alert: VarveSlotsDisputed
        expr: varve_cluster_slots_disputed > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} finds {{ $value }} slots without exactly one owner'
          description: A group was restored. /health names the slots, and SHARDS.md says what to do.
      - alert: VarveMoveUnfinished
        expr: varve_cluster_slots_moving > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has been moving slots for an hour'
          description: Its range deletions are refused. If the command has ended, run it again.
