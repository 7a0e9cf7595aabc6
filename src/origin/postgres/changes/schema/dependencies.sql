-- Finds the other objects that determine a group's values: the enums and composite types in the columns of the
-- relations in $1, the functions in their views and policies, and the functions with the schemas and names in $2 and $3.
--
-- Each row has a kind ('enum', 'composite' or 'function'), an OID, and the name of a function that can read tables.
WITH RECURSIVE types (oid) AS (
  SELECT atttypid FROM pg_catalog.pg_attribute WHERE attrelid = ANY ($1) AND attnum > 0
  UNION
  SELECT inner_type FROM types
  CROSS JOIN LATERAL (SELECT * FROM pg_catalog.pg_type WHERE oid = types.oid OFFSET 0) AS t
  CROSS JOIN LATERAL unnest(
    ARRAY[t.typbasetype, t.typelem]
    || ARRAY(SELECT atttypid FROM pg_catalog.pg_attribute WHERE attrelid = t.typrelid AND attnum > 0)
  ) AS inner_type
), functions (oid) AS (
  SELECT d.refobjid
  FROM (
    SELECT tableoid, oid FROM pg_catalog.pg_rewrite WHERE ev_class = ANY ($1) AND ev_type = '1'
    UNION ALL
    SELECT tableoid, oid FROM pg_catalog.pg_policy WHERE polrelid = ANY ($1) AND polcmd IN ('r', '*')
  ) AS o (class, oid)
  CROSS JOIN LATERAL (
    SELECT refobjid FROM pg_catalog.pg_depend
    WHERE classid = o.class AND objid = o.oid AND refclassid = 'pg_catalog.pg_proc'::regclass OFFSET 0
  ) AS d
  UNION
  SELECT p.oid
  FROM unnest($2, $3) AS t (schema, name)
  CROSS JOIN LATERAL (SELECT oid, pronamespace FROM pg_catalog.pg_proc WHERE proname = t.name::name OFFSET 0) AS p
  JOIN pg_catalog.pg_namespace n ON n.oid = p.pronamespace AND n.nspname <> 'pg_catalog'
  WHERE n.nspname = t.schema OR (t.schema = '' AND pg_catalog.pg_function_is_visible(p.oid))
)
SELECT CASE t.typtype WHEN 'e' THEN 'enum' ELSE 'composite' END, CASE t.typtype WHEN 'e' THEN t.oid ELSE t.typrelid END,
  NULL::text
FROM types
CROSS JOIN LATERAL (SELECT * FROM pg_catalog.pg_type WHERE oid = types.oid AND typtype IN ('e', 'c') OFFSET 0) AS t
UNION ALL
SELECT 'function', p.oid, CASE WHEN p.provolatile <> 'i' THEN p.proname::text END
FROM functions
CROSS JOIN LATERAL (SELECT * FROM pg_catalog.pg_proc WHERE oid = functions.oid OFFSET 0) AS p
JOIN pg_catalog.pg_language l ON l.oid = p.prolang AND l.lanname NOT IN ('c', 'internal')
