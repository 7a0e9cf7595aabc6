//! The cluster name: processes and old Raft logs with another name are refused everywhere, and the refusal is reported.

use std::process::Command;

use nix::sys::signal::Signal;

use crate::harness::control::logs;
use crate::harness::metrics;
use crate::testkit::builder::Builder;
use crate::testkit::http::get;
use crate::testkit::process::GCACHE;
use crate::testkit::wait::until;

const WEST: [&str; 2] = ["--cluster-name", "west"];

/// The error that a process of the cluster `west` receives.
const REFUSED: &str = "this node belongs to cluster \"east\", but the caller belongs to \"west\"";

#[tokio::test]
async fn processes_with_another_cluster_name_are_refused_everywhere_and_report_it() {
    let mut grown = Builder::new(3).build();
    grown.set = vec!["cluster.name=east".into()];
    grown.run(0);
    grown.run(1);
    until("both are members", async || {
        let state = grown
            .operate(&["cluster", "status", "--cluster-name", "east"])
            .await;
        match state.stdout.matches(" up ").count() {
            2 => Ok(()),
            _ => Err(state.stdout + &state.stderr),
        }
    })
    .await;

    // A node of another environment, whose seeds point to this cluster.
    grown.set.clear();
    grown.data[2] = grown.folder().join("of-the-west");
    grown.run_with(2, &WEST);
    grown.tells(2, REFUSED).await;
    let ready = get(grown.node_admin(2), "/readyz").await;
    assert_eq!(ready.status, 503, "{ready:?}");
    let reason = ["reason=\"other_name\""];
    let admin = grown.node_admin(2);
    let obstacle = metrics::sum(admin, "gcache_node_obstacle_info", &reason).await;
    assert!((obstacle - 1.0).abs() < f64::EPSILON, "{obstacle}");

    // A frontend.
    grown.set = vec!["cluster.name=west".into()];
    grown.front();
    logs(&grown.frontends[0], "cluster.name must be the same on both").await;
    let http = grown.http(0);
    assert_eq!(get(http, "/v1/scores/Tom").await.status, 503);

    // An operator's command, even a read-only one.
    for args in [&["cluster", "status"][..], &["ring", "pause"]] {
        let refused = grown.operate(&[args, &WEST].concat()).await;
        assert_eq!(refused.code, Some(1), "{}", refused.stderr);
        assert!(refused.stderr.contains(REFUSED), "{}", refused.stderr);
    }
    let bad = grown
        .operate(&["cluster", "status", "--cluster-name", "WEST"])
        .await;
    assert_eq!(bad.code, Some(2), "{}", bad.stderr);
    let named = grown
        .operate(&["cluster", "status", "--json", "--cluster-name", "east"])
        .await;
    assert!(
        named.stdout.contains("\"cluster\": \"east\""),
        "{}",
        named.stdout
    );
}

#[tokio::test]
async fn a_log_with_another_cluster_name_is_refused_and_a_recovery_may_rename_it() {
    let mut grown = Builder::new(1).start().await;
    grown.process(0).signal(Signal::SIGTERM);
    let _stopped = grown.nodes[0]
        .take()
        .expect("the process is running")
        .ended()
        .await;
    grown.run_with(0, &WEST);
    let ended = grown.nodes[0].take().expect("it was started").ended().await;
    let why = "contains a Raft log of cluster \"gcache\", but cluster.name is \"west\"";
    assert!(ended.stderr.contains(why), "{}", ended.stderr);

    let data = grown.data[0].display().to_string();
    let recover = [
        "cluster",
        "recover",
        "--data-dir",
        &data,
        "--force",
        "--json",
    ];
    let renamed = Command::new(*GCACHE)
        .args([&recover[..], &WEST].concat())
        .output()
        .expect("the process is running");
    let renamed = String::from_utf8_lossy(&renamed.stdout).into_owned();
    assert!(renamed.contains("\"cluster\": \"west\""), "{renamed}");
    grown.run_with(0, &WEST);
    until("the renamed cluster responds", async || {
        let status = grown
            .operate(&[&["cluster", "status"][..], &WEST].concat())
            .await;
        match status.code {
            Some(0) => Ok(()),
            _ => Err(status.stderr),
        }
    })
    .await;
}
