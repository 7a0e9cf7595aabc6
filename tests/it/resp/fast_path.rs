//! Plain reads on a warm connection, which take the frontend's fast path until something unusual happens.

use std::time::Duration;

use tokio::time::Instant;

use super::fixture::{Fixture, RESP, SPECIAL, UUID, array, make_hot, ok};
use crate::harness::control::logs;
use crate::testkit::resp::{Client, Reply, encode, encode_all};

/// May read every group but `others`.
const APP: &str = "app-0123456789abcdef";
const OPS: &str = "ops-0123456789abcdef";

const TOKENS: &str =
    "frontend.tokens=name=app;file=app;groups=scores,lazy,small,broken,typo name=ops;file=ops";

/// Reads small values of a key's group until the connection expects small ones.
async fn warm(client: &mut Client, key: &str) {
    let replies = client.pipeline(&vec![format!("GET {key}"); 64]).await;
    assert!(!replies[63].is_error(""), "{:?}", replies[63]);
}

fn random_key(random: &mut fastrand::Rng) -> String {
    let special = format!("scores:{SPECIAL}");
    let unusual = [
        "scores:big",
        "scores:",
        "scores",
        "small:big",
        "broken:key-1",
        "others:key-1",
        "typo:key-1",
    ];
    let usual = ["scores:absent", "scores:empty", "lazy:medium", &special];
    match random.u8(..200) {
        0 => random.choice(unusual).unwrap().to_owned(),
        1..40 => random.choice(usual).unwrap().to_owned(),
        _ => {
            let group = random
                .choice(["scores", "scores", "lazy", "small"])
                .unwrap();
            format!("{group}:key-{}", random.u8(..50))
        }
    }
}

fn random_command(random: &mut fastrand::Rng) -> Vec<String> {
    let (words, keys): (&[&str], _) = match random.u8(..250) {
        0 => (&["PING"], 0),
        1 => (&["DEL"], 1),
        2 => (&["EXISTS"], 2),
        3 => (&["AUTH", random.choice([APP, OPS]).unwrap()], 0),
        4 => (&["GET"], 2),
        5 => (&["MGET"], 300),
        6..10 => (&["Get"], 1),
        10..40 => (&["mget"], random.usize(1..12)),
        _ => (&["GET"], 1),
    };
    let words: Vec<_> = words.iter().map(|&word| word.to_owned()).collect();
    let keys = (0..keys).map(|_| random_key(random));
    words.into_iter().chain(keys).collect()
}

/// Which of several failed keys a command reports depends on timing.
fn comparable(reply: Reply, command: &[String]) -> Option<Reply> {
    (command.len() <= 2 || !reply.is_error("")).then_some(reply)
}

/// Sends seeded pipelines to the latest frontend. Returns the replies, and what the frontend has counted.
async fn transcript(f: &Fixture) -> (Vec<Option<Reply>>, Vec<f64>) {
    let (mut random, mut client) = (fastrand::Rng::with_seed(46), f.connect().await);
    assert_eq!(client.call(&format!("AUTH {APP}")).await, ok());
    let mut replies = Vec::new();
    for round in 0..120 {
        if round == 60 {
            client.call("HELLO 3").await;
        }
        let count = random.choice([1, 2, 16, 16, 40, 400]).unwrap();
        let commands: Vec<_> = (0..count).map(|_| random_command(&mut random)).collect();
        let bytes: Vec<_> = commands
            .iter()
            .flat_map(|command| encode(command))
            .collect();
        client.send(&bytes).await;
        for command in &commands {
            replies.push(comparable(client.reply().await, command));
        }
    }
    let mut counts = Vec::new();
    for labels in [[RESP, "op=\"get\""], [RESP, "op=\"get_many\""]] {
        counts.push(
            f.metric("gcache_frontend_request_seconds_count", &labels)
                .await,
        );
    }
    let name = "gcache_frontend_group_request_seconds_count";
    counts.push(f.metric(name, &[RESP, "group=\"lazy\""]).await);
    counts.push(
        f.metric("gcache_frontend_requests_total", &[RESP, "class=\"2xx\""])
            .await,
    );
    counts.push(
        f.metric("gcache_frontend_token_requests_total", &["token=\"app\""])
            .await,
    );
    counts.push(
        f.metric("gcache_frontend_refused_token_requests_total", &[])
            .await,
    );
    f.until_waiting(0).await;
    f.until_metric("gcache_frontend_unread_bytes", &[], 0.0)
        .await;
    (replies, counts)
}

