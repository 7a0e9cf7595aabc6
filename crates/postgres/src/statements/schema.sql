-- Describes, as one JSON document, the relations and enums with the names in $1. It takes no lock on any of them.
SELECT pg_catalog.json_build_object(
  'relations', ARRAY(
    SELECT pg_catalog.json_build_object(
      'schema', n.nspname,
      'name', c.relname,
      'is_visible', pg_catalog.pg_table_is_visible(c.oid) IS TRUE,
      'is_table', c.relkind IN ('r', 'p') AND c.oid >= 16384,
      'is_view', c.relkind = 'v' AND c.oid >= 16384,
      'columns', ARRAY(
        SELECT pg_catalog.json_build_array(attname, (SELECT typcategory FROM pg_catalog.pg_type WHERE oid = atttypid))
        FROM pg_catalog.pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped ORDER BY attnum))
    FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
    WHERE c.relname = ANY ($1::name[])),
  'enums', ARRAY(
    SELECT typname FROM pg_catalog.pg_type WHERE typname = ANY ($1::name[])
    GROUP BY typname HAVING pg_catalog.bool_and(typtype = 'e'))
)::text
