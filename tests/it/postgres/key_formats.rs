//! Invalidations reject the keys that reads reject, and `group plan` warns where one row has several spellings.

use std::net::SocketAddr;

use serde_json::json;

use crate::harness::fronted::{Fronted, dev, path, query, server, table};
use crate::testkit::builder::Builder;
use crate::testkit::http::{ask, ask_raw, get, request};
use crate::testkit::wait::until;

const UUID: &str = "01890a5d-ac96-774b-bcce-b302099a8057";

const SQL: &str = "create table t (n int primary key, u uuid unique, d date unique, word text unique, v text); \
    insert into t values (7, '01890a5d-ac96-774b-bcce-b302099a8057', '2024-03-05', '07', 'old')";

const PAIRS: &str =
    "[groups.pairs]\ntable = 't'\nkey_columns = ['word', 'n']\nvalue_column = 'v'\nttl = '60s'\n";

fn groups() -> String {
    [
        table("numbers", "t", "n", "v"),
        table("declared", "t", "n", "v") + "key_type = 'smallint'\n",
        table("uuids", "t", "u", "v"),
        table("dates", "t", "d", "v"),
        table("words", "t", "word", "v"),
        query("queried", "uuid", "SELECT u, v FROM t WHERE u = ANY($1)"),
        PAIRS.to_owned(),
    ]
    .concat()
}

async fn delete(http: SocketAddr, group: &str, key: &str) -> u16 {
    ask(http, "DELETE", &path(group, key)).await.status
}

/// Asserts that each kind of invalidation rejects the key with a message that contains `hint`, and returns the message.
async fn assert_rejected(http: SocketAddr, group: &str, key: &str, hint: &str) -> String {
    let body = json!({ "keys": [key] }).to_string();
    let headers = [("content-type", "application/json")];
    let mut details = Vec::new();
    for suffix in ["", "?expire"] {
        let one = ask(http, "DELETE", &(path(group, key) + suffix)).await;
        one.assert_problem(400, "bad-key", &[]);
        let many = request(
            "POST",
            &format!("/v1/{group}/delete{suffix}"),
            &headers,
            body.as_bytes(),
        );
        let many = ask_raw(http, &many).await.json();
        assert_eq!(many["results"][0]["status"], 400, "{many}");
        details.extend([
            one.json()["detail"].take(),
            many["results"][0]["problem"]["detail"].clone(),
        ]);
    }
    details.dedup();
    assert_eq!(details.len(), 1, "{details:?}");
    let detail = details[0].as_str().expect("a problem has a detail");
    assert!(detail.contains(hint), "{group} {key}: {detail}");
    detail.to_owned()
}

/// Asserts that reads and invalidations reject the key with the same message.
pub(super) async fn assert_rejected_like_a_read(
    http: SocketAddr,
    group: &str,
    key: &str,
    hint: &str,
) {
    let read = get(http, &path(group, key)).await;
    read.assert_problem(400, "bad-key", &[]);
    assert_eq!(
        read.json()["detail"],
        assert_rejected(http, group, key, hint).await
    );
}

#[tokio::test]
async fn invalidations_reject_what_reads_reject_even_while_the_database_is_down() {
    let mut fronted = Fronted::start(SQL, &groups(), &[]).await;
    let http = fronted.dev.http;
    let (upper, bare) = (UUID.to_uppercase(), UUID.replace('-', ""));
    let uuid = format!("did you mean \"{UUID}\"");
    let malformed = [
        ("numbers", "07", "did you mean \"7\""),
        ("numbers", "7/", "did you mean \"7\""),
        ("numbers", "delete", "64-bit integer"),
        ("declared", "40000", "16-bit integer"),
        ("uuids", &upper, &uuid),
        ("queried", &bare, &uuid),
        (
            "dates",
            "2024-03-05T00:00:00.000Z",
            "did you mean \"2024-03-05\"",
        ),
        ("words", "a\0b", "without NUL"),
        ("pairs", "7", "2 parts"),
        ("pairs", "a/7/8", "2 parts"),
        ("pairs", "~ann/07", "did you mean \"~0ann/7\""),
    ];
    for is_down in [false, true] {
        if is_down {
            fronted.postgres.stop();
        }
        for (group, key, hint) in malformed {
            assert_rejected_like_a_read(http, group, key, hint).await;
        }
        for (group, key) in [
            ("numbers", "7"),
            ("uuids", UUID),
            ("words", "07"),
            ("pairs", "07/7"),
        ] {
            assert_eq!(delete(http, group, key).await, 204, "{group} {key}");
        }
    }
}

#[tokio::test]
async fn without_a_plan_only_keys_that_look_misspelled_depend_on_the_database() {
    let (folder, mut postgres) = server(SQL, &[], None);
    let url = postgres.url().to_owned();
    postgres.stop();
    let mut fronted = Fronted::before(folder, postgres, &url, &groups(), &[]).await;
    let http = fronted.dev.http;
    for (group, key) in [
        ("numbers", "7"),
        ("uuids", UUID),
        ("words", "Tom"),
        ("pairs", "a/7"),
    ] {
        assert_eq!(delete(http, group, key).await, 204, "{group} {key}");
    }
    assert_rejected(http, "declared", "07", "did you mean \"7\"").await;
    assert_rejected(http, "pairs", "7", "2 parts").await;
    let unverified = ask(http, "DELETE", &path("numbers", "07")).await;
    unverified.assert_problem(503, "origin-unavailable", &["key_type"]);

    fronted.postgres.resume();
    until("the key types are known", async || {
        let statuses = [
            delete(http, "numbers", "07").await,
            delete(http, "words", "07").await,
        ];
        (statuses == [400, 204]).then_some(()).ok_or(statuses)
    })
    .await;
}

