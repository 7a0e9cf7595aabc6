//! `GCACHE.SYNC` and `GCACHE.RECIPE`. tests/foreign/hooks has the stores that use them.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use serde_json::{Value, json};

use super::{STATEMENTS, group, start};
use crate::harness::followed::Followed;
use crate::testkit::resp::{self, Client, Reply};
use crate::testkit::wait::until;

const TITLES: &str = "SELECT title FROM reviews WHERE product = $1 ORDER BY id";
const NAMES: &str = "SELECT name FROM users ORDER BY id";

async fn call(f: &Followed, command: &[&str]) -> Reply {
    let mut client = Client::connect(f.cluster.resp(0)).await;
    client.send(&resp::encode(command)).await;
    client.reply().await
}

fn parse(reply: Reply) -> Value {
    match reply {
        Reply::Bulk(text) => serde_json::from_slice(&text).expect("JSON"),
        Reply::Null => Value::Null,
        other => panic!("{other:?}"),
    }
}

/// Continues after an earlier reply, or begins with null.
async fn sync(f: &Followed, earlier: &Value) -> Value {
    let cursor = earlier["cursor"].as_str().unwrap_or("0");
    until("a sync succeeds", async || {
        let reply = parse(call(f, &["GCACHE.SYNC", "shop", cursor]).await);
        (!reply.is_null()).then_some(reply).ok_or("null")
    })
    .await
}

async fn recipe(f: &Followed, sql: &str, arguments: &[&str]) -> Value {
    let command = [&["GCACHE.RECIPE", "shop", sql, "ARGS"], arguments].concat();
    until("the statement is admitted", async || {
        let reply = parse(call(f, &command).await);
        if reply["statement"].is_string() {
            Ok(reply)
        } else {
            Err(reply)
        }
    })
    .await
}

fn tag(recipe: &Value, values: &str) -> u64 {
    let seed = recipe["dependencies"][0]["seed"].as_u64().expect("a seed");
    let mut hasher = crc32fast::Hasher::new_with_initial(seed as u32);
    hasher.update(values.as_bytes());
    u64::from(hasher.finalize()) & 0xf_ffff
}

fn tags(reply: &Value) -> BTreeSet<u64> {
    let tags = reply["tags"].as_array().expect("tags").iter();
    tags.map(|it| it.as_u64().expect("a tag")).collect()
}

fn admits(reply: &Value, recipe: &Value) -> bool {
    (reply["statements"].as_array().expect("IDs")).contains(&recipe["statement"])
}

#[tokio::test]
async fn a_sync_reports_changed_keys_withdrawals_and_resets() {
    let f = start(3, "", &group("shop", "", &STATEMENTS)).await;
    let (titles, names) = (
        recipe(&f, TITLES, &["7"]).await,
        recipe(&f, NAMES, &[]).await,
    );
    let first = sync(&f, &Value::Null).await;
    assert!(first["tags"].is_null() && admits(&first, &titles) && admits(&first, &names));

    let epoch = first["epoch"].as_str().unwrap();
    let read = async |epoch| call(&f, &["GCACHE.QUERY", "shop", NAMES, "EPOCH", epoch]).await;
    until("a read is served", async || {
        (read(epoch).await != Reply::Null)
            .then_some(())
            .ok_or("null")
    })
    .await;
    assert_eq!(
        read("1000000000").await,
        Reply::Null,
        "a frontend with an older view"
    );

    f.sql("update reviews set title = 'new' where id = 1");
    let second = sync(&f, &first).await;
    assert!(tags(&second).is_superset(&[tag(&titles, "/7"), tag(&titles, "")].into()));
    assert!(tags(&second).is_disjoint(&[tag(&titles, "/9"), tag(&names, "")].into()));
    assert!(second["statements"].is_null());
    assert_eq!(tags(&sync(&f, &second).await), [].into());
    assert_eq!(tags(&sync(&f, &first).await), tags(&second));

    f.sql("insert into reviews select n, n, 1, '' from generate_series(100, 10000) n");
    let bulk = sync(&f, &second).await;
    assert!(tags(&bulk).contains(&titles["dependencies"][0]["bulk"].as_u64().unwrap()));
    assert!(tags(&bulk).len() <= 4096 && !tags(&bulk).contains(&tag(&names, "")));

    f.sql("truncate reviews");
    let withdrawn = sync(&f, &bulk).await;
    assert!(!admits(&withdrawn, &titles) && admits(&withdrawn, &names));
    assert!(!tags(&withdrawn).contains(&tag(&names, "")));

    f.sql("alter role cache set pg_trgm.similarity_threshold = 0.9");
    until("the era ends with the settings", async || {
        let reply = sync(&f, &withdrawn).await;
        reply["tags"].is_null().then_some(()).ok_or(reply)
    })
    .await;
}

