-- Finds the relations that functions read. $1 has a place for each name in a FROM clause of their bodies, and $2 and $3
-- its schema and name. Views and policies lead to further relations. Each row has a place, a relation, and whether
-- that is a view.
--
-- An empty schema stands for the search path and the schemas in $4. OIDs below 16384 are built in.
WITH RECURSIVE reached (place, oid) AS (
  SELECT t.place, c.oid
  FROM unnest($1, $2, $3) AS t (place, schema, name)
  CROSS JOIN LATERAL (SELECT oid, relnamespace FROM pg_catalog.pg_class WHERE relname = t.name::name OFFSET 0) AS c
  JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
  WHERE c.oid >= 16384 AND (n.nspname = t.schema::name
    OR t.schema = '' AND (pg_catalog.pg_table_is_visible(c.oid) OR n.nspname::text = ANY ($4)))
  UNION
  SELECT r.place, d.refobjid FROM reached r
  CROSS JOIN LATERAL (SELECT relkind, relrowsecurity FROM pg_catalog.pg_class WHERE oid = r.oid OFFSET 0) AS c
  CROSS JOIN LATERAL (
    SELECT tableoid, oid FROM pg_catalog.pg_rewrite WHERE ev_class = r.oid AND ev_type = '1' AND c.relkind = 'v'
    UNION ALL
    SELECT tableoid, oid FROM pg_catalog.pg_policy WHERE polrelid = r.oid AND polcmd IN ('r', '*') AND c.relrowsecurity
  ) AS e (class, oid)
  CROSS JOIN LATERAL (SELECT * FROM pg_catalog.pg_depend WHERE classid = e.class AND objid = e.oid OFFSET 0) AS d
  WHERE d.refclassid = 'pg_catalog.pg_class'::regclass AND d.refobjid >= 16384
)
SELECT r.place, r.oid, c.relkind = 'v' FROM reached r
CROSS JOIN LATERAL (SELECT relkind FROM pg_catalog.pg_class WHERE oid = r.oid OFFSET 0) AS c
WHERE c.relkind IN ('r', 'p', 'v', 'm', 'f')
