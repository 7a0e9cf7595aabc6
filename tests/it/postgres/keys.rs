//! Keys of every type, composite keys, whole rows as values, and partitioned tables.

use crate::harness::fronted::{Fronted, table};
use crate::harness::metrics::sum;

const SQL: &str = "create table orders (tenant text, id int, day date, total numeric, primary key (tenant, id)); \
    insert into orders select 't' || t, n, '2026-01-01'::date + n, n + 0.5 \
      from generate_series(1, 3) t, generate_series(1, 200) n; \
    insert into orders values ('a/b', 7, '2026-02-03', 1); insert into orders values ('~', 7, null, null); \
    create table days (day date primary key, n smallint); \
    insert into days select '2026-01-01'::date + n, n from generate_series(0, 99) n; \
    create unique index on days (n); \
    create table parts (id int, v text, primary key (id)) partition by range (id); \
    create table parts_0 partition of parts for values from (0) to (100); \
    create table parts_1 partition of parts for values from (100) to (200); \
    create table parts_2 partition of parts for values from (200) to (300); \
    insert into parts select n, n from generate_series(0, 299) n";

/// A table whose rows are the values.
fn rows(name: &str, table: &str, keys: &str) -> String {
    format!(
        "[groups.{name}]\ntable = '{table}'\nkey_columns = [{keys}]\nvalue = 'row'\nttl = '60s'\n"
    )
}

#[tokio::test]
async fn a_key_of_several_columns_has_a_part_for_each_and_its_row_is_json() {
    let groups = rows("orders", "orders", "'tenant', 'id'");
    let fronted = Fronted::start(SQL, &groups, &[]).await;
    let answer = fronted.get("orders", "t1/7").await;
    assert_eq!(answer.header("content-type"), Some("application/json"));
    answer.assert_value("{\"tenant\":\"t1\",\"id\":7,\"day\":\"2026-01-08\",\"total\":7.5}");
    // The form that users write in a path.
    let plain = crate::testkit::http::get(fronted.dev.http, "/v1/orders/t2/9").await;
    assert_eq!(plain.json()["total"], 9.5, "{plain:?}");
    let slash = fronted.get("orders", "a~1b/7").await;
    assert_eq!(slash.json()["tenant"], "a/b", "{slash:?}");
    let tilde = fronted.get("orders", "~0/7").await;
    assert_eq!(tilde.json()["day"], serde_json::Value::Null, "{tilde:?}");
    for wrong in ["t1", "t1/07", "t1/7/8", "a~b/7", "t1/x"] {
        let answer = fronted.get("orders", wrong).await;
        answer.assert_problem(400, "bad-key", &["2 parts", "text/bigint"]);
    }
    assert_eq!(fronted.get("orders", "t9/7").await.status, 404);

    let keys: Vec<_> = (1..=200).map(|id| format!("t3/{id}")).collect();
    let keys: Vec<_> = keys.iter().map(String::as_str).collect();
    for (at, answer) in fronted.get_many("orders", &keys).await.iter().enumerate() {
        assert_eq!(answer["value_json"]["id"], at + 1, "{answer}");
    }
}

#[tokio::test]
async fn keys_may_be_dates_and_numbers_of_any_width() {
    let small = table("small", "days", "n", "day");
    let groups = table("days", "days", "day", "n") + &small + "key_type = 'smallint'\n";
    let fronted = Fronted::start(SQL, &groups, &[]).await;
    fronted.get("days", "2026-01-08").await.assert_value("7");
    fronted.get("small", "7").await.assert_value("2026-01-08");
    let day = fronted.get("days", "08.01.2026").await;
    day.assert_problem(400, "bad-key", &["a date, such as"]);
    let wide = fronted.get("small", "40000").await;
    wide.assert_problem(400, "bad-key", &["16-bit integer"]);
}

/// The scans of each partition, according to PostgreSQL.
fn scans(fronted: &Fronted) -> Vec<u64> {
    let text = "select pg_stat_force_next_flush(); select sum(idx_scan) from pg_stat_user_tables \
        where relname like 'parts_%' group by relname order by relname";
    let counts = fronted.postgres.sql(text);
    let counts = counts.lines().filter_map(|line| line.parse().ok());
    counts.collect()
}

#[tokio::test]
async fn only_the_partitions_that_hold_the_keys_are_scanned() {
    let groups = table("parts", "parts", "id", "v");
    let fronted = Fronted::start(SQL, &groups, &["origin.max_concurrent_loads=1"]).await;
    // PostgreSQL switches to a generic plan after a few statements.
    for key in 100..150 {
        let key = key.to_string();
        fronted.get("parts", &key).await.assert_value(&key);
    }
    let asked = sum(fronted.dev.admin, "gcache_origin_loaded_keys_total", &[]).await;
    assert_eq!(asked, 50.0);
    crate::testkit::wait::until("the statements are counted", async || {
        let counts = scans(&fronted);
        match counts[..] {
            [first, second, third] if second >= 50 && first + third < 10 => Ok(()),
            _ => Err(counts),
        }
    })
    .await;
}
