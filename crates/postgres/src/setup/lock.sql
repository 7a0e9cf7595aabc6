DO $$ DECLARE
  target pg_catalog.regclass := %s; wanted pg_catalog.text := %L; progress pg_catalog.text := %L;
  path pg_catalog.text := pg_catalog.current_setting('search_path');
  -- The transactions that this script has delayed. None is delayed twice.
  delayed pg_catalog.text[];
  started pg_catalog.timestamptz := pg_catalog.clock_timestamp();
  command pg_catalog.text; shared pg_catalog.text; suffix pg_catalog.text := ' NOWAIT';
  holders pg_catalog.record; hidden pg_catalog.text[];
  is_locked boolean := false; has_queued boolean := false; has_cancelled boolean := false;
BEGIN
  SET LOCAL search_path = pg_catalog, pg_temp;
  delayed := nullif(current_setting('gcache.delayed', true), '');
  command := concat('LOCK ONLY ', target, ' IN ', wanted, ' MODE');
  shared := concat('LOCK ONLY ', target, ' IN SHARE UPDATE EXCLUSIVE MODE');
  IF NOT has_table_privilege(target, 'UPDATE, DELETE, TRUNCATE') THEN
    -- The owner of an append-only table may not use LOCK. These take the same locks, and change nothing.
    shared := concat('COMMENT ON TABLE ', target, ' IS ', quote_nullable(obj_description(target, 'pg_class')));
    SELECT CASE wanted WHEN 'ACCESS EXCLUSIVE' THEN concat('ALTER TABLE ONLY ', target, ' OWNER TO ', relowner::regrole)
      ELSE shared END, '' INTO command, suffix FROM pg_class WHERE oid = target;
    SET LOCAL lock_timeout = '1ms';
  END IF;
  LOOP
    BEGIN
      EXECUTE command || suffix;
      is_locked := true;
      EXIT;
    EXCEPTION WHEN lock_not_available THEN PERFORM pg_stat_clear_snapshot();
    END;
    SELECT array_agg(l.virtualtransaction) AS transactions,
      bool_or(l.granted AND l.mode = 'ShareUpdateExclusiveLock') AS has_maintenance,
      bool_or(a.pid IS NOT NULL AND a.usesysid IS NULL) AS has_autovacuum,
      bool_or(l.pid IS NULL OR a.xact_start < clock_timestamp() - interval '2s') AS has_old,
      array_agg(l.virtualtransaction) FILTER (WHERE a.xact_start IS NULL) AS hidden,
      (array_agg(coalesce('process ' || l.pid || ' (' || concat_ws(', ', coalesce(a.usename, 'autovacuum'),
        nullif(a.application_name, ''), round(extract(epoch FROM clock_timestamp() - a.xact_start)) || ' s') || ')',
        'a prepared transaction') ORDER BY l.pid IS NOT NULL, a.xact_start))[1] AS oldest
    INTO holders FROM pg_locks l LEFT JOIN pg_stat_activity a USING (pid)
    WHERE l.relation = target AND l.locktype = 'relation' AND l.mode <> 'SIReadLock'
      AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database())
      AND (wanted = 'ACCESS EXCLUSIVE' OR l.mode NOT IN ('AccessShareLock', 'RowShareLock', 'RowExclusiveLock'));
    -- The age of another role's transaction can be hidden, so it first has to end.
    hidden := coalesce(hidden, holders.hidden, '{}');
    IF has_queued THEN delayed := holders.transactions; has_queued := false; END IF;
    -- Waiting can cause a deadlock if the script runs in one transaction, or CREATE INDEX CONCURRENTLY waits for it.
    EXIT WHEN clock_timestamp() > started + interval '5s'
      OR holders.has_maintenance AND (has_cancelled OR NOT holders.has_autovacuum)
      OR EXISTS (SELECT FROM pg_locks WHERE pid = pg_backend_pid() AND relation >= 16384);
    BEGIN
      IF holders.has_maintenance THEN
        -- PostgreSQL cancels autovacuum after deadlock_timeout. This wait blocks no query.
        has_cancelled := true;
        PERFORM set_config('lock_timeout', least(setting::int8 + 2000, 65000)::text, true)
        FROM pg_settings WHERE name = 'deadlock_timeout';
        EXECUTE shared;
        started := clock_timestamp();
        RAISE lock_not_available; -- Releases the lock, because upgrading it could cause a deadlock.
      ELSIF holders.has_old OR clock_timestamp() > started + interval '2s'
        OR EXISTS (SELECT FROM pg_locks WHERE virtualtransaction = ANY (delayed || hidden)) THEN
        PERFORM pg_sleep(0.1);
      ELSE
        has_queued := true;
        -- The queries behind this wait must not reach their own timeouts.
        PERFORM set_config('lock_timeout', ceil(least(750, min(nullif(
          500 * extract(epoch FROM regexp_replace(value, '([0-9])$', E'\\1ms')::interval), 0))))::text, true)
        FROM (SELECT name, reset_val FROM pg_settings UNION ALL
          SELECT option_name, option_value FROM pg_db_role_setting, pg_options_to_table(setconfig)
          WHERE setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))) AS s (name, value)
        WHERE name IN ('lock_timeout', 'statement_timeout', 'transaction_timeout') AND value ~ '^[0-9.]+ ?(ms|s|)$';
        EXECUTE command;
        delayed := ARRAY(SELECT virtualtransaction FROM pg_locks WHERE NOT granted AND (waitstart < started) IS NOT TRUE);
        is_locked := true;
        EXIT;
      END IF;
    EXCEPTION WHEN lock_not_available THEN NULL;
    END;
  END LOOP;
  IF NOT is_locked THEN
    RAISE lock_not_available USING MESSAGE =
      concat('lock timeout: cannot lock ', target, ': blocked by ', coalesce(holders.oldest, 'other transactions'));
  END IF;
  RAISE NOTICE USING MESSAGE = concat(progress, ': ', target);
  SET LOCAL lock_timeout = '100ms';
  PERFORM set_config('gcache.delayed', delayed::text, false), set_config('gcache.own_statement', statement_timestamp()::text, true),
    set_config('search_path', path, true);
END $$
