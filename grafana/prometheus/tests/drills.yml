# The scenarios of grafana/drills, under the same names. The series of dead processes go stale.
# Faults start at 1m. Each check lists all firing alerts.
rule_files: [../recording.yml, ../alerts.yml]
evaluation_interval: 15s
group_eval_order: [gcache.health, gcache, gcache.objectives, gcache.outages, gcache.alerts, gcache.objectives.alerts]
tests:
  - name: frontends-dead
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",job="gcache",role="node",node="n1",instance="n1"}', values: 1x40 }
      - { series: 'up{cluster="c",job="gcache",role="node",node="n2",instance="n2"}', values: 1x40 }
      - { series: 'up{cluster="c",job="gcache",role="node",node="n3",instance="n3"}', values: 1x40 }
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f1",instance="f1"}', values: 1x3 stale _x11 1x20 }
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f2",instance="f2"}', values: 1x3 stale _x11 1x20 }
      - { series: 'gcache_raft_leader_info{cluster="c",node="n1"}', values: 1x40 }
    promql_expr_test:
      - eval_time: 45s
        expr: &firing group by (alertname, severity, cluster) (ALERTS{alertstate="firing"})
      - eval_time: 2m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="GcacheNoFrontends",severity="page",cluster="c"}', value: 1 }
      - eval_time: 3m45s
        expr: *firing
        exp_samples:
          - { labels: '{alertname="GcacheNoFrontends",severity="page",cluster="c"}', value: 1 }
      - { eval_time: 4m30s, expr: *firing }
  - name: everything-dead
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",job="gcache",role="node",node="n1",instance="n1"}', values: 1x3 0x11 1x20 }
      - { series: 'up{cluster="c",job="gcache",role="node",node="n2",instance="n2"}', values: 1x3 0x11 1x20 }
      - { series: 'up{cluster="c",job="gcache",role="node",node="n3",instance="n3"}', values: 1x3 0x11 1x20 }
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f1",instance="f1"}', values: 1x3 0x11 1x20 }
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f2",instance="f2"}', values: 1x3 0x11 1x20 }
      - { series: 'gcache_raft_leader_info{cluster="c",node="n1"}', values: 1x3 stale _x11 1x20 }
    promql_expr_test:
      - { eval_time: 45s, expr: *firing }
      - eval_time: 2m30s
        expr: *firing
        exp_samples:
          - { labels: '{alertname="GcacheNoFrontends",severity="page",cluster="c"}', value: 1 }
          - { labels: '{alertname="GcacheMajorityDown",severity="page",cluster="c"}', value: 1 }
          - { labels: '{alertname="GcacheNoLeader",severity="page",cluster="c"}', value: 1 }
          - { labels: '{alertname="GcacheTargetDown",severity="ticket",cluster="c"}', value: 1 }
      - { eval_time: 4m30s, expr: *firing }
  # The series end without staleness markers.
  - name: prometheus-restart
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",job="gcache",role="node",node="n1",instance="n1"}', values: 1x3 _x16 1x10 }
      - { series: 'up{cluster="c",job="gcache",role="node",node="n2",instance="n2"}', values: 1x3 _x16 1x10 }
      - { series: 'up{cluster="c",job="gcache",role="node",node="n3",instance="n3"}', values: 1x3 _x16 1x10 }
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f1",instance="f1"}', values: 1x3 _x16 1x10 }
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f2",instance="f2"}', values: 1x3 _x16 1x10 }
      - { series: 'up{cluster="c",job="gcache-discovery"}', values: 1x3 0x15 1x10 }
    promql_expr_test:
      - { eval_time: 45s, expr: *firing }
      - eval_time: 3m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="GcacheNoTargets",severity="page",cluster="c"}', value: 1 }
          - { labels: '{alertname="GcacheNoFrontends",severity="page",cluster="c"}', value: 1 }
          - { labels: '{alertname="GcacheMajorityDown",severity="page",cluster="c"}', value: 1 }
          - { labels: '{alertname="GcacheNoLeader",severity="page",cluster="c"}', value: 1 }
      - { eval_time: 5m30s, expr: *firing }
  - name: quorum-lost
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",job="gcache",role="node",node="n1",instance="n1"}', values: 1x3 0x11 1x20 }
      - { series: 'up{cluster="c",job="gcache",role="node",node="n2",instance="n2"}', values: 1x3 0x11 1x20 }
      - { series: 'up{cluster="c",job="gcache",role="node",node="n3",instance="n3"}', values: 1x40 }
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f1",instance="f1"}', values: 1x40 }
      - { series: 'gcache_raft_leader_info{cluster="c",node="n1"}', values: 1x3 stale _x11 1x20 }
      - { series: 'gcache_raft_leader_info{cluster="c",node="n3"}', values: 0x40 }
    promql_expr_test:
      - { eval_time: 45s, expr: *firing }
      - eval_time: 2m30s
        expr: *firing
        exp_samples:
          - { labels: '{alertname="GcacheMajorityDown",severity="page",cluster="c"}', value: 1 }
          - { labels: '{alertname="GcacheNoLeader",severity="page",cluster="c"}', value: 1 }
          - { labels: '{alertname="GcacheTargetDown",severity="ticket",cluster="c"}', value: 1 }
      - { eval_time: 4m30s, expr: *firing }
  - name: database-down
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",job="gcache",role="node",node="n1",instance="n1"}', values: 1x99 }
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f1",instance="f1"}', values: 1x99 }
      - { series: 'gcache_origin_unusable_groups{cluster="c",node="n1"}', values: 0x3 2x15 0x30 }
      - { series: 'gcache_origin_opened_connections_total{cluster="c",node="n1",server="db",outcome="failed"}', values: 0x3 10+10x15 160x30 }
      - { series: 'gcache_frontend_request_seconds_count{cluster="c",node="f1",op="get",outcome="hit"}', values: 0+300x3 900x15 1200+300x30 }
      - { series: 'gcache_frontend_request_seconds_count{cluster="c",node="f1",op="get",outcome="failed"}', values: 0x3 300+300x15 4800x30 }
    promql_expr_test:
      - { eval_time: 45s, expr: *firing }
      - eval_time: 2m15s
        expr: *firing
        exp_samples:
          - { labels: '{alertname="GcacheGroupUnusable",severity="page",cluster="c"}', value: 1 }
      - eval_time: 4m30s
        expr: *firing
        exp_samples:
          - { labels: '{alertname="GcacheGroupUnusable",severity="page",cluster="c"}', value: 1 }
          - { labels: '{alertname="GcacheAvailabilityBudget",severity="page",cluster="c"}', value: 1 }
          - { labels: '{alertname="GcacheOriginLoginsFail",severity="ticket",cluster="c"}', value: 1 }
      - { eval_time: 11m, expr: *firing }
  # One node is removed during the incident.
  - name: replica-lagging
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",job="gcache",role="node",node="n1",instance="n1"}', values: 1x99 }
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f1",instance="f1"}', values: 1x99 }
      - { series: 'gcache_origin_readable_replicas{cluster="c",node="n1",server="replica"}', values: 1x3 0x23 1x10 }
      - { series: 'gcache_origin_readable_replicas{cluster="c",node="n2",server="replica"}', values: 1x3 0x9 stale }
    promql_expr_test:
      - { eval_time: 5m45s, expr: *firing }
      - eval_time: 6m15s
        expr: *firing
        exp_samples:
          - { labels: '{alertname="GcacheReplicaOut",severity="ticket",cluster="c"}', value: 1 }
      - { eval_time: 7m15s, expr: *firing }
  - name: publication-dropped
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",job="gcache",role="node",node="n1",instance="n1"}', values: 1x99 }
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f1",instance="f1"}', values: 1x99 }
      - { series: 'gcache_changes_lag_seconds{cluster="c",node="n1",group="items"}', values: 0.3x4 15+15x11 0.3x20 }
      - { series: 'gcache_changes_max_staleness_seconds{cluster="c",node="n1",group="items"}', values: 10x40 }
    promql_expr_test:
      - { eval_time: 3m, expr: *firing }
      - eval_time: 3m30s
        expr: *firing
        exp_samples:
          - { labels: '{alertname="GcacheChangesBehind",severity="page",cluster="c"}', value: 1 }
      - { eval_time: 4m30s, expr: *firing }
  - name: wal-retained
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",job="gcache",role="node",node="n1",instance="n1"}', values: 1x99 }
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f1",instance="f1"}', values: 1x99 }
      - { series: 'gcache_changes_retained_bytes{cluster="c",node="n1"}', values: 1x3 70x11 1x20 }
      - { series: 'gcache_changes_max_retained_bytes{cluster="c",node="n1"}', values: 100x40 }
    promql_expr_test:
      - { eval_time: 2m45s, expr: *firing }
      - eval_time: 3m15s
        expr: *firing
        exp_samples:
          - { labels: '{alertname="GcacheChangesRetainWal",severity="ticket",cluster="c"}', value: 1 }
      - { eval_time: 4m15s, expr: *firing }
  - name: slots-exhausted
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",job="gcache",role="node",node="n1",instance="n1"}', values: 1x99 }
      - { series: 'up{cluster="c",job="gcache",role="node",node="n2",instance="n2"}', values: 1x99 }
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f1",instance="f1"}', values: 1x99 }
      - { series: 'gcache_changes_stream_up{cluster="c",node="n1"}', values: 1x99 }
      - { series: 'gcache_changes_spare_ready{cluster="c",node="n1"}', values: 1x3 0x51 1x20 }
    promql_expr_test:
      - { eval_time: 10m45s, expr: *firing }
      - eval_time: 12m30s
        expr: *firing
        exp_samples:
          - { labels: '{alertname="GcacheChangesNoSpare",severity="ticket",cluster="c"}', value: 1 }
      - { eval_time: 15m30s, expr: *firing }
  - name: table-truncated
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",job="gcache",role="node",node="n1",instance="n1"}', values: 1x99 }
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f1",instance="f1"}', values: 1x99 }
      - { series: 'gcache_changes_resets_total{cluster="c",node="n1",group="items",reason="truncate"}', values: 0x3 10 15x70 }
    promql_expr_test:
      - { eval_time: 45s, expr: *firing }
      - eval_time: 3m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="GcacheChangesResetOften",severity="ticket",cluster="c"}', value: 1 }
      - { eval_time: 12m, expr: *firing }
  - name: change-missed
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",job="gcache",role="node",node="n1",instance="n1"}', values: 1x99 }
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f1",instance="f1"}', values: 1x99 }
      - { series: 'gcache_changes_checks_total{cluster="c",node="n1",group="items",result="mismatch"}', values: 0x3 2x90 }
    promql_expr_test:
      - { eval_time: 45s, expr: *firing }
      - eval_time: 1m15s
        expr: *firing
        exp_samples:
          - { labels: '{alertname="GcacheChangesMissed",severity="ticket",cluster="c"}', value: 1 }
      - { eval_time: 16m30s, expr: *firing }
  - name: group-failing
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",job="gcache",role="node",node="n1",instance="n1"}', values: 1x99 }
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f1",instance="f1"}', values: 1x99 }
      - { series: 'gcache_origin_unusable_groups{cluster="c",node="n1"}', values: 0x3 1x15 0x30 }
      - { series: 'gcache_frontend_request_seconds_count{cluster="c",node="f1",op="get",outcome="hit"}', values: 0+300x50 }
      - { series: 'gcache_frontend_request_seconds_count{cluster="c",node="f1",op="get",outcome="failed"}', values: 0x3 100+100x15 1600x30 }
    promql_expr_test:
      - { eval_time: 45s, expr: *firing }
      - eval_time: 2m15s
        expr: *firing
        exp_samples:
          - { labels: '{alertname="GcacheGroupUnusable",severity="page",cluster="c"}', value: 1 }
      - eval_time: 4m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="GcacheGroupUnusable",severity="page",cluster="c"}', value: 1 }
          - { labels: '{alertname="GcacheAvailabilityBudget",severity="page",cluster="c"}', value: 1 }
      - { eval_time: 11m, expr: *firing }
  # The node restarts with less memory at 1m, and with more at 13m.
  - name: memory-too-small
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",job="gcache",role="node",node="n1",instance="n1"}', values: 1x99 }
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f1",instance="f1"}', values: 1x99 }
      - { series: 'gcache_cache_stored_entries_total{cluster="c",node="n1"}', values: 100x2 stale 0+500x47 stale 100x20 }
      - { series: 'gcache_cache_removed_entries_total{cluster="c",node="n1",cause="evicted"}', values: 0x2 stale 0+450x47 stale 0x20 }
    promql_expr_test:
      - { eval_time: 10m, expr: *firing }
      - eval_time: 12m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="GcacheCacheTooSmall",severity="ticket",cluster="c"}', value: 1 }
      - { eval_time: 15m30s, expr: *firing }
  # n1 and n2 restart back to back. n4 takes 45 s to join and replaces n3. The only frontend is replaced.
  - name: rolling-deploy
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",job="gcache",role="node",node="n1",instance="n1"}', values: 1x3 0x2 1x30 }
      - { series: 'up{cluster="c",job="gcache",role="node",node="n2",instance="n2"}', values: 1x7 0x1 1x30 }
      - { series: 'up{cluster="c",job="gcache",role="node",node="n3",instance="n3"}', values: 1x15 0 stale }
      - { series: 'up{cluster="c",job="gcache",role="node",node="n4",instance="n4"}', values: _x12 1x30 }
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f1",instance="f1"}', values: 1x19 stale }
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f2",instance="f2"}', values: _x21 1x20 }
      - { series: 'gcache_raft_leader_info{cluster="c",node="n1"}', values: 1x3 stale _x2 0 1x30 }
      - { series: 'gcache_raft_leader_info{cluster="c",node="n2"}', values: 0x3 1x3 stale _ 0x30 }
      - { series: 'gcache_raft_voters{cluster="c",node="n3"}', values: 3x15 stale }
      - { series: 'gcache_raft_voters{cluster="c",node="n1"}', values: 3x3 stale _x2 3x30 }
      - { series: 'gcache_raft_active_voters{cluster="c",node="n1"}', values: 3x3 stale _x2 0 2x1 3x30 }
      - { series: 'gcache_raft_active_voters{cluster="c",node="n2"}', values: 0x3 2x3 stale _ 0x30 }
      - { series: 'process_start_time_seconds{cluster="c",node="n4"}', values: _x12 180x30 }
      - { series: 'gcache_node_isolated_info{cluster="c",node="n4"}', values: _x12 1x2 0x30 }
      - { series: 'gcache_topology_epoch{cluster="c",node="n4"}', values: _x12 0x2 7x30 }
      - { series: 'gcache_topology_epoch{cluster="c",node="n3"}', values: 7x15 stale }
    promql_expr_test:
      - { eval_time: 9m, expr: 'max_over_time(ALERTS{alertstate="firing"}[9m])' }
  - name: scale-in
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",job="gcache",role="node",node="n1",instance="n1"}', values: 1x20 }
      - { series: 'up{cluster="c",job="gcache",role="node",node="n2",instance="n2"}', values: 1x20 }
      - { series: 'up{cluster="c",job="gcache",role="node",node="n3",instance="n3"}', values: 1x20 }
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f1",instance="f1"}', values: 1x20 }
      - { series: 'up{cluster="c",job="gcache",role="node",node="n4",instance="n4"}', values: 1x3 0 stale }
      - { series: 'up{cluster="c",job="gcache",role="node",node="n5",instance="n5"}', values: 1x3 0 stale }
      - { series: 'up{cluster="c",job="gcache",role="node",node="n6",instance="n6"}', values: 1x3 0 stale }
      - { series: 'up{cluster="c",job="gcache",role="node",node="n7",instance="n7"}', values: 1x3 0 stale }
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f2",instance="f2"}', values: 1x3 0 stale }
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f3",instance="f3"}', values: 1x3 0 stale }
      - { series: 'gcache_raft_leader_info{cluster="c",node="n1"}', values: 1x20 }
      - { series: 'gcache_raft_voters{cluster="c",node="n1"}', values: 3x20 }
      - { series: 'gcache_raft_learners{cluster="c",node="n1"}', values: 4x4 0x15 }
    promql_expr_test:
      - { eval_time: 5m, expr: 'max_over_time(ALERTS{alertstate="firing"}[5m])' }
