//! Frequently loaded statements are prepared, unless an argument could make their generic plan read many rows.

use serde_json::{Value, json};

use super::{group, start};
use crate::harness::followed::{Followed, is_hit};
use crate::testkit::wait::until_eq;

/// An order has five items. There are twenty shops, and one product is in half of the items.
const ITEMS: &str = "create function prepared(int) returns bool immutable language plpgsql as $$ begin \
      return current_query() in (select statement from pg_prepared_statements); end $$; \
    create table items (id int primary key, ordr int, shop int, product int, code varchar(9)); \
    insert into items select n, n / 5, n % 20, n * (n % 2), n / 5 from generate_series(0, 49999) n; \
    create index on items (ordr); create index on items (shop); create index on items (product); \
    create index on items (code); alter table items replica identity full; analyze items";

/// More than a node makes before it checks a plan.
const LOADS: usize = 20;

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

#[tokio::test]
async fn only_a_plan_with_a_small_bound_is_prepared() {
    let cases = [
        ("children", "items i WHERE ordr = $1", true),
        ("text", "items i WHERE code = $1", true),
        (
            "joined",
            "items i JOIN items j ON j.ordr = i.product WHERE i.ordr = $1",
            true,
        ),
        ("large", "items i WHERE shop = $1", false),
        ("skewed", "items i WHERE product = $1", false),
        ("range", "items i WHERE ordr BETWEEN $1 AND $1 + 1", false),
        (
            "joined_large",
            "items i JOIN items j USING (shop) WHERE i.ordr = $1 AND j.id < i.id",
            false,
        ),
    ];
    let texts = cases.map(|(name, from, _)| {
        (
            name,
            format!("SELECT prepared(count(i.id)::int) FROM {from}"),
        )
    });
    let listed = texts.each_ref().map(|(name, sql)| (*name, &**sql));
    let f = start(1, ITEMS, &group("shop", "", &listed)).await;
    for (name, _, expected) in cases {
        until_admitted(&f, &format!("{name}/0")).await;
        let mut was_prepared = false;
        for argument in 1..=LOADS {
            was_prepared |= first_row(&f, &format!("{name}/{argument}")).await["prepared"] == true;
        }
        assert_eq!(was_prepared, expected, "{name}");
    }
}

#[tokio::test]
async fn prepared_lists_return_the_same_rows_and_long_ones_are_planned_again() {
    let sql = "SELECT prepared(count(*)::int), count(*), \
        (SELECT 1 = ANY($1)) AS has_one FROM items WHERE ordr = ANY($1)";
    let f = start(1, ITEMS, &group("shop", "", &[("list", sql)])).await;
    until_admitted(&f, "list/{0}").await;
    for (others, count) in [("", 5), (",9000", 10)] {
        let mut was_prepared = false;
        for first in 2..2 + LOADS {
            let row = first_row(&f, &format!("list/{{{first}{others}}}")).await;
            assert_eq!(row["count"], count, "{row}");
            was_prepared |= row["prepared"] == true;
        }
        assert!(was_prepared, "{others}");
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
