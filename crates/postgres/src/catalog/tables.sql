-- One JSON object per user table or view, in the form of `Table` in table.rs. Takes no lock on any of them.
WITH RECURSIVE domains (oid, base, typmod) AS (
  SELECT oid, typbasetype, typtypmod FROM pg_type WHERE typtype = 'd'
  UNION ALL
  SELECT d.oid, t.typbasetype, t.typtypmod FROM domains d JOIN pg_type t ON t.oid = d.base WHERE t.typtype = 'd'
), columns AS MATERIALIZED (
  SELECT a.attrelid, json_agg(json_build_object(
      'number', a.attnum,
      'name', a.attname,
      'type_oid', t.oid::int8,
      'type_schema', tn.nspname,
      'type_name', t.typname,
      'type_category', t.typcategory,
      'typmod', coalesce(d.typmod, a.atttypmod),
      'is_nullable', NOT a.attnotnull,
      'is_deterministic', coalesce(o.collisdeterministic, true),
      'is_readable', coalesce(has_column_privilege(a.attrelid, a.attnum, 'SELECT'), false)
    ) ORDER BY a.attnum) AS list
  FROM pg_attribute a
  JOIN pg_class c ON c.oid = a.attrelid AND c.relkind IN ('r', 'p', 'm', 'v', 'f')
  LEFT JOIN (SELECT d.* FROM domains d JOIN pg_type b ON b.oid = d.base AND b.typtype <> 'd') d ON d.oid = a.atttypid
  JOIN pg_type t ON t.oid = coalesce(d.base, a.atttypid)
  JOIN pg_namespace tn ON tn.oid = t.typnamespace
  LEFT JOIN pg_collation o ON o.oid = a.attcollation
  WHERE a.attnum > 0 AND NOT a.attisdropped
  GROUP BY a.attrelid
), indexes AS MATERIALIZED (
  SELECT i.indrelid, sum(pg_stat_get_numscans(i.indexrelid)) AS scans, json_agg(json_build_object(
      'columns', (i.indkey::int2[])[0:i.indnkeyatts - 1],
      'is_primary', i.indisprimary,
      'is_unique', i.indisunique,
      'is_replica_identity', i.indisreplident,
      'is_partial', i.indpred IS NOT NULL
    ) ORDER BY x.relname) FILTER (WHERE i.indisvalid AND m.amname IN ('btree', 'hash')) AS list
  FROM pg_index i JOIN pg_class x ON x.oid = i.indexrelid JOIN pg_am m ON m.oid = x.relam
  GROUP BY i.indrelid
), foreign_keys AS MATERIALIZED (
  SELECT conrelid, json_agg(conkey ORDER BY conname) AS list FROM pg_constraint WHERE contype = 'f' GROUP BY conrelid
)
SELECT json_build_object(
    'oid', c.oid::int8,
    'schema', n.nspname,
    'name', c.relname,
    'kind', c.relkind,
    'root', CASE WHEN c.relispartition THEN pg_partition_root(c.oid)::oid::int8 END,
    'scans', pg_stat_get_numscans(c.oid) + coalesce(i.scans, 0),
    'is_visible', coalesce(pg_table_is_visible(c.oid), false),
    'role', current_user,
    'has_schema_usage', coalesce(has_schema_privilege(n.oid, 'USAGE'), false),
    'is_populated', c.relispopulated,
    'is_inherited', c.relkind = 'r' AND c.relhassubclass,
    'is_from_extension',
      c.oid IN (SELECT objid FROM pg_depend WHERE classid = 'pg_class'::regclass AND deptype = 'e'),
    'row_security', CASE
      WHEN NOT c.relrowsecurity THEN 'off'
      WHEN row_security_active(c.oid) AND NOT EXISTS (
        SELECT FROM pg_policy p, unnest(p.polroles) AS r (oid)
        WHERE p.polrelid = c.oid AND p.polpermissive AND p.polcmd IN ('r', '*')
          AND CASE WHEN r.oid = 0 THEN true ELSE pg_has_role(r.oid, 'USAGE') END
      ) THEN 'hides_all'
      ELSE 'on' END,
    'columns', coalesce(a.list, '[]'),
    'indexes', coalesce(i.list, '[]'),
    'foreign_keys', coalesce(f.list, '[]')
  )::text
FROM pg_class c
JOIN pg_namespace n ON n.oid = c.relnamespace
LEFT JOIN columns a ON a.attrelid = c.oid
LEFT JOIN indexes i ON i.indrelid = c.oid
LEFT JOIN foreign_keys f ON f.conrelid = c.oid
WHERE c.relkind IN ('r', 'p', 'm', 'v', 'f') AND n.nspname <> 'information_schema' AND n.nspname !~ '^pg_'
