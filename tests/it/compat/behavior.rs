//! Responses that clients of a release depend on, through the real executable and PostgreSQL.

use serde_json::{Value, json};

use crate::harness::fronted::{Fronted, query};
use crate::harness::metrics::sum;
use crate::testkit::http::{ask_raw, request};
use crate::testkit::wait::until;

#[tokio::test]
async fn multi_get_returns_json_in_both_fields_and_counts_it_once() {
    let select = "SELECT k, to_json(repeat('x', 498)) FROM unnest($1) k";
    let groups = query("docs", "text", select) + "content_type = 'application/json'\n";
    // Two values of 500 bytes fit only if each counts once.
    let fronted = Fronted::start("", &groups, &["frontend.multi_get_max_bytes=1KiB"]).await;
    let post = async |query: &str| {
        let path = format!("/v1/docs{query}");
        let request = request("POST", &path, &[], br#"{"keys": ["a", "b"]}"#);
        ask_raw(fronted.dev.http, &request).await
    };
    let embedded = json!("x".repeat(498));
    let text = Value::from(embedded.to_string());
    for (query, expected) in [
        ("", (Some(&text), Some(&embedded))),
        ("?format=both", (Some(&text), Some(&embedded))),
        ("?format=text", (Some(&text), None)),
        ("?format=json", (None, Some(&embedded))),
    ] {
        let response = post(query).await.json();
        for result in [&response["results"][0], &response["results"][1]] {
            assert_eq!(
                (result.get("value"), result.get("value_json")),
                expected,
                "{query}"
            );
        }
    }
    for query in ["?format=xml", "?format", "?format=json&format=text"] {
        post(query)
            .await
            .assert_problem(400, "bad-query", &["?format=json"]);
    }
}

#[tokio::test]
async fn deprecated_cache_counters_equal_their_replacements() {
    let select = "SELECT k, repeat('x', 2000) FROM unnest($1) k";
    let group = |name| query(name, "text", select) + "max_value_bytes = '4KiB'\n";
    let groups = group("kept") + &group("brief").replace("'60s'", "'500ms'");
    let fronted = Fronted::start("", &groups, &["node.memory=1MiB"]).await;
    let keys: Vec<_> = (0..900).map(|key| key.to_string()).collect();
    let keys: Vec<_> = keys.iter().map(String::as_str).collect();
    for (group, count, cause) in [("brief", 100, "expired"), ("kept", 900, "evicted")] {
        until("the counters grow and agree", async || {
            fronted.get_many(group, &keys[..count]).await;
            let (admin, label) = (fronted.dev.admin, format!("cause=\"{cause}\""));
            let old = sum(admin, &format!("gcache_cache_{cause}_entries_total"), &[]).await;
            let new = sum(admin, "gcache_cache_removed_entries_total", &[&label]).await;
            (old > 0.0 && old == new).then_some(()).ok_or((old, new))
        })
        .await;
    }
}
