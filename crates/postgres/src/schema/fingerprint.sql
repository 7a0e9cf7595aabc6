-- Hashes the catalog rows of each object, and describes those whose hash is not the known one. $1 to $5 are parallel
-- arrays: an object's kind, OID, schema, name and known hash. $6 is the publication.
--
-- A row's xmin changes with every update of the row, but not with VACUUM, ANALYZE or a restart. Clusters store sums of
-- these hashes, so changing one resets groups at an upgrade. digest.sql must cover whatever they cover.
--
-- It locks no user table.
SELECT o.place, h.hash, CASE
  WHEN c.oid IS NOT NULL THEN pg_catalog.json_build_object(
    'kind', c.relkind,
    'is_parent', c.relhassubclass,
    'is_plain_partition', c.relispartition AND NOT (c.relhassubclass OR c.relhasrules OR c.relrowsecurity),
    'fixed', ROW(c.relname, c.relnamespace, c.relkind, c.relfilenode, c.relpersistence, c.relowner, c.relispartition,
      c.relrowsecurity, c.relforcerowsecurity, c.relreplident, CASE c.relkind WHEN 'v' THEN c.reloptions END,
      c.rules, c.policies, c.identity, c.published, c.schema_published,
      -- A table that has left a published schema and returned can have lost changes.
      (SELECT xmin FROM pg_catalog.pg_depend WHERE classid = 'pg_catalog.pg_class'::regclass AND objid = c.oid
        AND refclassid = 'pg_catalog.pg_namespace'::regclass LIMIT 1), c.labels)::text,
    'children', (SELECT pg_catalog.json_object_agg(inhrelid, xmin::text) FROM pg_catalog.pg_inherits
      WHERE c.relhassubclass AND inhparent = c.oid),
    'grants', ARRAY(
      SELECT ROW(l.attnum, a.grantee)::text
      FROM (
        SELECT 0, coalesce(c.relacl, pg_catalog.acldefault('r', c.relowner))
        UNION ALL
        SELECT attnum, attacl FROM pg_catalog.pg_attribute WHERE attrelid = c.oid AND attacl IS NOT NULL
      ) AS l (attnum, acl), pg_catalog.aclexplode(l.acl) AS a
      WHERE a.privilege_type = 'SELECT'),
    'columns', (
      SELECT pg_catalog.json_object_agg(attname, ROW(attnum, atttypid, atttypmod, attcollation, attgenerated, (
        SELECT adbin FROM pg_catalog.pg_attrdef WHERE attgenerated <> '' AND adrelid = attrelid AND adnum = attnum))::text)
      FROM pg_catalog.pg_attribute WHERE NOT c.relispartition AND attrelid = c.oid AND attnum > 0 AND NOT attisdropped))
  WHEN o.kind = 'enum' THEN pg_catalog.json_build_object(
    'labels', ARRAY(SELECT ROW(oid, enumlabel)::text FROM pg_catalog.pg_enum WHERE enumtypid = o.oid))
  WHEN o.kind = 'function' THEN (
    SELECT pg_catalog.json_build_object(
      'fixed', pg_catalog.hashtextextended((pg_catalog.to_jsonb(f) - 'proacl')::text COLLATE "C", 0)::text,
      'grants', ARRAY(
        SELECT grantee::text FROM pg_catalog.aclexplode(coalesce(f.proacl, pg_catalog.acldefault('f', f.proowner)))))
    FROM pg_catalog.pg_proc f WHERE f.oid = o.oid)
