DECLARE target regclass; can_repair bool;
BEGIN
  -- Temporary objects are never published. Only the event sql_drop shows which tables were dropped.
  IF tg_event = 'sql_drop' THEN
    PERFORM FROM pg_event_trigger_dropped_objects() WHERE object_type = 'table' AND NOT is_temporary;
    IF NOT FOUND THEN
      RETURN;
    END IF;
  ELSIF tg_tag = 'DROP TABLE' OR (SELECT bool_and(schema_name IS NOT DISTINCT FROM 'pg_temp') FROM pg_event_trigger_ddl_commands()) THEN
    RETURN;
  END IF;
  -- Logical replication reports no DDL. After this message, gcache checks the catalog before it serves later reads.
  -- An exception handler would use a subtransaction for each statement.
  IF (SELECT bool_and(has_function_privilege(oid, 'EXECUTE')) FROM pg_proc
    WHERE proname = 'pg_logical_emit_message' AND pronamespace = 'pg_catalog'::regnamespace) THEN
    PERFORM pg_logical_emit_message(true, $PREFIX, ''::text);
  ELSE
    RAISE WARNING 'gcache notices this migration only within max_staleness, because % may not call pg_logical_emit_message', current_user;
  END IF;
  -- Any DROP can cascade to a column.
  IF tg_tag !~ '^(DROP |ALTER (TABLE|TYPE)$|CREATE TABLE$)' OR tg_tag = 'DROP TABLE' THEN
    RETURN;
  END IF;
  FOR target, can_repair IN SELECT DISTINCT coalesce(min(u.listed), u.oid), bool_and(u.pubname = $1::name AND u.listed IS NOT NULL) FROM (
$TABLES  ) AS u GROUP BY u.oid LOOP
    -- If unpublishing would not help, it would only hide the table from gcache's checks.
    IF NOT can_repair THEN
      RAISE WARNING 'UPDATE and DELETE fail on the published table %', target USING HINT = 'gcache doctor prints the repair.';
      CONTINUE;
    END IF;
    BEGIN
      EXECUTE format('ALTER PUBLICATION %I DROP TABLE ONLY %s', $1, target);
      RAISE WARNING 'gcache no longer caches %, because UPDATE and DELETE would fail while it is published', target
        USING HINT = 'After the migration, repeat gcache setup, or run the script of gcache changes sql.';
    EXCEPTION WHEN insufficient_privilege OR undefined_object THEN
      RAISE WARNING 'gcache cannot unpublish %, so UPDATE and DELETE may fail on it: %', target, SQLERRM;
    END;
  END LOOP;
END
