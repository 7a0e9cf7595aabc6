-- Describes, as one JSON document, the roles that may be an application's, and those named in $1. $2 is gcache's role,
-- or NULL for the session's. $3 is the server's search_path, and $4 whether the URL sets another.
WITH tables AS MATERIALIZED (
  SELECT c.oid, c.relnamespace, c.relowner, c.relkind IN ('r', 'p') AND NOT EXISTS (SELECT FROM pg_catalog.pg_depend
    WHERE classid = 'pg_catalog.pg_class'::regclass AND objid = c.oid AND deptype = 'e') AS is_ordinary
  FROM pg_catalog.pg_class c WHERE c.relkind IN ('r', 'p', 'v', 'm', 'f') AND c.oid >= 16384 AND c.relpersistence <> 't'
), settings AS MATERIALIZED (
  -- The highest rank applies.
  SELECT setrole AS role, 2 * (setrole <> 0)::int + (setdatabase <> 0)::int AS rank, option_name AS name, option_value AS value
  FROM pg_catalog.pg_db_role_setting, pg_catalog.pg_options_to_table(setconfig)
  WHERE setdatabase IN (0, (SELECT oid FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database()))
  UNION ALL
  SELECT 0, -1, 'search_path', $3
), roles AS MATERIALIZED (
  -- A session of the login `l` has the privileges of `r`.
  SELECT l.oid AS login_oid, l.rolname AS login, r.*,
    l.rolcanlogin AND pg_catalog.has_database_privilege(l.oid, pg_catalog.current_database(), 'CONNECT') AND (
      r.oid IN (SELECT relowner FROM tables WHERE is_ordinary)
      OR NOT r.rolsuper AND l.rolname NOT IN (session_user, coalesce($2::name, '')) AND EXISTS (
        -- The application may use SET ROLE.
        SELECT FROM tables t, (SELECT r.oid UNION SELECT roleid FROM pg_catalog.pg_auth_members WHERE member = r.oid AND NOT r.rolcreaterole) AS held
        WHERE is_ordinary AND pg_catalog.has_any_column_privilege(held.oid, t.oid, 'SELECT'))
    ) AS is_candidate
  FROM pg_catalog.pg_roles l JOIN pg_catalog.pg_roles r ON r.rolname = coalesce(
    (SELECT nullif(value, 'none') FROM settings WHERE name = 'role' AND role = l.oid ORDER BY rank DESC LIMIT 1)::name, l.rolname)
)
SELECT pg_catalog.json_build_object(
  'roles', ARRAY(
    SELECT pg_catalog.json_build_object(
      'login', r.login,
      'name', r.rolname,
      'is_candidate', r.is_candidate,
      'is_administrator', r.rolsuper OR r.rolcreaterole,
      'search_path', (
        SELECT value FROM settings WHERE name = 'search_path' AND role IN (0, r.login_oid) ORDER BY rank DESC LIMIT 1),
      'usable_schemas', ARRAY(
        SELECT nspname FROM pg_catalog.pg_namespace n WHERE pg_catalog.has_schema_privilege(r.oid, n.oid, 'USAGE')),
      'readable', ARRAY(
        SELECT t.oid::int8 FROM tables t WHERE pg_catalog.has_schema_privilege(r.oid, t.relnamespace, 'USAGE')
          AND pg_catalog.has_table_privilege(r.oid, t.oid, 'SELECT')),
      'writable', ARRAY(
        SELECT t.oid::int8 FROM tables t WHERE pg_catalog.has_table_privilege(r.oid, t.oid, 'INSERT, UPDATE')))
    FROM roles r WHERE r.is_candidate OR r.login = ANY ($1::name[]) OR r.login = coalesce($2::name, session_user)
    ORDER BY r.login),
  'default_path', (SELECT value FROM settings WHERE name = 'search_path' AND role = 0 ORDER BY rank DESC LIMIT 1),
  'is_path_in_url', $4
)::text