#[tokio::test]
async fn the_fast_path_replies_and_counts_as_the_general_one_does() {
    let mut f = Fixture::memory(&["hot.max_age=500ms"]).await;
    f.cluster.write("app", APP);
    f.cluster.write("ops", OPS);
    let secured = [TOKENS, "frontend.access=all"];
    // A frontend that may log successful reads has no fast path.
    let logging = [
        "frontend.access_log=sampled",
        "frontend.access_log_ratio=0.0",
    ];
    f.add_frontend(&[secured, logging].concat()).await;
    let (expected, expected_counts) = transcript(&f).await;
    assert!(
        expected_counts.iter().all(|count| *count > 0.0),
        "{expected_counts:?}"
    );

    for near_cache in ["hot.max_age=0s", "hot.max_age=500ms"] {
        f.add_frontend(&[&secured[..], &[near_cache]].concat())
            .await;
        let (replies, counts) = transcript(&f).await;
        let difference = replies
            .iter()
            .zip(&expected)
            .position(|(one, other)| one != other);
        assert_eq!(difference, None, "{near_cache}");
        assert_eq!(counts, expected_counts, "{near_cache}");
    }

    let mut client = f.connect().await;
    assert_eq!(client.call(&format!("AUTH {APP}")).await, ok());
    warm(&mut client, "scores:Tom").await;
    f.cluster.write("app.new", "new-0123456789abcdef");
    let folder = f.cluster.folder();
    std::fs::rename(folder.join("app.new"), folder.join("app")).unwrap();
    logs(f.frontend(), "tokens reloaded").await;
    let revoked = client.call("GET scores:Tom").await;
    revoked.assert_error("WRONGPASS bad-token:", "");
}

#[tokio::test]
async fn slow_plain_reads_keep_their_order_and_their_deadline() {
    let mut f = Fixture::postgres(&[]).await;
    f.add_frontend(&[]).await;
    let (mut client, old) = (f.connect().await, || Reply::bulk("old"));
    warm(&mut client, "rows:1").await;
    warm(&mut client, "gated:1").await;

    let blocked = f.block_loads();
    let reads = ["GET rows:1", "MGET rows:2 gated:2 rows:0", "GET rows:3"];
    client.send(&encode_all(&reads)).await;
    assert_eq!(client.reply().await, old());
    f.until_cached("rows:3", true).await;
    f.until_waiting(1).await;
    f.sql("update t set v = 'new' where k = 3");
    client
        .send(&encode_all(&["GET rows:4", "DEL rows:3", "GET rows:3"]))
        .await;
    f.until_cached("rows:4", true).await;
    drop(blocked);
    let multi = client.reply().await;
    assert_eq!(multi, array([old(), old(), Reply::Null]));
    for expected in [old(), old(), Reply::Integer(1), Reply::bulk("new")] {
        assert_eq!(client.reply().await, expected);
    }

    // Without normalization, the two spellings would be separate entries.
    let (lower, upper) = (
        format!("uuids:{UUID}"),
        format!("uuids:{}", UUID.to_uppercase()),
    );
    warm(&mut client, &lower).await;
    assert_eq!(client.call(&format!("GET {upper}")).await, old());
    f.sql("update uuids set v = 'new'");
    client.call(&format!("DEL {lower}")).await;
    assert_eq!(
        client.call(&format!("GET {upper}")).await,
        Reply::bulk("new")
    );

    f.add_frontend(&["resp.deadline=2s"]).await;
    let mut client = f.connect().await;
    warm(&mut client, "rows:1").await;
    warm(&mut client, "gated:1").await;
    let _blocked = f.block_loads();
    let replies = client
        .pipeline(&["GET rows:1", "MGET rows:1 gated:5", "GET rows:4"])
        .await;
    assert_eq!([&replies[0], &replies[2]], [&old(), &old()]);
    replies[1].assert_error("", "(key \"gated:5\")");
    f.until_waiting(0).await;
}

/// Only the lower bound is checked, which a busy machine cannot break.
#[tokio::test]
async fn a_reply_is_held_back_for_the_rest_of_its_pipeline_but_not_until_a_slow_miss_ends() {
    let mut f = Fixture::postgres(&[]).await;
    f.add_frontend(&[]).await;
    let mut client = f.connect().await;
    warm(&mut client, "rows:1").await;
    warm(&mut client, "gated:1").await;
    let _blocked = f.block_loads();
    for _ in 0..20 {
        let start = Instant::now();
        let mut client = f.connect().await;
        client
            .send(&encode_all(&["GET rows:1", "GET gated:2"]))
            .await;
        assert_eq!(client.reply().await, Reply::bulk("old"));
        assert!(start.elapsed() >= Duration::from_millis(2));
    }
}

#[tokio::test]
async fn the_limits_of_an_mget_hold_on_the_fast_path() {
    let mut f = Fixture::memory(&["hot.max_age=500ms"]).await;
    let limits = [
        "frontend.multi_get_max_keys=8",
        "frontend.multi_get_max_bytes=1KiB",
    ];
    let mget = |key: &str, count| format!("MGET{}", format!(" {key}").repeat(count));
    for near_cache in ["hot.max_age=0s", "hot.max_age=500ms"] {
        f.add_frontend(&[&limits[..], &[near_cache]].concat()).await;
        let mut client = f.connect().await;
        for (key, most, setting) in [
            ("scores:Tom", 8, "multi_get_max_keys"),
            ("scores:medium", 2, "multi_get_max_bytes"),
        ] {
            if near_cache == "hot.max_age=500ms" {
                make_hot(&mut client, key).await;
            }
            warm(&mut client, key).await;
            assert_eq!(client.call(&mget(key, most)).await.elements().len(), most);
            client
                .call(&mget(key, most + 1))
                .await
                .assert_error("", setting);
        }
    }
}
