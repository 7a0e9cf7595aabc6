-- Finds the other objects that determine a group's values, starting from the columns, views and policies of some
-- relations, from names with their kinds and schemas, and from functions. $1 is a JSON array of such inputs, because planning
-- this query takes longer than running it.
--
-- A NULL schema stands for every schema, and an empty one for the search path and the input's path. An arity is the number
-- of a call's arguments, or NULL for any. OIDs below 16384 are built in.
--
-- Each row has a kind and an OID. The kind is 'enum', 'composite', 'function', 'role' for a view's owner or row-level security,
-- or 'definition' for an operator, a cast, a domain, a range and, with the OID 0, the text search configurations.
-- A function also has its name, whether it is immutable, its body if that is SQL or PL/pgSQL, and the schemas that it
-- adds to the search path.
-- The last column is the input's place.
--
-- Under OR, use ARRAY(SELECT) instead of IN (SELECT). The planner can copy a hashed subplan into two filters, and one
-- of them then keeps the first input's rows.
SELECT found.*, input.place
FROM pg_catalog.json_to_recordset($1::json)
  AS input (place int8, relations oid[], kinds text[], schemas text[], names text[], arities int8[], path text[], functions oid[])
CROSS JOIN LATERAL (
WITH RECURSIVE columns AS (
  SELECT attname, atttypid FROM pg_catalog.pg_attribute WHERE attrelid = ANY (input.relations) AND attnum > 0
), names AS (
  SELECT kind, schema, name::name, arity, kind = 'field' AND name::name = ANY (ARRAY(SELECT attname FROM columns)) AS is_column
  FROM unnest(input.kinds, input.schemas, input.names, input.arities) AS n (kind, schema, name, arity)
), expressions (class, oid, tree) AS (
  SELECT tableoid, oid, ev_action FROM pg_catalog.pg_rewrite WHERE ev_class = ANY (input.relations) AND ev_type = '1'
  UNION ALL
  SELECT tableoid, oid, polqual FROM pg_catalog.pg_policy WHERE polrelid = ANY (input.relations) AND polcmd IN ('r', '*')
  UNION ALL
  SELECT d.tableoid, d.oid, adbin FROM pg_catalog.pg_attrdef d JOIN pg_catalog.pg_attribute ON (attrelid, attnum) = (adrelid, adnum)
  WHERE adrelid = ANY (input.relations) AND attgenerated = 'v'
), referenced (class, oid) AS (
  SELECT d.* FROM expressions e
  CROSS JOIN LATERAL (SELECT refclassid, refobjid FROM pg_catalog.pg_depend WHERE classid = e.class AND objid = e.oid OFFSET 0) AS d
), named_functions (oid) AS (
  SELECT unnest(input.functions)
  UNION
  SELECT oid FROM referenced WHERE class = 'pg_catalog.pg_proc'::regclass
  UNION
  SELECT p.oid FROM names t
  CROSS JOIN LATERAL (SELECT * FROM pg_catalog.pg_proc WHERE proname = t.name OFFSET 0) AS p
  JOIN pg_catalog.pg_namespace n ON n.oid = p.pronamespace AND n.nspname <> 'pg_catalog'
  WHERE CASE t.kind
    WHEN 'function' THEN (t.schema IS NULL OR t.schema = n.nspname
        OR t.schema = '' AND (pg_catalog.pg_function_is_visible(p.oid) OR n.nspname::text = ANY (input.path)))
      -- The calls of aggregates and procedures have further arguments.
      AND (t.arity IS NULL OR prokind <> 'f' OR t.arity >= pronargs - pronargdefaults AND (t.arity <= pronargs OR provariadic <> 0))
    WHEN 'field' THEN 1 BETWEEN pronargs - pronargdefaults AND pronargs AND (NOT t.is_column
      OR (SELECT typcategory = 'C' FROM pg_catalog.pg_type WHERE oid = proargtypes[0])) END
), named_types (oid) AS (
  SELECT oid FROM referenced WHERE class = 'pg_catalog.pg_type'::regclass
  UNION
  -- Outside a cast, the name of a table is not a type.
  SELECT t.oid FROM names n
  CROSS JOIN LATERAL (SELECT oid, typrelid FROM pg_catalog.pg_type WHERE typname = n.name OFFSET 0) AS t
  WHERE NOT n.is_column AND (typrelid = 0 OR t.oid >= 16384 AND (n.kind = 'cast'
    OR n.kind = 'type' AND (SELECT relkind FROM pg_catalog.pg_class WHERE oid = typrelid) = 'c'))
  UNION
  -- A function can return the rows of an ignored table, whose TRUNCATE must not reset the group.
  SELECT type FROM pg_catalog.pg_proc, unnest(coalesce(proallargtypes, proargtypes::oid[]) || prorettype) AS type
  WHERE oid = ANY (ARRAY(TABLE named_functions)) AND NOT EXISTS (
    SELECT FROM pg_catalog.pg_type t JOIN pg_catalog.pg_class c ON c.oid = typrelid WHERE t.oid = type AND relkind <> 'c' OFFSET 0)
), types (oid, is_named) AS (
  SELECT atttypid, false FROM columns UNION SELECT oid, true FROM named_types
  UNION
  SELECT inner_type, is_named FROM types
  CROSS JOIN LATERAL (SELECT * FROM pg_catalog.pg_type WHERE oid = types.oid OFFSET 0) AS t
  CROSS JOIN LATERAL unnest(
    ARRAY[t.typbasetype, t.typelem]
    || ARRAY(SELECT atttypid FROM pg_catalog.pg_attribute WHERE attrelid = t.typrelid AND attnum > 0)
    || ARRAY(SELECT rngsubtype FROM pg_catalog.pg_range WHERE t.oid IN (rngtypid, rngmultitypid))
  ) AS inner_type
), present (oids, has_expressions) AS (
  SELECT ARRAY(SELECT oid FROM types WHERE oid >= 16384), EXISTS (TABLE names) OR EXISTS (TABLE expressions)
), families (oid) AS (
  -- Those of the default B-tree and hash operator classes, which sort and group values.
  SELECT opcfamily FROM pg_catalog.pg_opclass, present
  WHERE has_expressions AND oid >= 16384 AND opcdefault AND opcmethod IN (403, 405) AND opcintype IN (SELECT oid FROM types)
), definitions (class, oid, functions) AS (
  SELECT o.tableoid, o.oid, oprcode::oid || ARRAY(
    SELECT amproc::oid FROM pg_catalog.pg_amop JOIN pg_catalog.pg_amproc ON amprocfamily = amopfamily
    WHERE amopopr = o.oid AND amopmethod IN (403, 405) AND amproclefttype = oprleft)
  FROM pg_catalog.pg_operator o, present
  WHERE o.oid >= 16384 AND (o.oid = ANY (ARRAY(SELECT oid FROM referenced WHERE class = 'pg_catalog.pg_operator'::regclass))
    OR o.oid = ANY (ARRAY(SELECT amopopr FROM pg_catalog.pg_amop WHERE amopfamily IN (TABLE families)))
    -- Most queries have `=`, so an overload of a built-in name counts only if its operands can occur.
    OR oprname = ANY (ARRAY(SELECT name FROM names WHERE kind = 'operator')) AND (ARRAY[oprleft, oprright] && oids
      OR NOT EXISTS (SELECT FROM pg_catalog.pg_operator WHERE oprname = o.oprname AND oid < 16384)
      OR NOT EXISTS (SELECT FROM pg_catalog.pg_type WHERE oid IN (oprleft, oprright) AND oid >= 16384
        AND typtype <> 'd' AND typrelid <> ALL (input.relations) AND typelem <> ALL (oids))))
  UNION ALL
  SELECT k.tableoid, k.oid, ARRAY[castfunc] FROM pg_catalog.pg_cast k, present
  WHERE k.oid >= 16384 AND castfunc <> 0
    AND (has_expressions AND castcontext <> 'e' OR casttarget = 'pg_catalog.json'::regtype
      -- A built-in type can have another name in SQL, such as `integer`.
      OR casttarget = ANY (ARRAY(SELECT oid FROM types WHERE is_named))
      OR casttarget < 16384 AND EXISTS (SELECT FROM names WHERE name IN ('cast', '::')))
    AND NOT EXISTS (SELECT FROM pg_catalog.pg_type WHERE oid IN (castsource, casttarget) AND oid >= 16384
      AND oid <> ALL (oids) AND typrelid <> ALL (input.relations) AND typelem <> ALL (oids))
  UNION ALL
  SELECT t.tableoid, t.oid, ARRAY(
    SELECT m[1]::oid FROM pg_catalog.pg_constraint, pg_catalog.regexp_matches(conbin::text COLLATE "C", 'funcid ([0-9]+)', 'g') AS m
    WHERE contypid = t.oid AND m[1]::oid >= 16384)
  FROM pg_catalog.pg_type t WHERE oid = ANY (ARRAY(SELECT oid FROM types WHERE is_named AND oid >= 16384)) AND typtype IN ('d', 'r', 'm')
), own_definitions AS (
  -- Those of an extension change only with it.
  SELECT * FROM definitions d
  WHERE NOT EXISTS (SELECT FROM pg_catalog.pg_depend WHERE classid = d.class AND objid = d.oid AND deptype = 'e' OFFSET 0)
), functions (oid) AS (
  TABLE named_functions
  UNION
  SELECT unnest(functions) FROM own_definitions
  UNION
  SELECT unnest(functions) FROM definitions WHERE (class, oid) IN (TABLE referenced)
  UNION
  SELECT unnest(ARRAY[aggtransfn, aggfinalfn, aggcombinefn, aggmtransfn, aggminvtransfn, aggmfinalfn]::oid[])
  FROM named_functions f JOIN pg_catalog.pg_aggregate ON aggfnoid::oid = f.oid
)
SELECT CASE t.typtype WHEN 'e' THEN 'enum' ELSE 'composite' END, CASE t.typtype WHEN 'e' THEN t.oid ELSE t.typrelid END,
  NULL::text, NULL::bool, NULL::text, NULL::text[]
FROM types
CROSS JOIN LATERAL (SELECT * FROM pg_catalog.pg_type WHERE oid = types.oid AND typtype IN ('e', 'c') OFFSET 0) AS t
UNION ALL
SELECT 'definition', oid, NULL, NULL, NULL, NULL FROM own_definitions
UNION ALL
SELECT 'definition', 0, NULL, NULL, NULL, NULL
WHERE EXISTS (SELECT FROM types WHERE oid IN ('pg_catalog.regconfig'::regtype, 'pg_catalog.regdictionary'::regtype))
  OR EXISTS (SELECT FROM (
    SELECT name FROM names
    UNION ALL
    -- pg_depend omits built-in functions.
    SELECT (SELECT proname FROM pg_catalog.pg_proc WHERE oid = m[1]::oid)
    FROM expressions, pg_catalog.regexp_matches(tree::text COLLATE "C", 'funcid ([0-9]+)', 'g') AS m
  ) AS n WHERE name::text COLLATE "C" ~ '^(@@|.*to_ts(vector|query)|ts_(debug|headline|lexize|match_t.))$')
UNION ALL
-- A view reads its tables with its owner's privileges and policies.
SELECT 'role', role, NULL, NULL, NULL, NULL
FROM (SELECT 0::oid UNION SELECT relowner FROM pg_catalog.pg_class WHERE oid = ANY (input.relations) AND relkind = 'v') AS r (role)
WHERE role <> 0 OR EXISTS (SELECT FROM pg_catalog.pg_class WHERE oid = ANY (input.relations) AND relrowsecurity)
UNION ALL
SELECT 'function', p.oid, p.proname::text, p.provolatile = 'i',
  CASE WHEN l.lanname IN ('sql', 'plpgsql') THEN coalesce(pg_catalog.pg_get_function_sqlbody(p.oid), p.prosrc) END,
  ARRAY(
    SELECT coalesce(pg_catalog.replace(part[1], '""', '"'), pg_catalog.lower(part[2]))
    FROM unnest(p.proconfig) AS setting,
      pg_catalog.regexp_matches(pg_catalog.substr(setting, 13), '"((?:[^"]|"")*)"|([^", ]+)', 'g') AS part
    WHERE pg_catalog.starts_with(setting, 'search_path=')
    UNION ALL
    -- This is what "$user" then stands for.
    SELECT pg_catalog.pg_get_userbyid(p.proowner)::text COLLATE "C" WHERE p.prosecdef)
FROM functions
CROSS JOIN LATERAL (SELECT * FROM pg_catalog.pg_proc WHERE oid = functions.oid OFFSET 0) AS p
JOIN pg_catalog.pg_language l ON l.oid = p.prolang AND l.lanname NOT IN ('c', 'internal')
) AS found
