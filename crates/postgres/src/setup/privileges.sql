-- Describes, as JSON, the privileges of each role named in $1. One that does not exist has those of PUBLIC. $2 has the
-- database for which each role was prepared, if that is known.
SELECT pg_catalog.json_build_object(
  'name', t.name,
  'exists', r.oid IS NOT NULL,
  'other_databases', ARRAY(
    SELECT d.datname FROM pg_catalog.pg_database d WHERE d.oid <> here.oid AND r.oid IS NOT NULL AND (d.datname = t.home
      OR d.oid = ANY (connects.oids)
      OR d.oid IN (SELECT dbid FROM pg_catalog.pg_shdepend WHERE refobjid = r.oid)
      OR d.oid IN (SELECT datid FROM pg_catalog.pg_stat_activity WHERE usesysid = r.oid)) ORDER BY 1),
  -- A copy of a database has the grants on its tables, but not the one on the database.
  'belongs_elsewhere', here.oid <> ALL (connects.oids) AND EXISTS (
    SELECT FROM pg_catalog.pg_database d
    WHERE d.oid <> here.oid AND coalesce(d.datname = t.home, d.oid = ANY (connects.oids))),
  'connect', CASE WHEN here.oid = ANY (connects.oids) THEN 'direct'
    WHEN pg_catalog.has_database_privilege(who.name, here.oid, 'CONNECT') THEN 'inherited' ELSE 'missing' END,
  'schemas', (
    SELECT pg_catalog.json_object_agg(nspname, CASE
      WHEN EXISTS (SELECT FROM pg_catalog.aclexplode(nspacl) WHERE grantee = r.oid) THEN 'direct'
      WHEN pg_catalog.has_schema_privilege(who.name, n.oid, 'USAGE') THEN 'inherited' ELSE 'missing' END)
    FROM pg_catalog.pg_namespace n),
  'readable', ARRAY(
    SELECT c.oid::int8 FROM pg_catalog.pg_class c
    WHERE c.oid >= 16384 AND c.relkind IN ('r', 'p', 'v') AND pg_catalog.has_table_privilege(who.name, c.oid, 'SELECT')),
  'tables', ARRAY(
    SELECT pg_catalog.json_build_array(
      c.oid::int8, pg_catalog.json_build_object('schema', nspname, 'name', relname), c.relkind IN ('r', 'p'))
    FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
    WHERE c.oid >= 16384 AND EXISTS (SELECT FROM pg_catalog.aclexplode(c.relacl) WHERE grantee = r.oid) ORDER BY c.oid),
  'defaults', ARRAY(
    SELECT pg_catalog.json_build_array(pg_catalog.pg_get_userbyid(defaclrole), nspname)
    FROM pg_catalog.pg_default_acl JOIN pg_catalog.pg_namespace n ON n.oid = defaclnamespace
    WHERE defaclobjtype = 'r' AND EXISTS (SELECT FROM pg_catalog.aclexplode(defaclacl) WHERE grantee = r.oid)
      AND pg_catalog.pg_has_role(defaclrole, 'USAGE') AND (pg_catalog.pg_get_userbyid(defaclrole) = current_user
        OR NOT EXISTS (SELECT FROM pg_catalog.pg_class WHERE relnamespace = n.oid AND relowner = defaclrole)))
)::text
FROM unnest($1, $2) AS t (name, home)
LEFT JOIN pg_catalog.pg_roles r ON r.rolname::text = t.name
JOIN pg_catalog.pg_database here ON here.datname = pg_catalog.current_database()
CROSS JOIN LATERAL (SELECT coalesce(r.rolname, 'public')) AS who (name)
CROSS JOIN LATERAL (
  SELECT ARRAY(SELECT d.oid FROM pg_catalog.pg_database d, pg_catalog.aclexplode(d.datacl) WHERE grantee = r.oid)
) AS connects (oids)
