-- The views that read only the tables in $1, also through other views, and on which the current role can grant. A view
-- would bypass a table's row-level security.
WITH RECURSIVE direct (view, used) AS (
  SELECT r.ev_class, d.refobjid FROM pg_catalog.pg_rewrite r
  JOIN pg_catalog.pg_depend d ON d.classid = r.tableoid AND d.objid = r.oid
  WHERE r.ev_class >= 16384 AND d.refclassid = 'pg_catalog.pg_class'::regclass AND d.refobjid <> r.ev_class
  UNION
  -- pg_depend omits the system catalogs, so pg_class stands for any of them.
  SELECT ev_class, 'pg_catalog.pg_class'::regclass FROM pg_catalog.pg_rewrite
  WHERE ev_class >= 16384 AND ev_action::text ~ ':relid [1-9][0-9]{0,3} '
), indirect (view, used) AS (
  SELECT view, used FROM direct
  UNION
  SELECT i.view, d.used FROM indirect i JOIN direct d ON d.view = i.used
)
SELECT v.oid FROM indirect i
JOIN pg_catalog.pg_class v ON v.oid = i.view
JOIN pg_catalog.pg_class c ON c.oid = i.used
WHERE v.relkind = 'v' AND v.relpersistence = 'p' AND pg_catalog.pg_has_role(v.relowner, 'USAGE')
GROUP BY v.oid
HAVING pg_catalog.bool_or(c.oid = ANY ($1))
  AND pg_catalog.bool_and(c.oid = ANY ($1) AND NOT c.relrowsecurity OR c.relkind = 'v' AND c.oid >= 16384)
