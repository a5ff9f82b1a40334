# Expected alerts, for `promtool test rules`. A series has a value for each minute: '5x30' repeats
# 5, '0+60x30' grows by 60 each time, and '_x10' is absent. An entry of alert_rule_test without
# exp_alerts says that this alert does not fire. The thresholds are in the rules themselves.
rule_files:
  - ../../config/monitoring/varve.rules.yml
evaluation_interval: 1m
tests:
  - name: a healthy server raises no alert
    interval: 1m
    input_series:
      - {series: 'up{job="varve", instance="a"}', values: '1x30'}
      - {series: 'varve_state{instance="a", state="ok"}', values: '1x30'}
      - {series: 'varve_state{instance="a", state="read_only"}', values: '0x30'}
      - {series: 'varve_state{instance="a", state="no_space"}', values: '0x30'}
      - {series: 'varve_state{instance="a", state="stalled"}', values: '0x30'}
      - {series: 'varve_state{instance="a", state="damaged"}', values: '0x30'}
      - {series: 'varve_tables_damaged{instance="a"}', values: '0x30'}
      - {series: 'varve_disk_free_bytes{instance="a"}', values: '500x30'}
      - {series: 'varve_disk_size_bytes{instance="a"}', values: '1000x30'}
      - series: 'varve_http_requests_total{instance="a", method="GET", route="/kv/:key", code="200"}'
        values: '0+1000x30'
      - {series: 'varve_stall_seconds_total{instance="a"}', values: '0x30'}
      - {series: 'varve_slowdown_seconds_total{instance="a"}', values: '0+1x30'}
      - {series: 'varve_debt_ratio{instance="a"}', values: '0.5x30'}
      - {series: 'varve_wal_sync_duration_seconds_bucket{instance="a", le="0.002"}', values: '0+60x30'}
      - {series: 'varve_wal_sync_duration_seconds_bucket{instance="a", le="+Inf"}', values: '0+60x30'}
      - {series: 'varve_http_connections{instance="a"}', values: '100x30'}
      - {series: 'varve_http_connections_limit{instance="a"}', values: '4096x30'}
      - {series: 'process_open_fds{job="varve", instance="a"}', values: '100x30'}
      - {series: 'process_max_fds{job="varve", instance="a"}', values: '1024x30'}
      - {series: 'varve_http_auth_failures_total{instance="a", reason="invalid_token"}', values: '0+1x30'}
      # Three restarts, as when an operator tries out a setting.
      - {series: 'process_start_time_seconds{job="varve", instance="a"}', values: '0x20 1 2 3x7'}
      # A short burst of refusals.
      - series: 'varve_token_requests_refused_total{instance="a", token="app", resource="streams"}'
        values: '1x25 9x4'
      - {series: 'varve_tls_certificate_expiry_timestamp_seconds{instance="a"}', values: '8000000x30'}
      # A renewal has just replaced the certificate, but not yet its key.
      - {series: 'varve_config_file_unusable{instance="a", file="certificate"}', values: '0x29 1'}
      - {series: 'varve_recovery_truncated_frames{instance="a"}', values: '0x30'}
      - {series: 'varve_last_backup_timestamp_seconds{instance="a"}', values: '-86400x30'}
      - {series: 'varve_offsite_backup_timestamp_seconds{instance="a"}', values: '0+60x30'}
      - {series: 'varve_history_info{instance="a", history="1f"}', values: '1x30'}
      - {series: 'varve_revision{instance="a"}', values: '0+60x30'}
      # Bases have failed for a few minutes.
      - {series: 'varve_offsite_backup_failing{instance="a"}', values: '0x20 1x5 0x5'}
      # Another node of the same cluster, which gets no reports, and has one old backup by hand.
      - {series: 'varve_last_backup_timestamp_seconds{instance="b"}', values: '-300000x30'}
      - {series: 'varve_offsite_backup_timestamp_seconds{instance="b"}', values: '0x30'}
      - {series: 'varve_history_info{instance="b", history="1f"}', values: '1x30'}
    alert_rule_test:
      - {eval_time: 30m, alertname: VarveDown}
      - {eval_time: 30m, alertname: VarveCrashLoop}
      - {eval_time: 30m, alertname: VarveNotReady}
      - {eval_time: 30m, alertname: VarveReadOnly}
      - {eval_time: 30m, alertname: VarveNoSpace}
      - {eval_time: 30m, alertname: VarveWritesStalled}
      - {eval_time: 30m, alertname: VarveDamagedTables}
      - {eval_time: 30m, alertname: VarveDiskFillsUp}
      - {eval_time: 30m, alertname: VarveServerErrors}
      - {eval_time: 30m, alertname: VarveDamagedData}
      - {eval_time: 30m, alertname: VarveWritesSlowed}
      - {eval_time: 30m, alertname: VarveCompactionBehind}
      - {eval_time: 30m, alertname: VarveSlowSyncs}
      - {eval_time: 30m, alertname: VarveConnectionsNearLimit}
      - {eval_time: 30m, alertname: VarveFilesNearLimit}
      - {eval_time: 30m, alertname: VarveFollowersNearLimit}
      - {eval_time: 30m, alertname: VarveFollowersLost}
      - {eval_time: 30m, alertname: VarveTokensRefused}
      - {eval_time: 30m, alertname: VarveTokenAtLimit}
      - {eval_time: 30m, alertname: VarveCertificateExpires}
      - {eval_time: 30m, alertname: VarveFileUnusable}
      - {eval_time: 30m, alertname: VarveWalTruncated}
      - {eval_time: 30m, alertname: VarveBackupOld}
      - {eval_time: 30m, alertname: VarveOffsiteBackupOld}
      - {eval_time: 30m, alertname: VarveOffsiteBackupFailing}
      - {eval_time: 30m, alertname: VarveDataLost}

  - name: a server with every kind of trouble raises each alert
    interval: 1m
    input_series:
      - {series: 'up{job="varve", instance="a"}', values: '0x30'}
      - {series: 'process_start_time_seconds{job="varve", instance="a"}', values: '0x20 1 2 3 4x6'}
      - {series: 'varve_state{instance="a", state="ok"}', values: '0x30'}
      - {series: 'varve_state{instance="a", state="read_only"}', values: '1x30'}
      - {series: 'varve_state{instance="a", state="no_space"}', values: '1x30'}
      - {series: 'varve_state{instance="a", state="stalled"}', values: '1x30'}
      - {series: 'varve_state{instance="a", state="damaged"}', values: '0x30'}
      - {series: 'varve_tables_damaged{instance="a"}', values: '1x30'}
      - {series: 'varve_waiting_requests{instance="a"}', values: '95x30'}
      - {series: 'varve_waiting_requests_limit{instance="a"}', values: '100x30'}
      - {series: 'varve_changes_followers_lost_total{instance="a"}', values: '0+1x30'}
      - {series: 'varve_disk_free_bytes{instance="a"}', values: '50x30'}
      - {series: 'varve_disk_size_bytes{instance="a"}', values: '1000x30'}
      - series: 'varve_http_requests_total{instance="a", method="GET", route="/kv/:key", code="200"}'
        values: '0+900x30'
      - series: 'varve_http_requests_total{instance="a", method="GET", route="/kv/:key", code="500"}'
        values: '0+100x30'
      - {series: 'varve_stall_seconds_total{instance="a"}', values: '0+15x30'}
      - {series: 'varve_slowdown_seconds_total{instance="a"}', values: '0+15x30'}
      - {series: 'varve_debt_ratio{instance="a"}', values: '1x30'}
      - {series: 'varve_wal_sync_duration_seconds_count{instance="a"}', values: '0+60x30'}
      - {series: 'varve_wal_sync_duration_seconds_bucket{instance="a", le="0.1"}', values: '0x30'}
      - {series: 'varve_wal_sync_duration_seconds_bucket{instance="a", le="0.2"}', values: '0x30'}
      - {series: 'varve_wal_sync_duration_seconds_bucket{instance="a", le="0.5"}', values: '0+60x30'}
      - {series: 'varve_wal_sync_duration_seconds_bucket{instance="a", le="+Inf"}', values: '0+60x30'}
      - {series: 'varve_http_connections{instance="a"}', values: '1000x30'}
      - {series: 'varve_http_connections_limit{instance="a"}', values: '1000x30'}
      - {series: 'process_open_fds{job="varve", instance="a"}', values: '1000x30'}
      - {series: 'process_max_fds{job="varve", instance="a"}', values: '1000x30'}
      - {series: 'varve_http_auth_failures_total{instance="a", reason="invalid_token"}', values: '0+120x30'}
      - series: 'varve_token_requests_refused_total{instance="a", token="app", resource="streams"}'
        values: '1+1x30'
      - {series: 'varve_tls_certificate_expiry_timestamp_seconds{instance="a"}', values: '88200x30'}
      - {series: 'varve_config_file_unusable{instance="a", file="token_file"}', values: '1x30'}
      - {series: 'varve_recovery_truncated_frames{instance="a"}', values: '2x30'}
      - {series: 'varve_last_backup_timestamp_seconds{instance="a"}', values: '-200000x30'}
      - {series: 'varve_offsite_backup_timestamp_seconds{instance="a"}', values: '0+60x5 300x24'}
      - {series: 'varve_history_info{instance="a", history="1f"}', values: '1x30'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="VarveBackupOld"}', value: 1}
          - {labels: '{alertname="VarveCertificateExpires"}', value: 1}
          - {labels: '{alertname="VarveConnectionsNearLimit"}', value: 1}
          - {labels: '{alertname="VarveDamagedData"}', value: 1}
          - {labels: '{alertname="VarveDamagedTables"}', value: 1}
          - {labels: '{alertname="VarveDiskFillsUp"}', value: 1}
          - {labels: '{alertname="VarveDown"}', value: 1}
          - {labels: '{alertname="VarveCrashLoop"}', value: 1}
          - {labels: '{alertname="VarveFileUnusable"}', value: 1}
          - {labels: '{alertname="VarveFilesNearLimit"}', value: 1}
          - {labels: '{alertname="VarveFollowersLost"}', value: 1}
          - {labels: '{alertname="VarveFollowersNearLimit"}', value: 1}
          - {labels: '{alertname="VarveCompactionBehind"}', value: 1}
          - {labels: '{alertname="VarveNoSpace"}', value: 1}
          - {labels: '{alertname="VarveNotReady"}', value: 1}
          - {labels: '{alertname="VarveOffsiteBackupOld"}', value: 1}
          - {labels: '{alertname="VarveReadOnly"}', value: 1}
          - {labels: '{alertname="VarveServerErrors"}', value: 1}
          - {labels: '{alertname="VarveSlowSyncs"}', value: 1}
          - {labels: '{alertname="VarveWalTruncated"}', value: 1}
          - {labels: '{alertname="VarveTokenAtLimit"}', value: 1}
          - {labels: '{alertname="VarveTokensRefused"}', value: 1}
          - {labels: '{alertname="VarveWritesSlowed"}', value: 1}
          - {labels: '{alertname="VarveWritesStalled"}', value: 1}

  - name: lost data raises an alert, and a restore, a restart or a join does not
    interval: 1m
    input_series:
      - {series: 'varve_revision{instance="empty", team="t"}', values: '5000x9 stale _x600 0x30'}
      # It starts empty too, but has passed the old revision at the first scrape.
      - {series: 'varve_revision{instance="busy", team="t"}', values: '10x609 500x30'}
      - {series: 'varve_history_info{instance="busy", team="t", history="1"}', values: '1x609 stale'}
      - {series: 'varve_history_info{instance="busy", team="t", history="2"}', values: '_x610 1x30'}
      - {series: 'varve_revision{instance="rolled back", team="t"}', values: '5000x609 4000+1x30'}
      # It has lost its data, and then been restored, which skips at least 2^41 revisions.
      - {series: 'varve_revision{instance="restored"}', values: '5000x9 0x599 2200000000000x30'}
      - {series: 'varve_history_info{instance="restored", history="1"}', values: '1x609 stale'}
      - {series: 'varve_history_info{instance="restored", history="2"}', values: '_x610 1x30'}
      # It has started without its disk, and has got that back.
      - {series: 'varve_revision{instance="mounted"}', values: '5000x9 0x599 5000x30'}
      - {series: 'varve_history_info{instance="mounted", history="1"}', values: '1x9 stale _x599 1x30'}
      - {series: 'varve_history_info{instance="mounted", history="2"}', values: '_x10 1x599 stale'}
      # A node that restarts is behind for a moment.
      - {series: 'varve_revision{instance="restarted"}', values: '5000x627 4990x2 5000x10'}
      - {series: 'varve_revision{instance="joined"}', values: '0x609 5000x30'}
      - {series: 'varve_cluster_nodes{instance="joined"}', values: '_x610 3x30'}
      - {series: 'varve_history_info{instance="joined", history="1"}', values: '1x609 stale'}
      - {series: 'varve_history_info{instance="joined", history="2"}', values: '_x610 1x30'}
    promql_expr_test:
      - expr: count by (alertname, instance, team) (ALERTS{alertstate="firing"})
        eval_time: 630m
        exp_samples:
          - {labels: '{alertname="VarveDataLost", instance="empty", team="t"}', value: 1}
          - {labels: '{alertname="VarveDataLost", instance="busy", team="t"}', value: 1}
          - {labels: '{alertname="VarveDataLost", instance="rolled back", team="t"}', value: 1}

  - name: alerts keep the labels of their instance, by which they are routed
    interval: 1m
    input_series:
      - {series: 'varve_history_info{instance="a", team="t", history="1f"}', values: '1x30'}
      - {series: 'varve_offsite_backup_timestamp_seconds{instance="a", team="t"}', values: '0x30'}
      - {series: 'varve_last_backup_timestamp_seconds{instance="a", team="t"}', values: '-200000x30'}
      # A restart of the backup command clears this for a moment.
      - {series: 'varve_offsite_backup_failing{instance="a", team="t"}', values: '1x20 0 1x9'}
      - {series: 'varve_http_requests_total{instance="a", team="t", code="503"}', values: '0+100x30'}
      - series: 'varve_http_auth_failures_total{instance="a", team="t", reason="invalid_token"}'
        values: '0+120x30'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing", instance="a", team="t"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="VarveBackupOld"}', value: 1}
          - {labels: '{alertname="VarveOffsiteBackupOld"}', value: 1}
          - {labels: '{alertname="VarveOffsiteBackupFailing"}', value: 1}
          - {labels: '{alertname="VarveServerErrors"}', value: 1}
          - {labels: '{alertname="VarveTokensRefused"}', value: 1}

  - name: one slow sync a minute raises no alert, even if there are few others
    interval: 1m
    input_series:
      - {series: 'varve_wal_sync_duration_seconds_count', values: '0+12x30'}
      - {series: 'varve_wal_sync_duration_seconds_bucket{le="0.1"}', values: '0+11x30'}
      - {series: 'varve_wal_sync_duration_seconds_bucket{le="0.2"}', values: '0+12x30'}
      - {series: 'varve_wal_sync_duration_seconds_bucket{le="+Inf"}', values: '0+12x30'}
    alert_rule_test:
      - {eval_time: 30m, alertname: VarveSlowSyncs}

  - name: the first 500s count, but not old ones that a new Prometheus finds
    interval: 1m
    input_series:
      - {series: 'process_start_time_seconds{instance="scraped"}', values: '0x40'}
      - {series: 'varve_http_requests_total{instance="scraped", code="500"}', values: '_x20 3x20'}
      - {series: 'process_start_time_seconds{instance="young"}', values: '_x20 1170x20'}
      - {series: 'varve_http_requests_total{instance="young", code="500"}', values: '_x20 1x20'}
      - {series: 'process_start_time_seconds{instance="old"}', values: '_x20 0x20'}
      - {series: 'varve_http_requests_total{instance="old", code="500"}', values: '_x20 3x20'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="VarveDamagedData"})
        eval_time: 22m
        exp_samples:
          - {labels: '{instance="scraped"}', value: 1}
          - {labels: '{instance="young"}', value: 1}
    alert_rule_test:
      - {eval_time: 35m, alertname: VarveDamagedData}

  - name: a server with a damaged table is ready
    interval: 1m
    input_series:
      - {series: 'up{job="varve", instance="a"}', values: '1x30'}
      - {series: 'varve_state{instance="a", state="ok"}', values: '0x30'}
      - {series: 'varve_state{instance="a", state="damaged"}', values: '1x30'}
    alert_rule_test:
      - {eval_time: 30m, alertname: VarveNotReady}

  - name: a healthy node raises no alert, even after a download and brief trouble
    interval: 1m
    input_series:
      - {series: 'varve_state{instance="a", state="cut_off"}', values: '0x90'}
      - {series: 'varve_cluster_ready{instance="a"}', values: '1x90'}
      - {series: 'varve_cluster_nodes{instance="a"}', values: '3x90'}
      - {series: 'varve_cluster_nodes_ready{instance="a"}', values: '3x90'}
      - {series: 'varve_state{instance="a", state="failed"}', values: '0x90'}
      - {series: 'varve_cluster_can_lose{instance="a"}', values: '1x66 0x24'}
      - {series: 'varve_cluster_foreign_hosts{instance="a"}', values: '0x90'}
      - {series: 'varve_cluster_nodes_differing{instance="a"}', values: '0x60 1x30'}
      - {series: 'varve_cluster_etcd_alarms{instance="a"}', values: '0x69 1 0x20'}
      - {series: 'varve_cluster_lag_entries{instance="a"}', values: '20x90'}
      - {series: 'varve_cluster_etcd_syncs_total{instance="a"}', values: '0+100x90'}
      - {series: 'varve_cluster_etcd_sync_seconds_total{instance="a"}', values: '0+1x90'} # 10 ms
      - {series: 'varve_cluster_fetched_bytes_total{instance="a"}', values: '0+1000x20 20000x70'}
      - {series: 'varve_cluster_log_bytes{instance="a"}', values: '300x90'}
      - {series: 'varve_cluster_log_bytes_limit{instance="a"}', values: '1024x90'}
      - {series: 'varve_cluster_puts_refused{instance="a"}', values: '0x90'}
      - {series: 'varve_cluster_needs_healing{instance="a"}', values: '0x60 1x30'}
      - {series: 'varve_cluster_groups_down{instance="a"}', values: '0x90'}
      - {series: 'varve_cluster_slots_disputed{instance="a"}', values: '0x90'}
      - {series: 'varve_cluster_slots_moving{instance="a"}', values: '0x30 100x60'}
    alert_rule_test:
      - {eval_time: 70m, alertname: VarveNoQuorum}
      - {eval_time: 70m, alertname: VarveClusterDown}
      - {eval_time: 70m, alertname: VarveNodeFailed}
      - {eval_time: 70m, alertname: VarveClusterSplit}
      - {eval_time: 70m, alertname: VarveNodesDiffer}
      - {eval_time: 70m, alertname: VarveEtcdAlarm}
      - {eval_time: 70m, alertname: VarveNoSpareMachine}
      - {eval_time: 70m, alertname: VarveNodeMissing}
      - {eval_time: 70m, alertname: VarveNodeBehind}
      - {eval_time: 70m, alertname: VarveSlowEtcdDisk}
      - {eval_time: 70m, alertname: VarveFetchingLong}
      - {eval_time: 70m, alertname: VarveLogNotTrimmed}
      - {eval_time: 70m, alertname: VarvePutsRefused}
      - {eval_time: 70m, alertname: VarveCannotHeal}
      - {eval_time: 70m, alertname: VarveGroupDown}
      - {eval_time: 70m, alertname: VarveSlotsDisputed}
      - {eval_time: 70m, alertname: VarveMoveUnfinished}

  - name: a cluster with every kind of trouble raises each alert
    interval: 1m
    input_series:
      - {series: 'varve_cluster_ready{instance="a"}', values: '1x90'}
      - {series: 'varve_cluster_nodes{instance="a"}', values: '3x90'}
      - {series: 'varve_cluster_nodes_ready{instance="a"}', values: '1x90'}
      - {series: 'varve_cluster_log_bytes{instance="a"}', values: '1100x90'}
      - {series: 'varve_cluster_log_bytes_limit{instance="a"}', values: '1024x90'}
      - {series: 'varve_cluster_puts_refused{instance="a"}', values: '1x90'}
      - {series: 'varve_cluster_needs_healing{instance="a"}', values: '1x90'}
      - {series: 'varve_cluster_groups_down{instance="a"}', values: '1x90'}
      - {series: 'varve_cluster_slots_disputed{instance="a"}', values: '1x90'}
      - {series: 'varve_cluster_slots_moving{instance="a"}', values: '100x90'}
      - {series: 'varve_cluster_can_lose{instance="a"}', values: '0x90'}
      - {series: 'varve_cluster_foreign_hosts{instance="a"}', values: '1x90'}
      - {series: 'varve_cluster_nodes_differing{instance="a"}', values: '1x90'}
      - {series: 'varve_cluster_etcd_alarms{instance="a"}', values: '1x90'}
      - {series: 'varve_state{instance="d", state="failed"}', values: '1x90'}
      - {series: 'varve_cluster_nodes_ready{instance="d"}', values: '0x90'}
      - {series: 'varve_state{instance="b", state="cut_off"}', values: '1x90'}
      - {series: 'varve_cluster_ready{instance="b"}', values: '0x90'}
      - {series: 'varve_cluster_nodes{instance="b"}', values: '3x90'}
      - {series: 'varve_cluster_nodes_ready{instance="b"}', values: '0x90'}
      - {series: 'varve_cluster_lag_entries{instance="c"}', values: '5000x90'}
      - {series: 'varve_cluster_etcd_syncs_total{instance="c"}', values: '0+100x90'}
      - {series: 'varve_cluster_etcd_sync_seconds_total{instance="c"}', values: '0+5x90'} # 50 ms
      - {series: 'varve_cluster_fetched_bytes_total{instance="c"}', values: '0+1000x90'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples:
          - {labels: '{alertname="VarveNoQuorum"}', value: 1}
          - {labels: '{alertname="VarveClusterDown"}', value: 1}
          - {labels: '{alertname="VarveNodeFailed"}', value: 1}
          - {labels: '{alertname="VarveClusterSplit"}', value: 1}
          - {labels: '{alertname="VarveNodesDiffer"}', value: 1}
          - {labels: '{alertname="VarveEtcdAlarm"}', value: 1}
          - {labels: '{alertname="VarveNoSpareMachine"}', value: 1}
          - {labels: '{alertname="VarveNodeMissing"}', value: 1}
          - {labels: '{alertname="VarveNodeBehind"}', value: 1}
          - {labels: '{alertname="VarveSlowEtcdDisk"}', value: 1}
          - {labels: '{alertname="VarveFetchingLong"}', value: 1}
          - {labels: '{alertname="VarveLogNotTrimmed"}', value: 1}
          - {labels: '{alertname="VarvePutsRefused"}', value: 1}
          - {labels: '{alertname="VarveCannotHeal"}', value: 1}
          - {labels: '{alertname="VarveGroupDown"}', value: 1}
          - {labels: '{alertname="VarveSlotsDisputed"}', value: 1}
          - {labels: '{alertname="VarveMoveUnfinished"}', value: 1}
  - name: only a long-lived token raises an alert, and only in its last week
    interval: 1m
    input_series: # they expire after 7 days and 1 hour, and after 1 day
      - {series: 'varve_token_expiry_timestamp_seconds{token="long"}', values: '608400x90'}
      - {series: 'varve_token_expiry_timestamp_seconds{token="short"}', values: '86400x90'}
    alert_rule_test:
      - {eval_time: 30m, alertname: VarveTokenExpires}
    promql_expr_test:
      - expr: count by (alertname, token) (ALERTS{alertname="VarveTokenExpires"})
        eval_time: 90m
        exp_samples:
          - {labels: '{alertname="VarveTokenExpires", token="long"}', value: 1}
