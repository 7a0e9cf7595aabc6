# AWS list prices in US dollars (us-east-1, December 2026, without discounts), and the cost rules that use them. Edit the
# prices here: the Cost dashboard, `gcache sizing --prices` and the table in docs/aws.md (`just infra-check --bless`) read them.
groups:
  - name: gcache.prices
    interval: 1m
    rules:
      # Fargate on x86-64, per hour. Spot has no list price and is estimated at 30% of on-demand.
      - { record: gcache_price_usd, expr: vector(0.04048), labels: { item: vcpu_hour, capacity: on-demand } }
      - { record: gcache_price_usd, expr: vector(0.01214), labels: { item: vcpu_hour, capacity: spot } }
      - { record: gcache_price_usd, expr: vector(0.004445), labels: { item: gib_hour, capacity: on-demand } }
      - { record: gcache_price_usd, expr: vector(0.001334), labels: { item: gib_hour, capacity: spot } }
      # Application Load Balancer, and its capacity units.
      - { record: gcache_price_usd, expr: vector(0.0225), labels: { item: alb_hour } }
      - { record: gcache_price_usd, expr: vector(0.008), labels: { item: lcu_hour } }
      # Cross-zone transfer costs 0.01 on each side. Set internet_gb to 0 for an internal load balancer.
      - { record: gcache_price_usd, expr: vector(0.02), labels: { item: cross_zone_gb } }
      - { record: gcache_price_usd, expr: vector(0.09), labels: { item: internet_gb } }
      # One RDS instance (db.m7g.large).
      - { record: gcache_price_usd, expr: vector(0.168), labels: { item: database_hour } }
      # A million loads on that instance, if it saturates at 5,000 per second. Used by `gcache sizing --prices`.
      - { record: gcache_price_usd, expr: vector(0.0094), labels: { item: million_loads } }
      # EFS storage for the Raft logs.
      - { record: gcache_price_usd, expr: vector(0.30), labels: { item: efs_gib_month } }
      # One NAT gateway, without data processing.
      - { record: gcache_price_usd, expr: vector(0.045), labels: { item: nat_hour } }
      # Used only by docs/aws.md: the presets' RDS classes, RDS storage, public IPv4 addresses and secrets.
      - { record: gcache_price_usd, expr: vector(0.065), labels: { item: instance_hour, class: db.t4g.medium } }
      - { record: gcache_price_usd, expr: vector(0.956), labels: { item: instance_hour, class: db.r7g.2xlarge } }
      - { record: gcache_price_usd, expr: vector(0.115), labels: { item: database_gib_month } }
      - { record: gcache_price_usd, expr: vector(0.005), labels: { item: address_hour } }
      - { record: gcache_price_usd, expr: vector(0.40), labels: { item: secret_month } }
  - name: gcache.cost
    interval: 1m
    rules:
      - record: gcache:cost:usd_per_hour
        labels: { kind: processors }
        expr: |
          sum by (cluster, capacity) (gcache_process_cpu_limit_cores * on (cluster, instance, node) group_left (capacity) gcache_process_info)
          * on (capacity) group_left () gcache_price_usd{item="vcpu_hour"}
      - record: gcache:cost:usd_per_hour
        labels: { kind: memory }
        expr: |
          sum by (cluster, capacity) (gcache_process_memory_limit_bytes * on (cluster, instance, node) group_left (capacity) gcache_process_info)
          / 1024 ^ 3 * on (capacity) group_left () gcache_price_usd{item="gib_hour"}
      - record: gcache:cost:usd_per_hour
        labels: { kind: load balancer }
        expr: |
          count by (cluster) (aws_applicationelb_consumed_lcus_sum) * on () group_left () gcache_price_usd{item="alb_hour"}
          + sum by (cluster) (aws_applicationelb_consumed_lcus_sum) * on () group_left () gcache_price_usd{item="lcu_hour"}
      - record: gcache:cost:usd_per_hour
        labels: { kind: between zones }
        expr: sum by (cluster) (gcache:cross_zone:bytes_rate5m) * 3600 / 1e9 * on () group_left () gcache_price_usd{item="cross_zone_gb"}
      # Without RESP, whose load balancer is always internal.
      - record: gcache:cost:usd_per_hour
        labels: { kind: to the internet }
        expr: sum by (cluster) (rate(gcache_frontend_sent_bytes_total{protocol!="resp"}[5m])) * 3600 / 1e9 * on () group_left () gcache_price_usd{item="internet_gb"}
      - record: gcache:cost:usd_per_hour
        labels: { kind: database }
        expr: |
          count by (cluster) (aws_rds_cpuutilization_average{dimension_DBInstanceIdentifier!=""})
          * on () group_left () gcache_price_usd{item="database_hour"}
      - record: gcache:cost:usd_per_hour
        labels: { kind: log }
        expr: sum by (cluster) (gcache_raft_disk_bytes) / 1024 ^ 3 / 730 * on () group_left () gcache_price_usd{item="efs_gib_month"}
      # NAT gateways. An environment without its own is charged for one, as an estimate of its other egress path.
      - record: gcache:cost:usd_per_hour
        labels: { kind: way out }
        expr: |
          (
            count by (cluster) (aws_natgateway_active_connection_count_maximum)
            or group by (cluster) (aws_applicationelb_consumed_lcus_sum)
          ) * on () group_left () gcache_price_usd{item="nat_hour"}
      # Extra cost of running the Spot processes on demand.
      - record: gcache:spot_saving:usd_per_hour
        expr: |
          sum by (cluster) (gcache_process_cpu_limit_cores * on (cluster, instance, node) group_left () gcache_process_info{capacity="spot"})
          * on () group_left () (gcache_price_usd{item="vcpu_hour",capacity="on-demand"} - ignoring (capacity) gcache_price_usd{item="vcpu_hour",capacity="spot"})
          + sum by (cluster) (gcache_process_memory_limit_bytes * on (cluster, instance, node) group_left () gcache_process_info{capacity="spot"})
          / 1024 ^ 3
          * on () group_left () (gcache_price_usd{item="gib_hour",capacity="on-demand"} - ignoring (capacity) gcache_price_usd{item="gib_hour",capacity="spot"})
