-- Finds the relations whose rows a statement cannot see, and the functions that it calls.
--
-- $1 to $4 describe the names in the statement: whether each is a function, its schema ('' for the search path), its
-- name, and the current user while it is evaluated (0 for the session's).
--
-- Each row has a kind, a name, the OID and name of a role, and a detail:
--   denied, filtered  a table under row-level security, the role that policies apply to, and the view that it owns
--   unpopulated       a materialized view
--   function          the current user inside a function, and its body
--
-- OFFSET 0 forces index lookups, so that the cost does not grow with the catalog.
WITH RECURSIVE named AS (
  SELECT t.is_function, t.schema, t.name::name,
    coalesce(nullif(t.caller, 0), (SELECT oid FROM pg_catalog.pg_roles WHERE rolname = current_user)) AS caller
  FROM unnest($1, $2, $3, $4) AS t (is_function, schema, name, caller)
), reached (class, oid, caller, role, via) AS (
  SELECT c.tableoid, c.oid, t.caller, t.caller, 0::oid
  FROM named t
  CROSS JOIN LATERAL (
    SELECT tableoid, oid, relnamespace FROM pg_catalog.pg_class WHERE relname = t.name AND NOT t.is_function OFFSET 0
  ) AS c
  JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
  WHERE n.nspname = t.schema OR (t.schema = '' AND pg_catalog.pg_table_is_visible(c.oid))
  UNION
  SELECT p.tableoid, p.oid, t.caller, t.caller, 0::oid
  FROM named t
  CROSS JOIN LATERAL (
    SELECT tableoid, oid, pronamespace FROM pg_catalog.pg_proc WHERE proname = t.name AND t.is_function OFFSET 0
  ) AS p
  JOIN pg_catalog.pg_namespace n ON n.oid = p.pronamespace
  WHERE n.nspname = t.schema OR (t.schema = '' AND pg_catalog.pg_function_is_visible(p.oid))
  UNION
  -- A view reads as its owner. With security_invoker it reads as the current user, even inside another view.
  SELECT v.refclassid, v.refobjid, r.caller,
    CASE WHEN v.is_invoker THEN r.caller ELSE v.relowner END,
    CASE WHEN v.is_invoker THEN 0::oid ELSE r.oid END
  FROM reached r
  CROSS JOIN LATERAL (
    SELECT d.refclassid, d.refobjid, v.relowner, (
      SELECT option_value::bool FROM pg_catalog.pg_options_to_table(v.reloptions) WHERE option_name = 'security_invoker'
    ) AS is_invoker
    FROM pg_catalog.pg_class v
    JOIN pg_catalog.pg_rewrite w ON w.ev_class = v.oid AND w.ev_type = '1'
    JOIN pg_catalog.pg_depend d ON d.classid = w.tableoid AND d.objid = w.oid AND d.refobjid <> v.oid
    WHERE v.tableoid = r.class AND v.oid = r.oid AND v.relkind = 'v'
    OFFSET 0
  ) AS v
), relations AS (
  SELECT r.role, r.via, c.*
  FROM reached r
  CROSS JOIN LATERAL (
    SELECT tableoid AS class, oid, relowner, relrowsecurity, relforcerowsecurity, relispopulated
    FROM pg_catalog.pg_class WHERE tableoid = r.class AND oid = r.oid OFFSET 0
  ) AS c
)
-- Only the policies of the named table apply, not those of its partitions or its parent.
SELECT CASE WHEN p.allows_some THEN 'filtered' ELSE 'denied' END,
  (pg_catalog.pg_identify_object(c.class, c.oid, 0)).identity, c.role, pg_catalog.quote_ident(u.rolname),
  (pg_catalog.pg_identify_object(c.class, nullif(c.via, 0), 0)).identity
FROM relations c
JOIN pg_catalog.pg_roles u ON u.oid = c.role AND c.relrowsecurity AND NOT u.rolsuper AND NOT u.rolbypassrls
CROSS JOIN LATERAL (
  SELECT bool_or(p.polpermissive AND q.text <> 'false') AND bool_and(p.polpermissive OR q.text <> 'false') AS allows_some,
    bool_or(p.polpermissive AND q.text = 'true') AND bool_and(p.polpermissive OR q.text = 'true') AS allows_all
  FROM pg_catalog.pg_policy p, pg_catalog.pg_get_expr(p.polqual, p.polrelid) AS q (text)
  WHERE p.polrelid = c.oid AND p.polcmd IN ('r', '*') AND q.text IS NOT NULL
    AND EXISTS (
      SELECT FROM unnest(p.polroles) AS g (oid)
      WHERE CASE WHEN g.oid = 0 THEN true ELSE pg_catalog.pg_has_role(c.role, g.oid, 'USAGE') END
    )
) AS p
WHERE (c.relforcerowsecurity OR NOT pg_catalog.pg_has_role(c.role, c.relowner, 'USAGE')) AND p.allows_all IS NOT TRUE
UNION
SELECT 'unpopulated', (pg_catalog.pg_identify_object(c.class, c.oid, 0)).identity, 0::oid, NULL, NULL
FROM relations c
WHERE NOT c.relispopulated
UNION
SELECT 'function', p.oid::text, CASE WHEN p.prosecdef THEN p.proowner ELSE r.caller END, NULL,
  left(coalesce(nullif(p.prosrc, ''), pg_catalog.pg_get_functiondef(p.oid)), 65536)
FROM reached r
CROSS JOIN LATERAL (
  SELECT oid, prosecdef, proowner, prosrc, prolang, pronamespace
  FROM pg_catalog.pg_proc WHERE tableoid = r.class AND oid = r.oid AND prokind = 'f' OFFSET 0
) AS p
JOIN pg_catalog.pg_language l ON l.oid = p.prolang AND l.lanname IN ('sql', 'plpgsql')
WHERE p.pronamespace <> 'pg_catalog'::regnamespace
ORDER BY 1, 2, 3
LIMIT 256
