//! A statement group shared between this version and earlier releases.

use std::path::Path;

use serde_json::Value;

use super::{SHOP, STATEMENTS, group};
use crate::harness::followed::{Followed, Options};
use crate::harness::learning::{Application, TOKEN, learning_group};
use crate::testkit::process::{GCACHE, LEARNING_RELEASE, STATEMENTS_RELEASE, release_executable};
use crate::testkit::resp::{self, Client, Reply};
use crate::testkit::wait::until;

const NODES: usize = 3;

async fn session(f: &Followed, frontend: usize) -> Value {
    let mut client = Client::connect(f.cluster.resp(frontend)).await;
    serde_json::from_str(&client.call("GCACHE.SESSION shop").await.text())
        .expect("the reply is JSON")
}

/// Commits a new title, and waits until the frontends have it cached.
async fn commit_reaches(f: &Followed, frontends: &[usize]) {
    f.sql("update reviews set title = md5(title)");
    let title = f.sql("select title from reviews where product = 7");
    let read = ["GCACHE.QUERY", "shop", STATEMENTS[1].1];
    for &frontend in frontends {
        let mut client = Client::connect(f.cluster.resp(frontend)).await;
        until("the new title is cached", async || {
            for options in [&["ARGS", "7"][..], &["CACHED", "ARGS", "7"]] {
                client.send(&resp::encode(&[&read, options].concat())).await;
                let reply = client.reply().await;
                if !matches!(reply, Reply::Bulk(_)) || !reply.text().contains(&title) {
                    return Err(reply);
                }
            }
            Ok(())
        })
        .await;
    }
}

/// Restarts every node. The reader goes last, so that it first streams to nodes of the other version.
async fn roll(f: &mut Followed, executable: &Path) {
    f.cluster.executable = executable.into();
    let reader = f.reader().await;
    for node in (1..=NODES).map(|offset| (reader + offset) % NODES) {
        f.spare().await;
        f.cluster.stop(node).await;
        f.cluster.run(node);
        f.cluster.complete(NODES).await;
        f.current().await;
        commit_reaches(f, &[0, 1]).await;
    }
}

/// Starts a cluster of the release, and a second frontend of this version.
async fn start() -> Followed {
    let mut f = Followed::start(Options {
        nodes: NODES,
        sql: SHOP,
        groups: &group("shop", "", &STATEMENTS),
        set: &[resp::ENABLE],
        executable: &release_executable(STATEMENTS_RELEASE),
        ..Options::default()
    })
    .await;
    f.cluster.executable = (*GCACHE).into();
    f.cluster.front();
    f.cluster.ready(1).await;
    commit_reaches(&f, &[0, 1]).await;
    f
}

#[tokio::test]
async fn the_statements_release_and_this_one_roll_forward_and_back_without_a_reset() {
    let mut f = start().await;
    let (generation, before) = (f.generation("shop").await, session(&f, 0).await);
    roll(&mut f, Path::new(*GCACHE)).await;
    let after = session(&f, 1).await;
    for (field, value) in before.as_object().unwrap() {
        assert_eq!(after[field], *value, "{field}");
    }
    roll(&mut f, &release_executable(STATEMENTS_RELEASE)).await;
    assert_eq!(f.generation("shop").await, generation);
}

#[tokio::test]
async fn a_group_of_the_statements_release_and_this_one_gets_its_comparison_by_finalizing() {
    let mut f = start().await;
    roll(&mut f, Path::new(*GCACHE)).await;
    // A start that this version commits must still be one that the old frontend can read.
    f.apply(&group("shop", "", &STATEMENTS[..2])).await;
    f.current().await;
    commit_reaches(&f, &[0, 1]).await;
    assert_eq!(session(&f, 1).await.get("comparison"), Some(&Value::Null));

    f.cluster.cli = (*GCACHE).into();
    f.cluster.json(&["cluster", "finalize"]).await;
    until("the comparison is published", async || {
        let session = session(&f, 1).await;
        (session["comparison"]["role"] == "cache")
            .then_some(())
            .ok_or(session)
    })
    .await;
    commit_reaches(&f, &[1]).await;

    let generation = f.generation("shop").await;
    f.apply(&group("shop", "", &STATEMENTS)).await;
    commit_reaches(&f, &[1]).await;
    assert_eq!(f.generation("shop").await, generation);
}

#[tokio::test]
async fn a_cluster_of_the_statements_release_and_this_one_learns_only_after_finalizing() {
    let mut f = start().await;
    f.cluster.cli = (*GCACHE).into();
    f.cluster.stop(0).await;
    f.cluster.run(0);
    f.cluster.complete(NODES).await;
    let groups = learning_group("['reviews']");
    f.cluster.write("learning.toml", &groups);
    let refused = f
        .cluster
        .operate(&["group", "apply", "learning.toml"])
        .await;
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert_eq!(f.cluster.state().await.revision(), 1);

    roll(&mut f, Path::new(*GCACHE)).await;
    let refused = f
        .cluster
        .operate(&["group", "apply", "learning.toml"])
        .await;
    assert!(refused.stderr.contains("finalize"), "{refused:?}");
    f.cluster.json(&["cluster", "finalize"]).await;
    f.apply(&groups).await;
    let mut app = until("the frontend has the group", async || {
        let mut client = Client::connect(f.cluster.resp(1)).await;
        let reply = client.call(&format!("AUTH {TOKEN}")).await;
        (reply == Reply::simple("OK"))
            .then_some(Application(client))
            .ok_or(reply)
    })
    .await;
    app.until_hit("SELECT count(*) FROM reviews", &[], r#"[["2"]]"#)
        .await;
    commit_reaches(&f, &[1]).await;
}

#[tokio::test]
async fn a_group_of_the_learning_release_and_this_one_gets_its_text_lists_by_finalizing() {
    let listed = "SELECT id FROM users WHERE name = ANY($1::text[]) AND id = $2";
    let mut f = Followed::start(Options {
        nodes: 1,
        sql: SHOP,
        groups: &learning_group("[]")
            .replace("learn = []", &format!("statements.named = '{listed}'")),
        set: &[resp::ENABLE],
        executable: &release_executable(LEARNING_RELEASE),
        ..Options::default()
    })
    .await;
    f.cluster.stop(0).await;
    (f.cluster.executable, f.cluster.cli) = ((*GCACHE).into(), (*GCACHE).into());
    f.cluster.run(0);
    f.cluster.complete(1).await;
    f.cluster.front();
    f.cluster.ready(1).await;
    let mut app = Application::connect(f.cluster.resp(1), TOKEN).await;
    app.until_hit(listed, &["{Ann}", "1"], r#"[["1"]]"#).await;
    let generation = f.generation("app").await;

    f.cluster.json(&["cluster", "finalize"]).await;
    let sent = "SELECT id FROM users WHERE name IN ($1::text, $2::text) AND id = 1";
    app.until_hit(sent, &["Ann", "Bo"], r#"[["1"]]"#).await;
    assert_eq!(f.generation("app").await, generation);
}
