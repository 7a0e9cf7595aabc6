# The alerts of groups with `follow` are silent while the stream is healthy, and fire when their conditions hold.
rule_files: [../recording.yml, ../alerts.yml]
evaluation_interval: 15s
tests:
  - name: GcacheTablesUnwritable
    interval: 30s
    input_series:
      - { series: 'gcache_changes_unwritable_tables{cluster="c",node="n1"}', values: 0x9 2x9 0x10 }
      - { series: 'gcache_changes_unwritable_tables{cluster="c",node="n2"}', values: 0x30 }
    alert_rule_test:
      - { eval_time: 4m45s, alertname: GcacheTablesUnwritable }
      - eval_time: 5m
        alertname: GcacheTablesUnwritable
        exp_alerts:
          - exp_labels: { severity: page, cluster: c }
            exp_annotations:
              summary: "UPDATE and DELETE fail on tables that are published for c: gcache doctor prints the repair"
              runbook_url: https://gcache.example/docs/runbooks.md#gcachetablesunwritable
              dashboard_url: http://localhost:3000/d/gcache-changes?var-cluster=c
      - { eval_time: 10m, alertname: GcacheTablesUnwritable }
  - name: GcacheChangesBehind
    interval: 30s
    input_series:
      - { series: 'gcache_changes_lag_seconds{cluster="c",node="n1",group="g"}', values: 0.3x10 30+30x30 }
      - { series: 'gcache_changes_max_staleness_seconds{cluster="c",node="n1",group="g"}', values: 10x41 }
      - { series: 'gcache_changes_lag_seconds{cluster="c",node="n1",group="tolerant"}', values: 0.3x10 30+30x30 }
      - { series: 'gcache_changes_max_staleness_seconds{cluster="c",node="n1",group="tolerant"}', values: 3600x41 }
    alert_rule_test:
      - { eval_time: 7m, alertname: GcacheChangesBehind }
      - eval_time: 8m
        alertname: GcacheChangesBehind
        exp_alerts:
          - exp_labels: { severity: page, cluster: c, group: g }
            exp_annotations:
              summary: "Group g is behind the database by more than max_staleness"
              runbook_url: https://gcache.example/docs/runbooks.md#gcachechangesbehind
              dashboard_url: http://localhost:3000/d/gcache-changes?var-cluster=c
  - name: GcacheUnmatchedReadsRose
    interval: 30s
    input_series:
      - { series: 'gcache_node_unmatched_rise_ratio{cluster="c",node="n1",group="g"}', values: 0.01x10 0.6x30 }
      - { series: 'gcache_node_unmatched_rise_ratio{cluster="c",node="n1",group="job"}', values: 0x10 0.6x10 0x20 }
    alert_rule_test:
      - { eval_time: 15m, alertname: GcacheUnmatchedReadsRose }
      - eval_time: 16m
        alertname: GcacheUnmatchedReadsRose
        exp_alerts:
          - exp_labels: { severity: ticket, cluster: c, group: g }
            exp_annotations:
              summary: "More reads match no statement of group g, and go to the database"
              runbook_url: https://gcache.example/docs/runbooks.md#gcacheunmatchedreadsrose
              dashboard_url: http://localhost:3000/d/gcache-overview?var-cluster=c
  - name: GcacheChangesRetainWal
    interval: 30s
    input_series:
      - { series: 'gcache_changes_retained_bytes{cluster="c",node="n1"}', values: 400x10 600x30 }
      - { series: 'gcache_changes_max_retained_bytes{cluster="c",node="n1"}', values: 1000x41 }
    alert_rule_test:
      - { eval_time: 7m, alertname: GcacheChangesRetainWal }
      - eval_time: 8m
        alertname: GcacheChangesRetainWal
        exp_alerts:
          - exp_labels: { severity: ticket, cluster: c }
            exp_annotations:
              summary: "The replication slot of c retains more than half of changes.max_retained"
              runbook_url: https://gcache.example/docs/runbooks.md#gcachechangesretainwal
              dashboard_url: http://localhost:3000/d/gcache-changes?var-cluster=c
  - name: GcacheChangesNoSpare
    interval: 30s
    input_series:
      - { series: 'up{job="gcache",cluster="c",role="node",node="n1",instance="n1"}', values: 1x60 }
      - { series: 'up{job="gcache",cluster="c",role="node",node="n2",instance="n2"}', values: 1x60 }
      - { series: 'gcache_changes_stream_up{cluster="c",node="n1"}', values: 1x60 }
      - { series: 'gcache_changes_spare_ready{cluster="c",node="n1"}', values: 1x10 0x4 1 0x4 1 0x4 1 0x4 1 0x30 }
      - { series: 'gcache_changes_spare_ready{cluster="c",node="n2"}', values: 0x60 }
      - { series: 'up{job="gcache",cluster="single",role="node",node="n1",instance="s1"}', values: 1x60 }
      - { series: 'gcache_changes_stream_up{cluster="single",node="n1"}', values: 1x60 }
      - { series: 'gcache_changes_spare_ready{cluster="single",node="n1"}', values: 0x60 }
    alert_rule_test:
      - { eval_time: 15m, alertname: GcacheChangesNoSpare }
      - eval_time: 18m
        alertname: GcacheChangesNoSpare
        exp_alerts:
          - exp_labels: { severity: ticket, cluster: c }
            exp_annotations:
              summary: "No node of c has a copy of the replication slot: replacing the reader leaves a gap in the stream"
              runbook_url: https://gcache.example/docs/runbooks.md#gcachechangesnospare
              dashboard_url: http://localhost:3000/d/gcache-changes?var-cluster=c
  - name: GcacheChangesResetOften
    interval: 30s
    input_series:
      - { series: 'gcache_changes_resets_total{cluster="c",node="n1",group="g",reason="truncate"}', values: 0 3x10 3+5x30 }
    alert_rule_test:
      - { eval_time: 6m, alertname: GcacheChangesResetOften }
      - eval_time: 10m
        alertname: GcacheChangesResetOften
        exp_alerts:
          - exp_labels: { severity: ticket, cluster: c, group: g, reason: truncate }
            exp_annotations:
              summary: "Group g was reset more than 10 times in 10 minutes: truncate"
              runbook_url: https://gcache.example/docs/runbooks.md#gcachechangesresetoften
              dashboard_url: http://localhost:3000/d/gcache-changes?var-cluster=c
  - name: GcacheChangesMissed
    interval: 30s
    input_series:
      - { series: 'gcache_changes_checks_total{cluster="c",node="n1",group="g",result="changed"}', values: 0+5x40 }
      - { series: 'gcache_changes_checks_total{cluster="c",node="n1",group="g",result="mismatch"}', values: 0x10 1x30 }
    alert_rule_test:
      - { eval_time: 5m, alertname: GcacheChangesMissed }
      - eval_time: 6m
        alertname: GcacheChangesMissed
        exp_alerts:
          - exp_labels: { severity: ticket, cluster: c, group: g }
            exp_annotations:
              summary: "Group g served values that differ from the database, and no change invalidated them"
              runbook_url: https://gcache.example/docs/runbooks.md#gcachechangesmissed
              dashboard_url: http://localhost:3000/d/gcache-changes?var-cluster=c
