# For promtool test rules. All is well for 40 minutes, and then goes wrong.
rule_files: [../../../packages/monitoring/alerts.yaml]
tests:
- interval: 1m
  input_series:
  - {series: moot_build_info, values: 1x40 stale}
  - {series: moot_leader_changes_total, values: 1x40 2+1x20}
  - {series: 'moot_replication_lag_changes{direction="behind"}', values: 30x40 5000x20}
  - {series: moot_conflicts, values: 7x40 8x20}
  - {series: 'moot_write_duration_seconds_bucket{le="0.016"}', values: 0+100x40 4050+50x20}
  - {series: 'moot_write_duration_seconds_bucket{le="4.096"}', values: 0+100x61}
  - {series: 'moot_write_duration_seconds_bucket{le="+Inf"}', values: 0+100x61}
  promql_expr_test:
  - {expr: ALERTS, eval_time: 40m, exp_samples: []}
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 60m
    exp_samples:
    - {labels: '{alertname="MootLeaderFlaps"}', value: 1}
    - {labels: '{alertname="MootReplicationLags"}', value: 1}
    - {labels: '{alertname="MootWritesSlow"}', value: 1}
    - {labels: '{alertname="MootWritesLost"}', value: 1}
    - {labels: '{alertname="MootMetricsMissing"}', value: 1}
