# Series shared by dashboards and alerts, named level:metric:operation as the Prometheus documentation recommends.
groups:
  # Liveness. These series stay present during an outage, when those of the processes disappear.
  #
  # A restarted Prometheus writes no staleness markers for the targets it had, so their last samples stay visible for
  # five minutes. Samples older than 70 s are therefore ignored. The alerts need a scrape interval of at most 15 s.
  - name: gcache.health
    interval: 5s
    rules:
      # Discovered processes, up or down. Absent if there are none.
      - record: gcache:targets:count
        expr: count by (cluster) (time() - timestamp(up{job="gcache",role!="loadgen"}) < 70)
      # Clusters that should be running: those that had a target in the last day, and those that the gcache-discovery
      # job names. A name whose discovery endpoint responds is ignored while a cluster is running under a name that the
      # job lacks, because the two are probably the same cluster.
      - record: gcache:clusters:known
        expr: |
          group by (cluster) (
            last_over_time(gcache:targets:count[1d])
            or up{job="gcache-discovery"} == 0
            or up{job="gcache-discovery"} unless on () (gcache:targets:count unless on (cluster) up{job="gcache-discovery"})
          )
      # Processes that are up, by role; 0 if there are none. The info metric comes first because one target can serve
      # several roles, as in `gcache dev`.
      - record: gcache:processes:up
        expr: |
          count by (cluster, role) (
            time() - timestamp(gcache_process_info) < 70 unless on (cluster, instance) up{job="gcache"} == 0
          )
          or count by (cluster, role) (
            up{job="gcache",role=~"node|frontend"} == 1 and time() - timestamp(up{job="gcache"}) < 70
          )
          or label_replace(0 * gcache:clusters:known, "role", "node", "", "")
          or label_replace(0 * gcache:clusters:known, "role", "frontend", "", "")
      # Cluster members, up or down. The Raft membership covers service discovery that drops dead nodes.
      - record: gcache:nodes:expected
        expr: |
          max by (cluster) (
            count by (cluster, role) (time() - timestamp(up{job="gcache",role="node"}) < 70)
            or gcache_raft_voters + gcache_raft_learners
            or gcache_raft_voters
            or 0 * gcache:clusters:known
          )
  - name: gcache
    interval: 15s
    rules:
      # Lookups by outcome, including those of statements' versions.
      - record: gcache:calls:rate1m
        expr: sum by (cluster, group, outcome) (rate(gcache_node_calls_total[1m]))
      # Reads of keys and statements. A statement's read also looks up its versions, so the frontends' count replaces
      # the nodes' for such a group. A group that no longer has statements keeps their counters, at a rate of 0.
      - record: gcache:reads:rate5m
        expr: |
          sum by (cluster, group) (
            rate(gcache_node_calls_total{outcome!~"deleted|expired|not-owner|refused"}[5m])
            unless on (cluster, group) rate(gcache_frontend_statement_reads_total[5m]) > 0
            or rate(gcache_frontend_statement_reads_total[5m])
          )
      # Fraction of reads that did not wait for the database.
      - record: gcache:hit_ratio:rate5m
        expr: |
          sum by (cluster, group) (
            rate(gcache_node_calls_total{outcome=~"hit|negative-hit|stale|stale-if-error"}[5m])
            unless on (cluster, group) rate(gcache_frontend_statement_reads_total[5m]) > 0
            or rate(gcache_frontend_statement_reads_total{result="hit"}[5m])
          ) / gcache:reads:rate5m
      # Fraction of misses that joined a load already in progress.
      - record: gcache:coalesced:ratio_rate5m
        expr: |
          sum by (cluster, group) (rate(gcache_node_calls_total{outcome="collapsed"}[5m]))
          / sum by (cluster, group) (rate(gcache_node_calls_total{outcome=~"miss|collapsed"}[5m]))
      # Keys or results loaded from the database per read.
      - record: gcache:origin_share:ratio_rate5m
        expr: |
          sum by (cluster, group) (rate(gcache_origin_loaded_keys_total[5m]))
          / gcache:reads:rate5m
      # Largest ratio of a member's partitions to its share by memory.
      - record: gcache:partition_imbalance:ratio
        expr: |
          max by (cluster) (gcache_node_owned_partitions / on (cluster, node) gcache_node_weight_bytes)
          / (sum by (cluster) (gcache_node_owned_partitions) / sum by (cluster) (gcache_node_weight_bytes))
      # Cross-zone traffic, which AWS bills.
      - record: gcache:cross_zone:bytes_rate5m
        labels: { traffic: look-ups }
        expr: |
          sum by (cluster) (rate(gcache_pipeline_sent_bytes_total{zone="other"}[5m]))
          + sum by (cluster) (rate(gcache_pipeline_received_bytes_total{zone="other"}[5m]))
      - record: gcache:cross_zone:bytes_rate5m
        labels: { traffic: copies }
        expr: sum by (cluster) (rate(gcache_node_copied_bytes_total{zone="other"}[5m]))
      - record: gcache:cross_zone:bytes_rate5m
        labels: { traffic: moves }
        expr: sum by (cluster) (rate(gcache_node_transfer_sent_bytes_total{zone="other"}[5m]))
  # Service level objectives over 30 days: 99.95% of valid requests succeed, and 99% of single-key reads take at most
  # 100 ms. There is an error ratio for each window of the burn-rate alerts.
  - name: gcache.objectives
    interval: 30s
    rules:
      - record: gcache:failed_requests:ratio_rate5m
        expr: |
          sum by (cluster) (rate(gcache_frontend_request_seconds_count{op!="other",outcome="failed"}[5m]))
          / sum by (cluster) (rate(gcache_frontend_request_seconds_count{op!="other",outcome!="refused"}[5m]))
      - record: gcache:slow_gets:ratio_rate5m
        expr: |
          1 - sum by (cluster) (rate(gcache_frontend_request_seconds_bucket{op="get",outcome!="refused",le="0.1"}[5m]))
          / sum by (cluster) (rate(gcache_frontend_request_seconds_count{op="get",outcome!="refused"}[5m]))
      - record: gcache:failed_requests:ratio_rate30m
        expr: |
          sum by (cluster) (rate(gcache_frontend_request_seconds_count{op!="other",outcome="failed"}[30m]))
          / sum by (cluster) (rate(gcache_frontend_request_seconds_count{op!="other",outcome!="refused"}[30m]))
      - record: gcache:slow_gets:ratio_rate30m
        expr: |
          1 - sum by (cluster) (rate(gcache_frontend_request_seconds_bucket{op="get",outcome!="refused",le="0.1"}[30m]))
          / sum by (cluster) (rate(gcache_frontend_request_seconds_count{op="get",outcome!="refused"}[30m]))
      - record: gcache:failed_requests:ratio_rate1h
        expr: |
          sum by (cluster) (rate(gcache_frontend_request_seconds_count{op!="other",outcome="failed"}[1h]))
          / sum by (cluster) (rate(gcache_frontend_request_seconds_count{op!="other",outcome!="refused"}[1h]))
      - record: gcache:slow_gets:ratio_rate1h
        expr: |
          1 - sum by (cluster) (rate(gcache_frontend_request_seconds_bucket{op="get",outcome!="refused",le="0.1"}[1h]))
          / sum by (cluster) (rate(gcache_frontend_request_seconds_count{op="get",outcome!="refused"}[1h]))
      - record: gcache:failed_requests:ratio_rate2h
        expr: |
          sum by (cluster) (rate(gcache_frontend_request_seconds_count{op!="other",outcome="failed"}[2h]))
          / sum by (cluster) (rate(gcache_frontend_request_seconds_count{op!="other",outcome!="refused"}[2h]))
      - record: gcache:slow_gets:ratio_rate2h
        expr: |
          1 - sum by (cluster) (rate(gcache_frontend_request_seconds_bucket{op="get",outcome!="refused",le="0.1"}[2h]))
          / sum by (cluster) (rate(gcache_frontend_request_seconds_count{op="get",outcome!="refused"}[2h]))
      - record: gcache:failed_requests:ratio_rate6h
        expr: |
          sum by (cluster) (rate(gcache_frontend_request_seconds_count{op!="other",outcome="failed"}[6h]))
          / sum by (cluster) (rate(gcache_frontend_request_seconds_count{op!="other",outcome!="refused"}[6h]))
      - record: gcache:slow_gets:ratio_rate6h
        expr: |
          1 - sum by (cluster) (rate(gcache_frontend_request_seconds_bucket{op="get",outcome!="refused",le="0.1"}[6h]))
          / sum by (cluster) (rate(gcache_frontend_request_seconds_count{op="get",outcome!="refused"}[6h]))
      - record: gcache:failed_requests:ratio_rate1d
        expr: |
          sum by (cluster) (rate(gcache_frontend_request_seconds_count{op!="other",outcome="failed"}[1d]))
          / sum by (cluster) (rate(gcache_frontend_request_seconds_count{op!="other",outcome!="refused"}[1d]))
      - record: gcache:slow_gets:ratio_rate1d
        expr: |
          1 - sum by (cluster) (rate(gcache_frontend_request_seconds_bucket{op="get",outcome!="refused",le="0.1"}[1d]))
          / sum by (cluster) (rate(gcache_frontend_request_seconds_count{op="get",outcome!="refused"}[1d]))
      - record: gcache:failed_requests:ratio_rate3d
        expr: |
          sum by (cluster) (rate(gcache_frontend_request_seconds_count{op!="other",outcome="failed"}[3d]))
          / sum by (cluster) (rate(gcache_frontend_request_seconds_count{op!="other",outcome!="refused"}[3d]))
      - record: gcache:slow_gets:ratio_rate3d
        expr: |
          1 - sum by (cluster) (rate(gcache_frontend_request_seconds_bucket{op="get",outcome!="refused",le="0.1"}[3d]))
          / sum by (cluster) (rate(gcache_frontend_request_seconds_count{op="get",outcome!="refused"}[3d]))
      # At a burn rate of 1, the error budget lasts exactly 30 days.
      - record: gcache:error_budget:burn_rate1h
        labels: { slo: availability }
        expr: gcache:failed_requests:ratio_rate1h / 0.0005
      - record: gcache:error_budget:burn_rate1h
        labels: { slo: latency }
        expr: gcache:slow_gets:ratio_rate1h / 0.01
      # Request rates, so that the 30-day window reads one series per cluster instead of every frontend's counters.
      - record: gcache:slo_requests:rate5m
        labels: { slo: availability }
        expr: sum by (cluster) (rate(gcache_frontend_request_seconds_count{op!="other",outcome!="refused"}[5m]))
      - record: gcache:slo_requests:rate5m
        labels: { slo: latency }
        expr: sum by (cluster) (rate(gcache_frontend_request_seconds_count{op="get",outcome!="refused"}[5m]))
      # Error rate divided by the error ratio that the objective allows.
      - record: gcache:slo_errors:weighted_rate5m
        expr: |
          (gcache:slo_requests:rate5m{slo="availability"} > 0)
            * on (cluster) group_left () gcache:failed_requests:ratio_rate5m / 0.0005
          or (gcache:slo_requests:rate5m{slo="latency"} > 0)
            * on (cluster) group_left () gcache:slow_gets:ratio_rate5m / 0.01
      # Fraction of the error budget left, over 30 days or the retained history; negative if overspent. Requests that
      # reach no frontend are not counted.
      - record: gcache:error_budget:remaining_ratio30d
        expr: 1 - sum_over_time(gcache:slo_errors:weighted_rate5m[30d]) / sum_over_time(gcache:slo_requests:rate5m[30d])
