-- Returns the snapshot, and one hash that changes whenever a hash of fingerprint.sql does, at a fraction of the cost.
--
-- $1 has all relations, $2 those that are not plain partitions, and $3 those with children. $4 and $5 are the watched names
-- and their schemas, $6 the enums, $7 the functions, $8 the roles, and $9 is the publication. The subqueries hide the
-- arrays from the planner, which then keeps one plan.
SELECT pg_catalog.pg_current_snapshot()::text, pg_catalog.hash_array_extended(
  ARRAY(SELECT xmin FROM pg_catalog.pg_class WHERE oid = ANY ((SELECT $1)::oid[]))
  || ARRAY(SELECT xmin FROM pg_catalog.pg_index WHERE indrelid = ANY ((SELECT $1)::oid[]))
  || ARRAY(SELECT xmin FROM pg_catalog.pg_attribute WHERE attrelid = ANY ((SELECT $2)::oid[]) AND attnum > 0)
  || ARRAY(SELECT xmin FROM pg_catalog.pg_rewrite WHERE ev_class = ANY ((SELECT $2)::oid[]))
  || ARRAY(SELECT xmin FROM pg_catalog.pg_policy WHERE polrelid = ANY ((SELECT $2)::oid[]))
  || ARRAY(SELECT xmin FROM pg_catalog.pg_inherits WHERE inhparent = ANY ((SELECT $3)::oid[]))
  || ARRAY(SELECT xmin FROM pg_catalog.pg_class WHERE relname = ANY ((SELECT $4)::name[]) AND relnamespace = ANY (n.oids))
  || ARRAY(SELECT xmin FROM pg_catalog.pg_enum WHERE enumtypid = ANY ((SELECT $6)::oid[]))
  || ARRAY(SELECT xmin FROM pg_catalog.pg_proc WHERE oid = ANY ((SELECT $7)::oid[])
    UNION ALL SELECT xmin FROM pg_catalog.pg_operator WHERE oid = ANY ((SELECT $7)::oid[])
    UNION ALL SELECT xmin FROM pg_catalog.pg_cast WHERE oid = ANY ((SELECT $7)::oid[])
    UNION ALL SELECT xmin FROM pg_catalog.pg_type WHERE oid = ANY ((SELECT $7)::oid[])
    UNION ALL SELECT xmin FROM pg_catalog.pg_constraint WHERE contypid = ANY (pg_catalog.array_remove((SELECT $7), 0::oid))
    UNION ALL SELECT xmin FROM pg_catalog.pg_ts_config WHERE 0 = ANY ((SELECT $7)::oid[])
    UNION ALL SELECT xmin FROM pg_catalog.pg_ts_config_map WHERE 0 = ANY ((SELECT $7)::oid[])
    UNION ALL SELECT xmin FROM pg_catalog.pg_ts_dict WHERE 0 = ANY ((SELECT $7)::oid[]))
  || ARRAY(SELECT xmin FROM pg_catalog.pg_publication_rel WHERE prpubid = p.oid)
  || ARRAY(SELECT xmin FROM pg_catalog.pg_publication_namespace WHERE pnpubid = p.oid)
  || ARRAY(SELECT xmin FROM pg_catalog.pg_description WHERE objoid = p.oid)
  || ARRAY(SELECT xmin FROM pg_catalog.pg_seclabel WHERE objoid = ANY ((SELECT $1)::oid[])
    UNION ALL SELECT xmin FROM pg_catalog.pg_shseclabel UNION ALL SELECT xmin FROM pg_catalog.pg_event_trigger)
  || n.versions || p.xmin,
  pg_catalog.hashtextextended(ROW(pg_catalog.current_schemas(false), ARRAY(
    SELECT ROW(r.rolsuper, r.rolbypassrls, ARRAY(
      WITH RECURSIVE held (oid) AS (
        SELECT r.oid UNION SELECT m.roleid FROM held JOIN pg_catalog.pg_auth_members m ON m.member = held.oid)
      SELECT ROW(oid, pg_catalog.pg_has_role(r.oid, oid, 'USAGE')) FROM held ORDER BY oid))
    FROM unnest((SELECT $8)) AS o (oid)
    JOIN pg_catalog.pg_roles r ON r.oid = o.oid OR (o.oid = 0 AND r.rolname = current_user)))::text COLLATE "C", 0))
FROM (
  SELECT pg_catalog.array_agg(oid), pg_catalog.array_agg(xmin) FROM pg_catalog.pg_namespace
  WHERE nspname = ANY (pg_catalog.current_schemas(false) || (SELECT $5)::name[])
) AS n (oids, versions)
LEFT JOIN pg_catalog.pg_publication p ON p.pubname = (SELECT $9)::name
