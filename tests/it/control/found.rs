//! Process discovery: `/targets` for Prometheus, and `gcache top` and a process's status page for operators.

use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::testkit::builder::Builder;
use crate::testkit::http::get;
use crate::testkit::processes::Seeds;
use crate::testkit::wait::until;

#[tokio::test]
async fn every_process_is_discovered_listed_and_reported_when_it_is_down() {
    let mut grown = Builder::new(3).frontends(2).start().await;
    let admin = grown.node_admin(0);
    until("both frontends follow a node", async || {
        let listed = get(admin, "/targets").await.json();
        match listed.as_array().map(Vec::len) {
            Some(5) => Ok(()),
            _ => Err(listed),
        }
    })
    .await;
    let listed = get(admin, "/targets").await.json();
    let listed = listed.as_array().expect("a list");
    let nodes = grown.hosts[..3]
        .iter()
        .map(|host| json!([format!("{host}:2112")]));
    for node in nodes {
        let target = listed.iter().find(|target| target["targets"] == node);
        assert_eq!(target.expect("a node")["labels"]["cluster"], "gcache");
    }
    let is_frontend = |target: &&Value| target["labels"]["role"] == "frontend";
    assert_eq!(listed.iter().filter(is_frontend).count(), 2);

    let page = get(admin, "/").await.text();
    assert!(
        page.contains("gcache node n1") && page.contains("/targets"),
        "{page}"
    );

    let shown = grown.json(&["top", "--every", "1s"]).await;
    let states = |shown: &Value| {
        let processes = shown["processes"].as_array().expect("a list").iter();
        let mut states: Vec<String> = processes.map(|it| it["state"].to_string()).collect();
        states.sort();
        states.join(" ")
    };
    assert_eq!(
        states(&shown),
        r#""leads" "serves" "serves" "up" "up""#,
        "{shown}"
    );
    let table = grown
        .operate(&["top", "--once", "--every", "1s"])
        .await
        .stdout;
    assert!(table.starts_with("leader n"), "{table}");

    let gone = (grown.leader().await + 1) % 3;
    grown.kill(&[gone]);
    let shown = grown.json(&["top", "--every", "1s"]).await;
    assert!(states(&shown).contains("no answer"), "{shown}");
}

#[tokio::test]
async fn a_crashed_frontend_stays_listed_and_a_stopped_one_does_not() {
    let grown = Builder::new(1).frontends(2).start().await;
    let frontend_targets_are = async |frontends: &[usize]| {
        let admins = frontends.iter().map(|&index| grown.frontend_admin(index));
        let expected: Vec<Value> = admins.map(|admin| json!([admin.to_string()])).collect();
        until("the node lists the expected frontends", async || {
            let listed = get(grown.node_admin(0), "/targets").await.json();
            let targets = listed.as_array().expect("a list").iter();
            let targets = targets.filter(|target| target["labels"]["role"] == "frontend");
            let found: Vec<Value> = targets.map(|target| target["targets"].clone()).collect();
            (found == expected).then_some(()).ok_or(listed)
        })
        .await;
    };
    frontend_targets_are(&[0, 1]).await;
    grown.frontends[0].signal(Signal::SIGKILL);
    grown.frontends[1].signal(Signal::SIGTERM);
    frontend_targets_are(&[0]).await;

    let text = grown
        .operate(&["top", "--once", "--every", "1s"])
        .await
        .stdout;
    assert!(
        text.contains("0/1 frontends up") && text.contains("lost: "),
        "{text}"
    );
    assert!(
        text.lines().all(|line| line.chars().count() <= 80),
        "{text}"
    );
    frontend_targets_are(&[0]).await;
}

#[tokio::test]
async fn a_node_without_cluster_state_returns_an_error_instead_of_no_targets() {
    // The only seed never starts.
    let mut grown = Builder::new(2).build();
    grown.seeds = Seeds::First(1);
    grown.run(1);
    grown.tells(1, "seed").await;
    let answer = get(grown.node_admin(1), "/targets").await;
    assert_eq!(
        (answer.status, answer.header("connection")),
        (503, Some("close"))
    );
}
