# Alerts that need an hour or more of data. The long evaluation interval keeps these tests quick.
rule_files: [../recording.yml, ../alerts.yml]
evaluation_interval: 2m
group_eval_order: [gcache.health, gcache, gcache.objectives, gcache.outages, gcache.alerts, gcache.objectives.alerts]
tests:
  - name: GcacheAvailabilityBudget, slow burn
    interval: 1m
    input_series:
      - series: 'gcache_frontend_request_seconds_count{cluster="c",op="get",outcome="hit"}'
        values: 0+995x300
      - series: 'gcache_frontend_request_seconds_count{cluster="c",op="get",outcome="failed"}'
        values: 0+5x300
    alert_rule_test:
      - { eval_time: 10m, alertname: GcacheAvailabilityBudget }
      - eval_time: 4h
        alertname: GcacheAvailabilityBudget
        exp_alerts:
          - exp_labels: { cluster: c, severity: page, window: 6h }
            exp_annotations:
              summary: "Failed requests are consuming the error budget of c at a burn rate above 6 over 6h"
              runbook_url: https://gcache.example/docs/runbooks.md#gcacheavailabilitybudget
              dashboard_url: http://localhost:3000/d/gcache-overview?var-cluster=c
          - exp_labels: { cluster: c, severity: ticket, window: 1d }
            exp_annotations:
              summary: "Failed requests are consuming the error budget of c at a burn rate above 3 over 1d"
              runbook_url: https://gcache.example/docs/runbooks.md#gcacheavailabilitybudget
              dashboard_url: http://localhost:3000/d/gcache-overview?var-cluster=c
          - exp_labels: { cluster: c, severity: ticket, window: 3d }
            exp_annotations:
              summary: "Failed requests are consuming the error budget of c at a burn rate above 1 over 3d"
              runbook_url: https://gcache.example/docs/runbooks.md#gcacheavailabilitybudget
              dashboard_url: http://localhost:3000/d/gcache-overview?var-cluster=c
  - name: GcacheLatencyBudget, slow burn
    interval: 1m
    input_series:
      - series: 'gcache_frontend_request_seconds_count{cluster="c",op="get",outcome="miss"}'
        values: 0+1000x300
      - series: 'gcache_frontend_request_seconds_bucket{cluster="c",op="get",outcome="miss",le="0.1"}'
        values: 0+920x300
    alert_rule_test:
      - { eval_time: 10m, alertname: GcacheLatencyBudget }
      - eval_time: 4h
        alertname: GcacheLatencyBudget
        exp_alerts:
          - exp_labels: { cluster: c, severity: page, window: 6h }
            exp_annotations:
              summary: "Reads slower than 100 ms are consuming the error budget of c at a burn rate above 6 over 6h"
              runbook_url: https://gcache.example/docs/runbooks.md#gcachelatencybudget
              dashboard_url: http://localhost:3000/d/gcache-overview?var-cluster=c
          - exp_labels: { cluster: c, severity: ticket, window: 1d }
            exp_annotations:
              summary: "Reads slower than 100 ms are consuming the error budget of c at a burn rate above 3 over 1d"
              runbook_url: https://gcache.example/docs/runbooks.md#gcachelatencybudget
              dashboard_url: http://localhost:3000/d/gcache-overview?var-cluster=c
          - exp_labels: { cluster: c, severity: ticket, window: 3d }
            exp_annotations:
              summary: "Reads slower than 100 ms are consuming the error budget of c at a burn rate above 1 over 3d"
              runbook_url: https://gcache.example/docs/runbooks.md#gcachelatencybudget
              dashboard_url: http://localhost:3000/d/gcache-overview?var-cluster=c
  - name: GcacheTlsMigrating
    interval: 4m
    input_series:
      - series: 'gcache_process_info{cluster="c",node="n1",tls="migrate"}'
        values: 1x400
    alert_rule_test:
      - { eval_time: 12h, alertname: GcacheTlsMigrating }
      - eval_time: 25h
        alertname: GcacheTlsMigrating
        exp_alerts:
          - exp_labels: { severity: ticket, cluster: c }
            exp_annotations:
              summary: "Processes of c have accepted plaintext connections for a day (1)"
              runbook_url: https://gcache.example/docs/runbooks.md#gcachetlsmigrating
              dashboard_url: http://localhost:3000/d/gcache-grpc?var-cluster=c
  - name: GcacheAvailabilityBudget, fast burn
    interval: 30s
    input_series:
      - series: 'gcache_frontend_request_seconds_count{cluster="c",op="get",outcome="hit"}'
        values: 0+3000x120 360000+2400x40
      - series: 'gcache_frontend_request_seconds_count{cluster="c",op="get",outcome="failed"}'
        values: 0+0x120 0+600x40
    alert_rule_test:
      - { eval_time: 59m, alertname: GcacheAvailabilityBudget }
      - eval_time: 75m
        alertname: GcacheAvailabilityBudget
        exp_alerts:
          - exp_labels: { severity: page, window: 1h, cluster: c }
            exp_annotations:
              summary: "Failed requests are consuming the error budget of c at a burn rate above 14.4 over 1h"
              runbook_url: https://gcache.example/docs/runbooks.md#gcacheavailabilitybudget
              dashboard_url: http://localhost:3000/d/gcache-overview?var-cluster=c
  - name: GcacheLatencyBudget, fast burn
    interval: 30s
    input_series:
      - series: 'gcache_frontend_request_seconds_count{cluster="c",op="get",outcome="miss"}'
        values: 0+3000x160
      - series: 'gcache_frontend_request_seconds_bucket{cluster="c",op="get",outcome="miss",le="0.1"}'
        values: 0+3000x120 360000+1000x40
    alert_rule_test:
      - { eval_time: 59m, alertname: GcacheLatencyBudget }
      - eval_time: 79m
        alertname: GcacheLatencyBudget
        exp_alerts:
          - exp_labels: { severity: page, window: 1h, cluster: c }
            exp_annotations:
              summary: "Reads slower than 100 ms are consuming the error budget of c at a burn rate above 14.4 over 1h"
              runbook_url: https://gcache.example/docs/runbooks.md#gcachelatencybudget
              dashboard_url: http://localhost:3000/d/gcache-overview?var-cluster=c
  - name: GcacheDatabaseReplaced
    interval: 1m
    input_series:
      - series: 'gcache_origin_identifier_change_time_seconds{cluster="c",node="n1"}'
        values: 0x9 600x80
      - series: 'gcache_origin_identifier_change_time_seconds{cluster="c",node="n2"}'
        values: 0x9 600x80
    alert_rule_test:
      - { eval_time: 5m, alertname: GcacheDatabaseReplaced }
      - eval_time: 12m
        alertname: GcacheDatabaseReplaced
        exp_alerts:
          - exp_labels: { severity: ticket, cluster: c }
            exp_annotations:
              summary: "The system identifier of the database of c changed in the last hour"
              runbook_url: https://gcache.example/docs/runbooks.md#gcachedatabasereplaced
              dashboard_url: http://localhost:3000/d/gcache-database?var-cluster=c
      - { eval_time: 75m, alertname: GcacheDatabaseReplaced }
  - name: GcacheHitRatioFell
    interval: 30s
    input_series:
      - series: 'gcache_node_calls_total{cluster="c",node="n1",group="users",outcome="hit"}'
        values: 0+900x140 126000+300x60
      - series: 'gcache_node_calls_total{cluster="c",node="n1",group="users",outcome="miss"}'
        values: 0+100x140 14000+700x60
    alert_rule_test:
      - { eval_time: 65m, alertname: GcacheHitRatioFell }
      - eval_time: 85m
        alertname: GcacheHitRatioFell
        exp_alerts:
          - exp_labels: { severity: ticket, cluster: c, group: users }
            exp_annotations:
              summary: "The hit ratio of group users (30%) is below 70% of its value an hour ago"
              runbook_url: https://gcache.example/docs/runbooks.md#gcachehitratiofell
              dashboard_url: http://localhost:3000/d/gcache-overview?var-cluster=c
  - name: GcacheHitRatioFell, for declined statements whose versions still hit
    interval: 30s
    input_series:
      - series: 'gcache_node_calls_total{cluster="c",node="n1",group="app",outcome="hit"}'
        values: 0+4000x140 560000+3300x60
      - series: 'gcache_frontend_statement_reads_total{cluster="c",node="f1",group="app",result="hit"}'
        values: 0+1000x140 140000+300x60
      - series: 'gcache_frontend_statement_reads_total{cluster="c",node="f1",group="app",result="uncached"}'
        values: 0x140 0+700x60
      # Too few reads for an alert, however many versions they have.
      - series: 'gcache_node_calls_total{cluster="c",node="n1",group="quiet",outcome="hit"}'
        values: 0+4000x200
      - series: 'gcache_frontend_statement_reads_total{cluster="c",node="f1",group="quiet",result="hit"}'
        values: 0+100x140 14000x60
      - series: 'gcache_frontend_statement_reads_total{cluster="c",node="f1",group="quiet",result="load"}'
        values: 0x140 0+100x60
    alert_rule_test:
      - { eval_time: 65m, alertname: GcacheHitRatioFell }
      - eval_time: 85m
        alertname: GcacheHitRatioFell
        exp_alerts:
          - exp_labels: { severity: ticket, cluster: c, group: app }
            exp_annotations:
              summary: "The hit ratio of group app (30%) is below 70% of its value an hour ago"
              runbook_url: https://gcache.example/docs/runbooks.md#gcachehitratiofell
              dashboard_url: http://localhost:3000/d/gcache-overview?var-cluster=c
  - name: GcacheCacheTooSmall
    interval: 30s
    input_series:
      - series: 'gcache_cache_stored_entries_total{cluster="c",node="n1"}'
        values: 0+100x120
      - series: 'gcache_cache_removed_entries_total{cluster="c",node="n1",cause="evicted"}'
        values: 0x40 0+80x80
    alert_rule_test:
      - { eval_time: 20m, alertname: GcacheCacheTooSmall }
      - eval_time: 55m
        alertname: GcacheCacheTooSmall
        exp_alerts:
          - exp_labels: { severity: ticket, cluster: c }
            exp_annotations:
              summary: "Evictions in c have exceeded 50% of inserts for 10 minutes"
              runbook_url: https://gcache.example/docs/runbooks.md#gcachecachetoosmall
              dashboard_url: http://localhost:3000/d/gcache-memory?var-cluster=c
  - name: GcachePauseForgotten
    interval: 30s
    input_series:
      - series: 'gcache_node_ring_paused_info{cluster="c",node="n1"}'
        values: 1x200
    alert_rule_test:
      - { eval_time: 50m, alertname: GcachePauseForgotten }
      - eval_time: 70m
        alertname: GcachePauseForgotten
        exp_alerts:
          - exp_labels: { severity: ticket, cluster: c }
            exp_annotations:
              summary: "Rebalancing of c has been paused for an hour"
              runbook_url: https://gcache.example/docs/runbooks.md#gcachepauseforgotten
              dashboard_url: http://localhost:3000/d/gcache-hash?var-cluster=c
