create extension pg_trgm;
create type event as (at timestamptz, note text);
create domain moment as timestamptz;
create domain past as timestamptz check (value < current_timestamp);
create domain positive as int check (value > 0);
create domain relation as regclass;
create function keep(past) returns int immutable language sql return 1;
create table t (id int primary key, v text, at timestamptz, c char(9), tags text[], e event);
create view parsed as select lower(v)::date from t;

create function same(point, point) returns bool stable language sql return true;
create operator = (leftarg = point, rightarg = point, function = same);
create operator <= (leftarg = point, rightarg = point, function = same);
create operator >= (leftarg = point, rightarg = point, function = same);

create type grade as enum ('a');
create function compare(grade, grade) returns int stable language sql return 0;
create function tied(grade, grade) returns bool immutable language sql return true;
create operator <<< (leftarg = grade, rightarg = grade, function = tied);
create operator === (leftarg = grade, rightarg = grade, function = tied);
create operator class grades default for type grade using btree
  as operator 1 <<<, operator 3 ===, function 1 compare(grade, grade);

create function packed(inet) returns bytea stable language sql return ''::bytea;
create cast (inet as bytea) with function packed as implicit;

create function reachable(inet) returns bool stable language sql return true;
create cast (inet as bool) with function reachable as assignment;
create function hops(inet) returns int8 stable language sql return 1;
create cast (inet as int8) with function hops as assignment;

create table odd (id int primary key, target regclass, p point, g grade, address inet);
