-- For each function that a call may run, returns the call's position, whether the function's result can change by itself,
-- and its OID if a user can replace its body. $1 to $3 are parallel arrays: a call's kind, name and number of
-- arguments. $4 has the stable built-in functions that are allowed.
--
-- Overloads are not resolved, so every candidate in every schema counts. OIDs below 16384 are built in.
SELECT c.place, p.provolatile <> 'i' AND NOT (p.oid < 16384 AND p.provolatile = 's' AND p.proname::text = ANY ($4)),
  (SELECT p.oid FROM pg_catalog.pg_language WHERE oid = p.prolang AND lanname NOT IN ('c', 'internal') AND p.oid >= 16384)
FROM unnest($1, $2, $3) WITH ORDINALITY AS c (kind, name, arguments, place)
  CROSS JOIN LATERAL (
    SELECT oid FROM pg_catalog.pg_proc
    WHERE proname = c.name::name AND (c.kind = 'function' OR c.kind = 'field' AND oid >= 16384)
      AND (c.arguments BETWEEN pronargs - pronargdefaults AND pronargs OR provariadic <> 0 OR prokind = 'a')
    UNION ALL
    SELECT oprcode::oid FROM pg_catalog.pg_operator WHERE c.kind = 'operator' AND oprname = c.name::name AND oid >= 16384
    UNION ALL
    SELECT castfunc FROM pg_catalog.pg_cast k JOIN pg_catalog.pg_type t ON t.oid = k.casttarget
    WHERE c.kind = 'cast' AND t.typname = c.name::name AND k.oid >= 16384
  ) AS candidate (oid)
  -- CREATE AGGREGATE marks every aggregate as immutable.
  LEFT JOIN pg_catalog.pg_aggregate a ON a.aggfnoid::oid = candidate.oid AND candidate.oid >= 16384
  CROSS JOIN LATERAL (
    SELECT oid, proname, provolatile, prolang FROM pg_catalog.pg_proc
    WHERE oid = ANY (ARRAY[candidate.oid, a.aggtransfn::oid, a.aggfinalfn::oid]) OFFSET 0
  ) AS p
