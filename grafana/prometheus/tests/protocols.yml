# HTTP series have no protocol label and RESP series have one. The objectives count both together.
rule_files: [../recording.yml]
evaluation_interval: 1m
tests:
  - name: failed and slow Redis commands consume the error budgets
    interval: 1m
    input_series:
      - series: 'gcache_frontend_request_seconds_count{cluster="c",op="get",outcome="hit"}'
        values: 0+500x10
      - series: 'gcache_frontend_request_seconds_bucket{cluster="c",op="get",outcome="hit",le="0.1"}'
        values: 0+500x10
      - series: 'gcache_frontend_request_seconds_count{cluster="c",op="get",outcome="hit",protocol="resp"}'
        values: 0+400x10
      - series: 'gcache_frontend_request_seconds_bucket{cluster="c",op="get",outcome="hit",protocol="resp",le="0.1"}'
        values: 0+400x10
      - series: 'gcache_frontend_request_seconds_count{cluster="c",op="get",outcome="failed",protocol="resp"}'
        values: 0+100x10
      # PING and the handshake do not count.
      - series: 'gcache_frontend_request_seconds_count{cluster="c",op="other",outcome="ok",protocol="resp"}'
        values: 0+9000x10
    promql_expr_test:
      - expr: round(gcache:failed_requests:ratio_rate5m, 0.001)
        eval_time: 10m
        exp_samples: [{ labels: '{cluster="c"}', value: 0.1 }]
      - expr: round(gcache:slow_gets:ratio_rate5m, 0.001)
        eval_time: 10m
        exp_samples: [{ labels: '{cluster="c"}', value: 0.1 }]
