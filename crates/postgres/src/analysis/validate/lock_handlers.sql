-- Finds a function that can catch a lock timeout and that the names in $1 lead to, through function bodies, views and
-- policies. One in a language other than SQL and PL/pgSQL is assumed to. Schemas are ignored, and every operator and cast
-- that can read a table counts as used, since a surplus match is safe. OIDs below 16384 are built in.
--
-- OFFSET 0 forces index lookups, so that the cost does not grow with the catalog.
WITH RECURSIVE reached (name) AS (
  SELECT unnest($1)::name COLLATE "C"
  UNION
  SELECT p.proname FROM pg_catalog.pg_proc p WHERE p.provolatile <> 'i' AND p.oid = ANY (ARRAY(
    SELECT oprcode::oid FROM pg_catalog.pg_operator WHERE oid >= 16384
    UNION ALL SELECT castfunc FROM pg_catalog.pg_cast WHERE oid >= 16384))
  UNION
  SELECT n.name FROM reached r, LATERAL (
    SELECT unnest(ARRAY[word, lower(word)])::name
    FROM pg_catalog.pg_proc p, pg_catalog.regexp_split_to_table(p.prosrc, '[^[:alnum:]_$]+') AS word
    WHERE p.proname = r.name AND p.oid >= 16384
    UNION ALL
    SELECT CASE d.refclassid
      WHEN 'pg_catalog.pg_proc'::regclass THEN (SELECT proname FROM pg_catalog.pg_proc WHERE oid = d.refobjid)
      WHEN 'pg_catalog.pg_class'::regclass THEN (SELECT relname FROM pg_catalog.pg_class WHERE oid = d.refobjid)
    END
    FROM (
      SELECT p.tableoid, p.oid FROM pg_catalog.pg_proc p WHERE p.proname = r.name
      UNION ALL
      SELECT w.tableoid, w.oid FROM pg_catalog.pg_class c JOIN pg_catalog.pg_rewrite w ON w.ev_class = c.oid
      WHERE c.relname = r.name AND c.relkind = 'v'
      UNION ALL
      SELECT y.tableoid, y.oid FROM pg_catalog.pg_class c JOIN pg_catalog.pg_policy y ON y.polrelid = c.oid
      WHERE c.relname = r.name
    ) AS o (class, oid),
    LATERAL (SELECT * FROM pg_catalog.pg_depend WHERE classid = o.class AND objid = o.oid OFFSET 0) AS d
    OFFSET 0
  ) AS n (name)
)
SELECT pg_catalog.quote_ident(p.proname)
FROM reached r,
LATERAL (SELECT proname, prosrc, prolang FROM pg_catalog.pg_proc WHERE proname = r.name AND oid >= 16384 OFFSET 0) AS p
WHERE p.prosrc ~* '[[:<:]]exception[[:>:]].*[[:<:]](others|lock_not_available|object_not_in_prerequisite_state|55P03|55000)[[:>:]]'
  OR (SELECT lanispl AND lanname <> 'plpgsql' FROM pg_catalog.pg_language WHERE oid = p.prolang)
ORDER BY 1
LIMIT 1
