-- Describes, as one JSON document, the functions, operators and types with the names in $1, the types in $2, and the
-- types that these refer to. $3 has the stable built-in functions and operators that are allowed.
--
-- OIDs below 16384 are built in.
WITH RECURSIVE routines (name, oid, parameters, defaults, is_variadic, result, functions) AS (
  -- CREATE AGGREGATE marks every aggregate as immutable.
  SELECT proname, oid, proargtypes::oid[], pronargdefaults, provariadic <> 0, prorettype, oid || (
    SELECT ARRAY[aggtransfn, aggfinalfn, aggcombinefn, aggmtransfn, aggminvtransfn, aggmfinalfn]::oid[]
    FROM pg_catalog.pg_aggregate WHERE aggfnoid::oid = p.oid AND p.oid >= 16384)
  FROM pg_catalog.pg_proc p
  WHERE proname = ANY ($1::name[]) AND 'pg_catalog.internal'::regtype <> ALL (proargtypes)
  UNION ALL
  -- A sort or join uses the comparison or hash function of the operator's family.
  SELECT oprname, oid, pg_catalog.array_remove(ARRAY[oprleft, oprright], 0::oid), 0::int2, false, oprresult, oprcode::oid || ARRAY(
    SELECT amproc::oid FROM pg_catalog.pg_amop JOIN pg_catalog.pg_amproc ON amprocfamily = amopfamily
    WHERE amopopr = o.oid AND o.oid >= 16384 AND amopmethod IN (403, 405) AND amprocnum = 1 AND amproclefttype = oprleft)
  FROM pg_catalog.pg_operator o WHERE oprname = ANY ($1::name[]) AND oprresult <> 0
), casts AS (
  SELECT castsource::int8 AS source, casttarget::int8 AS target, castcontext = 'i' AS is_implicit,
    castcontext <> 'e' AS is_assignable,
    CASE WHEN k.oid >= 16384 AND castmethod <> 'b' THEN castfunc::int8 END AS function,
    -- Applied by JSON output, conditions, subscripts, LIMIT, and the search for a common type.
    castsource >= 16384 AND (t.typname = 'json' OR castcontext <> 'e' AND t.typname IN ('bool', 'int4', 'int8')
      OR castcontext = 'i' AND s.typcategory = t.typcategory) AS is_unnamed
  FROM pg_catalog.pg_cast k
  JOIN pg_catalog.pg_type s ON s.oid = castsource JOIN pg_catalog.pg_type t ON t.oid = casttarget
  WHERE k.oid >= 16384 OR castcontext = 'i' AND s.typcategory <> t.typcategory
), reached (oid, element, parts) AS (
  SELECT 0::oid, 0::oid, ARRAY(
    SELECT oid FROM pg_catalog.pg_type WHERE typname = ANY ($1::name[])
    UNION SELECT unnest($2)
    UNION SELECT unnest(parameters || result) FROM routines
    UNION SELECT unnest(ARRAY[source, target]::oid[]) FROM casts)
  UNION
  SELECT t.* FROM reached r, unnest(r.parts || r.element) AS part, LATERAL (
    SELECT oid, CASE WHEN typtype = 'd' THEN typbasetype WHEN typlen = -1 AND typelem <> 0 THEN typelem
      ELSE (SELECT rngsubtype FROM pg_catalog.pg_range WHERE part IN (rngtypid, rngmultitypid)) END,
      ARRAY(SELECT atttypid FROM pg_catalog.pg_attribute WHERE attrelid = typrelid AND attnum > 0 ORDER BY attnum)
    FROM pg_catalog.pg_type WHERE oid = part OFFSET 0) AS t
), classes AS MATERIALIZED (
  -- The default B-tree and hash operator classes.
  SELECT opcintype, unnest(ARRAY(SELECT amproc::oid FROM pg_catalog.pg_amproc
      WHERE amprocfamily = opcfamily AND amproclefttype = opcintype AND amprocnum IN (1, 3))
    || ARRAY(SELECT oprcode::oid FROM pg_catalog.pg_amop JOIN pg_catalog.pg_operator o ON o.oid = amopopr
      WHERE amopfamily = opcfamily AND amoplefttype = opcintype AND amoprighttype = opcintype))::int8 AS function
  FROM pg_catalog.pg_opclass WHERE oid >= 16384 AND opcdefault AND opcmethod IN (403, 405)
), types AS (
  SELECT r.oid, typname AS name, typcategory::int4 AS category, element::int8,
    (SELECT coalesce(pg_catalog.json_object_agg(attname, atttypid::int8), '{}') FROM pg_catalog.pg_attribute
      WHERE attrelid = typrelid AND attnum > 0 AND NOT attisdropped) AS fields,
    -- pg_depend omits built-in functions. CURRENT_DATE, its relatives, and a cast of text to a date count as now().
    ARRAY(SELECT coalesce(m[1]::int8, 'pg_catalog.now'::regproc::int8)
      FROM pg_catalog.pg_constraint, pg_catalog.regexp_matches(conbin::text COLLATE "C",
        'funcid ([0-9]+)|SQLVALUEFUNCTION|:resulttype (?:1082|1083|1114|1184|1266) :resultcollid 0 :coerceformat', 'g') AS m
      WHERE contypid = r.oid) AS checks,
    ARRAY(SELECT function FROM classes WHERE opcintype = r.oid
      UNION SELECT function FROM casts WHERE source = r.oid::int8 AND is_unnamed AND function > 0) AS support
  FROM reached r, LATERAL (SELECT * FROM pg_catalog.pg_type WHERE oid = r.oid OFFSET 0) AS t
), functions AS (
  SELECT p.oid::int8, proretset, p.oid >= 16384 AND lanname NOT IN ('c', 'internal') AS is_replaceable,
    -- hstore declares a function as immutable that parses stored text as any type.
    provolatile = 'i' AND prosrc <> 'hstore_populate_record' OR provolatile = 's' AND p.oid < 16384 AND (proname = ANY ($3::name[]) OR p.oid IN (
      SELECT oprcode::oid FROM pg_catalog.pg_operator WHERE oid < 16384 AND oprname = ANY ($3::name[]))) AS is_allowed
  FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_language l ON l.oid = prolang
  WHERE p.oid = ANY (ARRAY(
    SELECT unnest(functions) FROM routines UNION SELECT function::oid FROM casts
    UNION SELECT unnest(checks || support)::oid FROM types))
)
SELECT pg_catalog.json_build_object(
  'routines', (SELECT coalesce(pg_catalog.json_object_agg(name, overloads), '{}') FROM (
    SELECT name, pg_catalog.json_agg(pg_catalog.json_build_object(
      'is_built_in', oid < 16384, 'parameters', parameters::int8[], 'is_variadic', is_variadic, 'result', result::int8,
      'min_arguments', pg_catalog.cardinality(parameters) - defaults, 'functions', functions::int8[]) ORDER BY oid)
    FROM routines GROUP BY name) AS r (name, overloads)),
  'types', (SELECT pg_catalog.json_object_agg(oid, types.*) FROM types),
  'casts', (SELECT pg_catalog.json_agg(casts.*) FROM casts),
  'mutable', ARRAY(SELECT oid FROM functions WHERE NOT is_allowed),
  'set_returning', ARRAY(SELECT oid FROM functions WHERE proretset),
  'replaceable', (SELECT coalesce(pg_catalog.json_object_agg(oid, proretset), '{}') FROM functions WHERE is_replaceable)
)::text
