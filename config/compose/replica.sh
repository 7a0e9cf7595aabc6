#!/bin/sh
# Takes a base backup of the primary in compose.yaml once it is available, then runs as a streaming replica.
set -eu

if [ ! -s "$PGDATA/PG_VERSION" ]; then
    until pg_basebackup --pgdata "$PGDATA" --write-recovery-conf --checkpoint fast --no-password; do
        sleep 1
        find "$PGDATA" -mindepth 1 -delete
    done
fi
chmod 700 "$PGDATA"
exec postgres -c wal_level=logical
