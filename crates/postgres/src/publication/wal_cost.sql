-- Describes, as JSON, the sizes and usage statistics of the tables in $1, without reading their rows.
--
-- Measuring a table locks it, so a locked one gets the size from its last VACUUM or ANALYZE.
WITH locked AS MATERIALIZED (
  SELECT relation FROM pg_catalog.pg_locks WHERE mode = 'AccessExclusiveLock' AND relation IS NOT NULL
)
SELECT pg_catalog.json_build_object(
  'oid', c.oid::int8,
  'heap_bytes', heap.bytes,
  'toast_bytes', coalesce(CASE WHEN t.oid NOT IN (TABLE locked) THEN pg_catalog.pg_relation_size(t.oid) END, t.relpages * 8192.0, 0),
  'toast_chunks', CASE WHEN t.reltuples > 0 THEN greatest(t.reltuples, pg_catalog.pg_stat_get_live_tuples(t.oid)) END,
  -- The counter is too low after a reset, and too high if ANALYZE ran before inserts were counted.
  'rows', least(greatest(c.reltuples, pg_catalog.pg_stat_get_live_tuples(c.oid)),
    CASE WHEN c.reltuples > 0 THEN c.reltuples * heap.bytes / nullif(c.relpages * 8192.0, 0) END),
  'dead_rows', pg_catalog.pg_stat_get_dead_tuples(c.oid),
  'analyzed_width', (SELECT sum(avg_width * (1 - null_frac)) FROM pg_catalog.pg_stats
    WHERE schemaname = n.nspname AND tablename = c.relname AND NOT inherited),
  'declared_width', (SELECT coalesce(sum(CASE WHEN attlen > 0 THEN attlen ELSE 8 END), 0) FROM pg_catalog.pg_attribute
    WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped),
  'inserts', pg_catalog.pg_stat_get_tuples_inserted(c.oid),
  'changes', pg_catalog.pg_stat_get_tuples_updated(c.oid) + pg_catalog.pg_stat_get_tuples_deleted(c.oid),
  'scans', pg_catalog.pg_stat_get_numscans(c.oid) + (SELECT coalesce(sum(pg_catalog.pg_stat_get_numscans(indexrelid)), 0)
    FROM pg_catalog.pg_index WHERE indrelid = c.oid),
  -- Counters that were never reset can be older, which only overstates the rate of changes.
  'counted_seconds', extract(epoch FROM pg_catalog.now() - coalesce((SELECT pg_catalog.pg_stat_get_db_stat_reset_time(oid)
    FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database()), pg_catalog.pg_postmaster_start_time())),
  'autoanalyze_count', pg_catalog.pg_stat_get_autoanalyze_count(c.oid)
)::text
FROM pg_catalog.pg_class c
JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
LEFT JOIN pg_catalog.pg_class t ON t.oid = c.reltoastrelid
CROSS JOIN LATERAL (
  SELECT coalesce(CASE WHEN c.oid NOT IN (TABLE locked) THEN pg_catalog.pg_relation_size(c.oid) END, c.relpages * 8192.0)
) AS heap (bytes)
WHERE c.oid = ANY ($1)
