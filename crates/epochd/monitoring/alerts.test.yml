# Unit tests of the alert rules: promtool test rules alerts.test.yml
rule_files: [alerts.yml]
evaluation_interval: 30s

tests:
  - name: an election fires nothing, and a lasting outage fires once
    interval: 30s
    input_series:
      - { series: 'up{job="epochd",instance="a"}', values: 1x14 }
      - { series: 'epochd_ready{job="epochd",node="1"}', values: 1 0 1 1 0x10 }
      - { series: 'epochd_ready{job="epochd",node="2"}', values: 1 0 1 1 0x10 }
      - { series: 'epochd_term{job="epochd",node="1"}', values: 1 2x12 }
    promql_expr_test:
      - { eval_time: 30s, expr: &firing 'count by (alertname, node) (ALERTS{alertstate="firing"})', exp_samples: [] }
      - { eval_time: 1m, expr: *firing, exp_samples: [] }
      - eval_time: 6m
        expr: *firing
        exp_samples: [{ labels: '{alertname="EpochdNotGranting"}', value: 1 }]

  - name: one node is down, and another is cut off
    interval: 1m
    input_series:
      - { series: 'up{job="epochd",instance="a"}', values: 1x5 }
      - { series: 'up{job="epochd",instance="c"}', values: 0x5 }
      - { series: 'up{job="other",instance="d"}', values: 0x5 }
      - { series: 'epochd_is_leader{job="epochd",node="1"}', values: 1x5 }
      - { series: 'epochd_voters{job="epochd",node="1"}', values: 5x5 }
      - { series: 'epochd_voters_reachable{job="epochd",node="1"}', values: 3x5 }
      - { series: 'epochd_ready{job="epochd",node="1"}', values: 1x5 }
      - { series: 'epochd_ready{job="epochd",node="2"}', values: 0x5 }
    promql_expr_test:
      - { eval_time: 1m, expr: *firing, exp_samples: [] }
      - eval_time: 3m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="EpochdNodeDown"}', value: 1 }
          - { labels: '{alertname="EpochdVoterUnreachable",node="1"}', value: 1 }
          - { labels: '{alertname="EpochdNodeNotReady",node="2"}', value: 1 }

  - name: the targets of one cluster vanish, and then those of the last
    interval: 1m
    input_series:
      - { series: 'up{job="epochd-a",instance="a"}', values: 1x5 stale }
      - { series: 'up{job="epochd-b",instance="b"}', values: 1x20 stale }
    promql_expr_test:
      - { eval_time: 5m, expr: *firing, exp_samples: [] }
      - eval_time: 10m
        expr: *firing
        exp_samples: [{ labels: '{alertname="EpochdTargetsVanished"}', value: 1 }]
      - eval_time: 30m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="EpochdTargetsVanished"}', value: 2 }
          - { labels: '{alertname="EpochdNoTargets"}', value: 1 }

  - name: records approach a limit
    interval: 1m
    input_series:
      - { series: 'up{job="epochd",instance="a"}', values: 1x20 }
      - { series: 'epochd_records_full_ratio{job="epochd",node="1"}', values: 0.79x9 0.8x10 }
    promql_expr_test:
      - { eval_time: 9m, expr: *firing, exp_samples: [] }
      - eval_time: 16m
        expr: *firing
        exp_samples: [{ labels: '{alertname="EpochdRecordsNearLimit"}', value: 1 }]

  - name: backups stop on node 2, go on on node 1, and are not scheduled on node 3
    interval: 5m
    input_series:
      - { series: 'up{job="epochd",instance="a"}', values: 1x8 }
      - { series: 'epochd_backup_interval_seconds{job="epochd",node="1"}', values: 600x8 }
      - { series: 'epochd_backup_age_seconds{job="epochd",node="1"}', values: 0 300 600 300 600 900 1200 300 600 }
      - { series: 'epochd_backup_interval_seconds{job="epochd",node="2"}', values: 600x8 }
      - { series: 'epochd_backup_age_seconds{job="epochd",node="2"}', values: 0+300x8 }
      - { series: 'epochd_backup_interval_seconds{job="epochd",node="3"}', values: 0x8 }
      - { series: 'epochd_backup_age_seconds{job="epochd",node="3"}', values: 0x8 }
    promql_expr_test:
      - { eval_time: 20m, expr: *firing, exp_samples: [] }
      - eval_time: 40m
        expr: *firing
        exp_samples: [{ labels: '{alertname="EpochdBackupTooOld",node="2"}', value: 1 }]

  - name: a replacement and a cluster of one node fire nothing, and a half-done replacement does
    interval: 1m
    input_series:
      - { series: 'up{job="epochd",instance="a"}', values: 1x40 }
      - { series: 'epochd_waiting{job="epochd",instance="a"}', values: 1x3 stale _x15 1x20 }
      - { series: 'epochd_waiting{job="waiting-epochd",instance="a"}', values: 1x3 stale _x15 1x20 }
      - { series: 'epochd_is_leader{job="epochd",node="1"}', values: 1x40 }
      - { series: 'epochd_voters{job="epochd",node="1"}', values: 3x20 2x20 }
      - { series: 'epochd_tolerated_failures{job="epochd",node="1"}', values: 0x8 1x11 0x20 }
      - { series: 'epochd_is_leader{job="epochd-single",node="9"}', values: 1x40 }
      - { series: 'epochd_voters{job="epochd-single",node="9"}', values: 1x40 }
      - { series: 'epochd_tolerated_failures{job="epochd-single",node="9"}', values: 0x40 }
    promql_expr_test:
      - { eval_time: 3m, expr: *firing, exp_samples: [] }
      - { eval_time: 8m, expr: *firing, exp_samples: [] }
      - { eval_time: 20m, expr: *firing, exp_samples: [] }
      - eval_time: 35m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="EpochdNoFailureTolerated",node="1"}', value: 1 }
          - { labels: '{alertname="EpochdNodeWaiting"}', value: 1 }

  - name: a waiting node with a self-signed certificate answers only the scrape that verifies none
    interval: 1m
    input_series:
      - { series: 'up{job="epochd",instance="a"}', values: 1x10 }
      - { series: 'up{job="epochd",instance="b"}', values: 0x10 }
      - { series: 'up{job="waiting-epochd",instance="b"}', values: 1x10 }
      - { series: 'epochd_waiting{job="waiting-epochd",instance="b"}', values: 1x10 }
    promql_expr_test:
      - eval_time: 6m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="EpochdNodeDown"}', value: 1 }
          - { labels: '{alertname="EpochdNodeWaiting"}', value: 1 }

  - name: disks, tokens and bundles fire before they run out
    interval: 5m
    input_series:
      - { series: 'up{job="epochd",instance="a"}', values: 1x48 }
      - { series: 'epochd_disk_free_bytes{job="epochd",node="1",disk="data"}', values: 2000x12 1999x36 }
      - { series: 'epochd_disk_wanted_bytes{job="epochd",node="1",disk="data"}', values: 2000x48 }
      - { series: 'epochd_disk_free_bytes{job="epochd",node="2",disk="backup"}', values: 9000x12 9000-100x36 }
      - { series: 'epochd_disk_wanted_bytes{job="epochd",node="2",disk="backup"}', values: 2000x48 }
      - { series: 'epochd_disk_free_bytes{job="epochd",node="3",disk="data"}', values: 9000-1x48 }
      - { series: 'epochd_disk_wanted_bytes{job="epochd",node="3",disk="data"}', values: 2000x48 }
      - { series: 'epochd_tokens_expiring{job="epochd",node="1"}', values: 0x12 2x36 }
      - { series: 'epochd_bundle_chain_full_ratio{job="epochd",node="1"}', values: 0.74x12 0.75x36 }
      - { series: 'epochd_bundle_needs_root{job="epochd-single",node="9"}', values: 0x12 1x36 }
    promql_expr_test:
      - { eval_time: 1h, expr: *firing, exp_samples: [] }
      - eval_time: 4h
        expr: *firing
        exp_samples:
          - { labels: '{alertname="EpochdDiskNearlyFull",node="1"}', value: 1 }
          - { labels: '{alertname="EpochdDiskFillingUp",node="2"}', value: 1 }
          - { labels: '{alertname="EpochdTokenExpiring"}', value: 1 }
          - { labels: '{alertname="EpochdBundleNeedsRoot"}', value: 2 }

  - name: every other rule is silent for 20 minutes, and fires when its fault lasts
    interval: 1m
    input_series:
      - { series: 'up{job="epochd",instance="a"}', values: 1x20 0x30 }
      - { series: 'epochd_healthy{job="epochd",node="1"}', values: 1x20 0x30 }
      - { series: 'epochd_term{job="epochd",node="1"}', values: 1x20 2+1x30 }
      - { series: 'epochd_followers_stalled{job="epochd",node="1"}', values: 0x20 1x30 }
      - { series: 'epochd_disk_lost{job="epochd",node="1"}', values: 0x20 1x30 }
      - { series: 'epochd_rollback_proven{job="epochd",node="1"}', values: 0x20 1x30 }
      - { series: 'epochd_clock_off{job="epochd",node="1"}', values: 0x20 1x30 }
      - { series: 'epochd_clock_guards{job="epochd",node="1"}', values: 1x20 0x30 }
      - { series: 'epochd_time_poisoned{job="epochd",node="1"}', values: 0x20 1x30 }
      - { series: 'epochd_key_signs{job="epochd",node="1"}', values: 0x10 1x9 0x30 }
      - { series: 'epochd_bundle_lifetime_seconds{job="epochd",node="1"}', values: 90000x50 }
      - { series: 'epochd_bundle_left_seconds{job="epochd",node="1"}', values: 60000x20 40000x30 }
      - { series: 'epochd_log_flush_seconds_bucket{job="epochd",node="1",le="0.2"}', values: 0+100x20 2000x30 }
      - { series: 'epochd_log_flush_seconds_bucket{job="epochd",node="1",le="0.6"}', values: 0+100x50 }
      - { series: 'epochd_log_flush_seconds_bucket{job="epochd",node="1",le="+Inf"}', values: 0+100x50 }
      - { series: 'epochd_rpc_seconds_bucket{job="epochd",node="1",rpc="EpochService.Acquire",le="1"}', values: 0+100x20 2000x30 }
      - { series: 'epochd_rpc_seconds_bucket{job="epochd",node="1",rpc="EpochService.Acquire",le="2.5"}', values: 0+100x50 }
      - { series: 'epochd_rpc_seconds_bucket{job="epochd",node="1",rpc="EpochService.Acquire",le="+Inf"}', values: 0+100x50 }
      - { series: 'epochd_tls_certificate_lifetime_seconds{job="epochd",node="1",listener="peer"}', values: 315360000x50 }
      - { series: 'epochd_tls_certificate_left_seconds{job="epochd",node="1",listener="peer"}', values: 2600000x20 2500000x30 }
      - { series: 'epochd_tls_certificate_lifetime_seconds{job="epochd",node="1",listener="client"}', values: 86400x50 }
      - { series: 'epochd_tls_certificate_left_seconds{job="epochd",node="1",listener="client"}', values: 28800x20 0x30 }
      - { series: 'epochd_log_lines_dropped_total{job="epochd",node="1"}', values: 0x20 1+1x30 }
      - { series: 'epochd_refusals_total{job="epochd",node="1",reason="SCOPE_HELD"}', values: 0+9x50 }
      - { series: 'epochd_refusals_total{job="epochd",node="1",reason="OVERLOADED"}', values: 0x20 1+1x30 }
      - { series: 'epochd_connections_closed_total{job="epochd",node="1",cause="silent"}', values: 0+9x50 }
      - { series: 'epochd_connections_closed_total{job="epochd",node="1",cause="displaced"}', values: 0x20 1+1x30 }
    promql_expr_test:
      - { eval_time: 20m, expr: *firing, exp_samples: [] }
      - eval_time: 45m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="EpochdAllNodesDown"}', value: 1 }
          - { labels: '{alertname="EpochdNodeDown"}', value: 1 }
          - { labels: '{alertname="EpochdDegraded"}', value: 1 }
          - { labels: '{alertname="EpochdFrequentElections"}', value: 1 }
          - { labels: '{alertname="EpochdFollowerStalled",node="1"}', value: 1 }
          - { labels: '{alertname="EpochdDiskLost",node="1"}', value: 1 }
          - { labels: '{alertname="EpochdRolledBack",node="1"}', value: 1 }
          - { labels: '{alertname="EpochdClockOff",node="1"}', value: 1 }
          - { labels: '{alertname="EpochdClockGuardInactive"}', value: 1 }
          - { labels: '{alertname="EpochdTimePoisoned"}', value: 1 }
          - { labels: '{alertname="EpochdKeyDoesNotSign",node="1"}', value: 1 }
          - { labels: '{alertname="EpochdBundleNotRenewed"}', value: 1 }
          - { labels: '{alertname="EpochdSlowCalls"}', value: 1 }
          - { labels: '{alertname="EpochdTlsCertificateExpiring",node="1"}', value: 1 }
          - { labels: '{alertname="EpochdTlsCertificateExpired",node="1"}', value: 1 }
          - { labels: '{alertname="EpochdLogLinesDropped",node="1"}', value: 1 }
          - { labels: '{alertname="EpochdSlowDisk",node="1"}', value: 1 }
          - { labels: '{alertname="EpochdOverloaded",node="1"}', value: 1 }
          - { labels: '{alertname="EpochdConnectionsRefused",node="1"}', value: 1 }

  - name: a gateway's passing faults fire nothing, lasting ones do, and a shared ledger's doubt fires once
    interval: 1m
    input_series:
      - { series: 'up{job="epochd",instance="a"}', values: 1x40 }
      - { series: 'up{job="epoch-gateway",instance="g"}', values: 1x40 }
      - { series: 'up{job="epoch-gateway",instance="i"}', values: 1x4 0 1x14 0x20 }
      - { series: 'epoch_gateway_ready{job="epoch-gateway",instance="g"}', values: 1x4 0 1x14 0x20 }
      - { series: 'epoch_gateway_calls_in_doubt{job="epoch-gateway",instance="g"}', values: 0x2 1x2 0x14 1x20 }
      - { series: 'epoch_gateway_calls_in_doubt{job="epoch-gateway",instance="h"}', values: 0x2 1x2 0x14 1x20 }
      - { series: 'epoch_gateway_writes_total{job="epoch-gateway",instance="g",result="not_done"}', values: 0+1x40 }
      - { series: 'epoch_gateway_writes_total{job="epoch-gateway",instance="g",result="done"}', values: 0+1x20 20x20 }
      - { series: 'epoch_gateway_refusals_total{job="epoch-gateway",instance="g",reason="EPOCH_SUPERSEDED"}', values: 0+9x40 }
      - { series: 'epoch_gateway_refusals_total{job="epoch-gateway",instance="g",reason="NOT_FORWARDED"}', values: 0x2 1x17 2+1x20 }
    promql_expr_test:
      - { eval_time: 5m30s, expr: *firing, exp_samples: [] }
      - { eval_time: 20m, expr: *firing, exp_samples: [] }
      - eval_time: 40m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="EpochGatewayDown"}', value: 1 }
          - { labels: '{alertname="EpochGatewayNotReady"}', value: 1 }
          - { labels: '{alertname="EpochGatewayNotForwarding"}', value: 1 }
          - { labels: '{alertname="EpochGatewayUpstreamFailing"}', value: 1 }
          - { labels: '{alertname="EpochGatewayCallInDoubt"}', value: 1 }

  - name: the last gateway of one job is down, and that of another vanishes
    interval: 1m
    input_series:
      - { series: 'up{job="epochd",instance="a"}', values: 1x10 }
      - { series: 'up{job="epoch-gateway-mail",instance="g"}', values: 1x5 0x5 }
      - { series: 'up{job="epoch-gateway-pay",instance="h"}', values: 1x5 stale }
    promql_expr_test:
      - { eval_time: 5m, expr: *firing, exp_samples: [] }
      - eval_time: 10m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="EpochGatewayDown"}', value: 1 }
          - { labels: '{alertname="EpochGatewayAllDown"}', value: 2 }
