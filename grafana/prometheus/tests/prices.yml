# `promtool test rules grafana/prometheus/tests/prices.yml`: what a small cluster costs by the list prices.
rule_files: [../recording.yml, ../prices.yml]
evaluation_interval: 1m
tests:
  - name: two tasks, one of them on Spot, behind a load balancer
    interval: 1m
    input_series:
      - series: 'gcache_process_info{cluster="c",node="n1",role="node",capacity="on-demand"}'
        values: 1x20
      - series: 'gcache_process_info{cluster="c",node="f1",role="frontend",capacity="spot"}'
        values: 1x20
      - series: 'gcache_process_cpu_limit_cores{cluster="c",node="n1"}'
        values: 2x20
      - series: 'gcache_process_cpu_limit_cores{cluster="c",node="f1"}'
        values: 1x20
      - series: 'gcache_process_memory_limit_bytes{cluster="c",node="n1"}'
        values: 8589934592x20
      - series: 'gcache_frontend_sent_bytes_total{cluster="c",node="f1"}'
        values: 0+60000000x20
      - series: 'gcache_frontend_sent_bytes_total{cluster="c",node="f1",protocol="resp"}'
        values: 0+90000000x20
      - series: 'gcache_pipeline_received_bytes_total{cluster="c",node="f1",zone="other"}'
        values: 0+60000000x20
      - series: 'gcache_pipeline_sent_bytes_total{cluster="c",node="f1",zone="other"}'
        values: 0x20
      - series: 'aws_applicationelb_consumed_lcus_sum{cluster="c"}'
        values: 2x20
    promql_expr_test:
      - expr: sum by (kind) (gcache:cost:usd_per_hour{kind=~"processors|memory|load balancer|way out"})
        eval_time: 15m
        exp_samples:
          - { labels: '{kind="processors"}', value: 0.0931 }
          - { labels: '{kind="memory"}', value: 0.03556 }
          - { labels: '{kind="load balancer"}', value: 0.0385 }
          - { labels: '{kind="way out"}', value: 0.045 }
      # A megabyte a second.
      - expr: round(sum by (kind) (gcache:cost:usd_per_hour{kind=~"to the internet|between zones"}), 0.0001)
        eval_time: 15m
        exp_samples:
          - { labels: '{kind="to the internet"}', value: 0.324 }
          - { labels: '{kind="between zones"}', value: 0.072 }
  - name: a node and a frontend that share their host's name
    interval: 1m
    input_series:
      - series: 'gcache_process_info{cluster="c",node="vm",instance="vm:2112",role="node",capacity="on-demand"}'
        values: 1x5
      - series: 'gcache_process_info{cluster="c",node="vm",instance="vm:2113",role="frontend",capacity="on-demand"}'
        values: 1x5
      - series: 'gcache_process_cpu_limit_cores{cluster="c",node="vm",instance="vm:2112"}'
        values: 1x5
      - series: 'gcache_process_cpu_limit_cores{cluster="c",node="vm",instance="vm:2113"}'
        values: 1x5
    promql_expr_test:
      - expr: sum(gcache:cost:usd_per_hour)
        eval_time: 4m
        exp_samples: [{ labels: "{}", value: 0.08096 }]
