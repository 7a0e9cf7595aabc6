-- The tables of one case. `$role` is its new role.
DROP SCHEMA IF EXISTS early, public, office, spare CASCADE;
CREATE SCHEMA early;
CREATE SCHEMA public;
CREATE SCHEMA office;
CREATE ROLE $role LOGIN PASSWORD '$verifier' IN ROLE auditor, guest;
ALTER ROLE $role SET search_path = office, early, public;
GRANT USAGE ON SCHEMA early, public TO PUBLIC;
GRANT USAGE ON SCHEMA office TO auditor;
-- GRANT would leave an explicit list of privileges, and so make the proxy relay the function's callers.
UPDATE pg_proc SET proacl = NULL WHERE proname = 'md5' AND proacl IS NOT NULL;

CREATE TABLE t AS SELECT n AS id, ('c' || n)::varchar(9) AS code, date '2025-01-01' + n AS day,
    timestamp '2025-01-01 12:00' + n * interval '1 hour' AS at, timestamptz '2025-01-01 12:00Z' AS zoned,
    n * interval '20 minutes' AS span FROM generate_series(1, 4) n;
CREATE TABLE u AS SELECT n AS id, n % 2 AS kind FROM generate_series(1, 3) n;
