-- What PostgreSQL applies to a session only at its start. A login trigger could do anything to each session.
-- PL/pgSQL resolves %TYPE once for a backend, with the tables and the search path of that moment.
-- The caller qualifies each operator with its schema.
SELECT pg_catalog.pg_backend_pid(), current_user,
  EXISTS (SELECT FROM pg_catalog.pg_event_trigger WHERE evtevent = 'login' AND evtenabled <> 'D'),
  EXISTS (SELECT FROM pg_catalog.pg_proc WHERE oid > '16383' AND prolang > '14'
    AND pg_catalog.texticregexeq(prosrc, '%(row)?type')),
  ROW(own.*, pg_catalog.pg_postmaster_start_time(), pg_catalog.pg_conf_load_time(), ARRAY(
    SELECT s FROM pg_catalog.pg_db_role_setting s
    WHERE setrole = ANY (ARRAY['0', own.role_oid]) AND setdatabase = ANY (ARRAY['0', own.database_oid])
    ORDER BY setrole, setdatabase))
FROM (
  SELECT pg_catalog.to_regrole(pg_catalog.quote_ident(session_user))::pg_catalog.oid AS role_oid, oid AS database_oid
  FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database()) own
