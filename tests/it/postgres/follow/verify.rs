//! The consistency checker, `gcache group verify`, and how the group commands show `follow`.

use std::cell::Cell;

use serde_json::{Value, json};

use crate::harness::followed::{
    Followed, Options, followed_table, is_behind, is_hit, logical_server, origin_url,
};
use crate::harness::fronted::{query, table};
use crate::testkit::wait::until;

const CHECKS: &str = "gcache_changes_checks_total";

/// `rate()` hides its table from `group plan`, with dynamic SQL and a false declaration.
const PRICES: &str = "create table items (id int primary key, price int); \
    insert into items select n, n from generate_series(1, 30) n; \
    create table rates (id int primary key, rate int); \
    insert into rates select n, 1 from generate_series(1, 30) n; \
    create function rate(item int) returns int language plpgsql immutable as $$ declare r int; begin \
      execute 'select rate from rates where id = $1' into r using item; return r; end $$;";

/// A group whose `follow` list omits `rates`, unless `more` adds it.
fn prices(name: &str, more: &str) -> String {
    let select = "select id, (price * rate(id))::text from items where id = any($1)";
    let group = query(name, "integer", select).replace("'60s'", "'1h'");
    format!(
        "{group}negative_ttl = '1h'\nfollow = [{{ table = 'items', columns = ['id'] }}{more}]\n"
    )
}

/// Runs `gcache group verify --json`. Returns its exit code, its output and its error message.
async fn verify(followed: &Followed, args: &[&str]) -> (Option<i32>, Value, String) {
    let args = [&["group", "verify", "--json"], args].concat();
    let ended = followed.cluster.operate(&args).await;
    let report = serde_json::from_str(&ended.stdout).unwrap_or_default();
    (ended.code, report, ended.stderr)
}

fn sorted_keys(report: &Value) -> Vec<&str> {
    let keys = report["mismatched_keys"].as_array().expect("a list").iter();
    let mut keys: Vec<_> = keys.map(|key| key.as_str().expect("a key")).collect();
    keys.sort_unstable();
    keys
}

#[tokio::test]
async fn verify_finds_and_invalidates_entries_that_no_change_invalidated() {
    let groups = prices("prices", "")
        + &followed_table("items", "items", "id", "price")
        + "on_behind = 'serve'\n";
    let followed = Followed::start(Options {
        nodes: 3,
        sql: PRICES,
        groups: &groups,
        set: &["changes.checks_per_second=0", "origin.max_batch=4"],
        ..Options::default()
    })
    .await;
    followed.sql("update rates set rate = null where id = 30");
    for key in (1..30).map(|key| key.to_string()) {
        followed.cached("prices", &key, &key).await;
    }
    followed.absent("prices", "30").await;
    followed.cached("items", "1", "1").await;
    let (code, report, error) = verify(&followed, &["prices"]).await;
    assert_eq!((code, &report["checked"]), (Some(0), &json!(30)), "{error}");
    let (code, report, _) = verify(&followed, &["prices", "--limit", "1"]).await;
    assert_eq!((code, &report["checked"]), (Some(0), &json!(3)), "{report}");
    assert_eq!(report["nodes"][0]["is_truncated"], true);

    // Another value, a value that became absent, and an absence that became a value.
    followed.sql("update rates set rate = 2 where id in (7, 30); delete from rates where id = 8");
    assert_eq!(followed.get("prices", "7").await.text(), "7");
    let (code, report, error) = verify(&followed, &["prices"]).await;
    assert_eq!(
        (code, sorted_keys(&report)),
        (Some(1), vec!["30", "7", "8"])
    );
    assert!(error.contains("including in functions"), "{error}");
    assert_eq!(followed.get("prices", "7").await.text(), "14");
    assert_eq!(followed.get("prices", "8").await.status, 404);
    assert_eq!(followed.get("prices", "30").await.text(), "60");
    assert!(is_hit(&followed.get("prices", "9").await));
    assert_eq!(followed.metric(CHECKS, &["result=\"mismatch\""]).await, 3.0);
    assert_eq!(verify(&followed, &["prices"]).await.0, Some(0));

    followed.sql("update rates set rate = 2 where id = 9");
    let text = followed
        .cluster
        .operate(&["group", "verify", "prices"])
        .await;
    assert!(
        text.stdout.contains("wrong entry for key 9\n"),
        "{}",
        text.stdout
    );

    followed.sql("revoke select on rates from cache");
    let (code, _, error) = verify(&followed, &["prices"]).await;
    assert!(code == Some(1) && error.contains("incomplete"), "{error}");
    let (code, _, error) = verify(&followed, &["nothing"]).await;
    assert!(
        code == Some(1) && error.contains("does not exist"),
        "{error}"
    );
    gives_no_verdict_while_behind(&followed).await;
}

