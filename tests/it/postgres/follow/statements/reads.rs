//! Reads by name and by text, their invalidation, and their errors.

use serde_json::{Value, json};

use super::super::requests::{ONLY_IF_CACHED, get_with, make_hot};
use super::{BAD, GOOD, NEW, SHOP, STATEMENTS, group, query, start};
use crate::harness::followed::{Followed, Options, is_hit, logical_server, origin_url};
use crate::harness::pgbouncer::PgBouncer;
use crate::testkit::address::Block;
use crate::testkit::resp::{self, Client, Reply};
use crate::testkit::wait::{until, until_eq};

#[tokio::test]
async fn a_write_invalidates_only_the_results_that_depend_on_its_rows() {
    let groups = group("shop", "near_cache = true\ncopies = 2", &STATEMENTS)
        + &group("strict", "consistency = 'strict'", &STATEMENTS);
    let f = start(3, "", &groups).await;
    let generation = f.generation("shop").await;
    for (key, value) in [
        ("titles/7", GOOD),
        ("titles/8", "[]"),
        ("titles/9", BAD),
        ("many/{8,7}", GOOD),
        ("names", r#"[{"name":"Ann"}]"#),
    ] {
        f.cached("shop", key, value).await;
    }
    f.cached("strict", "titles/8", "[]").await;
    make_hot(&f, "shop", "titles/7").await;

    f.sql("update reviews set product = 8, title = 'new' where id = 1");
    f.get("strict", "titles/8").await.assert_value(NEW);
    f.get_after("shop", "many/{8,7}", &f.token())
        .await
        .assert_value(NEW);
    f.get_after("shop", "titles/8", "now")
        .await
        .assert_value(NEW);
    f.cached("shop", "titles/7", "[]").await;
    for spared in ["shop/titles/9", "shop/names"] {
        until_eq("the result is still cached", 200, async || {
            get_with(&f, spared, &[ONLY_IF_CACHED]).await.status
        })
        .await;
    }

    f.sql("delete from users");
    f.get_after("shop", "names", "now").await.assert_value("[]");
    let mut client = Client::connect(f.cluster.resp(0)).await;
    let values = client
        .call("MGET shop:titles/9 strict:names shop:many/{}")
        .await;
    assert_eq!(values.elements(), [BAD, "[]", "[]"].map(Reply::bulk));
    assert_eq!(f.generation("shop").await, generation);
}

#[tokio::test]
async fn a_read_with_a_token_reaches_no_node_once_the_near_cache_covers_it() {
    let f = start(3, "", &group("shop", "near_cache = true", &STATEMENTS)).await;
    // Enough versions for a batch to each owner.
    let key = "many/{7,10,11,12,13,14,15,16,17,18,19,20}";
    f.cached("shop", key, GOOD).await;
    let calls = async || f.metric("gcache_node_calls_total", &[]).await;
    for (title, expected) in [("new", NEW), ("good", GOOD), ("bad", BAD)] {
        let update = format!("update reviews set title = '{title}' where id = 1");
        f.sql(&format!("set synchronous_commit = off; {update}"));
        let token = f.token();
        until("the read is local", async || {
            let before = calls().await;
            f.get_after("shop", key, &token)
                .await
                .assert_value(expected);
            let made = calls().await - before;
            (made == 0.0).then_some(()).ok_or(made)
        })
        .await;
    }
    f.sql("truncate reviews");
    let token = f.token();
    f.get_after("shop", key, &token).await.assert_value("[]");
}

#[tokio::test]
async fn invalid_requests_are_explained_and_relative_dates_are_not_cached() {
    let more = [
        (
            "before",
            "SELECT count(*) FROM users WHERE '2000-01-01'::timestamptz < $1",
        ),
        (
            "parsed",
            "SELECT count(*) FROM users WHERE '2000-01-01'::date < $1::text::date",
        ),
        ("page", "SELECT id FROM users LIMIT $1"),
        (
            "large",
            "SELECT repeat(name, $1) AS r FROM users, generate_series(1, $2::int)",
        ),
    ];
    let f = start(
        1,
        "",
        &group(
            "shop",
            "on_oversize = 'refuse'",
            &[&STATEMENTS[..], &more].concat(),
        ),
    )
    .await;
    f.cached("shop", "before/2026-01-01", r#"[{"count":1}]"#)
        .await;
    for (key, words) in [
        ("nothing", "no statement of this name"),
        ("v/0/0", "no statement of this name"),
        ("titles", "takes 1 argument, but the key has 0"),
        (
            "titles/07",
            "argument 1 of statement titles must be a 32-bit integer",
        ),
        ("many/7", "must be an array"),
        ("before/soon", "rejected an argument (22007)"),
        ("page/-1", "rejected an argument"),
        (
            &format!("before/{}", "0".repeat(480)),
            "longer than 452 bytes",
        ),
    ] {
        f.get("shop", key)
            .await
            .assert_problem(400, "bad-key", &[words]);
    }
    for key in ["before/now", "before/now", "parsed/today", "parsed/today"] {
        let answer = f.get("shop", key).await;
        answer.assert_value(r#"[{"count":1}]"#);
        assert!(
            !is_hit(&answer) && !answer.cache_status().contains("stored"),
            "{answer:?}"
        );
    }
    assert!(!is_hit(
        &get_with(
            &f,
            "shop/before/2026-01-01",
            &[("cache-control", "no-cache")]
        )
        .await
    ));
    for key in ["large/1000000/1", "large/1000/100000"] {
        f.get("shop", key)
            .await
            .assert_problem(413, "value-too-large", &["statement large"]);
    }
    assert_eq!(
        f.get("shop", "large/1000/300")
            .await
            .json()
            .as_array()
            .unwrap()
            .len(),
        300
    );
    let refusal = Client::connect(f.cluster.resp(0))
        .await
        .call("DEL shop:names")
        .await;
    refusal.assert_error("BADKEY", "gcache group reset");
}

#[tokio::test]
async fn sql_text_is_served_through_a_pooler_only_if_it_is_listed() {
    let sql = SHOP.to_owned()
        + "create type mood as enum ('ok'); create domain positive as int; \
        alter table reviews add m mood default 'ok', add p positive";
    let (folder, postgres) = logical_server(&Options {
        sql: &sql,
        ..Options::default()
    });
    let block = Block::claim();
    let pooler = PgBouncer::start(&postgres, folder.path(), block.outside()).await;
    let direct = format!("changes.url={}", origin_url(&[&postgres]));
    let set = [
        resp::ENABLE,
        "resp.deadline=1m",
        "origin.pooler=transaction",
        &direct,
    ];
    let options = Options {
        set: &set,
        ..Options::default()
    };
    let f = Followed::without_groups(folder, postgres, &pooler.url(), &options).await;
    let text = |condition: &str| {
        format!("SELECT id, '' AS id, p, m FROM reviews WHERE {condition} LIMIT 5")
    };
    f.apply(&group(
        "shop",
        "",
        &[("s", &text("m = $1 AND product = ANY($2)"))],
    ))
    .await;
    f.current().await;

    let mood: u32 = f.sql("select 'mood'::regtype::oid").parse().unwrap();
    let columns = [("id", 23), ("id", 25), ("p", 23), ("m", mood)]
        .map(|(name, oid)| json!({ "name": name, "type": oid }));
    let expected = json!({ "columns": columns, "rows": [["1", "", null, "ok"]] });
    let (inline, bound) = (
        text("m='ok' and product IN (8, 7)"),
        text("m = $3 AND product IN ($1, $2)"),
    );
    for _ in 0..2 {
        assert_eq!(query(&f, &[&inline, "CACHED"]).await, Reply::Null);
    }
    for arguments in [
        &[&*inline, "STATUS"][..],
        &[&inline, "AFTER", "now", "STATUS", "CACHED"],
        &[&bound, "after", "NOW", "status", "args", "7", "8", "ok"],
    ] {
        let value = until("the text is a hit", async || {
            match query(&f, arguments).await {
                Reply::Array(parts) if parts[1].text().contains("hit") => Ok(parts[0].text()),
                other => Err(other),
            }
        });
        assert_eq!(
            serde_json::from_str::<Value>(&value.await).unwrap(),
            expected
        );
    }
    for arguments in [
        &["DELETE FROM reviews"][..],
        &[&inline.replace('5', "6")],
        &[&inline, "ARGS", "7"],
        &[&bound, "ARGS", "7", "8"],
        &[&bound, "ARGS", "07", "8", "ok"],
        &[&bound, "ARGS", "7", "8", "sad"],
        &[&"(".repeat(100_000)],
    ] {
        assert_eq!(query(&f, arguments).await, Reply::Null);
    }
    query(&f, &[&inline, "7"])
        .await
        .assert_error("ERR", "expected GCACHE.QUERY group sql");
    let locker = f.connect().await;
    locker.batch_execute("begin; lock reviews").await.unwrap();
    assert_eq!(
        query(&f, &[&bound, "ARGS", "1", "2", "ok"]).await,
        Reply::Null
    );
    locker.batch_execute("rollback").await.unwrap();
    until("top reports unmatched statements", async || {
        let unmatched = async {
            loop {
                query(&f, &["SELECT 1"]).await;
                tokio::time::sleep(std::time::Duration::from_millis(50)).await;
            }
        };
        let top = tokio::select! { top = f.cluster.operate(&["top", "--json"]) => top, never = unmatched => never };
        let report: Value = serde_json::from_str(&top.stdout).unwrap_or_default();
        (report["statements"][0]["unmatched_per_second"].as_f64() > Some(0.0)).then_some(()).ok_or(top)
    })
    .await;
    let session = Client::connect(f.cluster.resp(0))
        .await
        .call("GCACHE.SESSION shop")
        .await;
    let session: Value = serde_json::from_str(&session.text()).unwrap();
    assert_eq!(session["schemas"], "{public}");
    for name in ["DateStyle", "lc_time"] {
        assert_eq!(session["settings"][name], f.sql(&format!("show {name}")));
    }
}

#[tokio::test]
async fn known_columns_are_omitted_until_they_change() {
    const ALL: &str = "SELECT * FROM users";
    let f = start(1, "", &group("shop", "", &[("all", ALL)])).await;
    let read = async |known: &str| match query(&f, &[ALL, "STATUS", "COLUMNS", known]).await {
        Reply::Array(parts) if parts[0] != Reply::Null => {
            let status = parts[1].text();
            let id = status.split_once("; columns=").expect("it has an ID").1;
            Ok((parts[0].text(), id.to_owned()))
        }
        other => Err(other),
    };
    let (table, id) = until("the statement is served", async || read("0").await).await;
    assert!(table.starts_with(r#"{"columns":[{"name":"id""#), "{table}");
    let rows = r#"[["1","Ann","x"]]"#.to_owned();
    assert_eq!(read(&id).await, Ok((rows, id.clone())));
    f.sql("alter table users rename name to label");
    until("the new columns are sent", async || match read(&id).await {
        Ok((table, new)) if new != id && table.contains("label") => Ok(()),
        other => Err(other),
    })
    .await;
    let invalid = query(&f, &[ALL, "STATUS", "COLUMNS", "x"]).await;
    invalid.assert_error("ERR", "COLUMNS must be");
}

#[tokio::test]
async fn a_result_replaces_its_obsolete_predecessor() {
    let f = start(1, "", &group("shop", "", &STATEMENTS)).await;
    for round in 0..5 {
        f.sql(&format!("update users set name = {round}"));
        f.cached("shop", "names", &format!(r#"[{{"name":"{round}"}}]"#))
            .await;
    }
    until_eq("one version and one result are cached", 2.0, async || {
        f.metric("gcache_cache_entries", &[]).await
    })
    .await;
}

#[tokio::test]
async fn obsolete_results_that_are_never_read_again_are_removed() {
    let listed = [(
        "wide",
        "SELECT repeat(title, 5000) AS t FROM reviews WHERE id = $1",
    )];
    let f = Followed::start(Options {
        nodes: 2,
        sql: &format!(
            "{SHOP} insert into reviews select n, n, 1, 'good' from generate_series(3, 999) n"
        ),
        groups: &group("shop", "", &listed),
        set: &["node.memory=4MiB", "changes.wait=1m"],
        ..Options::default()
    })
    .await;
    let value = format!(r#"[{{"t":"{}"}}]"#, "good".repeat(5000));
    for id in 3..=23 {
        f.cached("shop", &format!("wide/{id}"), &value).await;
    }
    f.sql("delete from reviews where id between 4 and 23");
    f.get_after("shop", "wide/3", "now")
        .await
        .assert_value(&value);
    // Further loads trigger a sweep, long before the cache is full.
    let mut ids = 24..200;
    until_eq("the deleted rows' results are removed", 20.0, async || {
        if let Some(id) = ids.next() {
            f.get("shop", &format!("wide/{id}")).await;
        }
        f.metric("gcache_cache_removed_entries_total", &["cause=\"voided\""])
            .await
    })
    .await;
    let live = get_with(&f, "shop/wide/3", &[ONLY_IF_CACHED]).await;
    live.assert_value(&value);
}
