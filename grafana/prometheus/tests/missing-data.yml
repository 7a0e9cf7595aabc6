# Alerts when targets or series disappear. Each check lists all firing alerts.
rule_files: [../recording.yml, ../alerts.yml]
evaluation_interval: 15s
group_eval_order: [gcache.health, gcache, gcache.objectives, gcache.outages, gcache.alerts, gcache.objectives.alerts]
tests:
  - name: one of two clusters loses all targets
    interval: 15s
    input_series:
      - { series: 'up{cluster="other",job="gcache",role="node",node="n1",instance="n1"}', values: 1x30 }
      - { series: 'up{cluster="other",job="gcache",role="frontend",node="f1",instance="f1"}', values: 1x30 }
      - { series: 'up{cluster="c",job="gcache",role="node",node="n1",instance="n1"}', values: 1x3 stale }
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f1",instance="f1"}', values: 1x3 stale }
    promql_expr_test:
      - eval_time: 45s
        expr: &firing group by (alertname, severity, cluster) (ALERTS{alertstate="firing"})
      - eval_time: 2m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="GcacheNoTargets",severity="page",cluster="c"}', value: 1 }
          - { labels: '{alertname="GcacheNoFrontends",severity="page",cluster="c"}', value: 1 }
          - { labels: '{alertname="GcacheMajorityDown",severity="page",cluster="c"}', value: 1 }
          - { labels: '{alertname="GcacheNoLeader",severity="page",cluster="c"}', value: 1 }
      - eval_time: 7m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="GcacheNoTargets",severity="page",cluster="c"}', value: 1 }
          - { labels: '{alertname="GcacheNoFrontends",severity="page",cluster="c"}', value: 1 }
          - { labels: '{alertname="GcacheMajorityDown",severity="page",cluster="c"}', value: 1 }
          - { labels: '{alertname="GcacheNoLeader",severity="page",cluster="c"}', value: 1 }
    alert_rule_test:
      - eval_time: 2m
        alertname: GcacheNoTargets
        exp_alerts:
          - exp_labels: { severity: page, cluster: c }
            exp_annotations:
              summary: "Prometheus has no targets for c: the cluster is down or service discovery is failing"
              runbook_url: https://gcache.example/docs/runbooks.md#gcachenotargets
              dashboard_url: http://localhost:3000/d/gcache-overview?var-cluster=c
      - eval_time: 2m
        alertname: GcacheNoFrontends
        exp_alerts:
          - exp_labels: { severity: page, cluster: c }
            exp_annotations:
              summary: "No frontend of c is up: all requests fail"
              runbook_url: https://gcache.example/docs/runbooks.md#gcachenofrontends
              dashboard_url: http://localhost:3000/d/gcache-overview?var-cluster=c
      - eval_time: 2m
        alertname: GcacheMajorityDown
        exp_alerts:
          - exp_labels: { severity: page, cluster: c }
            exp_annotations:
              summary: "A majority of the nodes of c is down (0 up)"
              runbook_url: https://gcache.example/docs/runbooks.md#gcachemajoritydown
              dashboard_url: http://localhost:3000/d/gcache-overview?var-cluster=c
  - name: Prometheus starts while one of two clusters is down
    interval: 15s
    input_series:
      - { series: 'up{cluster="other",job="gcache",role="node",node="n1",instance="n1"}', values: 1x30 }
      - { series: 'up{cluster="other",job="gcache",role="frontend",node="f1",instance="f1"}', values: 1x30 }
      - { series: 'up{cluster="other",job="gcache-discovery"}', values: 1x10 }
      - { series: 'up{cluster="c",job="gcache-discovery"}', values: 0x10 }
    promql_expr_test:
      - eval_time: 1m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="GcacheNoTargets",severity="page",cluster="c"}', value: 1 }
          - { labels: '{alertname="GcacheNoFrontends",severity="page",cluster="c"}', value: 1 }
          - { labels: '{alertname="GcacheMajorityDown",severity="page",cluster="c"}', value: 1 }
          - { labels: '{alertname="GcacheNoLeader",severity="page",cluster="c"}', value: 1 }
  - name: Prometheus starts while discovery responds with no targets
    interval: 15s
    input_series:
      - { series: 'up{cluster="other",job="gcache",role="node",node="n1",instance="n1"}', values: 1x30 }
      - { series: 'up{cluster="other",job="gcache",role="frontend",node="f1",instance="f1"}', values: 1x30 }
      - { series: 'up{cluster="other",job="gcache-discovery"}', values: 1x10 }
      - { series: 'up{cluster="c",job="gcache-discovery"}', values: 1x10 }
    promql_expr_test:
      - eval_time: 1m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="GcacheNoTargets",severity="page",cluster="c"}', value: 1 }
          - { labels: '{alertname="GcacheNoFrontends",severity="page",cluster="c"}', value: 1 }
          - { labels: '{alertname="GcacheMajorityDown",severity="page",cluster="c"}', value: 1 }
          - { labels: '{alertname="GcacheNoLeader",severity="page",cluster="c"}', value: 1 }
  - name: Prometheus starts during an outage, without the gcache-discovery job
    interval: 15s
    promql_expr_test:
      - eval_time: 1m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="GcacheNoTargets",severity="page"}', value: 1 }
    alert_rule_test:
      - eval_time: 1m
        alertname: GcacheNoTargets
        exp_alerts:
          - exp_labels: { severity: page }
            exp_annotations:
              summary: "Prometheus has no targets for gcache: the cluster is down or service discovery is failing"
              runbook_url: https://gcache.example/docs/runbooks.md#gcachenotargets
              dashboard_url: http://localhost:3000/d/gcache-overview?var-cluster=
  - name: Prometheus starts beside a healthy cluster
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",job="gcache-discovery"}', values: 1x20 }
      - { series: 'up{cluster="c",job="gcache",role="node",node="n1",instance="n1"}', values: _ 1x20 }
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f1",instance="f1"}', values: _ 1x20 }
      - { series: 'gcache_raft_leader_info{cluster="c",node="n1"}', values: _ 1x20 }
    promql_expr_test:
      - { eval_time: 3m, expr: 'max_over_time(ALERTS{alertstate="firing"}[3m])' }
  - name: the gcache-discovery job has the wrong cluster name
    interval: 15s
    input_series:
      - { series: 'up{cluster="gcache",job="gcache-discovery"}', values: 1x20 }
      - { series: 'up{cluster="c",job="gcache",role="node",node="n1",instance="n1"}', values: _ 1x20 }
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f1",instance="f1"}', values: _ 1x20 }
    promql_expr_test:
      - { eval_time: 3m, expr: 'max_over_time(ALERTS{alertstate="firing"}[3m])' }
  - name: a 60 s scrape interval
    interval: 1m
    input_series:
      - { series: 'up{cluster="c",job="gcache",role="node",node="n1",instance="n1"}', values: 1x5 }
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f1",instance="f1"}', values: 1x5 }
    promql_expr_test:
      - { eval_time: 5m, expr: 'max_over_time(ALERTS{alertstate="firing"}[5m])' }
  - name: discovery drops dead nodes
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",job="gcache",role="node",node="n1",instance="n1"}', values: 1x3 stale }
      - { series: 'up{cluster="c",job="gcache",role="node",node="n2",instance="n2"}', values: 1x3 stale }
      - { series: 'up{cluster="c",job="gcache",role="node",node="n3",instance="n3"}', values: 1x20 }
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f1",instance="f1"}', values: 1x20 }
      - { series: 'gcache_raft_voters{cluster="c",node="n3"}', values: 3x20 }
      - { series: 'gcache_raft_leader_info{cluster="c",node="n3"}', values: 1x3 0x16 }
    promql_expr_test:
      - { eval_time: 45s, expr: *firing }
      - eval_time: 2m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="GcacheMajorityDown",severity="page",cluster="c"}', value: 1 }
          - { labels: '{alertname="GcacheNoLeader",severity="page",cluster="c"}', value: 1 }
  - name: a minority of nodes and some frontends are down
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",job="gcache",role="node",node="n1",instance="n1"}', values: 0x20 }
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f1",instance="f1"}', values: 0x20 }
      - { series: 'up{cluster="c",job="gcache",role="node",node="n2",instance="n2"}', values: 1x20 }
      - { series: 'up{cluster="c",job="gcache",role="node",node="n3",instance="n3"}', values: 1x20 }
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f2",instance="f2"}', values: 1x20 }
    promql_expr_test:
      - eval_time: 3m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="GcacheTargetDown",severity="ticket",cluster="c"}', value: 1 }
  - name: one target serves all roles
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",job="gcache",role="node",node="n1",instance="n1"}', values: 1x20 }
      - { series: 'gcache_raft_voters{cluster="c",node="n1"}', values: 3x20 }
      - { series: 'gcache_process_info{cluster="c",node="n1",role="node",instance="n1"}', values: 1x20 }
      - { series: 'gcache_process_info{cluster="c",node="n2",role="node",instance="n1"}', values: 1x20 }
      - { series: 'gcache_process_info{cluster="c",node="frontend",role="frontend",instance="n1"}', values: 1x20 }
    promql_expr_test:
      - { eval_time: 3m, expr: 'max_over_time(ALERTS{alertstate="firing"}[3m])' }
  - name: a process's alert is held while it is down, until it recovers or is removed
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",job="gcache",role="node",node="n1",instance="n1"}', values: 1x40 }
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f1",instance="f1"}', values: 1x40 }
      - { series: 'up{cluster="c",job="gcache",role="node",node="n2",instance="n2"}', values: 1x7 0x7 1x20 }
      - { series: 'up{cluster="c",job="gcache",role="node",node="n3",instance="n3"}', values: 1x7 0x11 stale }
      - { series: 'up{cluster="c",job="gcache",role="node",node="n4",instance="n4"}', values: 1x40 }
      - { series: 'up{cluster="c",job="gcache",role="node",node="n5",instance="n5"}', values: 1x40 }
      - { series: 'gcache_node_isolated_info{cluster="c",node="n2"}', values: 1x7 stale _x7 0x20 }
      - { series: 'gcache_tls_certificate_left_ratio{cluster="c",node="n3"}', values: 0.1x7 stale }
    promql_expr_test:
      - eval_time: 3m45s
        expr: *firing
        exp_samples:
          - { labels: '{alertname="GcacheNodeIsolated",severity="page",cluster="c"}', value: 1 }
          - { labels: '{alertname="GcacheCertificateExpires",severity="page",cluster="c"}', value: 1 }
          - { labels: '{alertname="GcacheTargetDown",severity="ticket",cluster="c"}', value: 1 }
      - eval_time: 4m30s
        expr: *firing
        exp_samples:
          - { labels: '{alertname="GcacheCertificateExpires",severity="page",cluster="c"}', value: 1 }
          - { labels: '{alertname="GcacheTargetDown",severity="ticket",cluster="c"}', value: 1 }
      - { eval_time: 5m15s, expr: *firing }
    alert_rule_test:
      - eval_time: 3m45s
        alertname: GcacheCertificateExpires
        exp_alerts:
          - exp_labels: { severity: page, cluster: c, node: n3 }
            exp_annotations:
              summary: "The mTLS certificate of n3 has under 20% of its lifetime left and is not being renewed"
              runbook_url: https://gcache.example/docs/runbooks.md#gcachecertificateexpires
              dashboard_url: http://localhost:3000/d/gcache-grpc?var-cluster=c
  - name: a cluster's alert is held while all nodes are lost
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f1",instance="f1"}', values: 1x50 }
      - { series: 'up{cluster="c",job="gcache",role="node",node="n1",instance="n1"}', values: 1x23 stale _x15 1x10 }
      - { series: 'gcache_origin_readable_replicas{cluster="c",node="n1",server="replica"}', values: 0x23 stale _x15 1x10 }
    promql_expr_test:
      - eval_time: 5m30s
        expr: *firing
        exp_samples:
          - { labels: '{alertname="GcacheReplicaOut",severity="ticket",cluster="c"}', value: 1 }
      - eval_time: 9m45s
        expr: *firing
        exp_samples:
          - { labels: '{alertname="GcacheReplicaOut",severity="ticket",cluster="c"}', value: 1 }
          - { labels: '{alertname="GcacheMajorityDown",severity="page",cluster="c"}', value: 1 }
          - { labels: '{alertname="GcacheNoLeader",severity="page",cluster="c"}', value: 1 }
      - { eval_time: 10m30s, expr: *firing }
  - name: an error budget alert is held while all frontends are lost
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",job="gcache",role="node",node="n1",instance="n1"}', values: 1x60 }
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f1",instance="f1"}', values: 1x15 stale }
      - { series: 'gcache_frontend_request_seconds_count{cluster="c",node="f1",op="get",outcome="hit"}', values: 0+300x15 stale }
      - { series: 'gcache_frontend_request_seconds_count{cluster="c",node="f1",op="get",outcome="failed"}', values: 0+300x15 stale }
    promql_expr_test:
      - eval_time: 3m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="GcacheAvailabilityBudget",severity="page",cluster="c"}', value: 1 }
      - eval_time: 12m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="GcacheAvailabilityBudget",severity="page",cluster="c"}', value: 1 }
          - { labels: '{alertname="GcacheNoFrontends",severity="page",cluster="c"}', value: 1 }
  # Their memory is not added up, and the frontend's crashes neither mute nor hold the node's alert.
  - name: a node and a frontend share a host name
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",job="gcache",role="node",node="vm",instance="n"}', values: 1x20 }
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="vm",instance="f"}', values: 1x5 0x14 }
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f1",instance="f1"}', values: 1x20 }
      - { series: 'gcache_process_memory_limit_bytes{cluster="c",node="vm",instance="n"}', values: 1000x20 }
      - { series: 'gcache_process_cgroup_memory_bytes{cluster="c",node="vm",instance="n",kind="anon"}', values: 850x20 }
      - { series: 'gcache_process_cgroup_memory_bytes{cluster="c",node="vm",instance="f",kind="anon"}', values: 100x20 }
      - { series: 'gcache_process_memory_limit_bytes{cluster="c",node="vm",instance="f"}', values: 500x20 }
      - { series: 'process_start_time_seconds{cluster="c",node="vm",instance="f"}', values: 0+15x20 }
      - { series: 'gcache_node_isolated_info{cluster="c",node="vm",instance="n"}', values: 1x11 0x8 }
    promql_expr_test:
      - eval_time: 2m45s
        expr: *firing
        exp_samples:
          - { labels: '{alertname="GcacheNodeIsolated",severity="page",cluster="c"}', value: 1 }
          - { labels: '{alertname="GcacheTargetDown",severity="ticket",cluster="c"}', value: 1 }
      - eval_time: 3m30s
        expr: *firing
        exp_samples:
          - { labels: '{alertname="GcacheTargetDown",severity="ticket",cluster="c"}', value: 1 }
  # Its series end without staleness markers.
  - name: a process is replaced while Prometheus restarts
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",job="gcache",role="node",node="n1",instance="n1"}', values: 1x99 }
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f1",instance="f1"}', values: 1x99 }
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f2",instance="f2"}', values: 1x3 }
      - { series: 'gcache_topology_epoch{cluster="c",node="f2"}', values: 7x3 }
      - { series: 'gcache_topology_epoch{cluster="c",node="n1"}', values: 7x3 _ 8x20 }
    promql_expr_test:
      - { eval_time: 5m, expr: 'max_over_time(ALERTS{alertstate="firing"}[5m])' }
  - name: the leader dies while Prometheus restarts
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",job="gcache",role="node",node="n1",instance="n1"}', values: 1x3 _ 0x20 }
      - { series: 'up{cluster="c",job="gcache",role="node",node="n2",instance="n2"}', values: 1x3 _ 1x20 }
      - { series: 'up{cluster="c",job="gcache",role="node",node="n3",instance="n3"}', values: 1x3 _ 1x20 }
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f1",instance="f1"}', values: 1x3 _ 1x20 }
      - { series: 'gcache_raft_leader_info{cluster="c",node="n1",instance="n1"}', values: 1x3 }
      - { series: 'gcache_raft_active_voters{cluster="c",node="n1",instance="n1"}', values: 3x3 }
      - { series: 'gcache_raft_leader_info{cluster="c",node="n2"}', values: 0x24 }
      - { series: 'gcache_raft_active_voters{cluster="c",node="n2"}', values: 0x24 }
      - { series: 'gcache_raft_voters{cluster="c",node="n2"}', values: 3x24 }
    promql_expr_test:
      - eval_time: 1m45s
        expr: *firing
        exp_samples:
          - { labels: '{alertname="GcacheNoLeader",severity="page",cluster="c"}', value: 1 }
      - eval_time: 3m30s
        expr: *firing
        exp_samples:
          - { labels: '{alertname="GcacheNoLeader",severity="page",cluster="c"}', value: 1 }
          - { labels: '{alertname="GcacheQuorumAtRisk",severity="page",cluster="c"}', value: 1 }
          - { labels: '{alertname="GcacheTargetDown",severity="ticket",cluster="c"}', value: 1 }
  - name: discovery fails while Prometheus keeps its targets
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",job="gcache",role="node",node="n1",instance="n1"}', values: 1x99 }
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f1",instance="f1"}', values: 1x99 }
      - { series: 'up{cluster="c",job="gcache-discovery"}', values: 1x3 0x30 }
    promql_expr_test:
      - { eval_time: 5m, expr: *firing }
      - eval_time: 6m30s
        expr: *firing
        exp_samples:
          - { labels: '{alertname="GcacheDiscoveryDown",severity="ticket",cluster="c"}', value: 1 }
    alert_rule_test:
      - eval_time: 6m30s
        alertname: GcacheDiscoveryDown
        exp_alerts:
          - exp_labels: { severity: ticket, cluster: c }
            exp_annotations:
              summary: "Prometheus cannot reach the service discovery endpoint of c, so its target list may be outdated"
              runbook_url: https://gcache.example/docs/runbooks.md#gcachediscoverydown
              dashboard_url: http://localhost:3000/d/gcache-overview?var-cluster=c
  - name: resident memory replaces missing cgroup statistics
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",job="gcache",role="node",node="n1",instance="n1"}', values: 1x99 }
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f1",instance="f1"}', values: 1x99 }
      - { series: 'gcache_process_memory_limit_bytes{cluster="c",node="n1"}', values: 100x20 }
      - { series: 'process_resident_memory_bytes{cluster="c",node="n1"}', values: 95x20 }
    promql_expr_test:
      - eval_time: 2m30s
        expr: *firing
        exp_samples:
          - { labels: '{alertname="GcacheMemoryNearLimit",severity="page",cluster="c"}', value: 1 }
  # One request in 4000 fails, which is half of what the objective allows.
  - name: the error budget outlasts the frontends
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",job="gcache",role="frontend",node="f1",instance="f1"}', values: 1x19 stale }
      - { series: 'gcache_frontend_request_seconds_count{cluster="c",node="f1",op="get",outcome="hit"}', values: 0+3999x19 stale }
      - { series: 'gcache_frontend_request_seconds_count{cluster="c",node="f1",op="get",outcome="failed"}', values: 0+1x19 stale }
    promql_expr_test:
      - eval_time: 12m
        expr: round(gcache:error_budget:remaining_ratio30d, 0.001)
        exp_samples:
          - { labels: '{cluster="c",slo="availability"}', value: 0.5 }
      - eval_time: 4m
        expr: round(gcache:error_budget:burn_rate1h, 0.001)
        exp_samples:
          - { labels: '{cluster="c",slo="availability"}', value: 0.5 }
  - name: external labels set the base URLs
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",job="gcache",role="node",node="n1",instance="n1"}', values: 1x10 }
    external_labels: { runbook_base_url: "https://wiki.test/gcache", grafana_base_url: "https://ops.test/grafana" }
    alert_rule_test:
      - eval_time: 1m
        alertname: GcacheNoFrontends
        exp_alerts:
          - exp_labels: { severity: page, cluster: c }
            exp_annotations:
              summary: "No frontend of c is up: all requests fail"
              runbook_url: https://wiki.test/gcache#gcachenofrontends
              dashboard_url: https://ops.test/grafana/d/gcache-overview?var-cluster=c
