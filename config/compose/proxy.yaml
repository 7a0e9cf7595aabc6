# Adds `gcache proxy --pool` to a Compose project whose application is the service `app`, and whose database is `db`:
#
#   docker compose -f compose.yaml -f proxy.yaml up
#
# The application connects through a Unix socket, with host=/run/gcache-proxy and port=9432, so it needs no TLS.
services:
  gcache-proxy:
    image: gcache
    command:
      - proxy
      - --upstream=postgres://db:5432?sslmode=prefer
      - --pool
      - --socket-dir=/run/gcache-proxy
    read_only: true
    restart: unless-stopped
    # Must exceed --shutdown-grace: 25 s by default.
    stop_grace_period: 30s
    volumes: [gcache-proxy:/run/gcache-proxy]
    healthcheck:
      test: [CMD, /gcache, healthcheck, --url=http://127.0.0.1:2114]
      interval: 2s
  app:
    volumes: [gcache-proxy:/run/gcache-proxy]
    depends_on:
      gcache-proxy: { condition: service_healthy }

volumes:
  gcache-proxy:
    # It belongs to the image's user.
    driver_opts: { type: tmpfs, device: tmpfs, o: "uid=65532,mode=755" }
