# Alerts for Prometheus. A `critical` alert needs attention now; a `warning` can wait for working
# hours. `runbook` points to the section of the guide with the first steps. The packages install the
# guide as /usr/share/doc/varve/config/guides/monitoring.md.
groups:
  - name: varve
    rules:
      - alert: VarveDown
        expr: up{job="varve"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} cannot be scraped'
          description: Run systemctl status varved on that machine.
          runbook: monitoring.md#varvedown
      - alert: VarveCrashLoop
        # systemd restarts varved within seconds, so VarveDown misses this.
        expr: changes(process_start_time_seconds{job="varve"}[30m]) > 3
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} has restarted {{ $value }} times in 30 minutes'
          description: Run journalctl -u varved on that machine to see why it keeps exiting.
          runbook: monitoring.md#varvecrashloop
      - alert: VarveNotReady
        expr: varve_state{state="ok"} == 0 unless on (instance) varve_state{state="damaged"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has not been ready for 5 minutes'
          description: Run varve health to see why.
          runbook: monitoring.md#varvenotready
      - alert: VarveReadOnly
        expr: varve_state{state="read_only"} == 1
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} is read-only because a disk write failed'
          description: Check the disk (dmesg), then restart varved.
          runbook: monitoring.md#varvereadonly
      - alert: VarveNoSpace
        expr: varve_state{state="no_space"} == 1
        labels: {severity: critical}
        annotations:
          summary: 'The disk on {{ $labels.instance }} is full, and puts are failing'
          description: Delete keys or free some disk space. Puts then resume without a restart.
          runbook: monitoring.md#varvenospace
      - alert: VarveWritesStalled
        expr: varve_state{state="stalled"} == 1
        labels: {severity: critical}
        annotations:
          summary: 'Writes are stalled on {{ $labels.instance }}'
          description: Run varve health to see what writes are waiting for, and check the disk.
          runbook: monitoring.md#varvewritesstalled
      - alert: VarveDamagedTables
        expr: varve_tables_damaged > 0
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} has {{ $value }} damaged tables, so some keys are unreadable'
          description: The server log names the files. Check the disk (dmesg).
          runbook: monitoring.md#varvedamagedtables
      - alert: VarveDiskFillsUp
        expr: varve_disk_free_bytes / varve_disk_size_bytes < 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has {{ $value | humanizePercentage }} of its disk left'
          description: Free some space before puts fail. varve du shows which keys use it.
          runbook: monitoring.md#varvediskfillsup
      - alert: VarveServerErrors
        expr: |
          sum without (method, route, code) (rate(varve_http_requests_total{code=~"5..", route!="/health"}[5m]))
            / sum without (method, route, code) (rate(varve_http_requests_total{route!="/health"}[5m])) > 0.01
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value | humanizePercentage }} of requests to {{ $labels.instance }} are failing'
          description: Run varve health, and check the status codes in varve_http_requests_total.
          runbook: monitoring.md#varveservererrors
      # A series begins with its first request, which increase() cannot see. So a new series counts
      # too, unless the server is older and Prometheus has only just begun to scrape it.
      - alert: VarveDamagedData
        expr: |
          increase(varve_http_requests_total{code="500"}[10m]) > 0
            or (
              varve_http_requests_total{code="500"}
                unless varve_http_requests_total offset 10m
                unless on (job, instance) (
                  time() - process_start_time_seconds > 600
                    unless process_start_time_seconds offset 10m
                )
            )
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} returned a 500: its data or its disk may be damaged'
          description: The server log names the file. Check the disk (dmesg).
          runbook: monitoring.md#varvedamageddata
      - alert: VarveWritesSlowed
        expr: rate(varve_stall_seconds_total[5m]) + rate(varve_slowdown_seconds_total[5m]) > 0.2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} is delaying writes because compaction cannot keep up'
          description: Write less, or check the disk. varve top shows the compaction debt.
          runbook: monitoring.md#varvewritesslowed
      - alert: VarveCompactionBehind
        expr: varve_debt_ratio > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} is about to stall writes until compaction catches up'
          description: Write less, and check that the disk has free space.
          runbook: monitoring.md#varvecompactionbehind
      # A quiet server syncs so rarely that a single slow sync is over 1 %. So count them too.
      - alert: VarveSlowSyncs
        expr: |
          histogram_quantile(0.99, rate(varve_wal_sync_duration_seconds_bucket[5m])) > 0.1
          and increase(varve_wal_sync_duration_seconds_count[5m])
            - ignoring (le) increase(varve_wal_sync_duration_seconds_bucket{le="0.1"}[5m]) >= 10
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} takes {{ $value | humanizeDuration }} to sync its WAL'
          description: Durable writes are waiting for the disk. Check it (iostat -x 1).
          runbook: monitoring.md#varveslowsyncs
      - alert: VarveConnectionsNearLimit
        expr: varve_http_connections / varve_http_connections_limit > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} is using {{ $value | humanizePercentage }} of its connections'
          description: Look for a client that leaks connections, or raise max_connections.
          runbook: monitoring.md#varveconnectionsnearlimit
      - alert: VarveFollowersNearLimit
        expr: varve_waiting_requests / varve_waiting_requests_limit > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} will soon reject new change feed subscribers'
          description: Raise max_connections. Subscribers may use three quarters of it.
          runbook: monitoring.md#varvefollowersnearlimit
      - alert: VarveFollowersLost
        expr: increase(varve_changes_followers_lost_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: 'Subscribers of {{ $labels.instance }} fell too far behind the change feed'
          description: They have to reread all keys. Raise changes_keep_bytes.
          runbook: monitoring.md#varvefollowerslost
      - alert: VarveFilesNearLimit
        expr: process_open_fds{job="varve"} / process_max_fds{job="varve"} > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} is using {{ $value | humanizePercentage }} of its file descriptors'
          description: Raise LimitNOFILE, or lower max_connections or max_open_tables.
          runbook: monitoring.md#varvefilesnearlimit
      - alert: VarveTokensRefused
        expr: sum without (reason) (rate(varve_http_auth_failures_total[5m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} is denying access to {{ $value | humanize }} requests per second'
          description: The audit lines in the server log show the clients' addresses.
          runbook: monitoring.md#varvetokensrefused
      - alert: VarveTokenAtLimit
        expr: rate(varve_token_requests_refused_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Token {{ $labels.token }} has reached its limit on {{ $labels.resource }}
          description: Its requests to {{ $labels.instance }} get a 503. Send fewer, or raise the limit.
          runbook: monitoring.md#varvetokenatlimit
      - alert: VarveCertificateExpires
        expr: varve_tls_certificate_expiry_timestamp_seconds - time() < 14 * 24 * 3600
        labels: {severity: warning}
        annotations:
          summary: A certificate on {{ $labels.instance }} expires in {{ $value | humanizeDuration }}
          description: Renew it. The "certificate" label says which one.
          runbook: monitoring.md#varvecertificateexpires
      - alert: VarveFileUnusable
        expr: varve_config_file_unusable == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The {{ $labels.file }} on {{ $labels.instance }} cannot be used
          description: The server log says why. varved keeps the old certificate, or only the tokens whose lines are unchanged.
          runbook: monitoring.md#varvefileunusable
      # A token that never had more than a week left is meant to expire, and raises no alert.
      - alert: VarveTokenExpires
        expr: |
          0 < (varve_token_expiry_timestamp_seconds - time()) < 7 * 24 * 3600
            and on (job, token)
              max_over_time((varve_token_expiry_timestamp_seconds - time())[8d:1h]) > 7 * 24 * 3600
        labels: {severity: warning}
        annotations:
          summary: Token {{ $labels.token }} expires in {{ $value | humanizeDuration }}
          description: Create a new token, switch its application to it, and revoke the old one.
          runbook: monitoring.md#varvetokenexpires
      # Revisions only grow, also through a restore or a repair, which skip more than 2^40 of them. A
      # store that has started empty may overtake a small one. But its history id gives it away, which
      # was first seen later than another. A node that has joined others has taken theirs on purpose.
      - alert: VarveDataLost
        expr: |
          varve_revision < max_over_time(varve_revision[3d])
            or (
              varve_revision < 2 ^ 40
                and ignoring (history) (
                  varve_history_info and (
                    min_over_time(timestamp(varve_history_info)[3d:1m])
                      > ignoring (history) group_left
                        min without (history) (min_over_time(timestamp(varve_history_info)[3d:1m]))
                  )
                )
                unless varve_cluster_nodes > 1
            )
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} has lost data: its store started out empty or was rolled back'
          description: Stop its clients. If its disk is not mounted, mount it. Otherwise, restore a backup.
          runbook: monitoring.md#varvedatalost
      # The nodes of a cluster share a history, and one current copy protects them all. So both of
      # the next alerts leave out each node whose history has one.
      - alert: VarveBackupOld
        expr: |
          time() - varve_last_backup_timestamp_seconds > 2 * 24 * 3600
            unless ignoring (history) (
              varve_history_info and on (history) (
                varve_history_info
                  and ignoring (history) (time() - varve_offsite_backup_timestamp_seconds <= 5 * 60)
              )
            )
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has neither a recent backup nor an up-to-date continuous backup'
          description: Run varve backup create to see why, or set up a continuous backup.
          runbook: monitoring.md#varvebackupold
      - alert: VarveOffsiteBackupOld
        expr: |
          varve_history_info and ignoring (history) varve_offsite_backup_timestamp_seconds
            unless on (history) (
              varve_history_info
                and ignoring (history) (time() - varve_offsite_backup_timestamp_seconds <= 5 * 60)
            )
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The latest writes to {{ $labels.instance }} are not in a continuous backup
          description: See journalctl -u varve-backup on the machine that sends the backup.
          runbook: monitoring.md#varveoffsitebackupold
      # The range bridges a restart, and the reports of a second command that works.
      - alert: VarveOffsiteBackupFailing
        expr: max_over_time(varve_offsite_backup_failing[5m]) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The continuous backup of {{ $labels.instance }} keeps failing to send base backups or to prune
          description: See journalctl -u varve-backup on the machine that sends the backup.
          runbook: monitoring.md#varveoffsitebackupfailing
      - alert: VarveWalTruncated
        expr: varve_recovery_truncated_frames > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} removed unfinished writes from its WAL when it started'
          description: They were never acknowledged as durable. Find out why the machine went down.
          runbook: monitoring.md#varvewaltruncated
  - name: varve-cluster
    rules:
      - alert: VarveNoQuorum
        expr: varve_state{state="cut_off"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} is cut off from its cluster and is serving only stale reads'
          description: Run varve health on that node to see the cause.
          runbook: monitoring.md#varvenoquorum
      # A node that starts sees ready peers while it fetches. One that sees none cannot start.
      - alert: VarveClusterDown
        expr: varve_cluster_nodes_ready == 0 unless on (instance) varve_state{state="failed"} == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} sees no ready node in its cluster, not even itself'
          description: Start the machines that are down. varve health says what this node is waiting for.
          runbook: monitoring.md#varveclusterdown
      - alert: VarveNodeFailed
        expr: varve_state{state="failed"} == 1
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} has closed its store, and only its etcd is still running'
          description: Run varve health on that node to see why.
          runbook: monitoring.md#varvenodefailed
      - alert: VarveClusterSplit
        expr: varve_cluster_foreign_hosts > 0
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} has found a second cluster with the same name'
          description: Some machines missed a restore, and both sides may accept writes.
          runbook: monitoring.md#varveclustersplit
      - alert: VarveNodesDiffer
        expr: varve_cluster_nodes_differing > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} and its peers have different token files or settings'
          description: varve cluster status lists the nodes and settings.
          runbook: monitoring.md#varvenodesdiffer
      - alert: VarveEtcdAlarm
        expr: varve_cluster_etcd_alarms > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} reports an etcd alarm: the cluster is not accepting writes'
          description: varve cluster status shows which alarm it is.
          runbook: monitoring.md#varveetcdalarm
      - alert: VarveNoSpareMachine
        expr: varve_cluster_can_lose == 0 and varve_cluster_ready == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The cluster that {{ $labels.instance }} belongs to will stop if one more machine fails
          description: varve cluster status shows which node or etcd member is missing.
          runbook: monitoring.md#varvenosparemachine
      - alert: VarveNodeMissing
        expr: varve_cluster_nodes - varve_cluster_nodes_ready > 0 and varve_cluster_ready == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} sees {{ $value }} nodes that are not ready'
          description: The next failure may stop the cluster. varve cluster status lists the nodes.
          runbook: monitoring.md#varvenodemissing
      - alert: VarveNodeBehind
        expr: varve_cluster_lag_entries > 1000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} is {{ $value }} entries behind etcd''s log'
          description: Its disk or its network link cannot keep up with the writes.
          runbook: monitoring.md#varvenodebehind
      - alert: VarveSlowEtcdDisk
        expr: |
          rate(varve_cluster_etcd_sync_seconds_total[5m])
            / rate(varve_cluster_etcd_syncs_total[5m]) > 0.025
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'etcd on {{ $labels.instance }} takes {{ $value | humanizeDuration }} per sync'
          description: Its slow disk can delay writes on all nodes. Check it (iostat -x 1).
          runbook: monitoring.md#varveslowetcddisk
      - alert: VarveFetchingLong
        expr: rate(varve_cluster_fetched_bytes_total[15m]) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has been fetching a peer''s store for an hour'
          description: If the fetch keeps restarting, raise etcd_keep_bytes.
          runbook: monitoring.md#varvefetchinglong
      - alert: VarveLogNotTrimmed
        expr: varve_cluster_log_bytes / varve_cluster_log_bytes_limit > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'etcd''s log is at {{ $value | humanizePercentage }} of the size at which puts are rejected'
          description: Fewer than two nodes are up to date. Start or remove those that are not.
          runbook: monitoring.md#varvelognottrimmed
      - alert: VarvePutsRefused
        expr: varve_cluster_puts_refused == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} is rejecting puts because disks or etcd are nearly full'
          description: Run varve health to see which. Deletes still work.
          runbook: monitoring.md#varveputsrefused
      - alert: VarveCannotHeal
        expr: varve_cluster_needs_healing == 1
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} needs a fresh copy of the store and cannot fetch one'
          description: It needs two other nodes that are up to date, and free space on its disk.
          runbook: monitoring.md#varvecannotheal
      - alert: VarveGroupDown
        expr: varve_cluster_groups_down > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} cannot find a healthy node in {{ $value }} groups'
          description: Their keys are unavailable. varve cluster status lists the groups.
          runbook: monitoring.md#varvegroupdown
      - alert: VarveSlotsDisputed
        expr: varve_cluster_slots_disputed > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} reports {{ $value }} slots that are disputed or unowned'
          description: This usually follows a restore. varve cluster status lists the slots.
          runbook: monitoring.md#varveslotsdisputed
      - alert: VarveMoveUnfinished
        expr: varve_cluster_slots_moving > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has been moving slots for an hour'
          description: varve cluster status shows the progress, or why the move is stuck.
          runbook: monitoring.md#varvemoveunfinished
