-- Describes the tables with the schemas $1 and the names $2, and those of their indexes that are named in $3.
--
-- Like the planner, it scales the number of rows to the table's current size. Without statistics, a page counts as full
-- of the smallest rows (MaxHeapTuplesPerPage), and a column as having one value.
SELECT pg_catalog.json_build_object('schema', n.nspname, 'name', c.relname, 'rows', t.rows, 'indexes', coalesce((
  SELECT pg_catalog.json_object_agg(ic.relname, pg_catalog.json_build_object('is_unique', i.indisunique, 'columns', ARRAY(
    SELECT pg_catalog.json_build_array(a.attname, coalesce((
      SELECT greatest(s.most_common_freqs[1],
        1 / nullif(CASE WHEN s.n_distinct < 0 THEN -s.n_distinct * t.rows ELSE s.n_distinct END, 0))
      FROM pg_catalog.pg_stats s
      WHERE s.schemaname = n.nspname AND s.tablename = c.relname AND s.attname = a.attname AND NOT s.inherited), 1))
    FROM pg_catalog.generate_series(0, i.indnkeyatts - 1) AS k
    LEFT JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid AND a.attnum = i.indkey[k]
    ORDER BY k)))
  FROM pg_catalog.pg_index i JOIN pg_catalog.pg_class ic ON ic.oid = i.indexrelid
  WHERE i.indrelid = c.oid AND ic.relname = ANY ($3::name[])
    AND ic.relam IN (SELECT oid FROM pg_catalog.pg_am WHERE amname IN ('btree', 'hash'))), '{}'))::text
FROM ROWS FROM (pg_catalog.unnest($1::name[]), pg_catalog.unnest($2::name[])) AS wanted (schema, name)
JOIN pg_catalog.pg_namespace n ON n.nspname = wanted.schema
JOIN pg_catalog.pg_class c ON c.relnamespace = n.oid AND c.relname = wanted.name,
LATERAL (SELECT pg_catalog.pg_relation_size(c.oid) / pg_catalog.current_setting('block_size')::float8
  * CASE WHEN c.relpages > 0 AND c.reltuples > 0 THEN c.reltuples / c.relpages ELSE 291 END) AS t (rows)
