//! `gcache get`, `del` and `healthcheck`: exit codes, and nothing but the result on stdout.

use crate::harness::layout::Layout;
use crate::testkit::address::Block;
use crate::testkit::builder::Builder;
use crate::testkit::http::get;
use crate::testkit::process::{Ended, Start};
use crate::testkit::rows::group;

async fn run(args: &[&str]) -> Ended {
    let folder = tempfile::tempdir().expect("a temporary folder can be created");
    let start = Start::new("command", folder.path());
    start.gcache(args).ended().await
}

/// Asserts exit status 1, one line on stderr that contains `told`, and nothing on stdout.
fn assert_failed(ended: &Ended, told: &str) {
    assert_eq!(
        (ended.code, ended.stdout.as_str()),
        (Some(1), ""),
        "{}",
        ended.stderr
    );
    assert!(ended.stderr.starts_with("gcache: "), "{}", ended.stderr);
    assert!(ended.stderr.contains(told), "{told:?} in {}", ended.stderr);
    assert_eq!(ended.stderr.lines().count(), 1, "{}", ended.stderr);
}

#[tokio::test]
async fn get_prints_the_value_and_nothing_else() {
    let rows = format!("{}\n", serde_json::json!({"k": "a/b ü%", "v": "odd"}));
    let groups = group("scores", "ttl = '60s'") + &group("team-a", "ttl = '60s'");
    let cluster = Builder::new(1)
        .frontends(1)
        .more_rows(&rows)
        .serve_groups(&groups)
        .await;
    let url = format!("http://{}", cluster.http(0));
    let slash = format!("{url}/");
    for (group, key, url, value) in [
        ("scores", "Tom", &url, "630"),
        ("scores", "a/b ü%", &url, "odd"),
        ("scores", "Tom", &slash, "630"),
        ("team-a", "Tom", &url, "630"),
    ] {
        let ended = run(&["get", group, key, "--url", url]).await;
        let said = (ended.code, ended.stdout.as_str(), ended.stderr.as_str());
        assert_eq!(said, (Some(0), value, ""), "{group}/{key}");
    }
    for (group, key, told) in [
        (
            "scores",
            "nobody",
            "the key does not exist in the origin (404 Not Found)",
        ),
        (
            "unknown",
            "Tom",
            "group \"unknown\" does not exist (404 Not Found)",
        ),
        ("scores", "", "the key is empty"),
    ] {
        assert_failed(&run(&["get", group, key, "--url", &url]).await, told);
    }
}

#[tokio::test]
async fn del_deletes_silently_and_fails_without_the_owner() {
    let mut cluster = Builder::new(3).frontends(1).serve().await;
    let url = format!("http://{}", cluster.http(0));
    get(cluster.http(0), "/v1/scores/Tom").await;
    let ended = run(&["del", "scores", "Tom", "--url", &url]).await;
    assert_eq!(
        (ended.code, ended.stdout.as_str(), ended.stderr.as_str()),
        (Some(0), "", "")
    );
    let next = get(cluster.http(0), "/v1/scores/Tom").await;
    assert!(next.cache_status().contains("fwd=miss"), "{next:?}");
    let ended = run(&["del", "scores", "Tom", "--expire", "--url", &url]).await;
    assert_eq!((ended.code, ended.stderr.as_str()), (Some(0), ""));

    let owner = Layout::current(&cluster).await.owner("scores", "Tom");
    cluster.kill(&[owner]);
    cluster.reached(2).await;
    let ended = run(&["del", "scores", "Tom", "--url", &url]).await;
    assert_failed(&ended, "this key is reachable (503 Service Unavailable)");
}

#[tokio::test]
async fn an_unreachable_url_exits_1_and_an_invalid_url_exits_2() {
    let block = Block::claim();
    let url = format!("http://{}:9999", block.frontend(0));
    assert_failed(&run(&["get", "scores", "Tom", "--url", &url]).await, &url);
    assert_failed(&run(&["del", "scores", "Tom", "--url", &url]).await, &url);
    assert_failed(
        &run(&["healthcheck", "--url", &url]).await,
        "Connection refused",
    );
    for url in ["ftp://localhost", "localhost:9999", "nonsense with spaces"] {
        let ended = run(&["get", "scores", "Tom", "--url", url]).await;
        assert_eq!(ended.code, Some(2), "{}", ended.stderr);
        assert!(ended.stderr.contains("invalid URL"), "{}", ended.stderr);
    }
}

#[tokio::test]
async fn a_command_that_prints_json_fails_in_json() {
    let block = Block::claim();
    let seed = block.node(0).to_string();
    for (args, code, told) in [
        (
            &["cluster", "status", "--seeds", &seed][..],
            1,
            seed.as_str(),
        ),
        (&["group", "list", "--seeds", ":"], 2, "seeds"),
        (&["group", "list", "--sides"], 2, "--sides"),
    ] {
        let ended = run(&[args, &["--json"]].concat()).await;
        assert_eq!((ended.code, ended.stdout.as_str()), (Some(code), ""));
        let error: serde_json::Value =
            serde_json::from_str(&ended.stderr).expect("the output is JSON");
        assert_eq!(error["exit_code"], code);
        let text = error["error"].as_str().unwrap_or_default();
        assert!(text.contains(told), "{told:?} in {text}");
    }
}

#[tokio::test]
async fn healthcheck_distinguishes_liveness_from_readiness() {
    let mut cluster = Builder::new(1).frontends(1).serve().await;
    let url = format!("http://{}", cluster.frontend_admin(0));
    for args in [
        &["healthcheck", "--url", &url][..],
        &["healthcheck", "--ready", "--url", &url],
        &["healthcheck", "--started", "--url", &url],
    ] {
        let ended = run(args).await;
        assert_eq!(
            (ended.code, ended.stdout.as_str(), ended.stderr.as_str()),
            (Some(0), "", "")
        );
    }
    cluster.kill(&[0]);
    cluster.reached(0).await;
    for alive in [&["--url", &url][..], &["--started", "--url", &url]] {
        let ended = run(&[&["healthcheck"], alive].concat()).await;
        assert_eq!(ended.code, Some(0), "still alive: {}", ended.stderr);
    }
    let ended = run(&["healthcheck", "--ready", "--url", &url]).await;
    assert_eq!(ended.code, Some(1), "{}", ended.stderr);
    assert!(
        ended.stderr.contains("nodes: 0 of 1 reachable"),
        "{}",
        ended.stderr
    );
}
