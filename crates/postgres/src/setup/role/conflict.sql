-- Why the existing role $1 is not a dedicated reader, as a predicate that follows its name. No row if it is one.
-- ecs/tool/database.py runs this too.
WITH reader AS (
  SELECT r.oid, r.rolname, EXISTS (
    SELECT FROM pg_db_role_setting WHERE setrole = r.oid AND setdatabase = 0
    AND 'default_transaction_read_only=on' = ANY(setconfig)) AS is_read_only
  FROM pg_roles r WHERE r.rolname::text = $1
), held AS (
  -- MEMBER includes the roles that need SET ROLE.
  SELECT r.*, CASE WHEN r.oid = reader.oid THEN '' ELSE format('is a member of %I, which ', r.rolname) END AS via
  FROM pg_roles r, reader WHERE pg_has_role(reader.oid, r.oid, 'MEMBER')
), writes AS (
  SELECT grantee, privilege_type, c.oid::regclass::text AS object FROM pg_class c, aclexplode(relacl)
  WHERE privilege_type <> 'SELECT' AND c.oid <> 'pg_settings'::regclass
  UNION ALL
  SELECT grantee, privilege_type, format('%s (%I)', attrelid::regclass, attname) FROM pg_attribute, aclexplode(attacl)
  WHERE privilege_type <> 'SELECT' AND NOT attisdropped
  UNION ALL
  SELECT grantee, privilege_type, 'future tables' FROM pg_default_acl, aclexplode(defaclacl)
  WHERE privilege_type <> 'SELECT' AND defaclobjtype = 'r'
  UNION ALL
  SELECT grantee, privilege_type, format('schema %I', nspname) FROM pg_namespace, aclexplode(nspacl)
  WHERE privilege_type = 'CREATE' AND grantee <> 0
  UNION ALL
  SELECT grantee, privilege_type, format('database %I', datname) FROM pg_database, aclexplode(datacl)
  WHERE privilege_type = 'CREATE' AND grantee <> 0
), certain AS (
  SELECT 1 AS rank, 'is the role that this session is connected as' AS reason FROM reader
  WHERE rolname IN (current_user, session_user)
  UNION ALL
  SELECT CASE via WHEN '' THEN 2 ELSE 3 END, via || CASE
    WHEN rolsuper THEN 'is a superuser' WHEN rolcreaterole THEN 'has CREATEROLE' WHEN rolcreatedb THEN 'has CREATEDB'
    ELSE 'can write' END
  FROM held WHERE rolsuper OR rolcreaterole OR rolcreatedb
  OR rolname IN ('pg_write_all_data', 'pg_write_server_files', 'pg_execute_server_program')
  UNION ALL
  SELECT 4, via || 'owns ' || CASE
    WHEN dbid = 0 OR datname = current_database() THEN pg_describe_object(classid, objid, objsubid)
    ELSE format('objects in database %I', datname) END
  FROM held JOIN pg_shdepend ON refobjid = held.oid AND deptype = 'o' LEFT JOIN pg_database d ON d.oid = dbid
  -- A reader of foreign tables needs a user mapping.
  WHERE classid <> 'pg_user_mapping'::regclass
  UNION ALL
  SELECT 5, format('%shas the %s privilege on %s', via, privilege_type, object) FROM held JOIN writes ON grantee = held.oid
), possible AS (
  -- A reader can have these too, so they count only against a role that is not read-only yet.
  SELECT format('has the %s privilege on %s through PUBLIC', privilege_type, object) AS reason FROM writes WHERE grantee = 0
  UNION ALL
  -- Groups with `follow` need it.
  SELECT via || 'has REPLICATION' FROM held WHERE rolreplication
  UNION ALL
  SELECT format('%scan execute %s, which runs as its owner', via, p.oid::regprocedure)
  FROM pg_proc p, aclexplode(proacl), held WHERE grantee = held.oid AND prosecdef AND provolatile = 'v'
  UNION ALL
  SELECT format('%shas privileges in database %I', via, datname)
  FROM held JOIN pg_shdepend ON refobjid = held.oid JOIN pg_database d ON d.oid = dbid WHERE datname <> current_database()
)
SELECT reason FROM (
  SELECT rank, reason || '; choose a role name that only gcache uses' AS reason FROM certain
  UNION ALL
  SELECT 6, format('%s; choose a role name that only gcache uses, or confirm this one with '
                   'ALTER ROLE %I SET default_transaction_read_only = on', reason, rolname)
  FROM possible, reader WHERE NOT is_read_only
) reasons ORDER BY rank, reason LIMIT 1
