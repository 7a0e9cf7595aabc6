//! Frequently loaded statements are prepared, for as long as that is faster.

use serde_json::{Value, json};

use super::{group, start};
use crate::harness::followed::{Followed, is_hit};
use crate::testkit::wait::until_eq;

/// An order has five items, and one product is in half of the items.
const ITEMS: &str = "create function prepared(int) returns bool immutable language plpgsql as $$ begin \
      return current_query() in (select statement from pg_prepared_statements); end $$; \
    create function unique_value(int) returns uuid immutable language plpgsql as \
      'begin return gen_random_uuid(); end'; \
    create function slow_if_prepared(int) returns int immutable language plpgsql as $$ begin \
      if prepared($1) then raise log 'attempted'; perform pg_sleep(600); end if; return $1; end $$; \
    create table items (id int primary key, ordr int, shop int, product int, code varchar(9)); \
    insert into items select n, n / 5, n % 20, n * (n % 2), n / 5 from generate_series(0, 49999) n; \
    create index on items (ordr); create index on items (shop); create index on items (product); \
    create index on items (code); alter table items replica identity full; analyze items";

/// Fewer than the items' orders.
const MAX_LOADS: usize = 5_000;

async fn first_row(f: &Followed, key: &str) -> Value {
    let answer = f.get("shop", key).await;
    assert_eq!(answer.status, 200, "{key}: {answer:?}");
    answer.json()[0].clone()
}

async fn until_admitted(f: &Followed, key: &str) {
    until_eq("the result is a hit", true, async || {
        is_hit(&f.get("shop", key).await)
    })
    .await;
}

/// Loads new arguments until `is_expected` holds. A busy machine can make prepared loads look slow.
async fn until_loaded(
    f: &Followed,
    key: impl Fn(usize) -> String,
    is_expected: impl Fn(&Value) -> bool,
) {
    for argument in 1..MAX_LOADS {
        if is_expected(&first_row(f, &key(argument)).await) {
            return;
        }
    }
    panic!("no load of {} was as expected", key(0));
}

#[tokio::test]
async fn a_frequently_loaded_statement_is_prepared() {
    let cases = [
        ("children", "items i WHERE ordr = $1"),
        ("range", "items i WHERE ordr BETWEEN $1 AND $1 + 1"),
        (
            "joined",
            "items i JOIN items j ON j.ordr = i.product WHERE i.ordr = $1",
        ),
    ];
    let texts = cases.map(|(name, from)| {
        (
            name,
            format!("SELECT prepared(count(i.id)::int) FROM {from}"),
        )
    });
    let listed = texts.each_ref().map(|(name, sql)| (*name, &**sql));
    let f = start(1, ITEMS, &group("shop", "", &listed)).await;
    for (name, _) in cases {
        until_admitted(&f, &format!("{name}/0")).await;
        assert_eq!(
            first_row(&f, &format!("{name}/9000")).await["prepared"],
            false
        );
        until_loaded(
            &f,
            |it| format!("{name}/{it}"),
            |row| row["prepared"] == true,
        )
        .await;
    }
}

#[tokio::test]
async fn a_limit_and_an_offset_do_not_prevent_a_generic_plan() {
    // Only a custom plan replaces the call with a constant.
    let sql = "SELECT min(token::text) <> max(token::text) AS is_generic, count(*) FROM \
        (SELECT unique_value($1) AS token FROM items ORDER BY id LIMIT $2 OFFSET $3) s";
    let f = start(1, ITEMS, &group("shop", "", &[("top", sql)])).await;
    until_admitted(&f, "top/0/3/0").await;
    until_loaded(
        &f,
        |it| format!("top/{it}/3/{}", it % 4 * 3),
        |row| row["is_generic"] == true,
    )
    .await;
    for (key, count) in [
        ("top/9001/4/49997", 3),
        ("top/9002/4/49997", 3),
        ("top/9003/0/3", 0),
    ] {
        assert_eq!(first_row(&f, key).await["count"], count, "{key}");
    }
}

#[tokio::test]
async fn a_slow_prepared_execution_is_cancelled_and_rarely_tried_again() {
    let sql = "SELECT slow_if_prepared(count(*)::int) AS n FROM items WHERE ordr = $1";
    let f = start(1, ITEMS, &group("shop", "", &[("skewed", sql)])).await;
    until_admitted(&f, "skewed/0").await;
    for argument in 1..100 {
        assert_eq!(first_row(&f, &format!("skewed/{argument}")).await["n"], 5);
    }
    let attempts = f.postgres.log().matches("attempted\n").count();
    // On a busy machine, an attempt can be cancelled before it gets there.
    assert!((1..=2).contains(&attempts), "{attempts}");
    until_eq("the number of running attempts", 0, async || {
        let running = "select count(*) from pg_stat_activity where wait_event = 'PgSleep'";
        f.sql(running).trim().parse().unwrap_or(-1)
    })
    .await;
}

#[tokio::test]
async fn prepared_lists_return_the_same_rows_and_long_ones_are_planned_again() {
    let sql = "SELECT prepared(count(*)::int), count(*), \
        (SELECT 1 = ANY($1)) AS has_one FROM items WHERE ordr = ANY($1)";
    let f = start(1, ITEMS, &group("shop", "", &[("list", sql)])).await;
    until_admitted(&f, "list/{0}").await;
    for (others, count) in [("", 5), (",9000", 10)] {
        until_loaded(
            &f,
            |it| format!("list/{{{}{others}}}", it + 1),
            |row| {
                assert_eq!(row["count"], count, "{row}");
                row["prepared"] == true
            },
        )
        .await;
    }
    for (list, expected) in [
        ("{1}", json!([5, true])),
        ("{}", json!([0, false])),
        ("{NULL}", json!([0, null])),
        ("{1,NULL}", json!([5, true])),
    ] {
        let row = first_row(&f, &format!("list/{list}")).await;
        assert_eq!(json!([row["count"], row["has_one"]]), expected, "{list}");
    }
    let long: Vec<String> = (0..600).map(|it| it.to_string()).collect();
    let long = format!("{{{}}}", long.join(","));
    let reply = super::query(&f, &[sql, "ARGS", &long]).await.text();
    assert!(reply.contains(r#"[["f","3000","#), "{reply}");
}
