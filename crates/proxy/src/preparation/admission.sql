-- Describes what a read names, as the session resolves it: its tables ($1), common table expressions ($2), columns
-- ($3, or all if $4), qualified columns ($5), functions ($6) and operators ($7). $8 has the names of settings.
-- The caller qualifies each operator with its schema. The subqueries hide the arguments, so that one plan serves all.
WITH tables AS (
  SELECT named.place, c.* FROM pg_catalog.unnest((SELECT $1::pg_catalog.text[])) WITH ORDINALITY named (name, place)
  LEFT JOIN LATERAL (
    SELECT xmax, oid, reltype, relkind, relpersistence, relrowsecurity, relhassubclass, relnatts FROM pg_catalog.pg_class
    WHERE oid = pg_catalog.to_regclass(named.name)::pg_catalog.oid OFFSET 0) c ON true
), columns AS (
  SELECT place, a.* FROM tables, LATERAL (
    SELECT xmax, attname, atttypid FROM pg_catalog.pg_attribute
    WHERE attrelid = tables.oid AND attnum > '0' AND NOT attisdropped OFFSET 0) a
), own_types AS (
  SELECT ARRAY(SELECT atttypid FROM columns UNION ALL SELECT reltype FROM tables) AS oids
), overloads AS (
  -- Those of an extension's type, which no value of the read can have.
  SELECT ARRAY(
    SELECT oid FROM pg_catalog.pg_proc
    WHERE proname = ANY ((SELECT $6::pg_catalog.name[])::pg_catalog.name[]) AND oid > '16383'
      AND proargtypes[0] <> ALL (oids) AND proacl IS NULL
      AND (SELECT oid > '16383' AND typtype = 'b' AND typelem = '0' FROM pg_catalog.pg_type WHERE oid = proargtypes[0])
      AND NOT EXISTS (SELECT FROM pg_catalog.pg_cast WHERE casttarget = proargtypes[0] AND castcontext = 'i')
    ORDER BY oid) AS unused
  FROM own_types
), code AS (
  SELECT oprcode::pg_catalog.oid AS oid FROM pg_catalog.pg_operator, own_types
  WHERE oid > '16383' AND oprname = ANY ((SELECT $7::pg_catalog.name[])::pg_catalog.name[])
    AND (oprleft < '16384' OR oprleft = ANY (oids)) AND (oprright < '16384' OR oprright = ANY (oids))
  UNION ALL
  SELECT castfunc FROM pg_catalog.pg_cast, own_types
  WHERE oid > '16383' AND (castsource < '16384' OR castsource = ANY (oids))
    AND (casttarget < '16384' OR castcontext = 'i' AND casttarget = ANY (oids))
)
SELECT pg_catalog.json_build_object(
  'refusal', CASE
    WHEN EXISTS (SELECT FROM tables WHERE relhassubclass OR relkind = 'p') THEN 'partitions'
    WHEN EXISTS (
      SELECT FROM tables WHERE (oid > '16383' AND relkind = ANY ('{r,m}') AND relpersistence <> 't') IS NOT TRUE)
      THEN 'relation'
    WHEN pg_catalog.current_setting('transaction_isolation') <> 'read committed' AND EXISTS (
      SELECT FROM tables WHERE xmax <> '0'::pg_catalog.xid UNION ALL SELECT FROM columns WHERE xmax <> '0'::pg_catalog.xid)
      THEN 'snapshot'
    WHEN EXISTS (SELECT FROM tables WHERE relrowsecurity) THEN 'row-security'
    WHEN EXISTS (
      SELECT FROM pg_catalog.unnest((SELECT $2::pg_catalog.text[])) name WHERE pg_catalog.to_regclass(name) IS NOT NULL)
      THEN 'syntax'
    WHEN 'pg_catalog' = ANY ((pg_catalog.current_schemas(false))[2:]) THEN 'search-path'
    WHEN EXISTS (
      SELECT FROM pg_catalog.unnest((SELECT $6::pg_catalog.name[])) name WHERE (
        SELECT pg_catalog.bool_and(
          oid < '10000' AND provolatile <> 'v' AND proacl IS NULL
          AND proname !~ '^(pg_|txid_|ts_|has_|current_|statement_)|xml|acl|_description$'
          AND pg_catalog.concat(proargtypes::pg_catalog.oid[]::pg_catalog.regtype[], prorettype::pg_catalog.regtype)
            !~ '[{,}]reg|^reg')
        FROM pg_catalog.pg_proc WHERE proname = name AND oid <> ALL (unused)) IS NOT TRUE)
      OR EXISTS (
        SELECT FROM pg_catalog.pg_proc
        WHERE proname = ANY ((SELECT $5::pg_catalog.name[])::pg_catalog.name[]) AND oid > '16383'
          AND (SELECT typtype <> 'b' FROM pg_catalog.pg_type WHERE oid = proargtypes[0]))
      THEN 'function'
    WHEN EXISTS (
      SELECT FROM code WHERE (
        SELECT prolang > '13' OR provolatile = 'v' OR proacl IS NOT NULL FROM pg_catalog.pg_proc WHERE oid = code.oid))
      THEN 'operator'
  END,
  'tables', ARRAY(
    SELECT pg_catalog.json_build_object(
      'oid', oid::pg_catalog.int8, 'row_type', reltype::pg_catalog.regtype, 'width', relnatts)
    FROM tables WHERE oid IS NOT NULL ORDER BY place),
  'overloads', unused::pg_catalog.text,
  'newest', ARRAY[(SELECT pg_catalog.max(oid) FROM pg_catalog.pg_operator),
    (SELECT pg_catalog.max(oid) FROM pg_catalog.pg_cast)]::pg_catalog.int8[],
  'columns', ARRAY(
    SELECT (
      SELECT pg_catalog.json_build_object(
        'place', place, 'name', attname, 'type_oid', base.oid::pg_catalog.int8, 'is_domain', own.typtype = 'd',
        'runs_code', base.oid > '16383' AND (base.typtype <> ALL ('{b,e}') OR base.typelem <> '0'))
      FROM pg_catalog.pg_type own, LATERAL (
        SELECT oid, typtype, typelem FROM pg_catalog.pg_type
        WHERE oid = CASE WHEN own.typtype = 'd' THEN own.typbasetype ELSE own.oid END OFFSET 0) base
      WHERE own.oid = atttypid)
    FROM columns
    WHERE (SELECT $4::pg_catalog.bool) OR attname = ANY ((SELECT $3::pg_catalog.name[])::pg_catalog.name[])
    ORDER BY place, attname),
  'settings', ARRAY(
    SELECT pg_catalog.current_setting(name) FROM pg_catalog.unnest((SELECT $8::pg_catalog.text[])) name))
FROM overloads