#[tokio::test]
async fn a_rejected_invalidation_still_removes_an_entry_from_before_a_type_change() {
    let fronted = Fronted::start(SQL, &table("words", "t", "word", "v"), &[]).await;
    fronted.get("words", "07").await.assert_value("old");
    fronted
        .postgres
        .sql("alter table t alter word type int using word::int");
    fronted.get("words", "7").await.assert_value("old");
    fronted.get("words", "07").await.assert_value("old");
    assert_eq!(delete(fronted.dev.http, "words", "07").await, 400);
    fronted
        .get("words", "07")
        .await
        .assert_problem(400, "bad-key", &[]);
}

/// Only one node checks the groups frequently, so the others have to notice the change themselves.
#[tokio::test]
async fn every_node_accepts_invalidations_of_the_new_type_after_a_type_change() {
    let (_folder, postgres) = server(SQL, &[], None);
    let grown = Builder::new(3)
        .frontends(1)
        .origin(postgres.url())
        .start()
        .await;
    grown.apply(&table("numbers", "t", "n", "v")).await;
    grown.ready(0).await;
    let http = grown.http(0);
    for key in 100..130 {
        until("the key is loaded", async || {
            let read = get(http, &path("numbers", &key.to_string())).await;
            let is_absent =
                read.status == 404 && read.json()["type"] == "urn:gcache:problem:no-such-key";
            is_absent.then_some(()).ok_or(read.status)
        })
        .await;
    }
    postgres.sql("alter table t alter n type text");
    for key in 0..30 {
        until("the key is accepted", async || {
            let status = delete(http, "numbers", &format!("k{key}")).await;
            (status == 204).then_some(()).ok_or(status)
        })
        .await;
    }
}

#[tokio::test]
async fn the_embedded_origin_checks_the_keys_of_invalidations() {
    let folder = tempfile::tempdir().unwrap();
    let rows = folder.path().join("t.csv");
    std::fs::write(&rows, "n,word,v\n7,07,old\n").unwrap();
    let groups = table("declared", "t", "n", "v")
        + "key_type = 'bigint'\n"
        + &table("words", "t", "word", "v")
        + PAIRS;
    let dev = dev(
        &folder,
        &format!("memory:{}", rows.display()),
        &groups,
        &[],
        &[],
    )
    .await;
    assert_rejected_like_a_read(dev.http, "declared", "07", "did you mean \"7\"").await;
    assert_rejected_like_a_read(dev.http, "pairs", "7", "2 parts").await;
    assert_eq!(delete(dev.http, "words", "07").await, 204);
}

#[tokio::test]
async fn group_plan_warns_where_several_spellings_match_one_row() {
    const PEOPLE: &str = "create collation blind (provider = icu, locale = 'und-u-ks-level2', deterministic = false); \
        create extension citext; \
        create table p (name text collate blind unique, mail citext unique, code char(8) unique, \
            n numeric unique, plain varchar unique, v text)";
    let fronted = Fronted::start(PEOPLE, &table("exact_table", "p", "plain", "v"), &[]).await;
    let joined = |name: &str, on: &str| {
        query(
            name,
            "text",
            &format!("SELECT k, v FROM unnest($1) k JOIN p ON {on}"),
        )
    };
    let listed = |name: &str, key: &str, keys: &str| {
        query(
            name,
            "text",
            &format!("SELECT {key}::text, v FROM p WHERE {key} = ANY({keys})"),
        )
    };
    let groups = [
        table("exact_table", "p", "plain", "v"),
        joined("exact_join", "plain = k AND name <> ''"),
        listed("exact_list", "plain", "$1::text[]"),
        table("collated_table", "p", "name", "v"),
        joined("collated_join", "name = k"),
        listed("collated_list", "name", "$1"),
        joined("citext_join", "mail = k::citext"),
        listed("citext_list", "mail", "$1::citext[]"),
        joined("lowered", "plain = lower(k)"),
        joined("numeric", "n = k::numeric"),
        joined("padded", "code = k::char(8)"),
    ];
    std::fs::write(fronted.dev.folder.path().join("all.toml"), groups.concat()).unwrap();
    let plan = fronted.dev.json(&["group", "plan", "all.toml"]).await;
    let findings = plan["findings"].as_array().unwrap().iter();
    let warnings = findings.filter(|finding| finding["text"].to_string().contains("spelling"));
    let mut warned: Vec<_> = warnings
        .filter_map(|finding| finding["group"].as_str())
        .collect();
    warned.sort_unstable();
    let expected =
        "citext_join citext_list collated_join collated_list collated_table lowered numeric padded";
    assert_eq!(warned.join(" "), expected, "{plan:#}");
}
