# Alert rules for Prometheus. They expect one job for each cluster, with a name that begins with "moim".
# Each runbook_url is relative to the root of the repository. alerts-test.yml has a test for each rule.
groups:
  - name: moim-availability
    rules:
      - alert: MoimClusterDown
        expr: |
          max by (job) (up{job=~"moim.*"}) == 0
          or max by (job) (min by (job, instance) (moim_ready)) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No server of {{ $labels.job }} is reachable and ready."
          runbook_url: docs/runbooks/alerts.md#moimclusterdown
      # The first part remembers each cluster for a day. The second part fires for as long as there is no target at all.
      - alert: MoimTargetsMissing
        expr: |
          (max by (job) (max_over_time(up{job=~"moim.*"}[1d])) unless max by (job) (up{job=~"moim.*"}))
          or on () absent(up{job=~"moim.*"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'Prometheus has no targets for {{ or $labels.job "any Moim cluster" }}.'
          runbook_url: docs/runbooks/alerts.md#moimtargetsmissing
      - alert: MoimServerUnreachable
        expr: up{job=~"moim.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}."
          runbook_url: docs/runbooks/alerts.md#moimserverunreachable
      - alert: MoimServerNotReady
        expr: min by (job, instance) (moim_ready) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot serve."
          runbook_url: docs/runbooks/alerts.md#moimservernotready
      - alert: MoimMemberDown
        expr: max by (job, peer) (moim_member_down) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The member {{ $labels.peer }} of {{ $labels.job }} is down."
          runbook_url: docs/runbooks/alerts.md#moimmemberdown
      - alert: MoimPartitionsWithoutCopy
        expr: max by (job) (moim_partitions_without_copy) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Some keys of {{ $labels.job }} cannot be read."
          runbook_url: docs/runbooks/alerts.md#moimpartitionswithoutcopy
      - alert: MoimPartitionsLackCopies
        expr: max by (job) (moim_partitions_lacking_copies) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Some keys of {{ $labels.job }} have fewer copies than configured."
          runbook_url: docs/runbooks/alerts.md#moimpartitionslackcopies
      - alert: MoimGroupsWithoutMajority
        expr: sum by (job, instance) (moim_groups_without_majority) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reaches no majority for some keys of consistent namespaces."
          runbook_url: docs/runbooks/alerts.md#moimgroupswithoutmajority
      - alert: MoimGroupsDiverged
        expr: sum by (job, instance) (moim_groups_diverged) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has found that a consistent namespace lost acknowledged writes."
          runbook_url: docs/runbooks/alerts.md#moimgroupsdiverged
      # A server that waits to join has version 0.
      - alert: MoimServersDisagree
        expr: |
          max by (job) (moim_cluster_record_version) != min by (job) (moim_cluster_record_version > 0)
          or max by (job) (moim_members) != min by (job) (moim_members and moim_cluster_record_version > 0)
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The servers of {{ $labels.job }} have different lists of members."
          runbook_url: docs/runbooks/alerts.md#moimserversdisagree
      - alert: MoimRequestsFail
        expr: sum by (job, instance) (rate(moim_unavailable_total[2m]) + rate(moim_timeouts_total[2m])) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Requests to {{ $labels.instance }} fail because too few replicas answer."
          runbook_url: docs/runbooks/alerts.md#moimrequestsfail
      - alert: MoimOverloaded
        expr: sum by (job, instance) (rate(moim_overloaded_total[2m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejects requests because of overload."
          runbook_url: docs/runbooks/alerts.md#moimoverloaded
      # Blocking commands wait on purpose. Raise the limit if your commands wait for a distant data centre.
      - alert: MoimRequestsSlow
        expr: |
          histogram_quantile(0.99, sum by (job, instance, le) (
            rate(moim_redis_command_seconds_bucket{command!~"b[lrz].*|xread.*|wait.*|moim[.](lock|watch)"}[2m])
          )) > 0.2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The p99 latency of {{ $labels.instance }} is above 200 ms."
          runbook_url: docs/runbooks/alerts.md#moimrequestsslow
      - alert: MoimConnectionsRejected
        expr: sum by (job, instance) (rate(moim_redis_refused_total[2m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejects the connections of Redis clients."
          runbook_url: docs/runbooks/alerts.md#moimconnectionsrejected
  - name: moim-replication
    rules:
      - alert: MoimRingChangeMakesNoProgress
        expr: |
          sum by (job) (moim_ring_copies_left) > 0
          and sum by (job) (changes(moim_ring_copies_left[10m])) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A change of the ring of {{ $labels.job }} has not advanced for 15 minutes."
          runbook_url: docs/runbooks/alerts.md#moimringchangemakesnoprogress
      - alert: MoimTransferStalled
        expr: max by (job, instance, reason) (moim_transfers_stalled) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "A transfer ({{ $labels.reason }}) on {{ $labels.instance }} is stalled."
          runbook_url: docs/runbooks/alerts.md#moimtransferstalled
      # The number is the default of node.hints_bytes_max. If you change that setting, change it here too.
      - alert: MoimHintStoreAlmostFull
        expr: |
          sum by (job, instance) (moim_hints_bytes) > 0.8 * 536870912
          or sum by (job, instance) (increase(moim_hints_refused_total[10m])) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is running out of space for hints."
          runbook_url: docs/runbooks/alerts.md#moimhintstorealmostfull
      - alert: MoimReplicationLag
        expr: max by (job, from) (moim_replication_lag_seconds) > 30
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A data centre of {{ $labels.job }} is over 30 seconds behind {{ $labels.from }}."
          runbook_url: docs/runbooks/alerts.md#moimreplicationlag
      - alert: MoimTombstonesNotReclaimed
        expr: max by (job) (moim_settled_lag_seconds) > 600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} cannot reclaim the space of deleted and expired keys."
          runbook_url: docs/runbooks/alerts.md#moimtombstonesnotreclaimed
      - alert: MoimClockSkew
        expr: >-
          max by (job, instance) (min_over_time(moim_clock_correction_seconds[1m])) > 0.25
          or sum by (job, instance) (increase(moim_clock_skew_refused_total[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} and another server disagree about the time."
          runbook_url: docs/runbooks/alerts.md#moimclockskew
      - alert: MoimDuplicateNode
        expr: sum by (job, instance) (increase(moim_rival_words_total[10m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "Another process uses the identity of {{ $labels.instance }}."
          runbook_url: docs/runbooks/alerts.md#moimduplicatenode
  - name: moim-disks
    rules:
      - alert: MoimNamespaceFillingUp
        # A scraper that adds its own label "namespace", as in Kubernetes, renames Moim's to "exported_namespace".
        expr: >-
          max by (job, namespace, exported_namespace)
          (moim_namespace_bytes / (moim_namespace_max_bytes > 0) and moim_namespace_evicts == 0) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The namespace {{ or $labels.exported_namespace $labels.namespace }} is more than 80 % full."
          runbook_url: docs/runbooks/alerts.md#moimnamespacefillingup
      - alert: MoimDiskFillingUp
        expr: min by (job, instance) (moim_disk_available_bytes / moim_disk_size_bytes) < 0.2
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is more than 80 % full."
          runbook_url: docs/runbooks/alerts.md#moimdiskfillingup
      # The value is the time until the disk is 90 % full, in seconds.
      - alert: MoimDiskFillsDuringOutage
        expr: |
          min by (job, instance) (
            (moim_disk_available_bytes - 0.1 * moim_disk_size_bytes > 0) / (-deriv(moim_disk_available_bytes[30m]) > 0)
          ) < 12 * 3600
          and on (job) max by (job) (moim_member_down) > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "A member is down, and the disk of {{ $labels.instance }} will be full in {{ $value | humanizeDuration }}."
          runbook_url: docs/runbooks/alerts.md#moimdiskfillsduringoutage
      - alert: MoimDiskFull
        expr: max by (job, instance) (moim_disk_low) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} rejects new values because its disk is full."
          runbook_url: docs/runbooks/alerts.md#moimdiskfull
      - alert: MoimDiskExhausted
        expr: sum by (job, instance) (increase(moim_commit_retries_total[5m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot even delete keys, because its disk has no space left."
          runbook_url: docs/runbooks/alerts.md#moimdiskexhausted
      - alert: MoimCommitsSlow
        expr: max by (job, instance) (rate(moim_commit_seconds_total[2m]) / rate(moim_commit_groups_total[2m])) >= 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} takes 100 ms or more for a commit."
          runbook_url: docs/runbooks/alerts.md#moimcommitsslow
      - alert: MoimDiskHangs
        expr: max by (job, instance) (moim_disk_wait_seconds) > 10
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} does not answer."
          runbook_url: docs/runbooks/alerts.md#moimdiskhangs
      - alert: MoimDiskFailing
        expr: sum by (job, instance) (increase(moim_storage_faults_total{kind!="full"}[30m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} returns errors or damaged data."
          runbook_url: docs/runbooks/alerts.md#moimdiskfailing
      - alert: MoimDamagedDataSetAside
        expr: max by (job, instance) (moim_storage_set_aside) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has set damaged data aside."
          runbook_url: docs/runbooks/alerts.md#moimdamageddatasetaside
      - alert: MoimRefillBlocked
        expr: max by (job, instance) (moim_blocked_partitions) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has lost data that too few other owners can confirm."
          runbook_url: docs/runbooks/alerts.md#moimrefillblocked
  - name: moim-backups
    rules:
      # The limit suits daily backups that take less than six hours. The timestamp is the start of the last backup, or 0.
      # Remove this rule for a cluster that needs no backups.
      - alert: MoimBackupTooOld
        expr: time() - max by (job) (max_over_time(moim_backup_last_success_timestamp_seconds[30h])) > 30 * 3600
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has no backup from the last 30 hours."
          runbook_url: docs/runbooks/alerts.md#moimbackuptooold
  - name: moim-certificates
    rules:
      # Lower both limits if your certificates are renewed later than that.
      - alert: MoimCertificateExpiresSoon
        expr: |
          min by (job, instance) (moim_tls_certificate_expiry_timestamp_seconds) - time() < 14 * 86400
          unless on (job, instance)
          moim_tls_certificate_expiry_timestamp_seconds - time() >= moim_tls_certificate_lifetime_seconds / 4
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires within 14 days."
          runbook_url: docs/runbooks/alerts.md#moimcertificateexpiressoon
      - alert: MoimCertificateAboutToExpire
        expr: |
          min by (job, instance) (moim_tls_certificate_expiry_timestamp_seconds) - time() < 2 * 86400
          unless on (job, instance)
          moim_tls_certificate_expiry_timestamp_seconds - time() >= moim_tls_certificate_lifetime_seconds / 8
        labels: {severity: critical}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires within 2 days, or has expired."
          runbook_url: docs/runbooks/alerts.md#moimcertificateabouttoexpire
      - alert: MoimCertificateReloadFails
        expr: max by (job, instance) (moim_tls_reload_failing) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot load its new certificate."
          runbook_url: docs/runbooks/alerts.md#moimcertificatereloadfails
