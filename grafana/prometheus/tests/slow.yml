# `promtool test rules grafana/prometheus/tests/slow.yml`: what takes hours until it fires. A budget that burns slowly does over
# the longer windows, and not over the shortest. Rules are evaluated less often than elsewhere, else this would take minutes.
rule_files: [../recording.yml, ../alerts.yml]
evaluation_interval: 2m
tests:
  - name: GcacheAvailabilityBudget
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
              summary: "c: requests fail 6 times as often as the objective bears"
              runbook_url: docs/runbooks.md#gcacheavailabilitybudget
              dashboard_url: /d/gcache-overview
          - exp_labels: { cluster: c, severity: ticket, window: 1d }
            exp_annotations:
              summary: "c: requests fail 3 times as often as the objective bears"
              runbook_url: docs/runbooks.md#gcacheavailabilitybudget
              dashboard_url: /d/gcache-overview
          - exp_labels: { cluster: c, severity: ticket, window: 3d }
            exp_annotations:
              summary: "c: requests fail 1 times as often as the objective bears"
              runbook_url: docs/runbooks.md#gcacheavailabilitybudget
              dashboard_url: /d/gcache-overview
  - name: GcacheLatencyBudget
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
              summary: "c: gets take more than 100 ms 6 times as often as the objective bears"
              runbook_url: docs/runbooks.md#gcachelatencybudget
              dashboard_url: /d/gcache-overview
          - exp_labels: { cluster: c, severity: ticket, window: 1d }
            exp_annotations:
              summary: "c: gets take more than 100 ms 3 times as often as the objective bears"
              runbook_url: docs/runbooks.md#gcachelatencybudget
              dashboard_url: /d/gcache-overview
          - exp_labels: { cluster: c, severity: ticket, window: 3d }
            exp_annotations:
              summary: "c: gets take more than 100 ms 1 times as often as the objective bears"
              runbook_url: docs/runbooks.md#gcachelatencybudget
              dashboard_url: /d/gcache-overview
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
              summary: "c: 1 processes still accept plain text"
              runbook_url: docs/runbooks.md#gcachetlsmigrating
              dashboard_url: /d/gcache-grpc
