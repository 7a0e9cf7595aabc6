-- What arbitrary statements can leave in a session, besides what the reset removes in any case.
-- The caller qualifies each operator with its schema.
SELECT 'slot', '' FROM pg_catalog.pg_get_replication_slots() WHERE active_pid = pg_catalog.pg_backend_pid()
UNION ALL
-- It defines its settings when it first runs.
SELECT 'plpgsql', '' WHERE pg_catalog.current_setting('plpgsql.variable_conflict', true) IS NOT NULL
UNION ALL
-- SQL functions keep their plans from PostgreSQL 18 on.
SELECT 'plans', '' WHERE EXISTS (SELECT FROM pg_catalog.pg_language WHERE lanispl AND lanname <> 'plpgsql')
  OR pg_catalog.current_setting('server_version_num')::pg_catalog.int4 > 179999
    AND EXISTS (SELECT FROM pg_catalog.pg_proc WHERE oid > '16383' AND prolang = '14')
