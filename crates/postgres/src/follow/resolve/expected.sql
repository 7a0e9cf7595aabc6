-- The user tables that the identifiers in $1 may denote: the schema, the name, the OIDs of the table and its direct
-- children, and the enums of its columns. It locks no user table.
SELECT n.nspname::text, c.relname::text,
  c.oid || ARRAY(SELECT inhrelid FROM pg_catalog.pg_inherits WHERE c.relhassubclass AND inhparent = c.oid),
  ARRAY(SELECT atttypid FROM pg_catalog.pg_attribute WHERE attrelid = c.oid AND atttypid >= 16384
    AND (SELECT typtype FROM pg_catalog.pg_type WHERE oid = atttypid) = 'e')
FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
WHERE c.relname = ANY ($1::name[]) AND c.relkind IN ('r', 'p') AND c.oid >= 16384
  AND (n.nspname = ANY ($1::name[]) OR pg_catalog.pg_table_is_visible(c.oid))
