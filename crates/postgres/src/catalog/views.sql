-- For the views in $1 that select from a single table: view, view column, table and table column.
--
-- An automatically updatable view has one row per row of its table. Its stored query tree records which table column
-- each output column is; without subqueries, every target entry in the tree is an output column.
SELECT r.ev_class, m[1]::int2, m[2]::oid, m[3]::int2
FROM pg_rewrite r, regexp_matches(
  r.ev_action::text,
  E':resno (\\d+) :resname (?:\\\\.|[^ \\\\])+ :ressortgroupref \\d+ :resorigtbl (\\d+) :resorigcol (\\d+) :resjunk false',
  'g') AS m
WHERE CASE
  WHEN r.ev_class <> ALL ($1) OR r.ev_action::text LIKE '%:hasSubLinks true%' THEN false
  WHEN EXISTS (SELECT FROM pg_rewrite other WHERE other.ev_class = r.ev_class AND other.oid <> r.oid) THEN false
  ELSE pg_relation_is_updatable(r.ev_class, false) <> 0 END
