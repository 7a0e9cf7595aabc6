//! Long and NULL arguments, time zones and text search in reads by text.

use serde_json::{Value, json};

use super::{group, query, start};
use crate::harness::followed::Followed;
use crate::testkit::resp::Reply;
use crate::testkit::wait::until;

const SQL: &str = "create table tags (id uuid primary key, label text, at timestamptz); \
    alter table tags replica identity full; \
    insert into tags select md5(n::text)::uuid, n, '2026-01-01 20:00Z' from generate_series(1, 2000) n;";

const STATEMENTS: [(&str, &str); 5] = [
    (
        "ids",
        "SELECT min(label), count(*) FROM tags WHERE id = ANY($1)",
    ),
    ("label", "SELECT count(*) FROM tags WHERE label = $1"),
    (
        "optional",
        "SELECT count(*) FROM tags WHERE $1::text IS NULL OR label = $1",
    ),
    (
        "local",
        "SELECT at, at::date, at > $2, at > '2026-01-02' FROM tags WHERE id = $1",
    ),
    (
        "search",
        "SELECT count(*) FROM reviews WHERE to_tsvector(title) @@ to_tsquery($1)",
    ),
];

/// Reads after every earlier commit. Returns the rows, and whether they were a hit.
async fn read(f: &Followed, sql: &str, options: &[&str]) -> Option<(Value, bool)> {
    let Reply::Array(parts) = query(f, &[&[sql, "AFTER", "now", "STATUS"], options].concat()).await
    else {
        return None;
    };
    let result: Value = matches!(parts[0], Reply::Bulk(_))
        .then(|| serde_json::from_str(&parts[0].text()).expect("JSON"))?;
    Some((result["rows"].clone(), parts[1].text().contains("hit")))
}

/// Waits for a hit. No result on the way may differ from `row`.
async fn assert_cached(f: &Followed, sql: &str, options: &[&str], row: &[&str]) {
    until("the read is a hit", async || {
        let (rows, is_hit) = read(f, sql, options).await.ok_or("declined")?;
        assert_eq!(rows, json!([row]));
        is_hit.then_some(()).ok_or("a miss")
    })
    .await;
}

#[tokio::test]
async fn long_arguments_are_cached_apart_and_invalidated() {
    let f = start(
        3,
        SQL,
        &group("shop", "near_cache = true\ncopies = 2", &STATEMENTS),
    )
    .await;
    let list = |first: u32, last: u32| {
        let ids = f.sql(&format!("select string_agg(quote_literal(md5(n::text)::uuid), ', ') from generate_series({first}, {last}) n"));
        format!("SELECT min(label), count(*) FROM tags WHERE id IN ({ids})")
    };
    let (thousand, shifted, fifty) = (list(1000, 1999), list(1001, 2000), list(100, 149));
    assert_cached(&f, &thousand, &[], &["1000", "1000"]).await;
    assert_cached(&f, &shifted, &[], &["1001", "1000"]).await;
    assert_cached(&f, &fifty, &[], &["100", "50"]).await;
    let verified = f.cluster.json(&["group", "verify", "shop"]).await;
    assert_eq!(verified["checked"], 3, "{verified}");

    // The second write shows that the table-wide version is deleted by each transaction.
    for (label, left) in [("1000", ["1001", "999"]), ("1001", ["1002", "998"])] {
        f.sql(&format!("delete from tags where label = '{label}'"));
        assert_cached(&f, &thousand, &[], &left).await;
    }
    assert_eq!(
        read(&f, &fifty, &[]).await,
        Some((json!([["100", "50"]]), true))
    );
    f.sql("update tags set label = '0' where label = '149'");
    assert_cached(&f, &fifty, &[], &["0", "50"]).await;

    // This value does not fit in a version key.
    let (sql, long) = (STATEMENTS[1].1, "é/".repeat(5000));
    assert_cached(&f, sql, &["ARGS", &long], &["0"]).await;
    f.sql("update tags set label = repeat('é/', 5000) where label = '7'");
    assert_cached(&f, sql, &["ARGS", &long], &["1"]).await;
    assert_eq!(read(&f, sql, &["ARGS", &"a".repeat(61 << 10)]).await, None);
}

#[tokio::test]
async fn null_and_each_time_zone_have_their_own_results() {
    let f = start(1, SQL, &group("shop", "", &STATEMENTS)).await;
    let optional = STATEMENTS[2].1;
    assert_cached(&f, optional, &["NULLS", "1", "ARGS", ""], &["2000"]).await;
    for text in ["", "~n", "NULL"] {
        assert_cached(&f, optional, &["ARGS", text], &["0"]).await;
    }
    for nulls in ["0", "2", "1,1", "x", ""] {
        query(&f, &[optional, "NULLS", nulls, "ARGS", ""])
            .await
            .assert_error("ERR", "ascending positions");
    }
    let (local, id) = (STATEMENTS[3].1, f.sql("select md5('1')::uuid"));
    for (zone, row) in [
        ("UTC", ["2026-01-01 20:00:00+00", "2026-01-01", "f", "f"]),
        (
            "Asia/Tokyo",
            ["2026-01-02 05:00:00+09", "2026-01-02", "t", "t"],
        ),
        (
            "<-03>+03",
            ["2026-01-01 17:00:00-03", "2026-01-01", "f", "f"],
        ),
    ] {
        assert_cached(
            &f,
            local,
            &["ZONE", zone, "ARGS", &id, "2026-01-01 23:00"],
            &row,
        )
        .await;
    }
    for zone in ["Nowhere/Land", "UTC'; SET a.b = '", ""] {
        assert_eq!(
            query(&f, &[local, "ZONE", zone, "ARGS", &id, "2026-01-01"]).await,
            Reply::Null
        );
    }
    // No zone outlasts its load.
    assert_cached(
        &f,
        local,
        &["ARGS", &id, "2026-01-01"],
        &["2026-01-01 20:00:00+00", "2026-01-01", "t", "f"],
    )
    .await;
}

#[tokio::test]
async fn text_search_follows_the_default_configuration() {
    let configure =
        |name| format!("alter role cache set default_text_search_config = 'pg_catalog.{name}';");
    let f = start(
        1,
        &(SQL.to_owned() + &configure("english")),
        &group("shop", "max_staleness = '2s'", &STATEMENTS),
    )
    .await;
    let search = STATEMENTS[4].1;
    assert_cached(&f, search, &["ARGS", "goodness"], &["1"]).await;
    assert_eq!(
        query(&f, &[search, "ARGS", "no operator"]).await,
        Reply::Null
    );
    f.sql(&configure("simple"));
    until(
        "the result is loaded under the new configuration",
        async || {
            let found = read(&f, search, &["ARGS", "goodness"]).await;
            (found == Some((json!([["0"]]), true)))
                .then_some(())
                .ok_or(found)
        },
    )
    .await;
}
