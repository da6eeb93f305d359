# Prometheus rules for Moot. They need the /metrics of every node's API server; see docs/monitoring.md.
groups:
- name: moot
  rules:
  - alert: MootCritical
    expr: max by (code) (moot_condition{severity="critical"}) > 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: A node reports {{ $labels.code }}, which affects workloads or data.
      description: Query moot_condition > 0 for the nodes, and run moot status there for the remedy.
  - alert: MootWarning
    expr: max by (code) (moot_condition{severity="warning"}) > 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: A node reports {{ $labels.code }}.
      description: Query moot_condition > 0 for the nodes, and run moot status there for the remedy.
  - alert: MootPartitioned
    expr: count(max by (instance) (moot_is_leader{job=~"apiserver|moot"}) == 1) > 1
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: The cluster has {{ $value }} leaders, so its nodes do not all reach each other.
      description: Both sides accept writes. Repair the network, and then run moot conflicts.
  - alert: MootLeaderFlaps
    expr: max(increase(moot_leader_changes_total[15m])) > 10
    labels: {severity: warning}
    annotations:
      summary: The leader has changed more than ten times in 15 minutes.
      description: Look for overloaded nodes and for a link that loses packets.
  - alert: MootReplicationLags
    expr: moot_replication_lag_changes{direction="behind"} > 1000
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: '{{ $labels.instance }} lacks {{ $value }} changes.'
      description: Check its disk and its link to the leader.
  - alert: MootWritesSlow
    expr: histogram_quantile(0.99, sum by (le) (rate(moot_write_duration_seconds_bucket[5m]))) > 1
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: One write in a hundred takes more than a second.
      description: moot check measures a node's disk.
  - alert: MootWritesLost
    expr: max(moot_conflicts - moot_conflicts offset 30m) > 0
    labels: {severity: warning}
    annotations:
      summary: Changes were lost in a merge within the last 30 minutes.
      description: moot conflicts shows the values that were lost and kept.
  - alert: MootMetricsMissing
    expr: absent(moot_build_info)
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: Prometheus gets no metrics from Moot, so no other rule can fire.
      description: Check the scrape job of the API servers.
