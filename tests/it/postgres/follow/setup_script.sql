create role "Cache ""1""" login password 'sesame';
create role owner login password 'sesame';
grant create on database postgres to owner;
grant create on schema public to owner;
set role owner;
alter default privileges grant select on tables to "Cache ""1""";
alter default privileges grant usage on schemas to "Cache ""1""";

create table plain (id int primary key, v text);
create table users (id int primary key, email text not null unique, team int not null, v text);
create table nullable (id int primary key, k int, v text);
-- An index on k would reject long values.
create table unbounded (id int primary key, k text not null, v text);
create table heap (id int, v text);
create table unique_only (id int not null unique, v text);
create table deferred (id int primary key deferrable, v text);
create table nothing (id int primary key, v text);
alter table nothing replica identity nothing;
create table custom (id int primary key, code int not null unique, k int not null, v text);
alter table custom replica identity using index custom_code_key;
create table computed (id int, v text, twice int generated always as (id * 2) stored);

create table parts (id int primary key, k int not null, v text) partition by range (id);
create table "part
$$ 'one' \" partition of parts for values from (1) to (10);
create table keyless (id int, v text) partition by range (id);
create table keyless_1 partition of keyless for values from (1) to (10);
create table parent (id int primary key, v text);
create table child () inherits (parent);

create schema "Größe.EU";
create table "Größe.EU"."a""; drop table plain; --
$$ :x \q" (id int primary key, "Key
'$x$'" int not null, v text);
create table "select" ("order" int primary key, v text);

insert into plain values (1, 'v');
insert into users values (1, 'a@b', 1, 'v');
insert into nullable values (1, 1, 'v');
insert into unbounded values (1, 'k', 'v');
insert into heap values (1, 'v');
insert into unique_only values (1, 'v');
insert into deferred values (1, 'v');
insert into nothing values (1, 'v');
insert into custom values (1, 1, 1, 'v');
insert into computed values (1, 'v');
insert into parts values (1, 1, 'v');
insert into keyless values (1, 'v');
insert into child values (1, 'v');
