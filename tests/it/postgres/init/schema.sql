-- Every supported key type, partitions, views and awkward names.
CREATE EXTENSION citext;
CREATE TYPE mood AS ENUM ('happy', 'so so', 'Sad/Blue');
CREATE DOMAIN positive AS int CHECK (VALUE > 0);
CREATE DOMAIN sku AS positive;

CREATE TABLE customers (
  id bigint PRIMARY KEY, email citext UNIQUE, name text, tags text[], photo bytea, balance numeric, seen timestamptz,
  dropped int
);
ALTER TABLE customers DROP dropped;
INSERT INTO customers VALUES
  (1, 'Ann@Example.com', 'Zoë "Z" \ 雪', '{a,"b c"}', '\x00ff', 19.90, '2024-02-29 12:00+02'),
  (2, 'bob@example.com', NULL, NULL, NULL, 'NaN', NULL);
CREATE TABLE "OrderItems" (
  "orderId" int, "Line No" smallint, "customerId" bigint REFERENCES customers, t text, r text,
  PRIMARY KEY ("orderId", "Line No")
);
CREATE INDEX ON "OrderItems" ("customerId", t);
INSERT INTO "OrderItems" VALUES (8, 1, 1, 'c', 'z'), (7, 2, 1, 'b', 'y'), (7, 1, 1, 'a', 'x');
CREATE TABLE order_items (id int PRIMARY KEY, customer bigint REFERENCES customers);
INSERT INTO order_items VALUES (1, 1);
CREATE TABLE countries (code char(3) PRIMARY KEY, name text);
INSERT INTO countries VALUES ('DE', 'Germany'), ('USA', 'United States');
CREATE TABLE handles (handle citext PRIMARY KEY, n int);
INSERT INTO handles VALUES ('Ann', 1), ('bob', 2);
CREATE TABLE products (sku sku PRIMARY KEY, details jsonb);
INSERT INTO products VALUES (5, '{"b": 1, "a": [null]}');
CREATE TABLE moods (mood mood PRIMARY KEY, n int);
INSERT INTO moods VALUES ('so so', 1), ('Sad/Blue', 2);
CREATE TABLE prices (amount numeric(10, 2) PRIMARY KEY, n int);
INSERT INTO prices VALUES (19.90, 1), (-3, 2);
CREATE TABLE ticks (at timestamptz PRIMARY KEY, n int);
INSERT INTO ticks VALUES ('2024-03-05 10:00:00+02', 1), ('2024-03-05 10:00:00.25+00', 2);
CREATE TABLE devices (id uuid PRIMARY KEY, n int);
INSERT INTO devices VALUES ('01890a5d-ac96-774b-bcce-b302099a8057', 1);
CREATE TABLE pages (site text, path varchar(40), n int, PRIMARY KEY (site, path));
INSERT INTO pages VALUES ('it''s $(false) & `x`', '/~ann/[1]?a#b', 1);
CREATE TABLE visits (site text, path varchar(40), n int, FOREIGN KEY (site, path) REFERENCES pages);
CREATE INDEX ON visits (path, site);
INSERT INTO visits SELECT site, path, i FROM pages, generate_series(2, 1, -1) i;
CREATE TABLE slugs (slug text NOT NULL UNIQUE, n int);
INSERT INTO slugs VALUES ('..', 1), ('a b', 2);

CREATE TABLE events (day date, id int, note text, PRIMARY KEY (day, id)) PARTITION BY RANGE (day);
CREATE TABLE events_2024 PARTITION OF events FOR VALUES FROM ('2024-01-01') TO ('2025-01-01');
CREATE TABLE events_rest PARTITION OF events DEFAULT;
INSERT INTO events VALUES ('2024-03-05', 1, 'a'), ('2030-01-01', 1, 'b');

CREATE VIEW "ActiveCustomers" AS SELECT upper(name) AS id, id AS "Customer No" FROM customers WHERE name IS NOT NULL;
CREATE VIEW pairs AS SELECT c.id, o."orderId" FROM customers c JOIN "OrderItems" o ON o."customerId" = c.id;
CREATE MATERIALIZED VIEW totals AS SELECT "orderId", count(*) FROM "OrderItems" GROUP BY 1;
CREATE UNIQUE INDEX ON totals ("orderId");
CREATE MATERIALIZED VIEW pending AS SELECT id FROM customers WITH NO DATA;
CREATE UNIQUE INDEX ON pending (id);

CREATE SCHEMA "Sales.EU";
CREATE TABLE "Sales.EU"."Größe" ("Maß" int PRIMARY KEY, n int);
INSERT INTO "Sales.EU"."Größe" VALUES (1, 1);
CREATE TABLE "顧客" (id int PRIMARY KEY);
INSERT INTO "顧客" VALUES (1);
CREATE TABLE U&"x"",'''; $1 $(false)\000A[groups.evil]\001B[31m\202E\\" (
  U&"k""$2\000A'" int PRIMARY KEY REFERENCES products, U&"password\000A" text, p int REFERENCES order_items
);
CREATE INDEX ON U&"x"",'''; $1 $(false)\000A[groups.evil]\001B[31m\202E\\" (p);
INSERT INTO U&"x"",'''; $1 $(false)\000A[groups.evil]\001B[31m\202E\\" VALUES (5, 'hunter2', 1);

CREATE TABLE users (id int PRIMARY KEY, login text, "passwordHash" text, password_changed_at date);
INSERT INTO users VALUES (1, 'ann', 'hunter2', '2024-01-01');
CREATE TABLE sessions (token text PRIMARY KEY, user_id int REFERENCES users);
CREATE INDEX ON sessions (user_id);
INSERT INTO sessions VALUES ('hunter2', 1);

CREATE TABLE empty (id int PRIMARY KEY);
CREATE TABLE logs (line text);
CREATE TABLE spans (span int4range PRIMARY KEY);
