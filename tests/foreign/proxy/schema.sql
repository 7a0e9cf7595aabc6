CREATE EXTENSION citext;
CREATE ROLE app LOGIN PASSWORD 'gcache';
CREATE ROLE guest LOGIN PASSWORD 'gcache';
CREATE ROLE visitor LOGIN PASSWORD 'gcache' IN ROLE guest;
GRANT guest TO app;
GRANT CREATE ON SCHEMA public TO app;
CREATE SCHEMA other AUTHORIZATION app;
CREATE SCHEMA hidden AUTHORIZATION app;
SET ROLE app;

CREATE TABLE items (id int PRIMARY KEY, shelf int, name text, note varchar(40), at timestamptz, took interval);
INSERT INTO items SELECT n, n % 3, 'item ' || n, 'note ' || n, '2025-01-01 UTC'::timestamptz + n * interval '11 days',
    n * interval '1 day 1 minute' FROM generate_series(1, 9) n;
CREATE TABLE other.items AS SELECT id, shelf, 'other' AS name FROM items;
CREATE TABLE hidden.staff (id int PRIMARY KEY, name text);
INSERT INTO hidden.staff VALUES (1, 'private');
CREATE COLLATION hidden.bytes FROM "C";
CREATE TABLE pay (id int PRIMARY KEY, amount int);
INSERT INTO pay VALUES (1, 4711);
CREATE TABLE counters (id int PRIMARY KEY, n int);
INSERT INTO counters SELECT n, 0 FROM generate_series(1, 9) n;
CREATE TABLE accounts (id int PRIMARY KEY, balance int, version int);
INSERT INTO accounts SELECT n, 1000, 0 FROM generate_series(0, 19) n;
CREATE TABLE migrated (id int PRIMARY KEY, name text);
INSERT INTO migrated VALUES (1, 'one');
CREATE TABLE reshaped (id int PRIMARY KEY, name text);
INSERT INTO reshaped VALUES (1, 'one');
CREATE TABLE users (id int PRIMARY KEY, password text);
INSERT INTO users VALUES (1, 'hunter2');
CREATE TABLE large AS SELECT n AS id FROM generate_series(1, 3000) n;
ALTER TABLE large ADD PRIMARY KEY (id);

CREATE TYPE mood AS ENUM ('sad', 'happy');
CREATE TABLE typed (id int PRIMARY KEY, of_bool bool, of_bytea bytea, of_int2 int2, of_int4 int4, of_int8 int8,
    of_float4 float4, of_float8 float8, of_numeric numeric, of_text text, of_bpchar char(3), of_citext citext,
    of_jsonb jsonb, of_uuid uuid, of_date date, of_time time, of_timestamp timestamp, of_timestamptz timestamptz,
    of_interval interval, of_mood mood, of_ints int8[], of_texts text[], of_inet inet);

CREATE TABLE events (id int PRIMARY KEY, n int) PARTITION BY RANGE (id);
CREATE TABLE early_events PARTITION OF events FOR VALUES FROM (0) TO (100);
INSERT INTO events SELECT n, n FROM generate_series(1, 9) n;
CREATE TABLE late_events (id int PRIMARY KEY, n int);
INSERT INTO late_events VALUES (100, 1000);
CREATE TABLE prices (id int PRIMARY KEY, price int);
INSERT INTO prices SELECT n, n FROM generate_series(1, 9) n;

CREATE VIEW cheap AS SELECT id FROM prices WHERE price < 1000;
CREATE VIEW exposed WITH (security_invoker) AS SELECT id, shelf AS n FROM items;
CREATE VIEW shelves AS SELECT shelf, count(*) AS items, max(name) AS last FROM items GROUP BY shelf;
CREATE VIEW large_shelves AS SELECT * FROM shelves WHERE items > 1;
CREATE VIEW payslips WITH (security_invoker) AS SELECT * FROM pay;
CREATE VIEW logins AS SELECT id, password AS word FROM users;
CREATE VIEW redefined AS SELECT id, amount AS n FROM pay;
CREATE VIEW rounded AS SELECT set_config('extra_float_digits', '0', false) AS digits;
CREATE FUNCTION count_up() RETURNS int LANGUAGE sql AS 'UPDATE public.counters SET n = n + 1 WHERE id = 1 RETURNING n';
CREATE FUNCTION use_other() RETURNS text LANGUAGE sql AS $$SELECT set_config('search_path', 'other', false)$$;
CREATE FUNCTION run(command text) RETURNS void LANGUAGE plpgsql AS 'BEGIN EXECUTE command; END';
CREATE PROCEDURE perform(command text) LANGUAGE plpgsql AS 'BEGIN EXECUTE command; END';

GRANT SELECT ON items, exposed, payslips, hidden.staff TO guest;
GRANT SELECT (id) ON pay TO guest;

RESET ROLE;
CREATE VIEW verifiers AS SELECT id, rolpassword FROM items, pg_authid;
GRANT SELECT ON verifiers TO app;
