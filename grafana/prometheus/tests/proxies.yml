# Each proxy alert fires for proxy a, and not for proxy b, whose trouble is brief or harmless.
rule_files: [../recording.yml, ../alerts.yml]
evaluation_interval: 15s
tests:
  - name: GcacheProxyDown
    interval: 30s
    input_series:
      - { series: 'up{job="gcache-proxy",cluster="c",instance="a"}', values: 1x9 0x9 1x10 }
      - { series: 'up{job="gcache-proxy",cluster="c",instance="b"}', values: 1x9 0 1x20 }
    alert_rule_test:
      - { eval_time: 5m45s, alertname: GcacheProxyDown }
      - eval_time: 6m
        alertname: GcacheProxyDown
        exp_alerts:
          - exp_labels: { severity: page, cluster: c, instance: a, job: gcache-proxy }
            exp_annotations:
              summary: "Proxy a cannot be scraped: its application may have no database"
              runbook_url: https://gcache.example/docs/runbooks.md#gcacheproxydown
              dashboard_url: http://localhost:3000/d/gcache-changes?var-cluster=c
      - { eval_time: 11m, alertname: GcacheProxyDown }
  - name: GcacheProxyPoolFull
    interval: 30s
    input_series:
      - { series: 'gcache_proxy_pool_clients_total{cluster="c",instance="a",outcome="timeout"}', values: 0x9 3x30 }
      - { series: 'gcache_proxy_pool_clients_total{cluster="c",instance="b",outcome="reused"}', values: 0+9x40 }
    alert_rule_test:
      - { eval_time: 4m45s, alertname: GcacheProxyPoolFull }
      - eval_time: 5m
        alertname: GcacheProxyPoolFull
        exp_alerts:
          - exp_labels: { severity: page, cluster: c, instance: a }
            exp_annotations:
              summary: "Clients of proxy a time out waiting for a database connection"
              runbook_url: https://gcache.example/docs/runbooks.md#gcacheproxypoolfull
              dashboard_url: http://localhost:3000/d/gcache-changes?var-cluster=c
      - { eval_time: 11m, alertname: GcacheProxyPoolFull }
  - name: GcacheProxyNotCaching
    interval: 30s
    input_series:
      - { series: 'gcache_proxy_cache_available_info{cluster="c",instance="a"}', values: 1x9 0x14 1x10 }
      - { series: 'gcache_proxy_cache_available_info{cluster="c",instance="b"}', values: 1x9 0x3 1x20 }
    alert_rule_test:
      - { eval_time: 9m45s, alertname: GcacheProxyNotCaching }
      - eval_time: 10m
        alertname: GcacheProxyNotCaching
        exp_alerts:
          - exp_labels: { severity: ticket, cluster: c, instance: a }
            exp_annotations:
              summary: "Proxy a cannot use gcache, so its reads go to the database"
              runbook_url: https://gcache.example/docs/runbooks.md#gcacheproxynotcaching
              dashboard_url: http://localhost:3000/d/gcache-changes?var-cluster=c
      - { eval_time: 13m, alertname: GcacheProxyNotCaching }
  - name: GcacheProxyNotCaching while its lookups fail
    interval: 30s
    input_series:
      - { series: 'gcache_proxy_statements_total{cluster="c",instance="a",outcome="hit"}', values: 0x20 }
      - { series: 'gcache_proxy_statements_total{cluster="c",instance="a",outcome="unavailable"}', values: 0+9x20 }
      - { series: 'gcache_proxy_statements_total{cluster="c",instance="b",outcome="hit"}', values: 0+99x20 }
      - { series: 'gcache_proxy_statements_total{cluster="c",instance="b",outcome="unavailable"}', values: 0+9x20 }
    promql_expr_test:
      - eval_time: 10m
        expr: count by (instance) (ALERTS{alertname="GcacheProxyNotCaching",alertstate="firing"})
        exp_samples: [{ labels: '{instance="a"}', value: 1 }]
  - name: GcacheProxyMismatch
    interval: 30s
    input_series:
      - { series: 'gcache_proxy_compared_reads_total{cluster="c",instance="a",result="mismatch"}', values: 0x9 1x40 }
      - { series: 'gcache_proxy_compared_reads_total{cluster="c",instance="b",result="raced"}', values: 0+1x50 }
    alert_rule_test:
      - { eval_time: 4m45s, alertname: GcacheProxyMismatch }
      - eval_time: 5m
        alertname: GcacheProxyMismatch
        exp_alerts:
          - exp_labels: { severity: ticket, cluster: c, instance: a }
            exp_annotations:
              summary: "Proxy a found cached results that differ from the database"
              runbook_url: https://gcache.example/docs/runbooks.md#gcacheproxymismatch
              dashboard_url: http://localhost:3000/d/gcache-changes?var-cluster=c
      - { eval_time: 21m, alertname: GcacheProxyMismatch }
  - name: A proxy that cannot be scraped keeps its alerts
    interval: 30s
    input_series:
      - { series: 'up{job="gcache-proxy",cluster="c",instance="a"}', values: 1x15 0x20 }
      - { series: 'gcache_proxy_cache_available_info{cluster="c",instance="a"}', values: 0x15 stale }
    promql_expr_test:
      - eval_time: 16m
        expr: count by (instance) (ALERTS{alertname="GcacheProxyNotCaching",alertstate="firing"})
        exp_samples: [{ labels: '{instance="a"}', value: 1 }]
