-- Finds what a statement needs privileges for. It over-approximates from the statement's names and operators ($1),
-- because the planner omits the checks of subqueries that an argument makes unreachable. $2 has gcache's schemas, and
-- $3 the user-defined types of the parameters and columns. The caller qualifies each operator with its schema, and
-- replaces the column in capitals with the expression that each check repeats.
WITH RECURSIVE used (class, oid) AS (
  SELECT c.tableoid, c.oid FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
  WHERE c.relname = ANY ($1::pg_catalog.name[]) AND c.relkind = ANY ('{r,p,v,m,f}'::pg_catalog."char"[])
    AND (n.nspname = ANY ($1) OR n.nspname = ANY ($2::pg_catalog.name[]))
  UNION
  SELECT d.refclassid, d.refobjid FROM used
  JOIN pg_catalog.pg_rewrite r ON r.ev_class = used.oid AND used.class = 'pg_catalog.pg_class'::pg_catalog.regclass
  JOIN pg_catalog.pg_depend d ON d.classid = r.tableoid AND d.objid = r.oid
  WHERE r.ev_type = '1'
), relations AS (
  SELECT ARRAY(SELECT oid FROM used WHERE class = 'pg_catalog.pg_class'::pg_catalog.regclass) AS oids
), functions AS (
  SELECT p.oid, p.pronamespace, p.proretset AND p.prolang > '13'::pg_catalog.oid AS may_read_tables
  FROM pg_catalog.pg_proc p
  WHERE p.proname = ANY ($1) OR p.oid = ANY (ARRAY(
    SELECT oid FROM used
    UNION ALL
    SELECT oprcode::pg_catalog.oid FROM pg_catalog.pg_operator
    WHERE oid > '16383'::pg_catalog.oid AND (oprname = ANY ($1) OR oid = ANY (ARRAY(SELECT oid FROM used)))))
)
SELECT
  oids,
  ARRAY(SELECT oid FROM functions),
  ARRAY(
    SELECT oid FROM pg_catalog.pg_namespace WHERE (nspname = ANY ($1) OR nspname = ANY ($2)) AND oid = ANY (ARRAY(
      SELECT relnamespace FROM pg_catalog.pg_class WHERE oid = ANY (oids) UNION SELECT pronamespace FROM functions
      UNION SELECT typnamespace FROM pg_catalog.pg_type WHERE typname = ANY ($1)
      UNION SELECT collnamespace FROM pg_catalog.pg_collation WHERE collname = ANY ($1)
      UNION SELECT oprnamespace FROM pg_catalog.pg_operator WHERE oprname = ANY ($1)))),
  ARRAY(
    SELECT t.oid FROM pg_catalog.pg_type t JOIN pg_catalog.pg_proc p ON p.oid = t.typsend::pg_catalog.oid
    WHERE t.oid = ANY ($3::pg_catalog.oid[]) AND (t.typtype = 'e' OR t.typtype = 'b' AND p.prosrc = 'textsend')),
  VERSION,
  EXISTS (SELECT FROM pg_catalog.pg_rewrite WHERE ev_class = ANY (oids)),
  EXISTS (SELECT FROM functions WHERE may_read_tables),
  -- Whether the session finds these names in the current catalog, as gcache does.
  pg_catalog.current_setting('transaction_isolation') = ANY ('{read committed,read uncommitted}'::pg_catalog.text[])
    AND pg_catalog.current_setting('client_encoding') = 'UTF8'
    AND pg_catalog.current_schemas(false) = $2 AND pg_catalog.pg_my_temp_schema() = '0'::pg_catalog.oid
FROM relations
