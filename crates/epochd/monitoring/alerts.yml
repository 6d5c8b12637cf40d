# Prometheus alert rules. Scrape each cluster as one job whose name starts with "epochd", and the gateways
# of each ledger as one job whose name starts with "epoch-gateway".
# `runbook` names a section of docs/operate/runbook.md. To test a change: promtool test rules alerts.test.yml
groups:
  - name: epochd
    rules:
      - alert: EpochdNotGranting
        expr: max by (job) (epochd_ready) == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "No node of {{ $labels.job }} can grant."
          description: "Run epochctl status: it names the cause."
          runbook: runbook.md#look-first

      - alert: EpochdAllNodesDown
        expr: max by (job) (up{job=~"epochd.*"}) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "No node of {{ $labels.job }} can be scraped."
          description: "Start the nodes. If they run, check the scraper's token and the network."
          runbook: runbook.md#a-node-does-not-start

      # The series `up` disappears when service discovery finds no target, as when all pods are deleted.
      - alert: EpochdTargetsVanished
        expr: max by (job) (max_over_time(up{job=~"epochd.*"}[1d])) unless max by (job) (up{job=~"epochd.*"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Prometheus no longer finds any node of {{ $labels.job }}."
          description: "Check that the nodes exist, and the job's service discovery."
          runbook: runbook.md#a-node-does-not-start

      - alert: EpochdNoTargets
        expr: absent(up{job=~"epochd.*"})
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "No job whose name starts with epochd has a target."
          description: "Check the job's name, its service discovery, and that the nodes exist."
          runbook: runbook.md#a-node-does-not-start

      - alert: EpochdNodeDown
        expr: up{job=~"epochd.*"} == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped."
          description: "Start the node. If its host is gone, or it runs with an empty data folder, replace it with epochctl cluster form --replace."
          runbook: runbook.md#one-node-is-lost

      - alert: EpochdVoterUnreachable
        expr: epochd_voters_reachable < epochd_voters and epochd_is_leader == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The leader, node {{ $labels.node }}, reaches only {{ $value }} voters."
          description: "Run epochctl status: it names the others. Stop no further node."
          runbook: runbook.md#one-node-is-lost

      # The alert waits longer than a rolling restart or a replacement takes. It leaves out clusters of one
      # node, which never tolerate a failure.
      - alert: EpochdNoFailureTolerated
        expr: epochd_tolerated_failures == 0 and epochd_voters > 1 and epochd_is_leader == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "One more node failure can stop the grants of {{ $labels.job }}."
          description: "Stop no node. Run epochctl status: it says what to do."
          runbook: runbook.md#no-failure-is-tolerated

      # With the default TLS, only the scrape of /metrics/waiting reaches such a node: see metrics.md.
      - alert: EpochdNodeWaiting
        expr: max by (instance) (epochd_waiting) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has an empty data folder, and belongs to no cluster."
          description: "If it is new, run epochctl cluster form. If it was a member, mount its disk, or add --replace."
          runbook: runbook.md#one-node-is-lost

      - alert: EpochdNodeNotReady
        expr: epochd_ready == 0 and on (job) max by (job) (epochd_ready) == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.node }} is behind, is a learner, cannot sign yet, or fails acquires."
          description: "Get its /readyz: the answer names the cause."
          runbook: runbook.md#look-first

      - alert: EpochdFrequentElections
        expr: max by (job) (changes(epochd_term[15m])) > 5
        labels:
          severity: warning
        annotations:
          summary: "The term of {{ $labels.job }} changed {{ $value }} times in 15 minutes."
          description: "Check the nodes' disks, CPU and round trips."
          runbook: runbook.md#look-first

      - alert: EpochdFollowerStalled
        expr: epochd_followers_stalled > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "A follower of node {{ $labels.node }} is behind or out of reach, and makes no progress."
          description: "Stop no other node. The leader's log says why."
          runbook: runbook.md#a-node-is-behind

      - alert: EpochdSlowDisk
        expr: histogram_quantile(0.99, sum by (job, node, le) (rate(epochd_log_flush_seconds_bucket[5m]))) > 0.2
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "One in 100 log flushes of node {{ $labels.node }} takes over 0.2 s."
          description: "Give the node a faster or less busy disk. At 0.6 s a leader steps down."
          runbook: runbook.md#a-disk-or-a-link-is-slow

      - alert: EpochdSlowCalls
        expr: histogram_quantile(0.99, sum by (job, rpc, le) (rate(epochd_rpc_seconds_bucket{rpc=~"EpochService.Acquire|EpochService.Release|SessionService.Open|SessionService.KeepAlive"}[5m]))) > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "One in 100 calls of {{ $labels.rpc }} in {{ $labels.job }} takes over 1 s."
          description: "Check the nodes' disks, CPU and round trips."
          runbook: runbook.md#look-first

      - alert: EpochdDiskNearlyFull
        expr: epochd_disk_free_bytes < epochd_disk_wanted_bytes
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The {{ $labels.disk }} disk of node {{ $labels.node }} has only {{ $value | humanize1024 }}B free."
          description: "Free some space, or enlarge the disk. A node exits when its data disk is full."
          runbook: runbook.md#a-disk-fills-up

      - alert: EpochdDiskFillingUp
        expr: predict_linear(epochd_disk_free_bytes[6h], 86400) < 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "At this rate, the {{ $labels.disk }} disk of node {{ $labels.node }} is full within a day."
          description: "Find what grows, or enlarge the disk."
          runbook: runbook.md#a-disk-fills-up

      - alert: EpochdDiskLost
        expr: epochd_disk_lost == 1
        labels:
          severity: critical
        annotations:
          summary: "The disk of node {{ $labels.node }} was wiped or rolled back."
          description: "Start it on an empty folder, and run epochctl cluster form --replace."
          runbook: runbook.md#one-node-is-lost

      - alert: EpochdRolledBack
        expr: epochd_rollback_proven == 1
        labels:
          severity: critical
        annotations:
          summary: "Node {{ $labels.node }} has proof that a majority of the disks was rolled back."
          description: "Check recent sessions, records and permission changes, and find the cause."
          runbook: runbook.md#a-disk-is-bad

      - alert: EpochdClockOff
        expr: epochd_clock_off == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The clock of node {{ $labels.node }} is over 500 ms off."
          description: "Set it right with NTP."
          runbook: runbook.md#a-clock-is-wrong

      - alert: EpochdClockGuardInactive
        expr: max by (job) (epochd_clock_guards) == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A disk rollback in {{ $labels.job }} could repeat an epoch."
          description: "Run epochctl status: it says why. Roll back no disk meanwhile."
          runbook: runbook.md#a-clock-is-wrong

      - alert: EpochdTimePoisoned
        expr: max by (job) (epochd_time_poisoned) == 1
        labels:
          severity: critical
        annotations:
          summary: "The time of {{ $labels.job }} is over an hour ahead, so nothing is granted."
          description: "Fix the clocks. Then wait, or allow grants with the root key."
          runbook: runbook.md#a-clock-is-wrong

      - alert: EpochdBundleNotRenewed
        expr: max by (job) (epochd_bundle_left_seconds) < max by (job) (epochd_bundle_lifetime_seconds) / 2
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The trust bundle of {{ $labels.job }} expires in {{ $value | humanizeDuration }}."
          description: "Run epochctl status. Once the bundle has expired, resources refuse every certificate."
          runbook: runbook.md#look-first

      - alert: EpochdBundleNeedsRoot
        expr: max by (job) (epochd_bundle_chain_full_ratio) >= 0.75 or max by (job) (epochd_bundle_needs_root) == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The trust bundles of {{ $labels.job }} need the signature of the root key."
          description: "Sign the next bundle with epochctl key sign, or renewals will stop."
          runbook: runbook.md#the-root-key-must-sign

      - alert: EpochdTokenExpiring
        expr: max by (job) (epochd_tokens_expiring) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} bearer tokens of {{ $labels.job }} expire soon."
          description: "Run epochctl status: it names the first. Add its successor, or remove it."
          runbook: runbook.md#a-token-expires

      - alert: EpochdTlsCertificateExpiring
        expr: epochd_tls_certificate_left_seconds < clamp_max(epochd_tls_certificate_lifetime_seconds / 5, 30 * 86400) > 0
        labels:
          severity: warning
        annotations:
          summary: "The {{ $labels.listener }} certificate of node {{ $labels.node }} expires in {{ $value | humanizeDuration }}."
          description: "Run epochctl cluster form. If the certificate is from your own CA, replace its files."

      - alert: EpochdTlsCertificateExpired
        expr: epochd_tls_certificate_left_seconds == 0
        labels:
          severity: critical
        annotations:
          summary: "The {{ $labels.listener }} certificate of node {{ $labels.node }} has expired."
          description: "Connections fail. Run epochctl cluster form. If the certificate is from your own CA, replace its files."

      - alert: EpochdLogLinesDropped
        expr: rate(epochd_log_lines_dropped_total[5m]) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.node }} drops log lines."
          description: "Check the program that reads its standard error, or the disk that it goes to."

      - alert: EpochdRecordsNearLimit
        expr: max by (job) (epochd_records_full_ratio) >= 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The records of {{ $labels.job }}, or of one of its principals, take {{ $value | humanizePercentage }} of their limit."
          description: "Run epochctl status: it names the principal. Delete old records, and give new ones a ttl."
          runbook: runbook.md#records-fill-up

      - alert: EpochdBackupTooOld
        expr: epochd_backup_age_seconds > 2 * epochd_backup_interval_seconds
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The backup folder of node {{ $labels.node }} has no backup from the last two intervals."
          description: "Read the node's log. Check the folder's space, permissions and mount."
          runbook: runbook.md#a-backup-is-too-old

      - alert: EpochdKeyDoesNotSign
        expr: epochd_key_signs == 0
        for: 20m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.node }} has no key that signs."
          description: "Run epochctl key list, and read the node's log."
          runbook: runbook.md#a-node-does-not-start

      - alert: EpochdOverloaded
        expr: rate(epochd_refusals_total{reason="OVERLOADED"}[5m]) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.node }} refuses calls because it is overloaded."
          description: "Find the busiest principal, and limit it with epochctl permission limits."

      - alert: EpochdConnectionsRefused
        expr: rate(epochd_connections_closed_total{cause=~"displaced|turned_away"}[5m]) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The {{ $labels.listener }} listener of node {{ $labels.node }} has no room for connections."
          description: "Find who opens them, or raise the node's limit on open files."

      - alert: EpochdDegraded
        expr: min by (job) (epochd_healthy) == 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "A node of {{ $labels.job }} has had a finding for 15 minutes."
          description: "Run epochctl status: it says what to do."
          runbook: runbook.md#look-first

  - name: epoch-gateway
    rules:
      - alert: EpochGatewayDown
        expr: up{job=~"epoch-gateway.*"} == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The gateway {{ $labels.instance }} cannot be scraped."
          description: "Start it. If it exits, its last log line names the cause."
          runbook: runbook.md#a-gateway-forwards-nothing

      - alert: EpochGatewayAllDown
        expr: max by (job) (max_over_time(up{job=~"epoch-gateway.*"}[1d])) unless max by (job) (up{job=~"epoch-gateway.*"}) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "No gateway of {{ $labels.job }} can be found or scraped."
          description: "Start the gateways. If they run, check the job's service discovery and the network."
          runbook: runbook.md#a-gateway-forwards-nothing

      - alert: EpochGatewayNotReady
        expr: epoch_gateway_ready == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The gateway {{ $labels.instance }} refuses every write."
          description: "Get its /.epoch/readyz: the answer names the cause."
          runbook: runbook.md#a-gateway-forwards-nothing

      - alert: EpochGatewayNotForwarding
        expr: rate(epoch_gateway_refusals_total{reason="NOT_FORWARDED"}[5m]) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The gateway {{ $labels.instance }} keeps failing to forward writes."
          description: "Read its log. Check its ledger and its access to the cluster."
          runbook: runbook.md#a-gateway-forwards-nothing

      - alert: EpochGatewayUpstreamFailing
        expr: rate(epoch_gateway_writes_total{result="not_done"}[5m]) > 0 unless on (job, instance) rate(epoch_gateway_writes_total{result="done"}[5m]) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The upstream of the gateway {{ $labels.instance }} is unreachable, or turns every write away."
          description: "Read the gateway's log. Check the upstream, and the credential for it."
          runbook: runbook.md#a-gateway-forwards-nothing

      - alert: EpochGatewayCallInDoubt
        expr: max by (job) (epoch_gateway_calls_in_doubt) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} calls of {{ $labels.job }} are in doubt, and block their scopes."
          description: "Run epoch-gateway doubts. Look each call up at the upstream, and resolve it."
          runbook: runbook.md#a-call-is-in-doubt
