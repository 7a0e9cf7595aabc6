-- The tables of the publication $1 on which UPDATE and DELETE fail, once for each publication that causes it.
-- It locks no table. `listed` is the table or ancestor that this publication lists, if any.
WITH RECURSIVE members (publication, oid, listed, columns) AS (
  SELECT prpubid, prrelid, prrelid, prattrs::int2[] FROM pg_catalog.pg_publication_rel
  UNION ALL
  SELECT pnpubid, c.oid, NULL, NULL
  FROM pg_catalog.pg_publication_namespace JOIN pg_catalog.pg_class c ON c.relnamespace = pnnspid AND c.relkind IN ('r', 'p')
  UNION ALL
  SELECT p.oid, c.oid, NULL, NULL FROM pg_catalog.pg_publication p, LATERAL (
    SELECT oid FROM pg_catalog.pg_class WHERE p.puballtables AND oid >= 16384 AND relkind = 'r' OFFSET 0) AS c
  UNION ALL
  SELECT m.publication, i.inhrelid, m.listed, (SELECT m.columns FROM pg_catalog.pg_publication WHERE oid = m.publication AND pubviaroot)
  FROM members m
  JOIN pg_catalog.pg_partitioned_table ON partrelid = m.oid JOIN pg_catalog.pg_inherits i ON i.inhparent = m.oid
), publications AS MATERIALIZED (
  SELECT oid, pubname, pubupdate OR pubdelete AS needs_identity, pg_catalog.to_jsonb(p) ->> 'pubgencols' AS generated
  FROM pg_catalog.pg_publication p
)
SELECT c.oid, c.relnamespace, c.relname, c.relreplident = 'f' AS is_full, p.pubname, m.listed, found.cause
FROM (
  SELECT *, pg_catalog.bool_or(publication = (SELECT oid FROM publications WHERE pubname = $1::name))
    OVER (PARTITION BY oid) AS is_followed FROM members
) AS m
JOIN publications p ON p.oid = m.publication AND p.needs_identity AND m.is_followed
CROSS JOIN LATERAL (
  SELECT * FROM pg_catalog.pg_class WHERE oid = m.oid AND relkind = 'r' AND relpersistence = 'p' OFFSET 0) AS c
LEFT JOIN LATERAL (
  SELECT (indkey::int2[])[0:indnkeyatts - 1] AS columns FROM pg_catalog.pg_index
  WHERE c.relreplident <> 'f' AND indrelid = c.oid AND indisvalid AND indimmediate
    AND CASE c.relreplident WHEN 'd' THEN indisprimary WHEN 'i' THEN indisreplident END LIMIT 1) AS k ON true
CROSS JOIN LATERAL (SELECT CASE
  WHEN c.relreplident <> 'f' AND k.columns IS NULL THEN 'no_identity'
  -- A partition can have other column numbers than the listed table.
  WHEN m.columns IS NOT NULL THEN CASE
    WHEN c.relreplident = 'f' OR m.listed = c.oid AND NOT k.columns OPERATOR(pg_catalog.<@) m.columns THEN 'column_list' END
  WHEN p.generated IS NOT NULL THEN (
    SELECT pg_catalog.max(CASE WHEN attgenerated = 'v' THEN 'virtual' WHEN p.generated <> 's' THEN 'stored' END)
    FROM pg_catalog.pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attgenerated <> ''
      AND (c.relreplident = 'f' OR attnum = ANY (k.columns)))
  END AS cause OFFSET 0) AS found
WHERE found.cause IS NOT NULL
