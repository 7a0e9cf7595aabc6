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
    create function slow_to_plan() returns int immutable language plpgsql as \
      'begin perform pg_sleep(0.005); return 1; end'; \
    create function costly(int) returns bool immutable cost 1000 language plpgsql as 'begin return true; end'; \
    create function settings(int) returns text immutable language plpgsql as $$ begin \
      return current_setting('plan_cache_mode') || ' ' || current_setting('jit'); end $$; \
    create function slow_if_forced(int) returns int immutable language plpgsql as $$ begin \
      if settings($1) ~ 'generic' then raise log 'attempted'; perform pg_sleep(600); end if; return $1; end $$; \
    create function fails_if_forced(int) returns int immutable language plpgsql as $$ begin \
      if settings($1) ~ 'generic' then raise log 'attempted'; raise 'too large'; end if; return $1; end $$; \
    create table items (id int primary key, ordr int, shop int, product int, code varchar(9)); \
    insert into items select n, n / 5, n % 20, n * (n % 2), n / 5 from generate_series(0, 49999) n; \
    create index on items (ordr); create index on items (shop); create index on items (product); \
    create index on items (code); alter table items replica identity full; analyze items";

/// PostgreSQL expects a range to have many rows, and would never choose the generic plan.
const RANGE: &str = "FROM items WHERE ordr BETWEEN $1 AND $1 + slow_to_plan() AND costly(id)";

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
async fn a_generic_plan_is_forced_for_one_load_at_a_time_unless_the_role_forbids_it() {
    let range = format!("SELECT settings(count(*)::int), count(*), 1 / $1 AS q {RANGE}");
    let other = "SELECT settings(count(*)::int) FROM items WHERE ordr = $1";
    let groups = group("shop", "", &[("range", &range), ("other", other)]);
    for (mode, forced) in [
        ("auto", "force_generic_plan off"),
        ("force_custom_plan", "force_custom_plan off"),
    ] {
        let sql = format!("{ITEMS}; alter role all set plan_cache_mode = {mode}");
        let f = start(1, &sql, &groups).await;
        until_admitted(&f, "range/9000").await;
        let is_forced = |row: &Value| {
            assert_eq!(row["count"], 10, "{row}");
            row["settings"] == forced
        };
        until_loaded(&f, |it| format!("range/{it}"), is_forced).await;
        // Neither a success nor an error leaves the setting or the transaction behind.
        assert_ne!(f.get("shop", "range/0").await.status, 200);
        for argument in 0..3 {
            let row = first_row(&f, &format!("other/{argument}")).await;
            assert_eq!(row["settings"], format!("{mode} on"));
            first_row(&f, &format!("range/{}", 9001 + argument)).await;
        }
    }
}

#[tokio::test]
async fn a_forced_plan_that_is_slow_or_fails_is_given_up_and_the_statement_stays_prepared() {
    let names = ["slow_if_forced", "fails_if_forced"];
    let texts =
        names.map(|it| format!("SELECT {it}(count(*)::int) AS n, prepared(count(*)::int) {RANGE}"));
    let listed = [(names[0], &*texts[0]), (names[1], &*texts[1])];
    let f = start(1, ITEMS, &group("shop", "", &listed)).await;
    let logged = || f.postgres.log().matches("attempted\n").count();
    for name in names {
        let (before, key) = (logged(), |it| format!("{name}/{it}"));
        until_admitted(&f, &key(0)).await;
        until_loaded(&f, key, |_| logged() > before).await;
        for argument in MAX_LOADS..MAX_LOADS + 100 {
            assert_eq!(first_row(&f, &key(argument)).await["n"], 10);
        }
        let later = |it| key((MAX_LOADS + 100 + it) % 9_999);
        until_loaded(&f, later, |row| row["prepared"] == true).await;
        assert!(logged() - before <= 2, "{name}: {}", logged() - before);
    }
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
