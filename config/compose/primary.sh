#!/bin/sh
# Initializes the PostgreSQL primary in compose.yaml: a sample table, and roles for gcache and the replica.
set -eu

psql --set ON_ERROR_STOP=1 --username postgres --dbname app <<'SQL'
CREATE ROLE gcache LOGIN REPLICATION PASSWORD 'gcache';
CREATE ROLE replica LOGIN REPLICATION PASSWORD 'replica';
CREATE TABLE scores (name text PRIMARY KEY, score bigint NOT NULL);
INSERT INTO scores VALUES ('Tom', 630), ('Jack', 589), ('Sam', 567);
INSERT INTO scores SELECT 'key-' || n, n FROM generate_series(1, 100000) AS n;
GRANT SELECT ON scores TO gcache;
SQL
echo 'host replication replica samenet scram-sha-256' >>"$PGDATA/pg_hba.conf"
