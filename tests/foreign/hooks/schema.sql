CREATE ROLE app LOGIN PASSWORD 'gcache';
CREATE ROLE other LOGIN PASSWORD 'gcache' ROLE app;
-- This role cannot read the WAL position.
CREATE ROLE limited LOGIN PASSWORD 'gcache';
REVOKE EXECUTE ON FUNCTION pg_current_wal_insert_lsn FROM PUBLIC;
GRANT EXECUTE ON FUNCTION pg_current_wal_insert_lsn TO app, other;
ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO PUBLIC;
ALTER DEFAULT PRIVILEGES GRANT ALL ON SCHEMAS TO PUBLIC;

CREATE TABLE items (id int PRIMARY KEY, name text);
INSERT INTO items VALUES (1, 'one'), (2, 'two'), (3, 'three');
CREATE FUNCTION rename_item(text) RETURNS int LANGUAGE sql AS 'UPDATE items SET name = $1 WHERE id = 2 RETURNING id';
CREATE VIEW writing_view AS SELECT rename_item('by a view');
CREATE VIEW travelling_view AS SELECT set_config('TimeZone', 'Asia/Kathmandu', true);

CREATE SCHEMA acme;
CREATE TABLE acme.items AS SELECT 1 AS id, text 'acme' AS name;
CREATE SCHEMA globex;
CREATE TABLE globex.items AS SELECT 1 AS id, text 'globex' AS name;

CREATE TABLE samples (
    id int PRIMARY KEY, label text, big bigint, price numeric(8, 2), ratio float8, flag bool, day date,
    moment timestamptz, span interval, uid uuid, doc jsonb, raw bytea, tags text[]
);
INSERT INTO samples VALUES
    (1, E'O''Neil \\ "Zoë" 100%\r\n🦀', 9007199254740993, 1.50, 0.1, true, '2024-02-29', '2024-02-29 10:00:00.123+02',
     '1 day 00:00:02', '00000000-0000-0000-0000-000000000007', '{"a": [1, null]}', '\x00ff', '{"a,b",NULL,""}');
INSERT INTO samples (id, label) VALUES (2, ''), (3, NULL), (4, repeat('é', 50000));

CREATE ROLE cache LOGIN PASSWORD 'gcache';
GRANT EXECUTE ON FUNCTION pg_current_wal_insert_lsn TO cache;
CREATE EXTENSION pg_trgm;
CREATE EXTENSION tablefunc;
CREATE FUNCTION acme.show_trgm(int) RETURNS void IMMUTABLE LANGUAGE sql AS 'SELECT pg_advisory_xact_lock_shared($1)';
CREATE ROLE tuned LOGIN PASSWORD 'gcache' IN ROLE app;
ALTER ROLE tuned SET pg_trgm.similarity_threshold = 0.9;
CREATE FUNCTION tune() RETURNS text LANGUAGE sql AS $$SELECT set_config('pg_trgm.similarity_threshold', '0.9', false)$$;

CREATE TABLE wallets (id int PRIMARY KEY, balance int, version int);
INSERT INTO wallets SELECT id, 0, 0 FROM generate_series(0, 49) AS id;

-- A read of this view is slow for as long as a test holds the advisory lock 99.
CREATE TABLE reports (id int PRIMARY KEY);
INSERT INTO reports SELECT generate_series(1, 1000);
CREATE FUNCTION gate(id int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
    WHILE NOT pg_try_advisory_xact_lock_shared(99) LOOP PERFORM pg_sleep(0.02); END LOOP;
    RETURN id;
END $$;
CREATE VIEW gated AS SELECT id, gate(id) AS passed FROM reports;

CREATE TABLE parts (id int PRIMARY KEY, label text, uid uuid, day date, stock int);
CREATE INDEX ON parts (label);
CREATE INDEX ON parts (uid);
CREATE INDEX ON parts (day);
ALTER TABLE parts REPLICA IDENTITY FULL;
INSERT INTO parts VALUES (1, 'a/b~0 é🦀', '00000000-0000-0000-0000-0000000000ab', '2024-02-29', 0),
    (2, 'other', '00000000-0000-0000-0000-000000000002', '2024-03-01', 0), (3, repeat('x', 600), NULL, NULL, 0);
