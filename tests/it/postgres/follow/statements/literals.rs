//! Private numbers that older hooks and servers have let through.

use std::path::Path;

use gcache::raft::directory::Directory;
use gcache::raft::log::Log;
use gcache::raft::rocks::RocksDisk;
use raft::eraftpb::{Entry, Snapshot, SnapshotMetadata};
use serde_json::json;

use super::{SHOP, start};
use crate::harness::followed::{Followed, Options};
use crate::harness::learning::{Application, TOKEN, learning_group};
use crate::testkit::process::{GCACHE, LEARNING_RELEASE, Start, release_executable};
use crate::testkit::resp::{self, Reply};
use crate::testkit::wait::{until, until_eq};

const NUMBER: &str = "7001230001";
const PRIVATE: &str = "SELECT name FROM users WHERE 7001230001 = id";
const PUBLIC: &str = "SELECT name FROM users WHERE id = 1";
const ANN: &str = r#"[["Ann"]]"#;

fn has_number(path: &Path) -> bool {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|it| has_number(&it.path())),
        Err(_) => std::fs::read(path).is_ok_and(|it| String::from_utf8_lossy(&it).contains(NUMBER)),
    }
}

#[tokio::test]
async fn a_report_keeps_the_numbers_of_listed_statements_only() {
    let listed = "SELECT id + 4711 FROM users";
    let groups = learning_group("['users']") + &format!("statements.sum = '{listed}'");
    let f = start(1, "", &groups).await;
    let usage =
        [PRIVATE, listed].map(|sql| json!({ "sql": sql, "outcomes": { "unmatched": [5, 5000] } }));
    let request = resp::encode(&["GCACHE.REPORT", "app", &json!(usage).to_string()]);
    let mut app = Application::connect(f.cluster.resp(0), TOKEN).await;
    app.0.send(&request).await;
    assert_eq!(app.0.reply().await, Reply::simple("OK"));
    let report = until("the report has arrived", async || {
        let text = f
            .cluster
            .json(&["group", "report", "app"])
            .await
            .to_string();
        if text.contains(listed) {
            Ok(text)
        } else {
            Err(text)
        }
    })
    .await;
    assert!(
        report.contains("WHERE ? = id") && !report.contains(NUMBER),
        "{report}"
    );
}

/// Starts a cluster of the release that learns [`PRIVATE`]. Its nodes restart with this version.
async fn learn_private_number(nodes: usize) -> (Followed, Application) {
    let mut f = Followed::start(Options {
        nodes,
        sql: SHOP,
        groups: &learning_group("['users']"),
        set: &[resp::ENABLE, "process.log=info,gcache=debug"],
        executable: &release_executable(LEARNING_RELEASE),
        ..Options::default()
    })
    .await;
    let mut app = Application::connect(f.cluster.resp(0), TOKEN).await;
    app.until_hit(PUBLIC, &[], ANN).await;
    app.until_hit(PRIVATE, &[], "[]").await;
    until_stored_by(&f, nodes).await;
    f.cluster.executable = (*GCACHE).into();
    (f, app)
}

async fn until_stored_by(f: &Followed, nodes: usize) {
    until_eq("the data directories with the number", nodes, async || {
        f.cluster.data.iter().filter(|it| has_number(it)).count()
    })
    .await;
}

#[tokio::test]
async fn a_cluster_of_the_learning_release_and_this_one_erases_private_numbers_on_every_node() {
    let (mut f, mut app) = learn_private_number(3).await;
    for node in 0..3 {
        f.cluster.stop(node).await;
        f.cluster.run(node);
        f.cluster.complete(3).await;
    }
    until_stored_by(&f, 0).await;
    app.until_hit(PUBLIC, &[], ANN).await;
}

#[tokio::test]
async fn a_restart_completes_an_interrupted_purge() {
    let mut f = start(1, "", &learning_group("['users']")).await;
    f.cluster.stop(0).await;
    let path = Directory::new(&f.cluster.data[0], "n1").unwrap().log();
    let open = || Log::read(RocksDisk::open_now(&path).unwrap()).unwrap();
    let mut log = open();
    let entry = Entry {
        index: log.end().index + 1,
        term: log.end().term,
        data: PRIVATE.as_bytes().to_vec(),
        ..Entry::default()
    };
    let mut snapshot = Snapshot {
        data: log.snapshot_data().to_vec(),
        ..Snapshot::default()
    };
    snapshot.set_metadata(SnapshotMetadata {
        index: entry.index,
        term: entry.term,
        ..log.snapshot_meta().clone()
    });
    log.persist(None, &[entry], None, true).unwrap();
    drop(log);
    // Opening moves the entry to a table file. The crash follows the compaction.
    open().compact(snapshot, 0).unwrap();
    assert!(has_number(&path));
    f.cluster.run(0);
    until_stored_by(&f, 0).await;
}

#[tokio::test]
async fn an_upgrade_between_the_learning_release_and_this_one_erases_private_numbers() {
    let (mut f, mut app) = learn_private_number(1).await;
    f.cluster.stop(0).await;
    assert!(has_number(&f.cluster.data[0]));
    f.cluster.run(0);
    until_stored_by(&f, 0).await;
    assert!(!f.cluster.stop(0).await.stderr.contains(NUMBER));
    f.cluster.run(0);
    f.cluster.complete(1).await;
    let exported = f.cluster.must(&["group", "export", "app"]).await;
    assert!(exported.contains("id = $1") && !exported.contains(NUMBER));
    app.until_hit(PUBLIC, &[], ANN).await;

    // The older frontend offers it again, ahead of another statement.
    for _ in 0..3 {
        app.read(PRIVATE, &[]).await.unwrap_err();
    }
    app.until_hit("SELECT name FROM users", &[], ANN).await;
    let report = f.cluster.json(&["group", "report", "app"]).await;
    assert!(!report.to_string().contains(NUMBER), "{report}");
    assert!(!has_number(&f.cluster.data[0]));
}

#[tokio::test]
async fn init_warns_of_a_private_number_in_a_recording() {
    let f = start(1, "", &learning_group("['users']")).await;
    f.cluster
        .write("app.sql", &format!("{PUBLIC};\n{PRIVATE};"));
    let args = [
        "group",
        "init",
        "--statements=app.sql",
        "--origin",
        &f.cluster.origin,
    ];
    let log = Start::new("init", f.cluster.folder())
        .gcache(&args)
        .ended()
        .await
        .stderr;
    assert!(
        log.contains("check line 2: it keeps its numbers") && !log.contains(NUMBER),
        "{log}"
    );
}
