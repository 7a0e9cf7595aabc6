create extension citext;
create collation blind (provider = icu, locale = 'und-u-ks-level2', deterministic = false);

create table orders (id int primary key, v text);
create table items (id int, order_id int, product_id int, primary key (order_id, id));
create table products (id int primary key, category int, v text);
create view order_view as select o.id, o.v from orders o where exists (select from items i where i.order_id = o.id);
create table guarded (id int primary key, v text);
alter table guarded enable row level security;
create policy visible on guarded using (id in (select id from products));
create function title(int) returns text language plpgsql stable as 'begin return (select v from products where id = $1); end';

create table handles (k citext primary key, v text);
create table blinded (k text collate blind primary key, v text);
create table codes (k char(5) primary key, v text);
create table events (id int primary key, at timestamptz, doc jsonb, tags text[], v text);
alter table events replica identity full;

create table parts (id int primary key, v text) partition by range (id);
create table parts_1 partition of parts for values from (1) to (10);
create table parts_2 partition of parts for values from (10) to (20);
create unlogged table scratch (id int primary key, v text);
create materialized view copied as table orders;
create table computed (id int primary key, twice int generated always as (id * 2) stored, v text);

create table unpublished (id int primary key, v text);
create table users (id int primary key, email text not null unique, v text);
create table heap (id int, v text);
create table filtered (id int primary key, v text);
create table listed (id int primary key, v text);
create table shared (id int primary key, k int, v text);

create publication gcache for table orders, items, products, guarded, handles, blinded, codes, events, parts, users,
  filtered where (id > 0), listed (id, v);
create publication other for table shared (id, v);
