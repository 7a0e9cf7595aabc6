-- The server's replication settings, the publication named $1, and the role named $2 (NULL for the session's), as JSON.
-- $3 is the current version of the guard.
--
-- It runs on any server version, so that an old one gets a clear error. Temporary slots whose names start with
-- "gcache_" count as free, and so do their WAL senders: they belong to a cluster that already follows.
WITH own AS (
  SELECT slot_name, database, active_pid
  FROM pg_catalog.pg_replication_slots WHERE temporary AND slot_name::text ~ '^gcache_'
)
SELECT pg_catalog.json_build_object(
  'version', pg_catalog.current_setting('server_version_num')::int,
  'wal_level', pg_catalog.current_setting('wal_level'),
  'synchronous_standby_names', pg_catalog.current_setting('synchronous_standby_names'),
  'converts_stream', pg_catalog.current_setting('server_encoding') NOT IN ('UTF8', 'SQL_ASCII') AND NOT EXISTS (
    SELECT FROM pg_catalog.pg_language WHERE lanname = 'plpgsql' AND pg_catalog.has_language_privilege(oid, 'USAGE')
      AND pg_catalog.pg_encoding_max_length(
        pg_catalog.pg_char_to_encoding(pg_catalog.current_setting('server_encoding'))) = 1),
  'is_rds', EXISTS (SELECT FROM pg_catalog.pg_roles WHERE rolname = 'rds_replication'),
  'slots', pg_catalog.json_build_object(
    'limit', pg_catalog.current_setting('max_replication_slots')::int,
    'used', (SELECT count(*) FROM pg_catalog.pg_replication_slots) - (SELECT count(*) FROM own)),
  'senders', pg_catalog.json_build_object(
    'limit', pg_catalog.current_setting('max_wal_senders')::int,
    'used', (SELECT count(*) FROM pg_catalog.pg_stat_replication s
      WHERE NOT EXISTS (SELECT FROM own WHERE own.active_pid = s.pid))),
  'own_slot', (SELECT min(slot_name::text) FROM own WHERE database = pg_catalog.current_database()),
  'other_slots', ARRAY(
    SELECT slot_name FROM pg_catalog.pg_replication_slots
    WHERE database = pg_catalog.current_database() AND slot_name NOT IN (SELECT slot_name FROM own) ORDER BY 1),
  'unlisted_consumer', coalesce(
    (SELECT 'the slot ' || min(slot_name::text) FROM pg_catalog.pg_replication_slots
      WHERE database = pg_catalog.current_database() AND plugin <> 'pgoutput'),
    (SELECT min(extname::text) FROM pg_catalog.pg_extension WHERE extname IN ('pglogical', 'spock', 'bdr', 'pgactive'))),
  'role', (
    SELECT pg_catalog.json_build_object(
      'name', r.rolname,
      'is_session', r.rolname = session_user,
      'is_superuser', r.rolsuper,
      'can_replicate', r.rolsuper OR r.rolreplication OR EXISTS (
        SELECT FROM pg_catalog.pg_roles g
        WHERE g.rolname = 'rds_replication' AND pg_catalog.pg_has_role(r.oid, g.oid, 'MEMBER')))
    FROM pg_catalog.pg_roles r WHERE r.rolname = coalesce($2::name, session_user)),
  'guard', (
    SELECT CASE
      WHEN count(*) FILTER (WHERE evtenabled = 'A' AND prosrc ~ $3) = 3 THEN 'current'
      WHEN count(*) FILTER (WHERE evtenabled = 'A' AND prosrc !~ $3) >= 2 AND bool_and(evtenabled = 'A') THEN 'outdated'
      WHEN count(*) > 0 OR EXISTS (SELECT FROM pg_catalog.pg_proc WHERE proname = 'unpublish'
        AND pronamespace = (SELECT oid FROM pg_catalog.pg_namespace WHERE nspname = ($1 || '_guard')::name)) THEN 'broken'
      ELSE 'absent' END
    FROM pg_catalog.pg_event_trigger JOIN pg_catalog.pg_proc p ON p.oid = evtfoid
    WHERE evtname IN (($1 || '_guard')::name, ('drop_' || $1 || '_guard')::name, ('start_' || $1 || '_guard')::name)),
  'publication', (
    SELECT pg_catalog.json_build_object(
      'has_all_tables', p.puballtables,
      'has_all_operations', p.pubinsert AND p.pubupdate AND p.pubdelete AND j ->> 'pubtruncate' = 'true' IS TRUE,
      'is_via_root', j ->> 'pubviaroot' = 'true' IS TRUE,
      'has_generated_columns', j ->> 'pubgencols' = 's' IS TRUE,
      'tables', ARRAY(SELECT r.prrelid::int8 FROM pg_catalog.pg_publication_rel r WHERE r.prpubid = p.oid),
      'has_schemas', EXISTS (
        SELECT FROM pg_catalog.pg_depend d
        WHERE d.refclassid = 'pg_catalog.pg_publication'::regclass AND d.refobjid = p.oid
          AND d.classid <> 'pg_catalog.pg_publication_rel'::regclass),
      'comment', pg_catalog.obj_description(p.oid, 'pg_publication'))
    FROM pg_catalog.pg_publication p, pg_catalog.to_jsonb(p) AS j WHERE p.pubname = $1::name)
)::text
