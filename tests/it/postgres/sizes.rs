//! Rows of any length and number. A key that exceeds a limit fails, and the others are served.

use std::pin::pin;

use crate::harness::fronted::{Fronted, query, table};
use crate::harness::metrics::sum;

/// 200 MB of rows for one key.
const MANY_ROWS: &str = "SELECT k, repeat('v', 1000) FROM unnest($1) k, \
    generate_series(1, CASE k WHEN 'many' THEN 200000 ELSE 1 END)";

#[tokio::test]
async fn a_value_above_the_groups_limit_is_413_and_is_not_transferred() {
    let sql = "create table files (name text primary key, body text, raw bytea); \
        insert into files select name, repeat('x', bytes), convert_to(repeat('x', bytes), 'UTF8') \
        from (values ('fits', 1024), ('over', 1025), ('far over', 100000000)) as f (name, bytes)";
    let bound = "max_value_bytes = '1KiB'\non_oversize = 'refuse'\n";
    let of = |group: &str, column| table(group, "files", "name", column) + bound;
    let groups = of("text", "body") + &of("bytes", "raw");
    let fronted = Fronted::start(sql, &groups, &[]).await;
    for group in ["text", "bytes"] {
        let fits = fronted.get(group, "fits").await;
        assert_eq!((fits.status, fits.body.len()), (200, 1024), "{group}");
        for (key, bytes) in [("over", "1025"), ("far over", "100000000")] {
            let over = fronted.get(group, key).await;
            over.assert_problem(413, "value-too-large", &[bytes, "max_value_bytes", "1024"]);
        }
        let all = fronted.get_many(group, &["over", "fits", "nobody"]).await;
        let statuses: Vec<_> = all.iter().map(|one| one["status"].clone()).collect();
        assert_eq!(statuses, [413, 200, 404], "{all:?}");
    }
}

#[tokio::test]
async fn long_and_short_rows_come_back_together_each_for_its_key() {
    let sql = "create table rows (k int primary key, v text); \
        insert into rows select n, n || ':' || repeat('v', CASE WHEN n % 3 = 0 THEN 300000 ELSE n END) \
        from generate_series(0, 99) n";
    let from = "FROM rows WHERE k = ANY($1)";
    let groups = table("table", "rows", "k", "v")
        + &query("query", "bigint", &format!("SELECT k, v {from}"));
    // Two long rows at once are more than half of it.
    let fronted = Fronted::start(sql, &groups, &["origin.max_loading=4MiB"]).await;
    let keys: Vec<_> = (0..100).map(|key: usize| key.to_string()).collect();
    let keys: Vec<_> = keys.iter().map(String::as_str).collect();
    for group in ["table", "query"] {
        let answers = fronted.get_many(group, &keys).await;
        for (key, answer) in answers.iter().enumerate() {
            let value = answer["value"].as_str().unwrap_or_default();
            let filling = if key % 3 == 0 { 300_000 } else { key };
            let expected = format!("{key}:");
            assert_eq!(
                (value.len(), value.starts_with(&expected)),
                (filling + expected.len(), true),
                "{group}: {key}"
            );
        }
    }
}

#[tokio::test]
async fn a_key_with_far_too_many_rows_fails_without_using_memory_or_failing_other_keys() {
    let groups = query("rows", "text", MANY_ROWS);
    let fronted = Fronted::start("", &groups, &["origin.timeout=1m"]).await;
    let used = [r#"kind="used""#];
    let allocated = async || sum(fronted.dev.admin, "gcache_process_heap_bytes", &used).await;
    let before = allocated().await;
    let (mut peak, mut request) = (before, pin!(fronted.get_many("rows", &["a", "many", "z"])));
    // The rows would be freed again by the time of the response.
    let answers = loop {
        tokio::select! {
            answers = &mut request => break answers,
            bytes = allocated() => peak = peak.max(bytes),
        }
    };
    let statuses: Vec<_> = answers.iter().map(|one| one["status"].clone()).collect();
    assert_eq!(statuses, [200, 502, 200], "{answers:?}");
    let told = answers[1].to_string();
    assert!(told.contains("more than one row for this key"), "{told}");
    let taken = peak - before;
    assert!(before > 0.0 && taken < 50e6, "{taken} bytes more");
}
