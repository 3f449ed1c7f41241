# Prometheus alerting rules for Pyralog. docs/operate/monitoring.md has the set-up, and a runbook entry for each alert.
groups:
  - name: pyralog-availability
    rules:
      - alert: PyralogProcessDown
        expr: up{job=~"pyralog.*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} does not respond to scrapes."}
      - alert: PyralogNodeUnreachable
        expr: pyralog_cluster_nodes{reached="no"} > 0
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} cannot reach {{ $value }} other nodes."}
      - alert: PyralogPartitionsWithoutLeader
        expr: pyralog_replicas{role="no_leader"} > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "{{ $value }} partitions on {{ $labels.instance }} have no leader."}
      - alert: PyralogReplicasLagging
        expr: pyralog_replicas_missing_records > 0 and deriv(pyralog_replicas_missing_records[10m]) > 10
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "The followers of {{ $labels.instance }} are falling behind."}
      - alert: PyralogSlowAppends
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(pyralog_write_latency_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "The p99 append latency of {{ $labels.instance }} is {{ $value | humanizeDuration }}."}
      - alert: PyralogOverloaded
        expr: sum by (job, instance) (rate(pyralog_request_failures_total{code="Busy"}[5m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} rejects {{ $value | humanize }} requests a second as busy."}
      - alert: PyralogCertificateExpiring
        expr: pyralog_tls_certificate_expiry_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations: {summary: "The TLS certificate of {{ $labels.instance }} expires within 14 days."}
      - alert: PyralogClockJumped
        expr: pyralog_clock_astray_seconds != 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "The clock of {{ $labels.instance }} has jumped."}

  - name: pyralog-storage
    rules:
      - alert: PyralogPartitionsFailed
        expr: pyralog_failed_partitions > 0
        labels: {severity: critical}
        annotations: {summary: "{{ $value }} partitions on {{ $labels.instance }} reject appends after a disk error."}
      - alert: PyralogDiskFull
        expr: sum by (job, instance) (pyralog_partitions_without_space) > 0
        labels: {severity: critical}
        annotations: {summary: "{{ $value }} partitions on {{ $labels.instance }} have no disk space."}
      - alert: PyralogCorruption
        expr: pyralog_damaged_ranges > 0 or increase(pyralog_scrub_damaged_records_total[1h]) > 0
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} has found corrupt records."}
      - alert: PyralogReplicasDiffer
        expr: increase(pyralog_replicas_differing_records_total[1h]) > 0
        labels: {severity: critical}
        annotations: {summary: "Records on {{ $labels.instance }} differ from those of another replica."}
      - alert: PyralogProofsStopped
        expr: pyralog_tree_faults > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "{{ $value }} Merkle trees on {{ $labels.instance }} have stopped growing."}
      - alert: PyralogHousekeepingStalled
        expr: increase(pyralog_housekeeping_rounds_total[30m]) == 0
        for: 30m
        labels: {severity: warning}
        annotations: {summary: "Background work on {{ $labels.instance }} makes no progress."}
      - alert: PyralogTieringLagging
        expr: pyralog_tier_lag_segments > 0 and increase(pyralog_tier_uploads_total[15m]) == 0 or deriv(pyralog_tier_lag_segments[30m]) * 1800 > 2
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "Uploads from {{ $labels.instance }} to the object store have stopped or cannot keep up."}
      - alert: PyralogCompactionLagging
        expr: pyralog_compaction_dirty_bytes > 2^30 and pyralog_compaction_dirty_bytes > 0.75 * pyralog_compaction_bytes
        for: 1h
        labels: {severity: warning}
        annotations: {summary: "Compaction on {{ $labels.instance }} cannot keep up."}
      - alert: PyralogAuditRecordsLost
        expr: increase(pyralog_audit_records_lost_total[1h]) > 0
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} could not write to the audit log."}

  - name: pyralog-clients
    rules:
      - alert: PyralogConsumerLagGrowing
        expr: |
          sum by (job, group, log) (pyralog_consumer_group_lag_records) > 10000
            and deriv(sum by (job, group, log) (pyralog_consumer_group_lag_records)[15m:1m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "The group {{ $labels.group }} is {{ $value | humanize }} records behind in {{ $labels.log }}."}
      - alert: PyralogShareRecordsAbandoned
        expr: increase(pyralog_share_records_given_up_total[1h]) > 0
        labels: {severity: warning}
        annotations: {summary: "A share group on {{ $labels.instance }} has abandoned records."}
      - alert: PyralogQueriesWaiting
        expr: pyralog_query_statements{state="waiting"} > 0
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} has a queue of {{ $labels.class }} statements."}
