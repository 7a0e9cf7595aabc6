DECLARE target regclass; can_repair bool;
BEGIN
  -- Any DROP can cascade to a column. Temporary tables are never published.
  IF tg_tag !~ '^(DROP |ALTER (TABLE|TYPE)$|CREATE TABLE$)' OR tg_tag = 'DROP TABLE'
    OR (SELECT bool_and(schema_name = 'pg_temp') FROM pg_event_trigger_ddl_commands()) THEN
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
