//! `GCACHE.REPORT`, `gcache group report`, and the warning about unmatched reads.

use serde_json::{Value, json};

use super::{STATEMENTS, group, start};
use crate::harness::followed::Followed;
use crate::testkit::resp::{self, Client, Reply};
use crate::testkit::wait::until;

const LISTED: &str = "SELECT title FROM reviews WHERE product IN (4711, $1) ORDER BY id";
const UNLISTED: &str = "SELECT password_hash, '\u{1b}[2J' FROM users WHERE name = 'Ann'";

async fn send(f: &Followed, report: &str) -> Reply {
    let mut client = Client::connect(f.cluster.resp(0)).await;
    client
        .send(&resp::encode(&["GCACHE.REPORT", "shop", report]))
        .await;
    client.reply().await
}

/// Sends a report, and returns the group's once it has this many reads.
async fn add(f: &Followed, report: Value, reads: u64) -> Value {
    assert_eq!(send(f, &report.to_string()).await, Reply::simple("OK"));
    until("the report has arrived", async || {
        let report = f.cluster.json(&["group", "report", "shop"]).await;
        if report["reads"] == reads {
            Ok(report)
        } else {
            Err(report)
        }
    })
    .await
}

#[tokio::test]
async fn the_report_ranks_what_remains_and_doctor_notices_a_jump() {
    let f = start(3, "", &group("shop", "", &STATEMENTS)).await;
    let text = f.cluster.operate(&["group", "report", "shop"]).await.stdout;
    assert!(text.starts_with("No driver hook has reported"), "{text}");
    send(&f, "{")
        .await
        .assert_error("ERR", "the report must be JSON");

    let usage = json!([
        { "sql": LISTED, "outcomes": { "hit": [6000, 0], "invalidated": [1000, 1_000_000] } },
        { "sql": UNLISTED, "outcomes": { "unmatched": [100, 2_000_000] } },
        { "sql": "", "outcomes": { "write": [50, 1_000_000], "token": [900, 500_000] } },
    ]);
    let report = add(&f, usage, 7100).await;
    assert_eq!(
        (&report["saving"], &report["is_prediction"]),
        (&json!(0.55), &json!(false))
    );
    let names: Vec<_> = report["statements"]
        .as_array()
        .unwrap()
        .iter()
        .map(|it| &it["name"])
        .collect();
    assert_eq!(names, [&Value::Null, &Value::Null, &json!("many")]);
    let text = f.cluster.operate(&["group", "report", "shop"]).await.stdout;
    for words in [
        "saves 55%",
        "password_hash looks like a secret",
        "--token-file",
        "many: 1.00 s (10%) remain, 6.00 s (60%) saved",
        "it depends on reviews by product = ANY($1)",
    ] {
        assert!(text.contains(words), "{words}: {text}");
    }
    assert!(
        !["4711", "Ann", "\u{1b}", "few reads"]
            .iter()
            .any(|it| text.contains(it)),
        "{text}"
    );
    assert_eq!(
        f.metric("gcache_node_application_seconds_total", &["kind=\"saved\""])
            .await,
        6.0
    );
    assert!(
        !f.cluster
            .operate(&["doctor"])
            .await
            .stdout
            .contains("[unmatched]")
    );

    add(
        &f,
        json!([{ "sql": UNLISTED, "outcomes": { "unmatched": [3000, 1] } }]),
        10_100,
    )
    .await;
    let doctor = f.cluster.operate(&["doctor"]).await.stdout;
    assert!(
        doctor.contains("[unmatched]") && doctor.contains("group shop"),
        "{doctor}"
    );
    let verified = json!([{ "sql": LISTED, "outcomes": { "verified-hit": [7000, 1000] } }]);
    assert_eq!(add(&f, verified, 17_100).await["is_prediction"], true);
}

#[tokio::test]
async fn a_report_of_few_reads_has_a_caveat_and_no_negative_zero() {
    let f = start(1, "", &group("shop", "", &STATEMENTS)).await;
    let usage = json!([
        { "sql": LISTED, "outcomes": { "invalidated": [10, 1_000_000] } },
        { "sql": "", "outcomes": { "token": [1, 1000] } },
    ]);
    add(&f, usage, 10).await;
    let text = f.cluster.operate(&["group", "report", "shop"]).await.stdout;
    assert!(
        text.contains("saves 0%") && text.contains("few reads"),
        "{text}"
    );
}
