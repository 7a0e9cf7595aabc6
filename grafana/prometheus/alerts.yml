# Severity `page` needs an immediate response; `ticket` can wait for working hours. Each alert has a section in
# docs/runbooks.md and a test in tests/. The rules depend on recording.yml.
#
# Links are absolute. Set their base URLs with `gcache monitoring --runbook-url --grafana-url`, or, if you load this file
# directly, with the external labels `runbook_base_url` and `grafana_base_url` in Prometheus's global configuration.
groups:
  # These alerts fire on missing data. Their duration covers the first discovery and scrape after Prometheus starts.
  - name: gcache.outages
    rules:
      - alert: GcacheNoTargets
        expr: |
          gcache:clusters:known unless on (cluster) gcache:targets:count
          or absent(gcache:clusters:known)
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "Prometheus has no targets for {{ or $labels.cluster `gcache` }}: the cluster is down or service discovery is failing"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachenotargets'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-overview?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheNoFrontends
        expr: max by (cluster) (gcache:processes:up{role="frontend"}) == 0
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "No frontend of {{ $labels.cluster }} is up: all requests fail"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachenofrontends'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-overview?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheMajorityDown
        expr: |
          max by (cluster) (gcache:processes:up{role="node"}) < gcache:nodes:expected / 2
          or max by (cluster) (gcache:processes:up{role="node"}) == 0
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "A majority of the nodes of {{ $labels.cluster }} is down ({{ $value }} up)"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachemajoritydown'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-overview?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheTargetDown
        expr: up{job="gcache",role!="loadgen"} == 0
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachetargetdown'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-overview?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheDiscoveryDown
        expr: max by (cluster) (up{job="gcache-discovery"}) == 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "Prometheus cannot reach the service discovery endpoint of {{ $labels.cluster }}, so its target list may be outdated"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachediscoverydown'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-overview?var-cluster={{ urlquery $labels.cluster }}'
      # The job is that of docs/proxy.md.
      - alert: GcacheProxyDown
        expr: up{job="gcache-proxy"} == 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "Proxy {{ $labels.instance }} cannot be scraped: its application may have no database"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcacheproxydown'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-changes?var-cluster={{ urlquery $labels.cluster }}'
  - name: gcache.alerts
    rules:
      # Firing alerts whose source can no longer be scraped: their process, all nodes, or for the error budgets all
      # frontends. Every alert below ends with `or` and this series, so that missing data never resolves it. The value
      # is -1, which summaries omit. This rule must come first in the group and read scraped series directly, or an
      # alert would resolve one evaluation before it is held.
      - record: gcache:alerts:unobserved
        expr: |
          -group without (alertstate, severity) (
            ALERTS{alertname=~"Gcache.+",alertstate="firing"} and on (cluster) gcache:clusters:known
              unless on (cluster) (up{job="gcache",role="node"} == 1 or gcache_process_info{role="node"})
            or ALERTS{alertname=~"Gcache.+",alertstate="firing",instance!=""}
              and on (cluster, instance) up{job=~"gcache|gcache-proxy"} == 0
            or ALERTS{alertname=~"Gcache.+",alertstate="firing",instance="",node!=""}
              and on (cluster, node) up{job="gcache",role="node"} == 0
            or ALERTS{alertname=~"Gcache.+Budget",alertstate="firing"}
              and on (cluster) gcache:processes:up{role="frontend"} == 0
          )
      # `up` excludes the last samples of a leader that died while Prometheus restarted.
      - alert: GcacheNoLeader
        expr: |
          max by (cluster) (gcache_raft_leader_info unless on (cluster, node, instance) up{job="gcache"} == 0) == 0
          or max by (cluster) (ALERTS{alertname="GcacheMajorityDown",alertstate="firing"})
            unless on (cluster) gcache_raft_leader_info
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheNoLeader"}
        for: 10s
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.cluster }} has no Raft leader: invalidations and cluster changes fail"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachenoleader'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-raft?var-cluster={{ urlquery $labels.cluster }}'
      # A rolling restart takes one voter away at a time, each for less than this duration.
      - alert: GcacheQuorumAtRisk
        expr: |
          max by (cluster) (gcache_raft_active_voters unless on (cluster, node, instance) up{job="gcache"} == 0)
            <= floor(max by (cluster) (gcache_raft_voters) / 2) + 1
            < max by (cluster) (gcache_raft_voters)
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheQuorumAtRisk"}
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.cluster }} has lost a Raft voter and cannot tolerate another failure"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachequorumatrisk'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-raft?var-cluster={{ urlquery $labels.cluster }}'
      # A cluster with one zone or one voter has no placement to correct.
      - alert: GcacheVotersInOneZone
        expr: |
          2 * max by (cluster) (gcache_raft_largest_zone_voters) > max by (cluster) (gcache_raft_voters)
          and max by (cluster) (gcache_raft_voters) > 1
          and max by (cluster) (gcache_raft_member_zones) > 1
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheVotersInOneZone"}
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "Most Raft voters of {{ $labels.cluster }} are in one zone: losing that zone would lose the quorum"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachevotersinonezone'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-raft?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheManyElections
        expr: |
          sum by (cluster) (increase(gcache_raft_elections_total[15m])) > 3
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheManyElections"}
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.cluster }} had more than 3 leader elections in 15 minutes{{ if ge $value 0.0 }} ({{ $value | humanize }}){{ end }}"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachemanyelections'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-raft?var-cluster={{ urlquery $labels.cluster }}'
      # A starting node has no lease until it has joined.
      - alert: GcacheNodeIsolated
        expr: |
          gcache_node_isolated_info == 1
          unless on (cluster, node, instance) time() - process_start_time_seconds < 120
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheNodeIsolated"}
        for: 10s
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.node }} is isolated from the Raft leader: reads may be stale and invalidations fail"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachenodeisolated'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-raft?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheNodeKeptOut
        expr: |
          max by (cluster, node, reason) (gcache_node_obstacle_info) == 1
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheNodeKeptOut"}
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.node }} cannot join the cluster: {{ $labels.reason }}"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachenodekeptout'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-raft?var-cluster={{ urlquery $labels.cluster }}'
      # The duration covers a recovery, in which processes briefly know both the old and the new cluster.
      - alert: GcacheSplitCluster
        expr: |
          max by (cluster) (gcache_discovery_known_clusters) > 1
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheSplitCluster"}
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "The seeds of {{ $labels.cluster }} belong to different clusters, which do not share invalidations"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachesplitcluster'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-raft?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheStatesApart
        expr: |
          increase(gcache_raft_diverged_peers_total[1h]) > 0
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheStatesApart"}
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.node }} detected Raft state divergence: a peer's state differs at the same log index"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachestatesapart'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-raft?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheRaftDiskSlow
        expr: |
          histogram_quantile(0.99, sum by (cluster, node, le) (rate(gcache_raft_sync_seconds_bucket[5m]))) > 0.1
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheRaftDiskSlow"}
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "Raft log fsync p99 on {{ $labels.node }} exceeds 100 ms{{ if ge $value 0.0 }} ({{ $value | humanizeDuration }}){{ end }}"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcacheraftdiskslow'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-raft?var-cluster={{ urlquery $labels.cluster }}'
      # A starting process has no current topology until it has reached the cluster. The age limit excludes the last
      # samples of a process that was replaced while Prometheus restarted.
      - alert: GcacheEpochBehind
        expr: |
          gcache_topology_epoch < on (cluster) group_left () max by (cluster) (gcache_topology_epoch offset 30s)
          and time() - timestamp(gcache_topology_epoch) < 40
          unless on (cluster, node, instance) time() - process_start_time_seconds < 120
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheEpochBehind"}
        for: 15s
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.node }} is using a topology that has been outdated for over 30 seconds"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcacheepochbehind'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-hash?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheGroupUnusable
        expr: |
          max by (cluster, node) (gcache_origin_unusable_groups) > 0
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheGroupUnusable"}
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.node }} cannot load one or more groups from the database{{ if ge $value 0.0 }} ({{ $value | humanize }}){{ end }}"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachegroupunusable'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-database?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheOriginRefusing
        expr: |
          sum by (cluster, group, limit) (rate(gcache_origin_refused_keys_total{limit=~"miss_queue|miss_queue_timeout"}[1m])) > 1
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheOriginRefusing"}
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "Load shedding is rejecting misses of group {{ $labels.group }}: {{ $labels.limit }}"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcacheoriginrefusing'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-database?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheOriginSaturated
        expr: |
          gcache_origin_busy_connections >= gcache_origin_max_connections and gcache_origin_max_connections > 0
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheOriginSaturated"}
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "The database connection pool of {{ $labels.node }} has been exhausted for 2 minutes"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcacheoriginsaturated'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-database?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheOriginLoginsFail
        expr: |
          sum by (cluster, server) (rate(gcache_origin_opened_connections_total{outcome="failed"}[1m])) > 0
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheOriginLoginsFail"}
        for: 3m
        labels: { severity: ticket }
        annotations:
          summary: "Connection attempts to database server {{ $labels.server }} have been failing for 3 minutes"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcacheoriginloginsfail'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-database?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheDatabaseReplaced
        expr: |
          time() - max by (cluster) (gcache_origin_identifier_change_time_seconds > 0) < 3600
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheDatabaseReplaced"}
        labels: { severity: ticket }
        annotations:
          summary: "The system identifier of the database of {{ $labels.cluster }} changed in the last hour"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachedatabasereplaced'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-database?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheFencesWait
        expr: |
          max by (cluster, node) (gcache_origin_fence_wait_seconds) > 30
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheFencesWait"}
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.node }} cannot get the primary's WAL position (LSN), so invalidated keys bypass read replicas"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachefenceswait'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-database?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheReplicaOut
        expr: |
          sum by (cluster, server) (gcache_origin_readable_replicas) == 0
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheReplicaOut"}
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "Read replica {{ $labels.server }} has been lagging or unavailable for 5 minutes"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachereplicaout'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-database?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheTablesUnwritable
        expr: |
          max by (cluster) (gcache_changes_unwritable_tables) > 0
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheTablesUnwritable"}
        labels: { severity: page }
        annotations:
          summary: "UPDATE and DELETE fail on tables that are published for {{ $labels.cluster }}: gcache doctor prints the repair"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachetablesunwritable'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-changes?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheChangesBehind
        expr: |
          max by (cluster, group) (gcache_changes_lag_seconds > gcache_changes_max_staleness_seconds)
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheChangesBehind"}
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "Group {{ $labels.group }} is behind the database by more than max_staleness"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachechangesbehind'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-changes?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheChangesRetainWal
        expr: |
          max by (cluster) (gcache_changes_retained_bytes / (gcache_changes_max_retained_bytes > 0)) > 0.5
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheChangesRetainWal"}
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "The replication slot of {{ $labels.cluster }} retains more than half of changes.max_retained"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachechangesretainwal'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-changes?var-cluster={{ urlquery $labels.cluster }}'
      # Averaged, because a spare without a free slot still gets a copy each time that its previous one times out.
      - alert: GcacheChangesNoSpare
        expr: |
          max by (cluster) (avg_over_time(gcache_changes_spare_ready[2m])) < 0.5
            and on (cluster) gcache_changes_stream_up == 1
            and on (cluster) gcache:nodes:expected > 1
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheChangesNoSpare"}
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "No node of {{ $labels.cluster }} has a copy of the replication slot: replacing the reader leaves a gap in the stream"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachechangesnospare'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-changes?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheChangesResetOften
        expr: |
          sum by (cluster, group, reason) (increase(gcache_changes_resets_total[10m])) > 10
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheChangesResetOften"}
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "Group {{ $labels.group }} was reset more than 10 times in 10 minutes: {{ $labels.reason }}"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachechangesresetoften'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-changes?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheUnmatchedReadsRose
        expr: |
          max by (cluster, group) (gcache_node_unmatched_rise_ratio) > 0.15
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheUnmatchedReadsRose"}
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "More reads match no statement of group {{ $labels.group }}, and go to the database"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcacheunmatchedreadsrose'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-overview?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheChangesMissed
        expr: |
          sum by (cluster, group) (increase(gcache_changes_checks_total{result="mismatch"}[15m])) > 0
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheChangesMissed"}
        labels: { severity: ticket }
        annotations:
          summary: "Group {{ $labels.group }} served values that differ from the database, and no change invalidated them"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachechangesmissed'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-changes?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheHitRatioFell
        expr: |
          gcache:hit_ratio:rate5m < 0.7 * (gcache:hit_ratio:rate5m offset 1h)
          and on (cluster, group) gcache:reads:rate5m > 10
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheHitRatioFell"}
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "The hit ratio of group {{ $labels.group }}{{ if ge $value 0.0 }} ({{ $value | humanizePercentage }}){{ end }} is below 70% of its value an hour ago"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachehitratiofell'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-overview?var-cluster={{ urlquery $labels.cluster }}'
      # Resident memory stands in where the kernel provides no cgroup statistics.
      - alert: GcacheMemoryNearLimit
        expr: |
          (
            sum by (cluster, node, instance) (gcache_process_cgroup_memory_bytes{kind!="file"})
            or max by (cluster, node, instance) (process_resident_memory_bytes)
          ) / max by (cluster, node, instance) (gcache_process_memory_limit_bytes) > 0.92
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheMemoryNearLimit"}
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.node }} uses over 92% of its memory limit{{ if ge $value 0.0 }} ({{ $value | humanizePercentage }}){{ end }} and risks an OOM kill"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachememorynearlimit'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-memory?var-cluster={{ urlquery $labels.cluster }}'
      # The short window resolves the alert soon after evictions stop.
      - alert: GcacheCacheTooSmall
        expr: |
          sum by (cluster) (rate(gcache_cache_removed_entries_total{cause="evicted"}[10m]))
          > 0.5 * sum by (cluster) (rate(gcache_cache_stored_entries_total[10m]))
          and sum by (cluster) (rate(gcache_cache_removed_entries_total{cause="evicted"}[2m])) > 0
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheCacheTooSmall"}
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "Evictions in {{ $labels.cluster }} have exceeded 50% of inserts for 10 minutes"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachecachetoosmall'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-memory?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcachePartitionsUneven
        expr: |
          gcache:partition_imbalance:ratio > 1.25
          and on (cluster) max by (cluster) (gcache_node_ring_paused_info) == 0
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcachePartitionsUneven"}
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "A member of {{ $labels.cluster }} owns over 1.25 times its share of partitions{{ if ge $value 0.0 }} ({{ $value | humanize }}){{ end }}"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachepartitionsuneven'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-hash?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcachePauseForgotten
        expr: |
          max by (cluster) (gcache_node_ring_paused_info) == 1
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcachePauseForgotten"}
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: "Rebalancing of {{ $labels.cluster }} has been paused for an hour"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachepauseforgotten'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-hash?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheCopiesLost
        expr: |
          increase(gcache_node_unheard_copies_events_total[10m]) > 0
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheCopiesLost"}
        labels: { severity: ticket }
        annotations:
          summary: "Replication from {{ $labels.node }} to a standby failed, and the standby's copies were invalidated"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachecopieslost'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-hash?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheCpuThrottled
        expr: |
          rate(gcache_process_throttled_seconds_total[5m]) > 0.1
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheCpuThrottled"}
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.node }} is throttled by its CPU quota over 10% of the time{{ if ge $value 0.0 }} ({{ $value | humanizePercentage }}){{ end }}"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachecputhrottled'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-overview?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheLogLost
        expr: |
          increase(gcache_process_lost_lines_total[5m]) > 0
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheLogLost"}
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.node }} is dropping log lines: the disk is full or nothing reads stderr"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcacheloglost'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-overview?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheTlsMigrating
        expr: |
          count by (cluster) (gcache_process_info{tls="migrate"}) > 0
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheTlsMigrating"}
        for: 1d
        labels: { severity: ticket }
        annotations:
          summary: "Processes of {{ $labels.cluster }} have accepted plaintext connections for a day{{ if ge $value 0.0 }} ({{ $value | humanize }}){{ end }}"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachetlsmigrating'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-grpc?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheTlsRefused
        expr: |
          sum by (cluster, reason) (increase(gcache_tls_refused_connections_total[10m])) > 10
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheTlsRefused"}
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.cluster }} is rejecting mTLS connections: {{ $labels.reason }}"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachetlsrefused'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-grpc?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheCaExpires
        expr: |
          min by (cluster) (gcache_tls_ca_valid_seconds) < 30 * 86400
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheCaExpires"}
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "An mTLS CA of {{ $labels.cluster }} expires within 30 days{{ if ge $value 0.0 }} ({{ $value | humanizeDuration }}){{ end }}"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachecaexpires'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-grpc?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheCertificateExpires
        expr: |
          gcache_tls_certificate_left_ratio < 0.2
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheCertificateExpires"}
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "The mTLS certificate of {{ $labels.node }} has under 20% of its lifetime left{{ if ge $value 0.0 }} ({{ $value | humanizePercentage }}){{ end }} and is not being renewed"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachecertificateexpires'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-grpc?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheClientCertificateExpires
        expr: |
          gcache_frontend_certificate_valid_seconds < 86400
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheClientCertificateExpires"}
        for: 10m
        labels: { severity: page }
        annotations:
          summary: "The client-facing certificate of {{ $labels.node }} expires within a day"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcacheclientcertificateexpires'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-grpc?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheNotReady
        expr: |
          gcache_process_ready_info == 0
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheNotReady"}
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.node }} is running but not ready: run gcache doctor"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachenotready'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-overview?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheProxyPoolFull
        expr: |
          sum by (cluster, instance) (increase(gcache_proxy_pool_clients_total{outcome="timeout"}[5m])) > 0
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheProxyPoolFull"}
        labels: { severity: page }
        annotations:
          summary: "Clients of proxy {{ $labels.instance }} time out waiting for a database connection"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcacheproxypoolfull'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-changes?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheProxyNotCaching
        expr: |
          max by (cluster, instance) (gcache_proxy_cache_available_info) == 0
          or sum by (cluster, instance) (rate(gcache_proxy_statements_total{outcome="unavailable"}[2m]))
            > sum by (cluster, instance) (rate(gcache_proxy_statements_total{outcome="hit"}[2m]))
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheProxyNotCaching"}
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "Proxy {{ $labels.instance }} cannot use gcache, so its reads go to the database"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcacheproxynotcaching'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-changes?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheProxyMismatch
        expr: |
          sum by (cluster, instance) (increase(gcache_proxy_compared_reads_total{result="mismatch"}[15m])) > 0
          or ignoring (alertname) gcache:alerts:unobserved{alertname="GcacheProxyMismatch"}
        labels: { severity: ticket }
        annotations:
          summary: "Proxy {{ $labels.instance }} found cached results that differ from the database"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcacheproxymismatch'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-changes?var-cluster={{ urlquery $labels.cluster }}'
  # Multiwindow burn-rate alerts (Google's Site Reliability Workbook, chapter 5). The long window shows that the budget
  # consumed is significant, and the short one that it is still being consumed.
  - name: gcache.objectives.alerts
    rules:
      - alert: GcacheAvailabilityBudget
        expr: |
          gcache:failed_requests:ratio_rate1h > 14.4 * 0.0005
          and gcache:failed_requests:ratio_rate5m > 14.4 * 0.0005
          or on (cluster) gcache:alerts:unobserved{alertname="GcacheAvailabilityBudget",window="1h"}
        for: 2m
        labels: { severity: page, window: 1h }
        annotations:
          summary: "Failed requests are consuming the error budget of {{ $labels.cluster }} at a burn rate above 14.4 over 1h"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcacheavailabilitybudget'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-overview?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheAvailabilityBudget
        expr: |
          gcache:failed_requests:ratio_rate6h > 6 * 0.0005
          and gcache:failed_requests:ratio_rate30m > 6 * 0.0005
          or on (cluster) gcache:alerts:unobserved{alertname="GcacheAvailabilityBudget",window="6h"}
        for: 15m
        labels: { severity: page, window: 6h }
        annotations:
          summary: "Failed requests are consuming the error budget of {{ $labels.cluster }} at a burn rate above 6 over 6h"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcacheavailabilitybudget'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-overview?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheAvailabilityBudget
        expr: |
          gcache:failed_requests:ratio_rate1d > 3 * 0.0005
          and gcache:failed_requests:ratio_rate2h > 3 * 0.0005
          or on (cluster) gcache:alerts:unobserved{alertname="GcacheAvailabilityBudget",window="1d"}
        for: 1h
        labels: { severity: ticket, window: 1d }
        annotations:
          summary: "Failed requests are consuming the error budget of {{ $labels.cluster }} at a burn rate above 3 over 1d"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcacheavailabilitybudget'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-overview?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheAvailabilityBudget
        expr: |
          gcache:failed_requests:ratio_rate3d > 1 * 0.0005
          and gcache:failed_requests:ratio_rate6h > 1 * 0.0005
          or on (cluster) gcache:alerts:unobserved{alertname="GcacheAvailabilityBudget",window="3d"}
        for: 3h
        labels: { severity: ticket, window: 3d }
        annotations:
          summary: "Failed requests are consuming the error budget of {{ $labels.cluster }} at a burn rate above 1 over 3d"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcacheavailabilitybudget'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-overview?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheLatencyBudget
        expr: |
          gcache:slow_gets:ratio_rate1h > 14.4 * 0.01
          and gcache:slow_gets:ratio_rate5m > 14.4 * 0.01
          or on (cluster) gcache:alerts:unobserved{alertname="GcacheLatencyBudget",window="1h"}
        for: 2m
        labels: { severity: page, window: 1h }
        annotations:
          summary: "Reads slower than 100 ms are consuming the error budget of {{ $labels.cluster }} at a burn rate above 14.4 over 1h"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachelatencybudget'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-overview?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheLatencyBudget
        expr: |
          gcache:slow_gets:ratio_rate6h > 6 * 0.01
          and gcache:slow_gets:ratio_rate30m > 6 * 0.01
          or on (cluster) gcache:alerts:unobserved{alertname="GcacheLatencyBudget",window="6h"}
        for: 15m
        labels: { severity: page, window: 6h }
        annotations:
          summary: "Reads slower than 100 ms are consuming the error budget of {{ $labels.cluster }} at a burn rate above 6 over 6h"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachelatencybudget'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-overview?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheLatencyBudget
        expr: |
          gcache:slow_gets:ratio_rate1d > 3 * 0.01
          and gcache:slow_gets:ratio_rate2h > 3 * 0.01
          or on (cluster) gcache:alerts:unobserved{alertname="GcacheLatencyBudget",window="1d"}
        for: 1h
        labels: { severity: ticket, window: 1d }
        annotations:
          summary: "Reads slower than 100 ms are consuming the error budget of {{ $labels.cluster }} at a burn rate above 3 over 1d"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachelatencybudget'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-overview?var-cluster={{ urlquery $labels.cluster }}'
      - alert: GcacheLatencyBudget
        expr: |
          gcache:slow_gets:ratio_rate3d > 1 * 0.01
          and gcache:slow_gets:ratio_rate6h > 1 * 0.01
          or on (cluster) gcache:alerts:unobserved{alertname="GcacheLatencyBudget",window="3d"}
        for: 3h
        labels: { severity: ticket, window: 3d }
        annotations:
          summary: "Reads slower than 100 ms are consuming the error budget of {{ $labels.cluster }} at a burn rate above 1 over 3d"
          runbook_url: '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}#gcachelatencybudget'
          dashboard_url: '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}/d/gcache-overview?var-cluster={{ urlquery $labels.cluster }}'
