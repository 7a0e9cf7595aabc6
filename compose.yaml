# A gcache cluster with PostgreSQL, Prometheus and Grafana on one machine. Run `docker compose up --build`, then open
# http://localhost:9999/v1/scores/Tom, and Grafana at http://localhost:3000. Or run `redis-cli -p 9379 GET scores:Tom`.
# `docker compose --profile load up --build` also sends a steady load, so that the dashboards have data.
# For evaluation with its sample data only: TLS is off, clients need no token and the passwords are in this file, so
# ports are published on 127.0.0.1 only.

x-gcache: &gcache
  image: gcache
  # The node-1 service builds this image for all gcache services.
  pull_policy: never
  read_only: true
  restart: unless-stopped

# Addresses are static here. On ECS, each process reads its address from the task metadata.
x-environment: &environment
  GCACHE_SEEDS: 172.30.9.11,172.30.9.12,172.30.9.13
  GCACHE__TLS__MODE: "off"

x-node: &node
  <<: *gcache
  # Gives a stopping node time to move its partitions and cached entries to other nodes.
  stop_grace_period: 120s
  volumes: [data:/data]
  depends_on:
    setup: { condition: service_completed_successfully }
    replica: { condition: service_healthy }
  healthcheck: &health
    test: [CMD, /gcache, healthcheck, --started]
    interval: 5s
    timeout: 6s
    retries: 3
    start_period: 60s

x-node-environment: &node-environment
  <<: *environment
  GCACHE__CLUSTER__DATA_DIR: /data
  GCACHE__ORIGIN__URL: postgres://gcache:gcache@172.30.9.31/app
  GCACHE__ORIGIN__REPLICAS: postgres://gcache:gcache@172.30.9.32/app

x-frontend-environment: &frontend-environment
  <<: *environment
  GCACHE__FRONTEND__ACCESS: open

x-frontend: &frontend
  <<: *gcache
  stop_grace_period: 30s
  healthcheck: *health
  depends_on: { groups: { condition: service_completed_successfully } }

# Over TCP, because the temporary server that runs the initialization scripts listens only on a Unix socket.
x-postgres-health: &postgres-health
  test: [CMD, pg_isready, --host, 127.0.0.1, --username, postgres, --dbname, app]
  interval: 2s
  timeout: 4s
  retries: 5
  start_period: 120s

