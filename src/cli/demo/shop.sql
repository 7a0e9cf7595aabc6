-- The demo's shop. Every value is computed, so that all servers get the same rows.
CREATE TABLE categories AS SELECT id, 'Category ' || id AS name FROM generate_series(0, 19) id;
CREATE TABLE brands AS SELECT id, 'Brand ' || id AS name FROM generate_series(0, 46) id;
CREATE TABLE products AS
    SELECT id, id % 20 AS category, id % 47 AS brand, 'Product ' || id AS name, 100 + id * 7919 % 9900 AS cents
    FROM generate_series(1, 2000) id;
CREATE TABLE stock AS SELECT id AS product, 100000 AS quantity FROM products;
CREATE TABLE reviews AS SELECT id, 1 + id % 2000 AS product, 1 + id * 31 % 37 % 5 AS stars FROM generate_series(1, 20000) id;
CREATE TABLE sales AS
    SELECT n AS id, 1 + n % 2000 AS product, (1 + n % 2000) % 20 AS category, 1 + n % 997 % 4 AS quantity
    FROM generate_series(1, 300000) n;

ALTER TABLE categories ADD PRIMARY KEY (id);
ALTER TABLE brands ADD PRIMARY KEY (id);
ALTER TABLE products ADD PRIMARY KEY (id);
ALTER TABLE stock ADD PRIMARY KEY (product);
ALTER TABLE reviews ADD PRIMARY KEY (id);
ALTER TABLE sales ADD PRIMARY KEY (id), ALTER id ADD GENERATED ALWAYS AS IDENTITY (START 300001);
CREATE INDEX ON products (brand);
CREATE INDEX ON reviews (product);
CREATE INDEX ON sales (category);
