# Run with `promtool test rules alerts-test.yml`. In each test, server a develops the problem, and the others must not alert.
rule_files: [alerts.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="moim", instance="a"}', values: 1x4 0x25}
      - {series: 'up{job="moim", instance="b"}', values: 1x9 0x20}
      - {series: 'up{job="moim-halted", instance="c"}', values: 1x30}
      - {series: 'moim_ready{job="moim-halted", instance="c"}', values: 1x9 0x20}
      - {series: 'up{job="moim-healthy", instance="d"}', values: 1x30}
      - {series: 'moim_ready{job="moim-healthy", instance="d"}', values: 1x30}
      - {series: 'up{job="other", instance="e"}', values: 0x30}
    alert_rule_test:
      - {alertname: MoimClusterDown, eval_time: 9m, exp_alerts: []}
      - alertname: MoimClusterDown
        eval_time: 12m
        exp_alerts:
          - exp_labels: {job: moim, severity: critical}
            exp_annotations:
              summary: "No server of moim is reachable and ready."
              runbook_url: docs/runbooks/alerts.md#moimclusterdown
          - exp_labels: {job: moim-halted, severity: critical}
            exp_annotations:
              summary: "No server of moim-halted is reachable and ready."
              runbook_url: docs/runbooks/alerts.md#moimclusterdown
  - interval: 1m
    input_series:
      - {series: 'up{job="moim", instance="a"}', values: 1x4 stale}
      - {series: 'up{job="moim-other", instance="b"}', values: 1x4 stale}
      - {series: 'up{job="moim-other", instance="c"}', values: 1x30}
    alert_rule_test:
      - {alertname: MoimTargetsMissing, eval_time: 4m, exp_alerts: []}
      - alertname: MoimTargetsMissing
        eval_time: 7m
        exp_alerts:
          - exp_labels: {job: moim, severity: critical}
            exp_annotations:
              summary: "Prometheus has no targets for moim."
              runbook_url: docs/runbooks/alerts.md#moimtargetsmissing
  - interval: 1m
    input_series:
      - {series: 'up{job="moim", instance="a"}', values: 1x4 stale}
      - {series: 'up{job="other", instance="b"}', values: 1x1500}
    alert_rule_test:
      - alertname: MoimTargetsMissing
        eval_time: 7m
        exp_alerts:
          - exp_labels: {job: moim, severity: critical}
            exp_annotations:
              summary: "Prometheus has no targets for moim."
              runbook_url: docs/runbooks/alerts.md#moimtargetsmissing
      - alertname: MoimTargetsMissing
        eval_time: 25h
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "Prometheus has no targets for any Moim cluster."
              runbook_url: docs/runbooks/alerts.md#moimtargetsmissing
  - interval: 1m
    input_series:
      - {series: 'up{job="moim", instance="a"}', values: 1x4 0x25}
      - {series: 'up{job="moim", instance="b"}', values: 1x4 0 1x24}
      - {series: 'up{job="other", instance="c"}', values: 0x30}
    alert_rule_test:
      - {alertname: MoimServerUnreachable, eval_time: 6m, exp_alerts: []}
      - alertname: MoimServerUnreachable
        eval_time: 8m
        exp_alerts:
          - exp_labels: {job: moim, instance: a, severity: warning}
            exp_annotations:
              summary: "Prometheus cannot scrape a."
              runbook_url: docs/runbooks/alerts.md#moimserverunreachable
  - interval: 1m
    input_series:
      - {series: 'moim_ready{job="moim", instance="a", shard="0"}', values: 1x30}
      - {series: 'moim_ready{job="moim", instance="a", shard="1"}', values: 1x4 0x25}
      - {series: 'moim_ready{job="moim", instance="b"}', values: 1x6 0x2 1x20}
    alert_rule_test:
      - {alertname: MoimServerNotReady, eval_time: 9m, exp_alerts: []}
      - alertname: MoimServerNotReady
        eval_time: 11m
        exp_alerts:
          - exp_labels: {job: moim, instance: a, severity: warning}
            exp_annotations:
              summary: "a cannot serve."
              runbook_url: docs/runbooks/alerts.md#moimservernotready
  - interval: 1m
    input_series:
      - {series: 'moim_member_down{job="moim", instance="a", peer="c3"}', values: 0x4 1x25}
      - {series: 'moim_member_down{job="moim", instance="b", peer="c3"}', values: 0x4 1x25}
      - {series: 'moim_member_down{job="moim", instance="a", peer="b2"}', values: 0x30}
    alert_rule_test:
      - {alertname: MoimMemberDown, eval_time: 5m, exp_alerts: []}
      - alertname: MoimMemberDown
        eval_time: 7m
        exp_alerts:
          - exp_labels: {job: moim, peer: c3, severity: warning}
            exp_annotations:
              summary: "The member c3 of moim is down."
              runbook_url: docs/runbooks/alerts.md#moimmemberdown
  - interval: 1m
    input_series:
      - {series: 'moim_partitions_without_copy{job="moim", instance="a"}', values: 0x4 12x25}
      - {series: 'moim_partitions_without_copy{job="moim", instance="b"}', values: 0x30}
    alert_rule_test:
      - {alertname: MoimPartitionsWithoutCopy, eval_time: 5m, exp_alerts: []}
      - alertname: MoimPartitionsWithoutCopy
        eval_time: 7m
        exp_alerts:
          - exp_labels: {job: moim, severity: critical}
            exp_annotations:
              summary: "Some keys of moim cannot be read."
              runbook_url: docs/runbooks/alerts.md#moimpartitionswithoutcopy
  - interval: 1m
    input_series:
      - {series: 'moim_partitions_lacking_copies{job="moim", instance="a"}', values: 0x4 4096x25}
      - {series: 'moim_partitions_lacking_copies{job="moim", instance="b"}', values: 0x30}
    alert_rule_test:
      - {alertname: MoimPartitionsLackCopies, eval_time: 14m, exp_alerts: []}
      - alertname: MoimPartitionsLackCopies
        eval_time: 16m
        exp_alerts:
          - exp_labels: {job: moim, severity: warning}
            exp_annotations:
              summary: "Some keys of moim have fewer copies than configured."
              runbook_url: docs/runbooks/alerts.md#moimpartitionslackcopies
  - interval: 1m
    input_series:
      - {series: 'moim_cluster_record_version{job="moim", instance="a"}', values: 3x30}
      - {series: 'moim_cluster_record_version{job="moim", instance="b"}', values: 3x4 4x25}
      - {series: 'moim_members{job="moim", instance="a"}', values: 3x30}
      - {series: 'moim_members{job="moim", instance="b"}', values: 3x30}
      - {series: 'moim_cluster_record_version{job="moim", instance="c"}', values: 0x30}
      - {series: 'moim_members{job="moim", instance="c"}', values: 0x30}
    alert_rule_test:
      - {alertname: MoimServersDisagree, eval_time: 6m, exp_alerts: []}
      - alertname: MoimServersDisagree
        eval_time: 8m
        exp_alerts:
          - exp_labels: {job: moim, severity: warning}
            exp_annotations:
              summary: "The servers of moim have different lists of members."
              runbook_url: docs/runbooks/alerts.md#moimserversdisagree
  - interval: 1m
    input_series:
      - {series: 'moim_unavailable_total{job="moim", instance="a"}', values: 0x4 10+10x25}
      - {series: 'moim_unavailable_total{job="moim", instance="b"}', values: 0x6 9x23}
      - {series: 'moim_timeouts_total{job="moim", instance="a"}', values: 0x30}
      - {series: 'moim_timeouts_total{job="moim", instance="b"}', values: 0x30}
    alert_rule_test:
      - {alertname: MoimRequestsFail, eval_time: 9m, exp_alerts: []}
      - alertname: MoimRequestsFail
        eval_time: 11m
        exp_alerts:
          - exp_labels: {job: moim, instance: a, severity: critical}
            exp_annotations:
              summary: "Requests to a fail because too few replicas answer."
              runbook_url: docs/runbooks/alerts.md#moimrequestsfail
  - interval: 1m
    input_series:
      - {series: 'moim_overloaded_total{job="moim", instance="a"}', values: 0x4 10+10x25}
      - {series: 'moim_overloaded_total{job="moim", instance="b"}', values: 0x6 9x23}
    alert_rule_test:
      - {alertname: MoimOverloaded, eval_time: 9m, exp_alerts: []}
      - alertname: MoimOverloaded
        eval_time: 11m
        exp_alerts:
          - exp_labels: {job: moim, instance: a, severity: warning}
            exp_annotations:
              summary: "a rejects requests because of overload."
              runbook_url: docs/runbooks/alerts.md#moimoverloaded
  - interval: 1m
    input_series:
      - {series: 'moim_redis_refused_total{job="moim", instance="a"}', values: 0x4 10+10x25}
      - {series: 'moim_redis_refused_total{job="moim", instance="b"}', values: 0x6 50x23}
    alert_rule_test:
      - {alertname: MoimConnectionsRejected, eval_time: 8m, exp_alerts: []}
      - alertname: MoimConnectionsRejected
        eval_time: 12m
        exp_alerts:
          - exp_labels: {job: moim, instance: a, severity: warning}
            exp_annotations:
              summary: "a rejects the connections of Redis clients."
              runbook_url: docs/runbooks/alerts.md#moimconnectionsrejected
  - interval: 1m
    input_series:
      - {series: 'moim_ring_copies_left{job="moim", instance="a"}', values: 100-10x5 50x25}
      - {series: 'moim_ring_copies_left{job="moim", instance="b"}', values: 0x30}
    alert_rule_test:
      - {alertname: MoimRingChangeMakesNoProgress, eval_time: 18m, exp_alerts: []}
      - alertname: MoimRingChangeMakesNoProgress
        eval_time: 21m
        exp_alerts:
          - exp_labels: {job: moim, severity: warning}
            exp_annotations:
              summary: "A change of the ring of moim has not advanced for 15 minutes."
              runbook_url: docs/runbooks/alerts.md#moimringchangemakesnoprogress
  - interval: 1m
    input_series:
      - {series: 'moim_transfers_stalled{job="moim", instance="a", reason="refill"}', values: 0x4 1x25}
      - {series: 'moim_transfers_stalled{job="moim", instance="b", reason="refill"}', values: 0x30}
    alert_rule_test:
      - {alertname: MoimTransferStalled, eval_time: 6m, exp_alerts: []}
      - alertname: MoimTransferStalled
        eval_time: 8m
        exp_alerts:
          - exp_labels: {job: moim, instance: a, reason: refill, severity: warning}
            exp_annotations:
              summary: "A transfer (refill) on a is stalled."
              runbook_url: docs/runbooks/alerts.md#moimtransferstalled
  - interval: 1m
    input_series:
      - {series: 'moim_hints_bytes{job="moim", instance="a", shard="0"}', values: 1000x4 250000000x25}
      - {series: 'moim_hints_bytes{job="moim", instance="a", shard="1"}', values: 1000x4 250000000x25}
      - {series: 'moim_hints_bytes{job="moim", instance="b"}', values: 400000000x30}
      - {series: 'moim_hints_refused_total{job="moim", instance="a"}', values: 0x30}
      - {series: 'moim_hints_refused_total{job="moim", instance="b"}', values: 0x30}
    alert_rule_test:
      - {alertname: MoimHintStoreAlmostFull, eval_time: 5m, exp_alerts: []}
      - alertname: MoimHintStoreAlmostFull
        eval_time: 7m
        exp_alerts:
          - exp_labels: {job: moim, instance: a, severity: warning}
            exp_annotations:
              summary: "a is running out of space for hints."
              runbook_url: docs/runbooks/alerts.md#moimhintstorealmostfull
  - interval: 1m
    input_series:
      - {series: 'moim_settled_lag_seconds{job="moim", instance="a"}', values: 400+60x30}
      - {series: 'moim_settled_lag_seconds{job="moim", instance="b"}', values: 90x30}
    alert_rule_test:
      - {alertname: MoimTombstonesNotReclaimed, eval_time: 13m, exp_alerts: []}
      - alertname: MoimTombstonesNotReclaimed
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: moim, severity: warning}
            exp_annotations:
              summary: "moim cannot reclaim the space of deleted and expired keys."
              runbook_url: docs/runbooks/alerts.md#moimtombstonesnotreclaimed
  - interval: 1m
    input_series:
      - {series: 'moim_replication_lag_seconds{job="moim", instance="a", from="seoul"}', values: 2 2 31 91 2}
      - {series: 'moim_replication_lag_seconds{job="moim", instance="b", from="seoul"}', values: 2x4}
      - {series: 'moim_replication_lag_seconds{job="moim", instance="c", from="oregon"}', values: 30x4}
    alert_rule_test:
      - {alertname: MoimReplicationLag, eval_time: 2m, exp_alerts: []}
      - alertname: MoimReplicationLag
        eval_time: 3m
        exp_alerts:
          - exp_labels: {job: moim, from: seoul, severity: warning}
            exp_annotations:
              summary: "A data centre of moim is over 30 seconds behind seoul."
              runbook_url: docs/runbooks/alerts.md#moimreplicationlag
      - {alertname: MoimReplicationLag, eval_time: 4m, exp_alerts: []}
  - interval: 1m
    input_series:
      - {series: 'moim_clock_skew_refused_total{job="moim", instance="a"}', values: 0x4 1x25}
      - {series: 'moim_clock_skew_refused_total{job="moim", instance="b"}', values: 7x30}
      - {series: 'moim_clock_correction_seconds{job="moim", instance="b"}', values: 0x19 60x10}
    alert_rule_test:
      - {alertname: MoimClockSkew, eval_time: 4m, exp_alerts: []}
      - alertname: MoimClockSkew
        eval_time: 25m
        exp_alerts:
          - exp_labels: {job: moim, instance: b, severity: warning}
            exp_annotations:
              summary: "b and another server disagree about the time."
              runbook_url: docs/runbooks/alerts.md#moimclockskew
      - alertname: MoimClockSkew
        eval_time: 6m
        exp_alerts:
          - exp_labels: {job: moim, instance: a, severity: warning}
            exp_annotations:
              summary: "a and another server disagree about the time."
              runbook_url: docs/runbooks/alerts.md#moimclockskew
  - interval: 1m
    input_series:
      - {series: 'moim_rival_words_total{job="moim", instance="a"}', values: 0x4 1x25}
      - {series: 'moim_rival_words_total{job="moim", instance="b"}', values: 7x30}
    alert_rule_test:
      - {alertname: MoimDuplicateNode, eval_time: 4m, exp_alerts: []}
      - alertname: MoimDuplicateNode
        eval_time: 6m
        exp_alerts:
          - exp_labels: {job: moim, instance: a, severity: critical}
            exp_annotations:
              summary: "Another process uses the identity of a."
              runbook_url: docs/runbooks/alerts.md#moimduplicatenode
  - interval: 1m
    input_series:
      - {series: 'moim_disk_available_bytes{job="moim", instance="a"}', values: 25x4 19x25}
      - {series: 'moim_disk_available_bytes{job="moim", instance="b"}', values: 21x30}
      - {series: 'moim_disk_size_bytes{job="moim", instance="a"}', values: 100x30}
      - {series: 'moim_disk_size_bytes{job="moim", instance="b"}', values: 100x30}
    alert_rule_test:
      - {alertname: MoimDiskFillingUp, eval_time: 19m, exp_alerts: []}
      - alertname: MoimDiskFillingUp
        eval_time: 21m
        exp_alerts:
          - exp_labels: {job: moim, instance: a, severity: warning}
            exp_annotations:
              summary: "The disk of a is more than 80 % full."
              runbook_url: docs/runbooks/alerts.md#moimdiskfillingup
  - interval: 1m
    input_series:
      - {series: 'moim_disk_available_bytes{job="moim", instance="a"}', values: 23200-60x45}
      - {series: 'moim_disk_available_bytes{job="moim", instance="b"}', values: 90000-60x45}
      - {series: 'moim_disk_available_bytes{job="moim", instance="c"}', values: 11000+60x45}
      - {series: 'moim_disk_size_bytes{job="moim", instance="a"}', values: 100000x45}
      - {series: 'moim_disk_size_bytes{job="moim", instance="b"}', values: 100000x45}
      - {series: 'moim_disk_size_bytes{job="moim", instance="c"}', values: 100000x45}
      - {series: 'moim_member_down{job="moim", instance="b", peer="d"}', values: 0x19 1x25}
    alert_rule_test:
      - {alertname: MoimDiskFillsDuringOutage, eval_time: 30m, exp_alerts: []}
      - alertname: MoimDiskFillsDuringOutage
        eval_time: 40m
        exp_alerts:
          - exp_labels: {job: moim, instance: a, severity: critical}
            exp_annotations:
              summary: "A member is down, and the disk of a will be full in 3h 0m 0s."
              runbook_url: docs/runbooks/alerts.md#moimdiskfillsduringoutage
  - interval: 1m
    input_series:
      - {series: 'moim_disk_low{job="moim", instance="a"}', values: 0x4 1x25}
      - {series: 'moim_disk_low{job="moim", instance="b"}', values: 0x30}
    alert_rule_test:
      - {alertname: MoimDiskFull, eval_time: 5m, exp_alerts: []}
      - alertname: MoimDiskFull
        eval_time: 7m
        exp_alerts:
          - exp_labels: {job: moim, instance: a, severity: critical}
            exp_annotations:
              summary: "a rejects new values because its disk is full."
              runbook_url: docs/runbooks/alerts.md#moimdiskfull
  - interval: 1m
    input_series:
      - {series: 'moim_commit_retries_total{job="moim", instance="a"}', values: 0x4 60+60x25}
      - {series: 'moim_commit_retries_total{job="moim", instance="b"}', values: 7x30}
    alert_rule_test:
      - {alertname: MoimDiskExhausted, eval_time: 4m, exp_alerts: []}
      - alertname: MoimDiskExhausted
        eval_time: 6m
        exp_alerts:
          - exp_labels: {job: moim, instance: a, severity: critical}
            exp_annotations:
              summary: "a cannot even delete keys, because its disk has no space left."
              runbook_url: docs/runbooks/alerts.md#moimdiskexhausted
  - interval: 1m
    input_series:
      - {series: 'moim_storage_faults_total{job="moim", instance="a", kind="io"}', values: 0x4 1x25}
      - {series: 'moim_storage_faults_total{job="moim", instance="b", kind="full"}', values: 0+1x30}
    alert_rule_test:
      - {alertname: MoimDiskFailing, eval_time: 4m, exp_alerts: []}
      - alertname: MoimDiskFailing
        eval_time: 6m
        exp_alerts:
          - exp_labels: {job: moim, instance: a, severity: critical}
            exp_annotations:
              summary: "The disk of a returns errors or damaged data."
              runbook_url: docs/runbooks/alerts.md#moimdiskfailing
  - interval: 1m
    input_series:
      - {series: 'moim_storage_set_aside{job="moim", instance="a"}', values: 0x4 1x25}
      - {series: 'moim_storage_set_aside{job="moim", instance="b"}', values: 0x30}
    alert_rule_test:
      - {alertname: MoimDamagedDataSetAside, eval_time: 4m, exp_alerts: []}
      - alertname: MoimDamagedDataSetAside
        eval_time: 6m
        exp_alerts:
          - exp_labels: {job: moim, instance: a, severity: warning}
            exp_annotations:
              summary: "a has set damaged data aside."
              runbook_url: docs/runbooks/alerts.md#moimdamageddatasetaside
  - interval: 1m
    input_series:
      - {series: 'moim_blocked_partitions{job="moim", instance="a"}', values: 0x4 12x25}
      - {series: 'moim_blocked_partitions{job="moim", instance="b"}', values: 0x30}
    alert_rule_test:
      - {alertname: MoimRefillBlocked, eval_time: 4m, exp_alerts: []}
      - alertname: MoimRefillBlocked
        eval_time: 7m
        exp_alerts:
          - exp_labels: {job: moim, instance: a, severity: critical}
            exp_annotations:
              summary: "a has lost data that too few other owners can confirm."
              runbook_url: docs/runbooks/alerts.md#moimrefillblocked
  # Cluster "moim" had its last backup after one hour. In the other cluster, only server b heard of the backup after 25 hours,
  # and then it stopped.
  - interval: 5m
    input_series:
      - {series: 'moim_backup_last_success_timestamp_seconds{job="moim", instance="a"}', values: 0x12 3600x400}
      - {series: 'moim_backup_last_success_timestamp_seconds{job="moim-2", instance="b"}', values: 0x12 3600x290 90000x5}
      - {series: 'moim_backup_last_success_timestamp_seconds{job="moim-2", instance="c"}', values: 0x12 3600x400}
    alert_rule_test:
      - {alertname: MoimBackupTooOld, eval_time: 31h50m, exp_alerts: []}
      - alertname: MoimBackupTooOld
        eval_time: 32h10m
        exp_alerts:
          - exp_labels: {job: moim, severity: warning}
            exp_annotations:
              summary: "moim has no backup from the last 30 hours."
              runbook_url: docs/runbooks/alerts.md#moimbackuptooold
  - interval: 1m
    input_series:
      - {series: 'moim_tls_certificate_expiry_timestamp_seconds{job="moim", instance="a"}', values: 1209900x30}
      - {series: 'moim_tls_certificate_expiry_timestamp_seconds{job="moim", instance="b"}', values: 7776000x30}
    alert_rule_test:
      - {alertname: MoimCertificateExpiresSoon, eval_time: 4m, exp_alerts: []}
      - alertname: MoimCertificateExpiresSoon
        eval_time: 6m
        exp_alerts:
          - exp_labels: {job: moim, instance: a, severity: warning}
            exp_annotations:
              summary: "The certificate of a expires within 14 days."
              runbook_url: docs/runbooks/alerts.md#moimcertificateexpiressoon
  - interval: 1m
    input_series:
      - {series: 'moim_tls_certificate_expiry_timestamp_seconds{job="moim", instance="a"}', values: 173100x30}
      - {series: 'moim_tls_certificate_expiry_timestamp_seconds{job="moim", instance="b"}', values: 1296000x30}
    alert_rule_test:
      - {alertname: MoimCertificateAboutToExpire, eval_time: 4m, exp_alerts: []}
      - alertname: MoimCertificateAboutToExpire
        eval_time: 6m
        exp_alerts:
          - exp_labels: {job: moim, instance: a, severity: critical}
            exp_annotations:
              summary: "The certificate of a expires within 2 days, or has expired."
              runbook_url: docs/runbooks/alerts.md#moimcertificateabouttoexpire
  - interval: 1m
    input_series:
      - {series: 'moim_tls_certificate_expiry_timestamp_seconds{job="moim", instance="a"}', values: 28800x400}
      - {series: 'moim_tls_certificate_lifetime_seconds{job="moim", instance="a"}', values: 86400x400}
    alert_rule_test:
      - {alertname: MoimCertificateExpiresSoon, eval_time: 119m, exp_alerts: []}
      - alertname: MoimCertificateExpiresSoon
        eval_time: 121m
        exp_alerts:
          - exp_labels: {job: moim, instance: a, severity: warning}
            exp_annotations:
              summary: "The certificate of a expires within 14 days."
              runbook_url: docs/runbooks/alerts.md#moimcertificateexpiressoon
      - {alertname: MoimCertificateAboutToExpire, eval_time: 299m, exp_alerts: []}
      - alertname: MoimCertificateAboutToExpire
        eval_time: 301m
        exp_alerts:
          - exp_labels: {job: moim, instance: a, severity: critical}
            exp_annotations:
              summary: "The certificate of a expires within 2 days, or has expired."
              runbook_url: docs/runbooks/alerts.md#moimcertificateabouttoexpire
  - interval: 1m
    input_series:
      - {series: 'moim_tls_reload_failing{job="moim", instance="a"}', values: 0x4 1x25}
      - {series: 'moim_tls_reload_failing{job="moim", instance="b"}', values: 0x6 1 0x22}
    alert_rule_test:
      - {alertname: MoimCertificateReloadFails, eval_time: 9m, exp_alerts: []}
      - alertname: MoimCertificateReloadFails
        eval_time: 11m
        exp_alerts:
          - exp_labels: {job: moim, instance: a, severity: warning}
            exp_annotations:
              summary: "a cannot load its new certificate."
              runbook_url: docs/runbooks/alerts.md#moimcertificatereloadfails
  - interval: 1m
    input_series:
      - {series: 'moim_groups_without_majority{job="moim", instance="a", shard="0"}', values: 0x30}
      - {series: 'moim_groups_without_majority{job="moim", instance="a", shard="1"}', values: 0x4 12x25}
      - {series: 'moim_groups_without_majority{job="moim", instance="b"}', values: 0x5 3 0x23}
    alert_rule_test:
      - {alertname: MoimGroupsWithoutMajority, eval_time: 5m, exp_alerts: []}
      - alertname: MoimGroupsWithoutMajority
        eval_time: 7m
        exp_alerts:
          - exp_labels: {job: moim, instance: a, severity: critical}
            exp_annotations:
              summary: "a reaches no majority for some keys of consistent namespaces."
              runbook_url: docs/runbooks/alerts.md#moimgroupswithoutmajority
  - interval: 1m
    input_series:
      - {series: 'moim_groups_diverged{job="moim", instance="a"}', values: 0x4 1x5}
      - {series: 'moim_groups_diverged{job="moim", instance="b"}', values: 0x10}
    alert_rule_test:
      - {alertname: MoimGroupsDiverged, eval_time: 4m, exp_alerts: []}
      - alertname: MoimGroupsDiverged
        eval_time: 6m
        exp_alerts:
          - exp_labels: {job: moim, instance: a, severity: critical}
            exp_annotations:
              summary: "a has found that a consistent namespace lost acknowledged writes."
              runbook_url: docs/runbooks/alerts.md#moimgroupsdiverged
  - interval: 1m
    input_series:
      - {series: 'moim_namespace_bytes{job="moim", instance="a", namespace="jobs"}', values: 50x4 90x15}
      - {series: 'moim_namespace_max_bytes{job="moim", instance="a", namespace="jobs"}', values: 100x20}
      - {series: 'moim_namespace_evicts{job="moim", instance="a", namespace="jobs"}', values: 0x20}
      - {series: 'moim_namespace_bytes{job="moim", instance="a", namespace="cache"}', values: 100x20}
      - {series: 'moim_namespace_max_bytes{job="moim", instance="a", namespace="cache"}', values: 100x20}
      - {series: 'moim_namespace_evicts{job="moim", instance="a", namespace="cache"}', values: 1x20}
      - {series: 'moim_namespace_bytes{job="moim", instance="a", namespace="0"}', values: 100x20}
      - {series: 'moim_namespace_max_bytes{job="moim", instance="a", namespace="0"}', values: 0x20}
      - {series: 'moim_namespace_evicts{job="moim", instance="a", namespace="0"}', values: 0x20}
    alert_rule_test:
      - {alertname: MoimNamespaceFillingUp, eval_time: 8m, exp_alerts: []}
      - alertname: MoimNamespaceFillingUp
        eval_time: 12m
        exp_alerts:
          - exp_labels: {job: moim, namespace: jobs, severity: warning}
            exp_annotations:
              summary: "The namespace jobs is more than 80 % full."
              runbook_url: docs/runbooks/alerts.md#moimnamespacefillingup
  - interval: 1m
    input_series:
      - {series: 'moim_disk_wait_seconds{job="moim", instance="a"}', values: 0 2 0 30 90}
    alert_rule_test:
      - {alertname: MoimDiskHangs, eval_time: 1m, exp_alerts: []}
      - alertname: MoimDiskHangs
        eval_time: 4m
        exp_alerts:
          - exp_labels: {job: moim, instance: a, severity: critical}
            exp_annotations:
              summary: "The disk of a does not answer."
              runbook_url: docs/runbooks/alerts.md#moimdiskhangs
  # Server a has a slow shard, b has one stall, and c is idle.
  - interval: 1m
    input_series:
      - {series: 'moim_commit_groups_total{job="moim", instance="a", shard="0"}', values: 0+300x20}
      - {series: 'moim_commit_seconds_total{job="moim", instance="a", shard="0"}', values: 0+1x4 64+60x15}
      - {series: 'moim_commit_groups_total{job="moim", instance="a", shard="1"}', values: 0+30000x20}
      - {series: 'moim_commit_seconds_total{job="moim", instance="a", shard="1"}', values: 0+30x20}
      - {series: 'moim_commit_groups_total{job="moim", instance="b"}', values: 0+60x20}
      - {series: 'moim_commit_seconds_total{job="moim", instance="b"}', values: 0+1x10 50+1x9}
      - {series: 'moim_commit_groups_total{job="moim", instance="c"}', values: 5x20}
      - {series: 'moim_commit_seconds_total{job="moim", instance="c"}', values: 1x20}
    alert_rule_test:
      - {alertname: MoimCommitsSlow, eval_time: 8m, exp_alerts: []}
      - alertname: MoimCommitsSlow
        eval_time: 12m
        exp_alerts:
          - exp_labels: {job: moim, instance: a, severity: warning}
            exp_annotations:
              summary: "The disk of a takes 100 ms or more for a commit."
              runbook_url: docs/runbooks/alerts.md#moimcommitsslow
  # Server b has only slow commands that block.
  - interval: 1m
    input_series:
      - {series: 'moim_redis_command_seconds_bucket{job="moim", instance="a", command="set", le="0.1"}', values: 0+100x4 490+90x15}
      - {series: 'moim_redis_command_seconds_bucket{job="moim", instance="a", command="set", le="0.5"}', values: 0+100x20}
      - {series: 'moim_redis_command_seconds_bucket{job="moim", instance="a", command="set", le="+Inf"}', values: 0+100x20}
      - {series: 'moim_redis_command_seconds_bucket{job="moim", instance="b", command="set", le="0.1"}', values: 0+100x20}
      - {series: 'moim_redis_command_seconds_bucket{job="moim", instance="b", command="set", le="0.5"}', values: 0+100x20}
      - {series: 'moim_redis_command_seconds_bucket{job="moim", instance="b", command="set", le="+Inf"}', values: 0+100x20}
      - {series: 'moim_redis_command_seconds_bucket{job="moim", instance="b", command="blpop", le="0.1"}', values: 0x20}
      - {series: 'moim_redis_command_seconds_bucket{job="moim", instance="b", command="blpop", le="0.5"}', values: 0+100x20}
      - {series: 'moim_redis_command_seconds_bucket{job="moim", instance="b", command="blpop", le="+Inf"}', values: 0+100x20}
    alert_rule_test:
      - {alertname: MoimRequestsSlow, eval_time: 8m, exp_alerts: []}
      - alertname: MoimRequestsSlow
        eval_time: 12m
        exp_alerts:
          - exp_labels: {job: moim, instance: a, severity: warning}
            exp_annotations:
              summary: "The p99 latency of a is above 200 ms."
              runbook_url: docs/runbooks/alerts.md#moimrequestsslow