/// Without barriers, a difference may be an invalidation that is still to come.
async fn gives_no_verdict_while_behind(followed: &Followed) {
    followed.sql("alter publication gcache drop table items");
    until("the group is behind", async || {
        let answer = followed.get("items", "2").await;
        (is_hit(&answer) && is_behind(&answer))
            .then_some(())
            .ok_or(answer)
    })
    .await;
    followed.sql("update items set price = 0 where id = 2");
    let (code, report, error) = verify(followed, &["items"]).await;
    assert_eq!(
        (code, &report["mismatched"]),
        (Some(1), &json!(0)),
        "{report}"
    );
    assert!(error.contains("the change stream is behind"), "{error}");
}

#[tokio::test]
async fn background_checks_heal_a_wrong_entry_and_raise_no_false_alarm_under_writes() {
    let groups = prices("prices", "")
        + &prices("ignoring", ", { table = 'rates', ignore = true }")
        + &followed_table("items", "items", "id", "price");
    let followed = Followed::start(Options {
        nodes: 3,
        sql: PRICES,
        groups: &groups,
        set: &["changes.checks_per_second=200"],
        ..Options::default()
    })
    .await;
    let mismatches = async || followed.metric(CHECKS, &["result=\"mismatch\""]).await;
    let is_done = Cell::new(false);
    let client = followed.connect().await;
    let writes = async {
        while !is_done.get() {
            let update = "update items set price = price + 1 where id <= 10";
            client.batch_execute(update).await.unwrap();
            for key in (1..=10).map(|key| key.to_string()) {
                followed.get("items", &key).await;
                followed.get("prices", &key).await;
            }
        }
    };
    let checks = async {
        until("the checker sees rows change under it", async || {
            for group in ["items", "prices"] {
                let (code, report, error) = verify(&followed, &[group]).await;
                assert_eq!(code, Some(0), "{report} {error}");
            }
            let changed = followed.metric(CHECKS, &["result=\"changed\""]).await;
            (changed >= 10.0).then_some(()).ok_or(changed)
        })
        .await;
        is_done.set(true);
    };
    tokio::join!(writes, checks);
    assert_eq!(mismatches().await, 0.0);

    followed.cached("ignoring", "20", "20").await;
    followed.cached("prices", "20", "20").await;
    followed.sql("update rates set rate = 2 where id = 20");
    followed.cached("prices", "20", "40").await;
    until("the wrong entry is counted", async || {
        let count = mismatches().await;
        (count == 1.0).then_some(()).ok_or(count)
    })
    .await;
    // A difference in an ignored table is expected.
    assert_eq!(followed.metric(CHECKS, &["group=\"ignoring\""]).await, 0.0);
    assert_eq!(followed.get("ignoring", "20").await.text(), "20");

    shows_follow(&followed, &groups).await;
}

async fn shows_follow(followed: &Followed, groups: &str) {
    let cluster = &followed.cluster;
    let shown = cluster.json(&["group", "show", "ignoring"]).await;
    let tables =
        json!([{ "table": "items", "columns": ["id"] }, { "table": "rates", "ignore": true }]);
    assert_eq!(
        (&shown["follow"], &shown["max_staleness"]),
        (&tables, &json!("10s"))
    );
    let listed = cluster.json(&["group", "list"]).await;
    assert_eq!(listed["groups"][0]["follow"], true);
    for group in [&shown, &listed["groups"][0]] {
        assert_eq!(group["content_type"], "application/octet-stream");
    }

    // Only the followed tables matter for the entries.
    let generation = followed.generation("items").await;
    let changed = groups.replace("ignore = true", "reset = true") + "max_staleness = '1m'\n";
    cluster.write("groups.toml", &changed);
    let applied = cluster.json(&["group", "apply", "groups.toml"]).await;
    let changes = [0, 1, 2].map(|row| applied["groups"][row]["change"].clone());
    assert_eq!(changes, ["follow", "freshness", "same"]);
    followed.cached("ignoring", "20", "40").await;
    assert_eq!(followed.generation("items").await, generation);
}

#[tokio::test]
async fn verify_reports_a_missing_delete_in_a_group_without_follow() {
    let options = Options {
        sql: PRICES,
        postgres: &["wal_level=replica"],
        ..Options::default()
    };
    let (folder, postgres) = logical_server(&options);
    let url = origin_url(&[&postgres]);
    let followed = Followed::without_groups(folder, postgres, &url, &options).await;
    let group = table("items", "items", "id", "price").replace("'60s'", "'1h'");
    followed.apply(&group).await;
    for key in ["1", "2"] {
        followed.cached("items", key, key).await;
    }
    followed.sql("update items set price = 0 where id = 2");
    let (code, report, error) = verify(&followed, &["items"]).await;
    assert_eq!((code, sorted_keys(&report)), (Some(1), vec!["2"]));
    assert!(error.contains("sends a DELETE"), "{error}");
    assert_eq!(followed.get("items", "2").await.text(), "0");
}