services:
  node-1:
    <<: *node
    # The commit is taken from your shell, if it is set there.
    build: { context: ., args: [GCACHE_COMMIT, GCACHE_BUILD_PROFILE=release] }
    command: [node, --id, node-1, --zone, a]
    environment: { <<: *node-environment, GCACHE__PROCESS__HOST: 172.30.9.11 }
    networks: { gcache: { ipv4_address: 172.30.9.11, aliases: [nodes] } }
  node-2:
    <<: *node
    command: [node, --id, node-2, --zone, b]
    environment: { <<: *node-environment, GCACHE__PROCESS__HOST: 172.30.9.12 }
    networks: { gcache: { ipv4_address: 172.30.9.12, aliases: [nodes] } }
  node-3:
    <<: *node
    command: [node, --id, node-3, --zone, c]
    environment: { <<: *node-environment, GCACHE__PROCESS__HOST: 172.30.9.13 }
    networks: { gcache: { ipv4_address: 172.30.9.13, aliases: [nodes] } }

  frontend-1:
    <<: *frontend
    hostname: frontend-1
    command: [frontend, --zone, a, --resp-port, "9379"]
    environment: { <<: *frontend-environment, GCACHE__PROCESS__HOST: 172.30.9.21 }
    networks: { gcache: { ipv4_address: 172.30.9.21 } }
    ports: ["127.0.0.1:9999:9999", "127.0.0.1:9379:9379"]
  frontend-2:
    <<: *frontend
    hostname: frontend-2
    command: [frontend, --zone, b, --resp-port, "9379"]
    environment: { <<: *frontend-environment, GCACHE__PROCESS__HOST: 172.30.9.22 }
    networks: { gcache: { ipv4_address: 172.30.9.22 } }
    ports: ["127.0.0.1:9998:9999", "127.0.0.1:9378:9379"]

  # Creates the publication and its guard, then exits. The nodes use the role of primary.sh, whose password is known.
  setup:
    <<: *gcache
    restart: "no"
    command: [setup, scores, --origin, "postgres://postgres@172.30.9.31/app", --role, gcache_setup, --dir, /data, --yes]
    environment: { PGPASSWORD: postgres }
    volumes: [setup:/data]
    networks: [gcache]
    depends_on: { postgres: { condition: service_healthy } }

  # Applies the cache groups, then exits.
  groups:
    <<: *gcache
    restart: on-failure
    command: [group, apply, /groups.toml]
    environment: *environment
    volumes: ["./config/compose/followed.toml:/groups.toml:ro"]
    networks: [gcache]
    depends_on:
      node-1: { condition: service_healthy }
      node-2: { condition: service_healthy }
      node-3: { condition: service_healthy }

  # Optional: 200 requests per second for the rows of primary.sh.
  load: &load
    <<: *gcache
    profiles: [load]
    command:
      - loadgen
      - --url=http://frontend-1:9999
      - --url=http://frontend-2:9999
      - --group=scores
      - --keys=100000
      - --key-format=key-{}
      - --rate=200
      - --duration=1h
    environment: *environment
    # For the reports of experiments, which are also printed.
    tmpfs: [/tmp]
    networks: [gcache]
    depends_on:
      frontend-1: { condition: service_healthy }
      frontend-2: { condition: service_healthy }
  # The same over the Redis protocol.
  load-redis:
    <<: *load
    command:
      - loadgen
      - --url=redis://frontend-1:9379
      - --url=redis://frontend-2:9379
      - --group=scores
      - --keys=100000
      - --key-format=key-{}
      - --rate=200
      - --duration=1h

  postgres:
    image: postgres:17
    command: [postgres, -c, wal_level=logical]
    environment: { POSTGRES_PASSWORD: postgres, POSTGRES_DB: app }
    volumes:
      - postgres:/var/lib/postgresql/data
      - ./config/compose/primary.sh:/docker-entrypoint-initdb.d/primary.sh:ro
    healthcheck: *postgres-health
    networks: { gcache: { ipv4_address: 172.30.9.31 } }
  replica:
    image: postgres:17
    user: postgres
    entrypoint: [sh, /replica.sh]
    environment: { PGHOST: 172.30.9.31, PGUSER: replica, PGPASSWORD: replica }
    volumes:
      - replica:/var/lib/postgresql/data
      - ./config/compose/replica.sh:/replica.sh:ro
    healthcheck: *postgres-health
    depends_on: { postgres: { condition: service_healthy } }
    networks: { gcache: { ipv4_address: 172.30.9.32 } }

  # Writes the Prometheus and Grafana configuration, then exits.
  monitoring:
    <<: *gcache
    restart: "no"
    command:
      - monitoring
      - /monitoring
      # The alias resolves to every running node, so discovery survives the loss of any of them.
      - --targets=http://nodes:2112/targets
      - --prometheus=http://prometheus:9090
      - --alertmanager=none
      - --exporter=none
    # Taken from your shell, if it is set there.
    environment: [GCACHE_RUNBOOK_URL]
    volumes: [monitoring:/monitoring]
    networks: [gcache]
  prometheus:
    image: prom/prometheus:v3.5.0
    command: [--config.file=/monitoring/prometheus/prometheus.yml, --storage.tsdb.path=/prometheus]
    volumes: ["monitoring:/monitoring:ro", "prometheus:/prometheus"]
    networks: [gcache]
    ports: ["127.0.0.1:9090:9090"]
    depends_on: { monitoring: { condition: service_completed_successfully } }
  grafana:
    image: grafana/grafana:13.4.1
    environment:
      GF_PATHS_PROVISIONING: /monitoring/provisioning
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /monitoring/dashboards/overview.json
    volumes: ["monitoring:/monitoring:ro"]
    networks: [gcache]
    ports: ["127.0.0.1:3000:3000"]
    depends_on: { monitoring: { condition: service_completed_successfully } }

networks:
  gcache:
    ipam: { config: [{ subnet: 172.30.9.0/24 }] }

volumes:
  data:
  setup:
  postgres:
  replica:
  monitoring:
  prometheus:
