-- What limits or exceeds the read-only access of the role $1, one message per row. ecs/tool/database.py runs this too.
WITH reader AS (
  SELECT oid, rolname, rolbypassrls FROM pg_roles WHERE rolname::text = $1
), findings AS (
  SELECT c.oid::regclass::text AS name, finding.*
  FROM reader, pg_class c, LATERAL (VALUES
    (c.relrowsecurity AND NOT rolbypassrls AND has_table_privilege(reader.oid, c.oid, 'SELECT'),
     'row-level security applies to ',
     format(': rows that no policy shows to the role return 404; to serve them, run '
            'CREATE POLICY gcache_read ON <table> FOR SELECT TO %I USING (true)', rolname)),
    (has_table_privilege(reader.oid, c.oid, 'DELETE, TRUNCATE') OR has_any_column_privilege(reader.oid, c.oid, 'INSERT, UPDATE'),
     'the role can write to ', ' through grants to PUBLIC; revoke them to prevent that')
  ) finding (applies, prefix, suffix)
  WHERE applies AND c.relkind IN ('r', 'p', 'v', 'm', 'f') AND c.oid <> 'pg_settings'::regclass
  AND has_schema_privilege(reader.oid, c.relnamespace, 'USAGE')
)
SELECT prefix || array_to_string((array_agg(name ORDER BY name))[1:20], ', ')
  || CASE WHEN count(*) > 20 THEN format(' and %s more', count(*) - 20) ELSE '' END || suffix
FROM findings GROUP BY prefix, suffix
UNION ALL
SELECT format('groups with citext keys need: GRANT USAGE ON SCHEMA %s TO %I', extnamespace::regnamespace, rolname)
FROM reader, pg_extension WHERE extname = 'citext' AND NOT has_schema_privilege(reader.oid, extnamespace, 'USAGE')
ORDER BY 1