#[tokio::test]
async fn concurrent_syncs_share_requests_and_each_sees_the_commits_before_it() {
    const CLIENTS: usize = 64;
    let f = start(3, "", &group("shop", "", &STATEMENTS)).await;
    let titles = recipe(&f, TITLES, &["7"]).await;
    let mut cursors = vec![sync(&f, &Value::Null).await];
    for product in 1..CLIENTS {
        f.sql(&format!(
            "insert into reviews values ({product} + 10, {product}, 1, '')"
        ));
        cursors.push(sync(&f, &cursors[product - 1]).await);
    }
    let requests = async || (f.metric("gcache_grpc_requests_total", &["method=\"Sync\""])).await;
    let before = requests().await;
    let mut client = Client::connect(f.cluster.resp(0)).await;
    let commands = cursors.iter().map(|it| it["cursor"].as_str().unwrap());
    let commands = commands.flat_map(|it| resp::encode(&["GCACHE.SYNC", "shop", it]));
    client.send(&commands.collect::<Vec<u8>>()).await;
    for since in 0..CLIENTS {
        let reported = tags(&parse(client.reply().await));
        for product in 1..CLIENTS {
            let is_reported = reported.contains(&tag(&titles, &format!("/{product}")));
            assert_eq!(is_reported, product > since, "{product} after {since}");
        }
    }
    assert!(requests().await - before <= CLIENTS as f64 / 4.0);
    let replies = join_all(cursors.iter().map(|it| sync(&f, it))).await;
    assert!(replies.iter().all(|it| it["tags"].is_array()));
}

#[tokio::test]
async fn a_recipe_names_the_clients_values() {
    let cast = [("cast", "SELECT id FROM reviews WHERE product = $1::int4")];
    let strict = group("strict", "consistency = 'strict'", &STATEMENTS);
    let groups = group("shop", "", &[&STATEMENTS[..], &cast].concat()) + &strict;
    let f = start(1, "", &groups).await;
    let select = "SELECT title FROM reviews WHERE product";
    for (condition, arguments, is_array, values) in [
        ("= $1", &["7"][..], false, json!([0])),
        ("= 9", &[], false, json!(["9"])),
        ("IN ($2, 8, $1)", &["7", "9"], false, json!([1, "8", 0])),
        ("= ANY($1)", &["{7,9}"], true, json!([0])),
    ] {
        let found = recipe(&f, &format!("{select} {condition} ORDER BY id"), arguments).await;
        let column = json!({"type": "integer", "array": is_array, "values": values});
        assert_eq!(found["dependencies"][0]["columns"], json!([column]));
    }
    recipe(&f, cast[0].1, &["7"]).await;
    let uncast = "SELECT id FROM reviews WHERE product = $1";
    for (command, expected) in [
        // It matches only because the argument is NULL.
        (
            &["GCACHE.RECIPE", "shop", uncast, "NULLS", "1", "ARGS", ""][..],
            json!({}),
        ),
        (
            &["GCACHE.RECIPE", "shop", "SELECT 1 FROM users"],
            Value::Null,
        ),
        (&["GCACHE.SYNC", "strict", "0"], Value::Null),
    ] {
        assert_eq!(parse(call(&f, command).await), expected, "{command:?}");
    }
    for command in [
        &["GCACHE.SYNC", "shop", "now"][..],
        &["GCACHE.SYNC", "shop"],
        &["GCACHE.SYNC", "unknown", "0"],
        &["GCACHE.RECIPE", "shop", TITLES, "7"],
    ] {
        assert!(
            matches!(call(&f, command).await, Reply::Error(_)),
            "{command:?}"
        );
    }
}
