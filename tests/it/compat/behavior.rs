//! Responses that clients of a release depend on, through the real executable and PostgreSQL.

use serde_json::{Value, json};

use crate::harness::dev::Dev;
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
async fn removed_entries_are_counted_by_cause() {
    let select = "SELECT k, repeat('x', 2000) FROM unnest($1) k";
    let group = |name| query(name, "text", select) + "max_value_bytes = '4KiB'\n";
    let groups = group("kept") + &group("brief").replace("'60s'", "'500ms'");
    let fronted = Fronted::start("", &groups, &["node.memory=1MiB"]).await;
    let keys: Vec<_> = (0..900).map(|key| key.to_string()).collect();
    let keys: Vec<_> = keys.iter().map(String::as_str).collect();
    for (group, count, cause) in [("brief", 100, "expired"), ("kept", 900, "evicted")] {
        until("the counter grows", async || {
            fronted.get_many(group, &keys[..count]).await;
            let (admin, label) = (fronted.dev.admin, format!("cause=\"{cause}\""));
            let removed = sum(admin, "gcache_cache_removed_entries_total", &[&label]).await;
            (removed > 0.0).then_some(()).ok_or(removed)
        })
        .await;
    }
}

#[tokio::test]
async fn a_query_may_cast_or_validate_its_keys() {
    const ID: &str = "c4ca4238-a0b9-2382-0dcc-509a6f75849b";
    let sql = "create domain positive as int not null check (value > 0); \
        create function checked(keys text[]) returns int[] immutable language plpgsql as \
          $$ begin if '' = any(keys) then raise 'empty key'; end if; return keys; end $$; \
        create table t (id uuid unique, n numeric unique, i int unique, a inet unique, plain int); \
        insert into t select md5(n::text)::uuid, n + 0.5, n, '127.0.0.0'::inet + n, n \
          from generate_series(1, 20000) n; analyze t";
    let cases = [
        ("uuid", "text", "id::text", "id = ANY($1::uuid[])", ID),
        (
            "numeric",
            "text",
            "n::text",
            "n = ANY($1::numeric[])",
            "1.5",
        ),
        ("int", "text", "i::text", "i = ANY(CAST($1 AS int[]))", "1"),
        (
            "inet",
            "text",
            "host(a)",
            "a = ANY($1::inet[])",
            "127.0.0.1",
        ),
        (
            "unnest",
            "text",
            "id::text",
            "id IN (SELECT unnest($1::uuid[]))",
            ID,
        ),
        ("function", "text", "i::text", "i = ANY(checked($1))", "1"),
        ("domain", "bigint", "i", "i = ANY($1::positive[])", "1"),
        (
            "unindexed",
            "text",
            "plain::text",
            "plain = ANY($1::int[])",
            "1",
        ),
    ];
    let groups = cases.map(|(name, key_type, key, condition, _)| {
        query(
            name,
            key_type,
            &format!("SELECT {key}, i FROM t WHERE {condition}"),
        )
    });
    let first = query("first", "text", "SELECT k, k FROM unnest($1) k");
    let fronted = Fronted::start(sql, &first, &[]).await;
    std::fs::write(
        fronted.dev.folder.path().join("casts.toml"),
        groups.concat(),
    )
    .unwrap();
    let plan = fronted.dev.json(&["group", "plan", "casts.toml"]).await;
    let findings = plan["findings"].as_array().unwrap().iter();
    let scans = findings.filter(|finding| finding["text"].to_string().contains("no usable index"));
    let scans: Vec<_> = scans.map(|finding| &finding["group"]).collect();
    assert_eq!(scans, ["unindexed"], "{plan:#}");
    fronted.dev.json(&["group", "apply", "casts.toml"]).await;
    for (group, .., key) in cases {
        fronted.get(group, key).await.assert_value("1");
    }
    let results = fronted.get_many("int", &["2", "no-number", "3"]).await;
    let statuses: Vec<_> = results.iter().map(|result| &result["status"]).collect();
    assert_eq!(statuses, [200, 404, 200], "{results:?}");
}

#[tokio::test]
async fn an_oversize_value_is_served_uncached_up_to_the_transport_limit() {
    const LIMIT: usize = (1 << 20) - (64 << 10);
    let select = "SELECT k, repeat('x', k::int) FROM unnest($1) k";
    let groups = query("sized", "bigint", select) + "max_value_bytes = '1KiB'\n";
    let settings = ["pipeline.max_message=1MiB", "hot.max_age=500ms"];
    let fronted = Fronted::start("", &groups, &settings).await;
    for bytes in [1024, 1025, LIMIT] {
        for is_repeat in [false, true] {
            let response = fronted.get("sized", &bytes.to_string()).await;
            assert_eq!((response.status, response.body.len()), (200, bytes));
            let status = response.cache_status();
            assert_eq!(
                status.contains("hit"),
                is_repeat && bytes == 1024,
                "{status}"
            );
            assert_eq!(
                status.contains("stored"),
                !is_repeat && bytes == 1024,
                "{status}"
            );
        }
    }
    assert_eq!(
        fronted.dev.sum("gcache_origin_oversize_keys_total").await,
        4.0
    );
    until("one warning is logged", async || {
        let log = fronted.dev.process.stderr();
        (log.matches("served uncached").count() == 1)
            .then_some(())
            .ok_or(log)
    })
    .await;

    let beyond = (LIMIT + 1).to_string();
    let statements = fronted.loads();
    let refused = fronted.get("sized", &beyond).await;
    refused.assert_problem(413, "value-too-large", &[&beyond, "pipeline.max_message"]);
    assert_eq!(fronted.loads(), statements + 1, "only its length is read");
    let results = fronted.get_many("sized", &["5000", &beyond, "7"]).await;
    let statuses: Vec<_> = results.iter().map(|result| &result["status"]).collect();
    assert_eq!(statuses, [200, 413, 200]);
}

#[tokio::test]
async fn a_log_filter_selects_single_modules() {
    let filter = "process.log=off,gcache::node=info,gcache::frontend=info";
    let dev = Dev::start(&["--nodes", "1", "--set", filter]).await;
    until("both modules have logged", async || {
        let log = dev.process.stderr();
        (log.contains("running as a cluster member") && log.contains("topology updated"))
            .then_some(())
            .ok_or(log)
    })
    .await;
}