END::text
FROM unnest($1, $2, $3, $4, $5) WITH ORDINALITY AS o (kind, oid, schema, name, known, place)
LEFT JOIN pg_catalog.pg_publication p ON p.pubname = $6::name
LEFT JOIN LATERAL (
  SELECT c.*, c.xmin AS version,
    -- A partition's columns change only together with its parent's.
    CASE WHEN NOT c.relispartition THEN ARRAY(
      SELECT xmin FROM pg_catalog.pg_attribute WHERE attrelid = c.oid AND attnum > 0 ORDER BY attnum) END AS columns,
    -- With few parents this is a sequential scan, so partitions must skip it.
    ARRAY(SELECT ROW(inhrelid, xmin) FROM pg_catalog.pg_inherits
      WHERE c.relhassubclass AND inhparent = c.oid ORDER BY inhrelid) AS children,
    ARRAY(SELECT xmin FROM pg_catalog.pg_rewrite WHERE ev_class = c.oid ORDER BY rulename) AS rules,
    ARRAY(SELECT xmin FROM pg_catalog.pg_policy WHERE polrelid = c.oid ORDER BY polname) AS policies,
    (SELECT pg_catalog.string_agg(xmin::text, ',' ORDER BY objsubid, provider) FROM pg_catalog.pg_seclabel
      WHERE objoid = c.oid AND classoid = 'pg_catalog.pg_class'::regclass) AS labels,
    -- The columns of the replica identity, which REINDEX leaves as they are.
    ARRAY(SELECT indkey::text FROM pg_catalog.pg_index WHERE indrelid = c.oid AND indisvalid AND indimmediate
      AND CASE c.relreplident WHEN 'd' THEN indisprimary ELSE indisreplident END) AS identity,
    (SELECT xmin FROM pg_catalog.pg_publication_rel WHERE prrelid = c.oid AND prpubid = p.oid) AS published,
    (SELECT xmin FROM pg_catalog.pg_publication_namespace
      WHERE pnnspid = c.relnamespace AND pnpubid = p.oid) AS schema_published
  FROM pg_catalog.pg_class c WHERE o.kind = 'relation' AND c.oid = o.oid OFFSET 0
) AS c ON true
CROSS JOIN LATERAL (SELECT pg_catalog.hashtextextended(ROW(o.kind, o.oid, o.name, CASE o.kind
  WHEN 'relation' THEN CASE WHEN c.oid IS NOT NULL THEN
    ROW(c.version, c.columns, c.children, c.rules, c.policies, c.identity, c.published, c.schema_published)::text
      || coalesce(c.labels, '') END
  -- The relations that the name can denote, so that one that replaces or shadows it shows.
  WHEN 'name' THEN ARRAY(
    SELECT ROW(n.nspname, c.oid)
    FROM unnest(pg_catalog.current_schemas(false) || o.schema::name) AS n (nspname)
    CROSS JOIN LATERAL (
      SELECT oid FROM pg_catalog.pg_class WHERE relname = o.name::name
        AND relnamespace = (SELECT oid FROM pg_catalog.pg_namespace WHERE nspname = n.nspname) OFFSET 0
    ) AS c)::text
  WHEN 'enum' THEN ARRAY(SELECT xmin FROM pg_catalog.pg_enum WHERE enumtypid = o.oid ORDER BY oid)::text
  WHEN 'function' THEN (SELECT pg_catalog.string_agg(xmin::text, ',' ORDER BY xmin::text COLLATE "C") FROM (
    SELECT xmin FROM pg_catalog.pg_proc WHERE oid = o.oid
    UNION ALL SELECT xmin FROM pg_catalog.pg_operator WHERE oid = o.oid
    UNION ALL SELECT xmin FROM pg_catalog.pg_cast WHERE oid = o.oid
    UNION ALL SELECT xmin FROM pg_catalog.pg_type WHERE oid = o.oid
    UNION ALL SELECT xmin FROM pg_catalog.pg_constraint WHERE contypid = nullif(o.oid, 0)
    UNION ALL SELECT xmin FROM pg_catalog.pg_ts_config WHERE 0 = o.oid
    UNION ALL SELECT xmin FROM pg_catalog.pg_ts_config_map WHERE 0 = o.oid
    UNION ALL SELECT xmin FROM pg_catalog.pg_ts_dict WHERE 0 = o.oid) AS d)
  WHEN 'role' THEN (
    SELECT ROW(r.rolsuper, r.rolbypassrls, ARRAY(
      WITH RECURSIVE held (oid) AS (
        SELECT r.oid UNION SELECT m.roleid FROM held JOIN pg_catalog.pg_auth_members m ON m.member = held.oid)
      SELECT ROW(oid, pg_catalog.pg_has_role(r.oid, oid, 'USAGE')) FROM held ORDER BY oid))::text
    FROM pg_catalog.pg_roles r WHERE r.oid = o.oid OR (o.oid = 0 AND r.rolname = current_user))
  WHEN 'access' THEN ROW(
    (SELECT pg_catalog.has_schema_privilege(o.oid, n.oid, 'USAGE') FROM pg_catalog.pg_namespace n WHERE nspname = o.schema::name),
    EXISTS (SELECT FROM pg_catalog.pg_shseclabel WHERE objoid = o.oid))::text
  WHEN 'applications' THEN substring(pg_catalog.obj_description(p.oid, 'pg_publication') FROM '"applications":(.*),"assigned_owner"')
  ELSE ROW(p.oid, p.xmin)::text || coalesce((SELECT pg_catalog.string_agg(xmin::text, ',' ORDER BY evtname)
    FROM pg_catalog.pg_event_trigger
    WHERE evtname IN (($6 || '_guard')::name, ('drop_' || $6 || '_guard')::name, ('start_' || $6 || '_guard')::name)), '')
END)::text COLLATE "C", 0) OFFSET 0) AS h (hash)
WHERE h.hash IS DISTINCT FROM o.known
