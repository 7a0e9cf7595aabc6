-- Describes, as JSON, the tables and views with the OIDs in $1 or the schemas and names in $2 and $3, their partitions
-- and inheritance children, and the partitioned tables above them. An empty schema stands for the search path.
--
-- It locks no user table. OFFSET 0 forces index lookups, so that the cost does not grow with the catalog.
WITH RECURSIVE named AS (
  SELECT t.place, c.oid
  FROM unnest($2, $3) WITH ORDINALITY AS t (schema, name, place)
  CROSS JOIN LATERAL (SELECT oid, relnamespace FROM pg_catalog.pg_class WHERE relname = t.name::name OFFSET 0) AS c
  JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
  WHERE n.nspname = t.schema OR (t.schema = '' AND pg_catalog.pg_table_is_visible(c.oid))
), below (oid) AS (
  SELECT unnest($1) UNION SELECT oid FROM named
  UNION
  SELECT i.inhrelid FROM below b
  CROSS JOIN LATERAL (SELECT oid FROM pg_catalog.pg_class WHERE oid = b.oid AND relhassubclass OFFSET 0) AS c
  CROSS JOIN LATERAL (SELECT inhrelid FROM pg_catalog.pg_inherits WHERE inhparent = c.oid OFFSET 0) AS i
), wanted (oid) AS (
  SELECT oid FROM below
  UNION
  SELECT a.relid::oid FROM below b, pg_catalog.pg_partition_ancestors(b.oid) AS a
)
SELECT pg_catalog.json_build_object(
  'oid', c.oid::int8,
  'table', pg_catalog.json_build_object('schema', n.nspname, 'name', c.relname),
  'kind', c.relkind,
  'is_logged', c.relpersistence = 'p',
  'identity', c.relreplident,
  'has_row_security', c.relrowsecurity,
  'has_label', EXISTS (SELECT FROM pg_catalog.pg_seclabel WHERE objoid = c.oid AND classoid = 'pg_catalog.pg_class'::regclass),
  'is_security_invoker', EXISTS (SELECT FROM pg_catalog.pg_options_to_table(c.reloptions)
    WHERE CASE option_name WHEN 'security_invoker' THEN option_value::bool END),
  'named_at', ARRAY(SELECT place - 1 FROM named WHERE named.oid = c.oid),
  'children', ARRAY(SELECT inhrelid::int8 FROM pg_catalog.pg_inherits WHERE c.relhassubclass AND inhparent = c.oid ORDER BY 1),
  'ancestors', ARRAY(SELECT a::int8 FROM unnest(up.oids) AS a WHERE a <> c.oid),
  'column_flags', ARRAY(
    SELECT pg_catalog.json_build_array(a.attname, a.is_required, a.is_indexed, a.attgenerated)
    FROM (
      SELECT attname, attgenerated, attnotnull AND attnum <> ALL (ARRAY(
        SELECT conkey[1] FROM pg_catalog.pg_constraint WHERE conrelid = c.oid AND contype = 'n' AND NOT convalidated
      )) AS is_required, attnum = ANY (ARRAY(
        SELECT unnest(i.indkey::int2[]) FROM pg_catalog.pg_index i
        WHERE i.indrelid = c.oid AND i.indisvalid AND i.indpred IS NULL
          AND (SELECT relam FROM pg_catalog.pg_class WHERE oid = i.indexrelid) =
            (SELECT oid FROM pg_catalog.pg_am WHERE amname = 'btree')
      )) AS is_indexed
      FROM pg_catalog.pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped OFFSET 0
    ) AS a WHERE a.is_required OR a.is_indexed OR a.attgenerated <> ''),
  -- Under REPLICA IDENTITY FULL, the releases in $4 send NULL for the default of a column that is newer than the old row.
  -- The output of xml, also inside another type, omits a declaration that a cast to text shows.
  'unreliable_columns', ARRAY(
    SELECT attname FROM pg_catalog.pg_attribute a
    WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND (
      c.relreplident = 'f' AND atthasmissing AND pg_catalog.current_setting('server_version_num')::int = ANY ($4)
      OR atttypid IN (142, 143) OR atttypid > 16383 AND EXISTS (
        WITH RECURSIVE parts (oid) AS (
          SELECT a.atttypid
          UNION
          SELECT pg_catalog.unnest((
            SELECT ARRAY(SELECT atttypid FROM pg_catalog.pg_attribute WHERE attrelid = t.typrelid) || ARRAY[typbasetype, typelem]
            FROM pg_catalog.pg_type t WHERE t.oid = parts.oid)) FROM parts
        )
        SELECT FROM parts WHERE oid = 142))),
  -- A partition has the names, types and collations of its root.
  'columns', ARRAY(
    SELECT pg_catalog.json_build_object(
      'name', a.attname,
      'is_deterministic', (SELECT collisdeterministic FROM pg_catalog.pg_collation WHERE oid = a.attcollation) IS NOT FALSE,
      'base', (
        -- Of a column and its nested domains, only the innermost can have a modifier.
        WITH RECURSIVE chain (oid, typmod) AS (
          SELECT a.atttypid, a.atttypmod
          UNION ALL
          SELECT t.typbasetype, t.typtypmod FROM chain
          CROSS JOIN LATERAL (SELECT * FROM pg_catalog.pg_type WHERE oid = chain.oid AND typtype = 'd' OFFSET 0) AS t
        )
        SELECT pg_catalog.json_build_object(
          'oid', t.oid::int8, 'name', t.typname, 'is_enum', t.typtype = 'e', 'typmod', chain.typmod,
          'schema', (SELECT nspname FROM pg_catalog.pg_namespace WHERE oid = t.typnamespace),
          'is_fixed_length', t.typlen > 0, 'has_array_type', t.typarray <> 0)
        FROM chain
        CROSS JOIN LATERAL (SELECT * FROM pg_catalog.pg_type WHERE oid = chain.oid AND typtype <> 'd' OFFSET 0) AS t))
    FROM pg_catalog.pg_attribute a
    WHERE pg_catalog.cardinality(up.oids) = 1 AND a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped ORDER BY a.attnum),
  'indexes', ARRAY(
    SELECT pg_catalog.json_build_object(
      'name', (SELECT relname FROM pg_catalog.pg_class WHERE oid = i.indexrelid),
      'is_primary', i.indisprimary,
      'is_identity', i.indisreplident,
      'is_usable', i.indisvalid AND i.indimmediate AND i.indpred IS NULL AND i.indexprs IS NULL,
      'columns', ARRAY(
        SELECT a.attname FROM unnest((i.indkey::int2[])[0:i.indnkeyatts - 1]) WITH ORDINALITY AS k (number, place)
        JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid AND a.attnum = k.number ORDER BY k.place))
    FROM pg_catalog.pg_index i WHERE i.indrelid = c.oid AND i.indisunique ORDER BY i.indexrelid),
  'memberships', ARRAY(
    SELECT pg_catalog.json_build_object(
      'publication', p.pubname,
      'through', m.through::int8,
      'is_filtered', m.is_filtered,
      'has_column_list', m.has_column_list,
      'needs_identity', p.pubupdate OR p.pubdelete,
      'has_generated_columns', pg_catalog.to_jsonb(p) ->> 'pubgencols' = 's' IS TRUE)
    FROM (
      SELECT prpubid, prrelid, prqual IS NOT NULL, prattrs IS NOT NULL
      FROM pg_catalog.pg_publication_rel WHERE prrelid = ANY (up.oids)
      UNION ALL
      SELECT s.pnpubid, NULL, false, false
      FROM pg_catalog.pg_class t JOIN pg_catalog.pg_publication_namespace s ON s.pnnspid = t.relnamespace
      WHERE t.oid = ANY (up.oids)
      UNION ALL
      SELECT oid, NULL, false, false FROM pg_catalog.pg_publication WHERE puballtables
    ) AS m (publication, through, is_filtered, has_column_list)
    JOIN pg_catalog.pg_publication p ON p.oid = m.publication ORDER BY p.pubname)
)::text
FROM wanted w
CROSS JOIN LATERAL (
  SELECT * FROM pg_catalog.pg_class WHERE oid = w.oid AND relkind IN ('r', 'p', 'v', 'm', 'f') OFFSET 0
) AS c
JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
CROSS JOIN LATERAL (
  SELECT c.oid || ARRAY(SELECT relid::oid FROM pg_catalog.pg_partition_ancestors(c.oid) WHERE relid <> c.oid) OFFSET 0
) AS up (oids)
