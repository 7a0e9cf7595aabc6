-- $VERSION
DECLARE target regclass; can_repair bool; is_full bool; altered oid[]; overloaded oid[]; member text;
  -- Any DROP can cascade to a column.
  may_break bool := tg_tag ~ '^(DROP |ALTER (TABLE|TYPE|PUBLICATION)$|CREATE (TABLE|PUBLICATION)$)';
BEGIN
  -- DETACH PARTITION CONCURRENTLY hides the partition in a first transaction, and may never end. No function can run it.
  IF tg_event = 'ddl_command_start' THEN
    IF current_query() !~* 'concurrently' THEN
      RETURN;
    END IF;
    may_break := false;
  -- Temporary objects are never published. Only the event sql_drop shows which tables were dropped.
  ELSIF tg_event = 'sql_drop' THEN
    PERFORM FROM pg_event_trigger_dropped_objects() WHERE object_type = 'table' AND NOT is_temporary;
    IF NOT FOUND THEN
      RETURN;
    END IF;
    may_break := EXISTS (SELECT FROM pg_event_trigger_dropped_objects() WHERE object_type = 'table column');
  ELSIF tg_tag = 'DROP TABLE' OR (SELECT bool_and(schema_name IS NOT DISTINCT FROM 'pg_temp') FROM pg_event_trigger_ddl_commands()) THEN
    RETURN;
  ELSE
    -- A later migration can undo the change of an altered object. A new overload changes no object that gcache watches.
    SELECT array_agg(DISTINCT o.oid) FILTER (WHERE NOT is_overload), array_agg(DISTINCT o.oid) FILTER (WHERE is_overload)
    INTO altered, overloaded FROM pg_event_trigger_ddl_commands() AS d, LATERAL (
      SELECT same.oid, false FROM pg_class c JOIN pg_class same USING (relname)
      WHERE classid = 'pg_class'::regclass AND c.oid = objid AND c.relkind NOT IN ('i', 'I', 'S')
      UNION ALL SELECT inhparent, false FROM pg_inherits
      WHERE classid = 'pg_class'::regclass AND inhrelid = objid AND NOT (SELECT relispartition FROM pg_class WHERE oid = objid)
      UNION ALL SELECT polrelid, false FROM pg_policy WHERE classid = 'pg_policy'::regclass AND oid = objid
      UNION ALL SELECT objid, false WHERE classid = 'pg_type'::regclass
      UNION ALL SELECT CASE WHEN same.oid < 16384 THEN $ALL::oid ELSE same.oid END, same.oid <> p.oid
      FROM pg_proc p JOIN pg_proc same USING (proname) WHERE classid = 'pg_proc'::regclass AND p.oid = objid
        AND p.prorettype <> 'trigger'::regtype
      UNION ALL SELECT $ALL::oid, false WHERE command_tag = 'ALTER SCHEMA' OR command_tag LIKE '% TEXT SEARCH %'
      UNION ALL SELECT $ALL::oid, true
      WHERE command_tag = 'ALTER EXTENSION' OR classid IN ('pg_operator'::regclass, 'pg_cast'::regclass, 'pg_opclass'::regclass)
    ) AS o (oid, is_overload);
    IF cardinality(altered) > $LIMIT THEN altered := '{$ALL}'; END IF;
    IF cardinality(overloaded) > $LIMIT THEN overloaded := '{$ALL}'; END IF;
  END IF;
  -- Logical replication reports no DDL. After this message, gcache checks the catalog before it serves later reads.
  -- An exception handler would use a subtransaction for each statement.
  IF (SELECT bool_and(has_function_privilege(oid, 'EXECUTE')) FROM pg_proc
    WHERE proname = 'pg_logical_emit_message' AND pronamespace = 'pg_catalog'::regnamespace) THEN
    PERFORM pg_logical_emit_message(true, $PREFIX, concat(array_to_string(altered, ' '), ';', array_to_string(overloaded, ' ')));
  ELSE
    RAISE WARNING 'gcache notices this migration only within max_staleness, because % may not call pg_logical_emit_message', current_user;
  END IF;
  -- A dump has the privileges that an extension's member has gained since it was added, and a restore would fail on them.
  IF tg_tag IN ('GRANT', 'REVOKE', 'DROP OWNED') THEN
    FOR member IN
      SELECT i.type || ' ' || i.identity FROM pg_proc p JOIN pg_namespace n ON n.oid = pronamespace,
        LATERAL (VALUES (p.tableoid, p.oid, proacl), (n.tableoid, n.oid, nspacl)) AS o (class, oid, acl),
        pg_identify_object(o.class, o.oid, 0) AS i
      WHERE proname = 'unpublish' AND nspname = ($1 || '_guard')::name
        AND EXISTS (SELECT FROM pg_depend WHERE (classid, objid) = (o.class, o.oid) AND deptype = 'e')
        AND acl IS DISTINCT FROM (SELECT initprivs FROM pg_init_privs WHERE (classoid, objoid) = (o.class, o.oid))
    LOOP
      EXECUTE 'ALTER EXTENSION plpgsql DROP ' || member;
      EXECUTE 'ALTER EXTENSION plpgsql ADD ' || member;
    END LOOP;
  END IF;
  -- gcache's own statements, including those below, leave no table unwritable.
  IF NOT may_break OR current_setting('gcache.own_statement', true) = statement_timestamp()::text THEN
    RETURN;
  END IF;
  PERFORM set_config('gcache.own_statement', statement_timestamp()::text, true);
  FOR target, can_repair, is_full IN
    SELECT DISTINCT CASE WHEN is_own THEN listed ELSE oid END, is_own, NOT is_own AND has_full FROM (
      SELECT u.oid, unnest(array_agg(u.listed)) AS listed, bool_and(u.pubname = $1::name AND u.listed IS NOT NULL) AS is_own,
        bool_and(u.is_full) AS has_full FROM (
$TABLES      ) AS u GROUP BY u.oid
      UNION ALL
      -- Under FULL, a new generated column would fail writes after an upgrade to PostgreSQL 18, which loses the guard.
      SELECT c.oid, r.prrelid, true, true FROM pg_class c
      JOIN pg_publication_rel r ON r.prrelid = c.oid OR r.prrelid IN (SELECT relid FROM pg_partition_ancestors(c.oid))
      WHERE current_setting('server_version_num')::int < 180000 AND c.relreplident = 'f'
        AND (c.oid = ANY (altered) OR altered && ARRAY(SELECT relid::oid FROM pg_partition_ancestors(c.oid)))
        AND r.prpubid = (SELECT oid FROM pg_publication WHERE pubname = $1::name)
        AND EXISTS (SELECT FROM pg_attribute a WHERE attrelid = c.oid AND attgenerated <> '' AND NOT attisdropped AND age(a.xmin) <= 0)
    ) AS broken
  LOOP
    BEGIN
      IF can_repair THEN
        EXECUTE format('ALTER PUBLICATION %I DROP TABLE ONLY %s', $1, target);
        RAISE WARNING 'gcache no longer caches %, because UPDATE and DELETE could fail while it is published', target
          USING HINT = 'After the migration, repeat gcache setup, or run the script of gcache changes sql.';
      -- Another publication conflicts with the replica identity that the setup has recorded as its own.
      ELSIF is_full AND EXISTS (
        SELECT FROM pg_publication p, pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
        WHERE p.pubname = $1::name AND c.oid = target
          AND EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisprimary AND indimmediate)
          AND substring(obj_description(p.oid, 'pg_publication') FROM '$MARKER([{].*[}])')::jsonb -> 'identities'
            @> jsonb_build_array(jsonb_build_object('original', 'default', 'table', jsonb_build_object('schema', nspname, 'name', relname)))
      ) THEN
        EXECUTE format('ALTER TABLE ONLY %s REPLICA IDENTITY DEFAULT', target);
        RAISE WARNING 'gcache has restored the replica identity of %, because UPDATE and DELETE would fail under FULL', target;
      -- Unpublishing would not help, and would hide the table from gcache's checks.
      ELSE
        RAISE WARNING 'UPDATE and DELETE fail on the published table %', target USING HINT = 'gcache doctor prints the repair.';
      END IF;
    EXCEPTION WHEN insufficient_privilege OR undefined_object OR object_in_use OR data_exception THEN
      RAISE WARNING 'gcache cannot repair %, so UPDATE and DELETE may fail on it: %', target, SQLERRM;
    END;
  END LOOP;
  PERFORM set_config('gcache.own_statement', '', true);
END
