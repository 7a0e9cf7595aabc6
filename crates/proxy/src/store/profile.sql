-- Describes everything that a read may use, as the session resolves it. $1 has its tables, $2 its functions, $3 its
-- qualified columns, $4 whether those can belong to other values than rows, $5 its operators, $6 the types of its casts,
-- $7 those of its parameters, $8 the columns that it converts to a date or time, and $9 its schemas. $10 is the publication,
-- and $11 has the names that may be those of its tables' columns.
-- It over-approximates: a name stands for all overloads in all schemas. OIDs up to 16383 are built in.
-- The caller qualifies each operator with its schema, and replaces the words that begin with a dollar sign.
WITH RECURSIVE named AS (
  SELECT place, pg_catalog.to_regclass(name)::pg_catalog.oid AS oid
  FROM pg_catalog.unnest($1::pg_catalog.text[]) WITH ORDINALITY n (name, place)
), used (oid, reader) AS (
  -- The reader is 0 for the session's role, or the view whose owner needs the privilege. A child needs none.
  SELECT oid, '0'::pg_catalog.oid FROM named WHERE oid IS NOT NULL
  UNION
  SELECT next.* FROM used,
    LATERAL (SELECT relkind, relhassubclass, reloptions FROM pg_catalog.pg_class WHERE oid = used.oid OFFSET 0) c,
    LATERAL (
      SELECT inhrelid, NULL::pg_catalog.oid FROM pg_catalog.pg_inherits WHERE relhassubclass AND inhparent = used.oid
      UNION ALL
      SELECT m[1]::pg_catalog.oid, CASE WHEN (
        SELECT option_value::pg_catalog.bool FROM pg_catalog.pg_options_to_table(reloptions)
        WHERE option_name = 'security_invoker') THEN '0' ELSE used.oid END
      FROM pg_catalog.pg_rewrite, pg_catalog.regexp_matches(ev_action::pg_catalog.text, ':relid ([1-9][0-9]*)', 'g') m
      WHERE relkind = 'v' AND ev_class = used.oid AND ev_type = '1' AND m[1]::pg_catalog.oid <> used.oid) next
), publication AS (
  SELECT xmin, oid, puballtables FROM pg_catalog.pg_publication
  WHERE pubname = $10::pg_catalog.name AND pubinsert AND pubupdate AND pubdelete AND pubtruncate AND NOT pubviaroot
), relations AS (
  SELECT c.*, ARRAY(
    SELECT ROW(a.xmin, r.xmin, n.xmin) FROM publication p, pg_catalog.pg_class a
    LEFT JOIN pg_catalog.pg_publication_rel r ON r.prrelid = a.oid AND r.prpubid = (SELECT oid FROM publication)
    LEFT JOIN pg_catalog.pg_publication_namespace n
      ON n.pnnspid = a.relnamespace AND n.pnpubid = (SELECT oid FROM publication)
    WHERE a.oid = ANY (lineage) AND (puballtables OR r.oid IS NOT NULL OR n.oid IS NOT NULL)
      AND NOT EXISTS (SELECT FROM pg_catalog.pg_publication_rel WHERE prrelid = ANY (lineage) AND prpubid = p.oid AND prqual IS NOT NULL)
    ORDER BY a.oid) AS published
  FROM (SELECT DISTINCT oid FROM used) u, LATERAL (
    SELECT xmin, oid, relname, relnamespace, reltype, relkind, relpersistence, relrowsecurity, relispartition, relhassubclass,
      CASE WHEN relispartition THEN ARRAY(SELECT pg_catalog.pg_partition_ancestors(oid)::pg_catalog.oid)
        ELSE ARRAY[oid] END AS lineage
    FROM pg_catalog.pg_class WHERE oid = u.oid OFFSET 0) c
), columns AS (
  SELECT a.* FROM relations r, LATERAL (
    SELECT xmin, attrelid, attname, atttypid, attgenerated, atthasmissing FROM pg_catalog.pg_attribute
    WHERE attrelid = r.oid AND attnum > '0' AND NOT attisdropped OFFSET 0) a
  WHERE NOT relispartition OR EXISTS (SELECT FROM used WHERE oid = r.oid AND reader IS NOT NULL)
), rules AS (
  SELECT w.* FROM relations r, LATERAL (
    SELECT xmin, ev_action::pg_catalog.text AS tree FROM pg_catalog.pg_rewrite
    WHERE ev_class = r.oid AND ev_type = '1' OFFSET 0) w
  WHERE relkind = 'v'
), reached (oid, is_cast) AS (
  SELECT atttypid, false FROM columns
  UNION SELECT m[1]::pg_catalog.oid, false FROM rules, pg_catalog.regexp_matches(tree, ':[a-z]+type ([1-9][0-9]+)', 'g') m
  UNION SELECT pg_catalog.unnest($7::pg_catalog.oid[]), true
  UNION SELECT oid, true FROM pg_catalog.pg_type WHERE typname = ANY ($6::pg_catalog.name[])
  -- A function's syntax can be a cast.
  UNION SELECT oid, true FROM pg_catalog.pg_type WHERE typname = ANY ($2::pg_catalog.name[]) AND typtype <> 'c'
  UNION SELECT t.*, is_cast FROM reached, LATERAL (
    SELECT CASE WHEN typtype = 'd' THEN typbasetype ELSE typelem END FROM pg_catalog.pg_type
    WHERE oid = reached.oid AND (typtype = 'd' OR typlen = '-1' AND typelem <> '0') OFFSET 0) t
), types AS (
  SELECT is_cast, t.* FROM reached, LATERAL (
    SELECT xmin, oid, typtype, typelem <> '0' AND typlen = '-1' AS is_array FROM pg_catalog.pg_type
    WHERE oid = reached.oid OFFSET 0) t
), own_types AS (
  SELECT ARRAY(SELECT oid FROM types UNION ALL SELECT reltype FROM relations) AS oids
), code AS (
  SELECT oid FROM pg_catalog.pg_proc WHERE proname = ANY ($2)
  UNION SELECT oid FROM pg_catalog.pg_proc WHERE proname = ANY ($3::pg_catalog.name[]) AND pronargs > '0'
    AND ($4::pg_catalog.bool OR oid > '16383' AND (SELECT typtype <> 'b' FROM pg_catalog.pg_type WHERE oid = proargtypes[0]))
  UNION SELECT m[1]::pg_catalog.oid FROM rules, pg_catalog.regexp_matches(tree, '(?:funcid|fnoid) ([1-9][0-9]*)', 'g') m
  UNION SELECT oprcode::pg_catalog.oid FROM pg_catalog.pg_operator, own_types
  WHERE oid > '16383' AND oprname = ANY ($5::pg_catalog.name[])
    AND (oprleft < '16384' OR oprleft = ANY (oids)) AND (oprright < '16384' OR oprright = ANY (oids))
  UNION SELECT castfunc FROM pg_catalog.pg_cast, own_types
  WHERE oid > '16383' AND (castsource < '16384' OR castsource = ANY (oids)) AND (casttarget < '16384' OR casttarget = ANY (oids))
), functions AS (
  SELECT p.* FROM code, LATERAL (
    SELECT xmin, oid, proname, prokind, proacl IS NOT NULL AS has_grants, CASE
      WHEN oid < '16384' THEN proname !~ '^pg_' AND (provolatile = 'i' OR provolatile = 's' AND (
        proname = ANY ($STABLE::pg_catalog.name[])
        OR EXISTS (SELECT FROM pg_catalog.pg_operator WHERE oid < '16384' AND oprcode::pg_catalog.oid = code.oid)))
      -- Applications declare functions that read tables as immutable, to index them. So only extensions are believed.
      ELSE NOT prosecdef AND prosrc <> 'hstore_populate_record'
        AND (provolatile = 'i' OR provolatile = 's' AND probin = ANY ('{$libdir/pg_trgm,$libdir/unaccent}'))
        AND EXISTS (SELECT FROM pg_catalog.pg_depend WHERE classid = pg_proc.tableoid AND objid = code.oid AND deptype = 'e')
      END AS is_deterministic
    FROM pg_catalog.pg_proc WHERE oid = code.oid OFFSET 0) p
)
SELECT pg_catalog.json_build_object(
  'refusal', CASE
    WHEN EXISTS (
      SELECT FROM relations WHERE oid < '16384' OR relkind <> ALL ('{r,p,v}') OR relpersistence <> 'p') THEN 'relation'
    WHEN EXISTS (SELECT FROM relations WHERE relrowsecurity) THEN 'row-security'
    WHEN EXISTS (SELECT FROM pg_catalog.pg_seclabel
        WHERE objoid = ANY (ARRAY(SELECT oid FROM relations)) AND classoid = 'pg_catalog.pg_class'::pg_catalog.regclass::pg_catalog.oid)
      OR pg_catalog.current_setting('anon.privacy_by_default', true) = 'on' THEN 'label'
    WHEN EXISTS (SELECT FROM functions WHERE is_deterministic IS NOT TRUE) OR EXISTS (
      SELECT FROM rules WHERE NOT tree !~ '[{](SQLVALUEFUNCTION|TABLESAMPLE|ROWMARK|XMLEXPR|JSONEXPR|TABLEFUNC|COERCETODOMAIN)|:varattno -')
      THEN 'function'
    WHEN EXISTS (
      SELECT FROM rules WHERE NOT tree !~ ':resulttype (108[23]|11[18][45]|118[23]|39(08|10|12)) :resultcollid 0 :coerceformat')
      THEN 'clock'
    WHEN EXISTS (SELECT FROM types WHERE is_cast AND oid > '16383' AND typtype <> ALL ('{b,e}')) THEN 'type'
    WHEN EXISTS (SELECT FROM relations WHERE relkind = 'r' AND pg_catalog.cardinality(published) = '0') THEN 'unpublished'
    WHEN (
      SELECT pg_catalog.count(*) FROM pg_catalog.pg_event_trigger, pg_catalog.pg_proc p
      WHERE p.oid = evtfoid AND evtenabled = 'A' AND pg_catalog.strpos(prosrc, $GUARD) > '0'
        AND evtname = ANY (ARRAY[pg_catalog.concat($10, '_guard'), pg_catalog.concat('drop_', $10, '_guard'),
          pg_catalog.concat('start_', $10, '_guard')]::pg_catalog.name[])
        AND (SELECT pg_catalog.bool_and(pg_catalog.has_function_privilege(p.proowner, oid, 'EXECUTE'))
          FROM pg_catalog.pg_proc WHERE proname = 'pg_logical_emit_message')) <> '3' THEN 'guard'
    WHEN NOT pg_catalog.has_function_privilege('pg_catalog.pg_current_wal_insert_lsn()', 'EXECUTE') THEN 'denied'
  END,
  'named', ARRAY(
    SELECT (SELECT pg_catalog.json_build_array(oid::pg_catalog.int8, relname, (
      SELECT nspname FROM pg_catalog.pg_namespace WHERE oid = relnamespace)) FROM relations WHERE oid = named.oid)
    FROM named ORDER BY place),
  'tables', ARRAY(SELECT oid::pg_catalog.int8 FROM relations WHERE relkind <> 'v'),
  -- Other aggregates can depend on the order of rows, which any update may change. The stream lacks generated and unlisted
  -- columns, and the text of other types can hide a change, such as that of an XML declaration.
  'columns', CASE
    WHEN NOT EXISTS (SELECT FROM relations WHERE relkind <> 'r' OR relhassubclass OR relispartition)
      AND NOT EXISTS (SELECT FROM functions WHERE prokind <> 'f' AND proname <> ALL ($SUMMARIES::pg_catalog.name[]))
      AND NOT EXISTS (
        SELECT FROM pg_catalog.pg_publication_rel WHERE prrelid = ANY (ARRAY(SELECT oid FROM relations)) AND prattrs IS NOT NULL)
    THEN ARRAY(
      SELECT pg_catalog.json_build_array(attrelid::pg_catalog.int8, attname, attgenerated = ''
        AND NOT (atthasmissing AND pg_catalog.current_setting('server_version_num') = ANY ($LOST_DEFAULT::pg_catalog.text[]))
        AND (atttypid = ANY ($SIMPLE::pg_catalog.oid[]) OR atttypid = ANY (ARRAY(SELECT oid FROM types WHERE typtype = 'e'))))
      FROM columns WHERE attname = ANY ($11::pg_catalog.name[])) END,
  'readers', ARRAY(
    SELECT pg_catalog.to_json(ARRAY[oid, reader]::pg_catalog.int8[]) FROM used WHERE reader IS NOT NULL ORDER BY oid, reader),
  'schemas', ARRAY(SELECT oid::pg_catalog.int8 FROM pg_catalog.pg_namespace WHERE nspname = ANY ($9::pg_catalog.name[])),
  -- A statement can use the function of a built-in operator or cast without naming it.
  'functions', ARRAY(
    SELECT oid::pg_catalog.int8 FROM (
      SELECT oid FROM functions WHERE has_grants UNION (
        SELECT oid FROM pg_catalog.pg_proc WHERE xmin <> '1'::pg_catalog.xid AND oid < '16384' AND proacl IS NOT NULL
        INTERSECT (SELECT oprcode::pg_catalog.oid FROM pg_catalog.pg_operator UNION ALL SELECT castfunc FROM pg_catalog.pg_cast))) f
    WHERE NOT pg_catalog.has_function_privilege('public'::pg_catalog.name, oid, 'EXECUTE') ORDER BY 1),
  'types', ARRAY(
    SELECT DISTINCT oid::pg_catalog.int8 FROM types WHERE NOT is_array AND typtype <> ALL ('{d,e}')),
  'has_arrays', EXISTS (SELECT FROM types WHERE is_array),
  'has_views', EXISTS (SELECT FROM rules),
  'has_extensions', EXISTS (SELECT FROM functions WHERE oid > '16383'),
  'has_text_search', EXISTS (SELECT FROM functions WHERE NOT proname !~ '^ts_|_ts'),
  'is_shadowing', EXISTS (
    SELECT FROM relations r, LATERAL (SELECT oid, relnamespace FROM pg_catalog.pg_class WHERE relname = r.relname OFFSET 0) c
    WHERE c.oid <> r.oid AND pg_catalog.pg_table_is_visible(r.oid)
      AND (SELECT nspname FROM pg_catalog.pg_namespace WHERE oid = c.relnamespace) = ANY (pg_catalog.current_schemas(true))),
  'temporal', (
    SELECT pg_catalog.json_object_agg(attname, is_temporal) FROM (
      SELECT attname, pg_catalog.bool_and((
        SELECT typcategory = ANY ('{D,N,T}') AND oid <> '1083' AND typbasetype <> '1083'
        FROM pg_catalog.pg_type WHERE oid = atttypid)) AS is_temporal
      FROM columns WHERE attname = ANY ($8::pg_catalog.name[]) GROUP BY attname) c),
  'versions', ARRAY(
    SELECT ROW(oid, xmin, published, (SELECT xmin FROM publication), ARRAY(
      SELECT xmin FROM pg_catalog.pg_inherits WHERE inhrelid = ANY (lineage) ORDER BY inhrelid, inhseqno))::pg_catalog.text
    FROM relations
    UNION ALL SELECT xmin::pg_catalog.text FROM columns
    UNION ALL SELECT xmin::pg_catalog.text FROM rules
    UNION ALL SELECT ROW(oid, xmin)::pg_catalog.text FROM functions WHERE oid > '16383'
    UNION ALL SELECT ROW(oid, xmin, ARRAY(
      SELECT xmin FROM pg_catalog.pg_enum WHERE enumtypid = types.oid ORDER BY oid))::pg_catalog.text
    FROM types WHERE oid > '16383'),
  'writers', ARRAY(
    WITH locks AS MATERIALIZED (SELECT * FROM pg_catalog.pg_lock_status() WHERE granted AND mode <> 'AccessShareLock')
    SELECT transactionid::pg_catalog.text::pg_catalog.int8 FROM locks
    WHERE mode = 'ExclusiveLock' AND transactionid IS NOT NULL AND virtualtransaction = ANY (ARRAY(
      SELECT virtualtransaction FROM locks WHERE relation = ANY (ARRAY(SELECT oid FROM relations))))),
  -- Whether an ordinary statement can run SQL's PREPARE, and so replace a probe.
  'may_prepare', EXISTS (
    SELECT FROM pg_catalog.pg_proc WHERE oid > '16383' AND prolang > '13' AND provolatile = 'v' AND prorettype <> '3838'
      AND (pg_catalog.texticregexeq(prosrc, 'execute|prepare')
        OR (SELECT lanname <> ALL ('{sql,plpgsql}') FROM pg_catalog.pg_language WHERE oid = prolang)))),
  $SESSION
