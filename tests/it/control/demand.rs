//! `gcache hotkeys` and `gcache sizing`: reports on the keys that clients request.

use serde_json::{Value, json};

use crate::harness::dev::Dev;
use crate::testkit::http::{ask_raw, request};
use crate::testkit::process::Start;

/// The number of lookups of the hot key, and of each other key.
const OFTEN: usize = 900;
const RARELY: usize = 50;

#[tokio::test]
async fn operators_see_the_hottest_key_and_estimates_for_other_cache_sizes() {
    let dev = Dev::start(&["--set", "origin.memory_latency=1ms"]).await;
    let mut keys = vec!["Tom"; OFTEN];
    for key in ["Ada", "nobody"] {
        keys.extend(std::iter::repeat_n(key, RARELY));
    }
    let body = json!({ "keys": keys }).to_string();
    let headers = [("content-type", "application/json")];
    for _ in 0..5 {
        let request = request("POST", "/v1/scores", &headers, body.as_bytes());
        assert_eq!(ask_raw(dev.http, &request).await.status, 200);
    }
    let found = dev.json(&["hotkeys", "--group", "scores"]).await;
    let hottest = &found["keys"][0];
    assert_eq!(
        (&hottest["key"], &hottest["group"]),
        (&json!("Tom"), &json!("scores")),
        "{found}"
    );
    let share = hottest["share_of_group"].as_f64().expect("a number");
    assert!((0.75..1.0).contains(&share), "{found}");
    assert_eq!(found["silent"], json!([]));
    let one = dev.json(&["hotkeys", "--top", "1"]).await;
    assert_eq!(one["keys"].as_array().map(Vec::len), Some(1), "{one}");

    let top = dev.json(&["top", "--every", "1s", "--view", "keys"]).await;
    assert_eq!(top["hot_keys"]["keys"][0]["key"], "Tom", "{top}");
    assert_eq!(top["groups"][0]["name"], "scores", "{top}");

    let found = dev.json(&["sizing"]).await;
    let sizes = found["groups"][0]["sizes"].as_array().expect("a list");
    let times: Vec<_> = sizes.iter().map(|size| &size["times_memory"]).collect();
    assert_eq!(times, [0.5, 1.0, 1.5, 2.0, 4.0], "{found}");
    let hits = |size: &Value| size["hit_ratio"].as_f64().is_some_and(|ratio| ratio > 0.5);
    assert!(
        sizes.iter().all(hits),
        "six rows fit in any memory: {found}"
    );

    let env = [("GCACHE_SEEDS", dev.seeds.as_str())];
    let start = |args: &[&str]| {
        Start::new("command", dev.folder.path())
            .env(&env)
            .gcache(args)
    };
    let table = start(&["sizing"]).ended().await.stdout;
    assert!(table.contains("768MiB (now)"), "{table}");
    let priced = start(&["sizing", "--prices"]).ended().await;
    assert_eq!(priced.code, Some(0), "{priced:?}");
    let table = priced.stdout;
    assert!(table.contains("CACHE MEMORY"), "{table}");
    let (_, costs) = table.split_once("\nTASK MEMORY").expect("a table of costs");
    let now = costs.lines().find(|line| line.contains("(now"));
    let size = now.and_then(|line| line.split(' ').next()).expect("a row");
    assert!(size.parse::<f64>().is_ok_and(|it| it < 1024.0), "{table}");
    let unknown = start(&["hotkeys", "--group", "nothing"]).ended().await;
    assert_eq!(unknown.code, Some(1));
    assert!(
        unknown.stderr.contains("group \"nothing\" does not exist"),
        "{}",
        unknown.stderr
    );
}
