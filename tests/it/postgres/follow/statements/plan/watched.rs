//! A change of an operator, cast, type or text search configuration resets the statement and query groups that use it.

use super::{group, start};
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
    let both = |name: &str, value| {
        let sql = select(value);
        group(&format!("s{name}"), "", &[("one", &sql)])
            + &query(&format!("q{name}"), "integer", &sql)
            + &format!("follow = [{by_id}]\n")
    };
    let mut groups =
        both("plain", "name::citext = 'a'") + &query("mapped", "integer", &select("name"));
    groups += &format!(
        "follow = [{by_id}, {{ table = 'reviews', columns = ['id'], \
         keys = 'SELECT id <+> 1 FROM users WHERE id = ANY($1)' }}]\n"
    );
    groups.extend(
        (0..)
            .zip(CASES)
            .map(|(index, (value, _))| both(&index.to_string(), value)),
    );
    let f = start(1, SQL, &groups).await;
    let generations = async |name: &str| {
        [
            f.generation(&format!("s{name}")).await,
            f.generation(&format!("q{name}")).await,
        ]
    };
    let (plain, mapped) = (generations("plain").await, f.generation("mapped").await);
    for (index, (value, ddl)) in CASES.iter().enumerate() {
        let before = generations(&index.to_string()).await;
        f.sql(ddl);
        until("both groups are reset", async || {
            let after = generations(&index.to_string()).await;
            (after[0] > before[0] && after[1] > before[1])
                .then_some(())
                .ok_or((value, before, after))
        })
        .await;
    }
    assert_eq!(generations("plain").await, plain);
    assert!(f.generation("mapped").await > mapped);
}
