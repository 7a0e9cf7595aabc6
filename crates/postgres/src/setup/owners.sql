-- Describes, as JSON, each distinct owner of the tables with the OIDs in $1 and of the publication named $2.
WITH owners AS (
  SELECT oid, min(object) AS object, count(*)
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
  'count', o.count,
  'is_superuser', (SELECT rolsuper FROM pg_catalog.pg_roles WHERE oid = o.oid),
  'is_held', pg_catalog.pg_has_role(o.oid, 'USAGE'),
  'session', current_user,
  'is_session_superuser', pg_catalog.current_setting('is_superuser') = 'on',
  'database', pg_catalog.current_database()
)::text
FROM owners o ORDER BY o.object
