-- The change reader has its own role, so that pg_stat_statements tells its queries from loads.
CREATE ROLE reader LOGIN SUPERUSER PASSWORD 'gcache';
CREATE EXTENSION citext;
CREATE COLLATION caseless (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
CREATE DOMAIN positive AS int CHECK (VALUE > 0);
CREATE TYPE mood AS ENUM ('a', 'A', 'null');
CREATE TYPE pair AS (x int, y text);

-- The columns overlap only partly, so that an unqualified name can belong to an enclosing query.
CREATE TABLE t1 (id int PRIMARY KEY, a int, b int, c int);
CREATE TABLE t2 (id bigint PRIMARY KEY, b smallint, a bigint, d int);
CREATE TABLE t3 (id int PRIMARY KEY, a int, c bigint, e positive);
CREATE TABLE t4 (id smallint PRIMARY KEY, d int, e int, b int);
CREATE TABLE t5 (id int PRIMARY KEY, c int, d int, a int) PARTITION BY RANGE (id);
CREATE TABLE t5_low PARTITION OF t5 FOR VALUES FROM (1) TO (4);
CREATE TABLE t5_high (a int, d int, c int, id int NOT NULL);
ALTER TABLE t5 ATTACH PARTITION t5_high DEFAULT;
CREATE TABLE typed (
    id int PRIMARY KEY, amount numeric, digits text, label text, code char(3), email citext,
    nick text COLLATE caseless, token uuid, born date, seen timestamp
);

-- For joins.py. The columns without a foreign key often refer to no row.
CREATE TABLE person (id int PRIMARY KEY, score int);
CREATE TABLE draft (id text PRIMARY KEY, score int, author smallint);
CREATE TABLE document (id bigint PRIMARY KEY, score int, owner int NOT NULL REFERENCES person, draft text, parent int);
CREATE TABLE caption (document int, folder int, score int, PRIMARY KEY (folder, document));
CREATE TABLE entry (id int PRIMARY KEY, folder int, document int NOT NULL REFERENCES document, draft varchar(9));

-- Makes only gcache's loads slow. Its argument keeps the planner from evaluating it.
CREATE FUNCTION delay(int) RETURNS boolean IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
    PERFORM pg_sleep(0.012) WHERE current_setting('application_name') LIKE 'gcache%';
    RETURN true;
END $$;

-- A custom plan folds a call with a parameter into a constant. A generic plan calls it for each row.
CREATE FUNCTION unique_value(text) RETURNS uuid IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
    RETURN gen_random_uuid();
END $$;

CREATE VIEW swapped (id, a, b) AS SELECT id, b, a FROM t1 WHERE c IS DISTINCT FROM 1;
CREATE VIEW joined AS SELECT x.id, x.a, y.b, y.d FROM swapped x LEFT JOIN t2 y ON y.a = x.a;
CREATE VIEW counted AS SELECT a, count(*) AS b, max(e) AS e FROM t3 GROUP BY a;
CREATE VIEW newest AS SELECT id, d, b FROM t4 ORDER BY id DESC LIMIT 3;

-- These are only planned, to obtain the dependencies of a faulty derivation.
CREATE TABLE ignored (id int PRIMARY KEY, a int, b int, c int, d int, e int);
CREATE SCHEMA as_text;
CREATE TABLE as_text.typed (id int PRIMARY KEY, amount text, code text, email text, nick text);
