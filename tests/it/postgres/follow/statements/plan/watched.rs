//! A change of an operator, cast, type or text search configuration resets the statements and query groups that use it.

use super::{group, start};
use crate::harness::followed::is_hit;
use crate::harness::fronted::query;
use crate::testkit::wait::until;

const SQL: &str = "create extension citext; \
    create function inner_call(text) returns text immutable language sql as 'select $1'; \
    create function outer_call(text, text) returns text immutable language sql as 'select inner_call($1)'; \
    create operator ### (leftarg = text, rightarg = text, function = outer_call); \
    create operator #+# (leftarg = text, rightarg = text, function = textcat); \
    create function plus(int, int) returns int immutable language sql return 1; \
    create operator <+> (leftarg = int, rightarg = int, function = plus); \
    create function wrapped(int) returns int immutable language sql as 'select $1 <+>-1'; \
    create function fits(int, int) returns bool immutable language sql return true; \
    create operator ~~ (leftarg = int, rightarg = int, function = fits); \
    create function badge(users) returns int immutable language sql return 1; \
    create type mood as enum ('a'); create type size as enum ('a'); create type sizes as range (subtype = size); \
    create type pair as (a int); create type hidden as (a int); create view paired as select to_json(row(1)::hidden); \
    create type coin as enum ('a'); create function worth(coin) returns int immutable language sql return 1; \
    create cast (coin as int) with function worth as implicit; create domain small as int; \
    create text search configuration words (copy = english);";

/// An expression, and DDL that affects only it.
const CASES: [(&str, &str); 12] = [
    (
        "name ### name",
        "create or replace function inner_call(text) returns text immutable language sql return 'x'",
    ),
    (
        "name #+# name",
        "drop operator #+# (text, text); create operator #+# (leftarg = text, rightarg = text, function = text_larger)",
    ),
    (
        "wrapped(id)",
        "create or replace function plus(int, int) returns int immutable language sql return 2",
    ),
    (
        "id LIKE id",
        "create or replace function fits(int, int) returns bool immutable language sql return false",
    ),
    (
        "users.badge",
        "create or replace function badge(users) returns int immutable language sql return 2",
    ),
    (
        "CAST(nullif(name, name) AS public.mood)",
        "alter type mood rename value 'a' to 'b'",
    ),
    ("sizes 'empty'", "alter type size rename value 'a' to 'b'"),
    (
        "to_json(ROW(id)::pair)",
        "alter type pair rename attribute a to b",
    ),
    ("TABLE paired", "alter type hidden rename attribute a to b"),
    (
        "abs('a'::coin)",
        "create or replace function worth(coin) returns int immutable language sql return 2",
    ),
    ("id::small", "alter domain small add check (value < 9)"),
    (
        "to_tsvector('words', name)",
        "alter text search configuration words drop mapping for asciiword",
    ),
];

#[tokio::test]
async fn definitions_that_only_an_expression_uses_are_watched() {
    let by_id = "{ table = 'users', columns = ['id'] }";
    let select = |value| format!("SELECT id, ({value})::text FROM users WHERE id = ANY($1)");
    let numbered = CASES
        .iter()
        .enumerate()
        .map(|(index, (value, _))| (format!("q{index}"), select(*value)));
    let listed: Vec<_> = numbered
        .chain([("plain".to_owned(), select("name::citext = 'a'"))])
        .collect();
    let listed: Vec<_> = listed.iter().map(|(name, sql)| (&**name, &**sql)).collect();
    let mut groups = group("shop", "", &listed) + &query("mapped", "integer", &select("name"));
    groups += &format!(
        "follow = [{by_id}, {{ table = 'reviews', columns = ['id'], \
         keys = 'SELECT id <+> 1 FROM users WHERE id = ANY($1)' }}]\n"
    );
    for (name, sql) in &listed {
        groups += &format!("{}follow = [{by_id}]\n", query(name, "integer", sql));
    }
    let f = start(1, SQL, &groups).await;
    f.cached("shop", "plain/{0}", "[]").await;
    let (plain, mapped) = (f.generation("plain").await, f.generation("mapped").await);
    for ((name, _), (value, ddl)) in listed.iter().zip(CASES) {
        let (key, before) = (format!("{name}/{{0}}"), f.generation(name).await);
        f.cached("shop", &key, "[]").await;
        f.sql(ddl);
        until("the statement is reset", async || {
            (!is_hit(&f.get("shop", &key).await))
                .then_some(())
                .ok_or(value)
        })
        .await;
        until("the query group is reset", async || {
            (f.generation(name).await > before)
                .then_some(())
                .ok_or(value)
        })
        .await;
    }
    assert!(is_hit(&f.get_after("shop", "plain/{0}", "now").await));
    assert_eq!(f.generation("plain").await, plain);
    assert!(f.generation("mapped").await > mapped);
}
