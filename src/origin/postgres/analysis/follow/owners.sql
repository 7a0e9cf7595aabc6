-- Describes, as JSON, each distinct owner of the tables with the OIDs in $1 and of the publication named $2.
-- Returns no rows to a superuser, who can alter all of them.
WITH owners AS (
  SELECT oid, min(object) AS object
  FROM (
    SELECT relowner, 'the table ' || oid::regclass::text FROM pg_catalog.pg_class WHERE oid = ANY ($1)
    UNION ALL
    SELECT pubowner, 'the publication ' || pg_catalog.quote_ident(pubname)
    FROM pg_catalog.pg_publication WHERE pubname = $2::name
  ) AS owned (oid, object)
  GROUP BY oid
)
SELECT pg_catalog.json_build_object(
  'role', pg_catalog.pg_get_userbyid(o.oid),
  'object', o.object,
  'owns_all', NOT EXISTS (SELECT FROM owners other WHERE NOT pg_catalog.pg_has_role(o.oid, other.oid, 'USAGE')),
  'can_create_publication', pg_catalog.has_database_privilege(o.oid, pg_catalog.current_database(), 'CREATE'),
  'database', pg_catalog.current_database()
)::text
FROM owners o WHERE pg_catalog.current_setting('is_superuser') = 'off' ORDER BY o.object
