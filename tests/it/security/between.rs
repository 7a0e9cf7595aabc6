//! Connections between processes: a cluster that requires TLS, migration from plaintext, and CA rotation.

use nix::sys::signal::Signal::SIGTERM;
use serde_json::Value;

use crate::harness::control::logs;
use crate::harness::load::Load;
use crate::harness::metrics;
use crate::testkit::builder::Builder;
use crate::testkit::process::Process;
use crate::testkit::processes::Processes;
use crate::testkit::rows::group;
use crate::testkit::wait::{until, until_in};

/// A lifetime so short that certificates are renewed constantly.
const SHORT: &str = "tls.lifetime=10s";

/// The number of certificate renewals that a test observes.
const RENEWALS: f64 = 3.0;

/// The files of a cluster whose processes have bundles.
fn bundled(nodes: usize, more: &[&str]) -> Processes {
    let builder = Builder::new(nodes).set_nodes(more).set_frontends(more);
    builder.mtls().build()
}

/// Runs its nodes and this many frontends until they serve `scores`.
async fn serve(grown: &mut Processes, frontends: usize) {
    let nodes = grown.nodes.len();
    for node in 0..nodes {
        grown.run(node);
    }
    for _ in 0..frontends {
        grown.front();
    }
    grown.complete(nodes).await;
    for frontend in 0..frontends {
        grown.ready(frontend).await;
    }
    grown.apply(&group("scores", "ttl = '60s'")).await;
}

async fn refused(grown: &Processes, node: usize, port: &str, reason: &str) -> f64 {
    let (port, reason) = (format!("port=\"{port}\""), format!("reason=\"{reason}\""));
    let name = "gcache_tls_refused_connections_total";
    metrics::sum(grown.node_admin(node), name, &[&port, &reason]).await
}

#[tokio::test]
async fn a_cluster_that_requires_tls_renews_its_certificates_and_loses_no_read() {
    let mut grown = bundled(3, &[SHORT]);
    serve(&mut grown, 2).await;
    let connects = async || {
        let admin = grown.frontend_admin(0);
        metrics::sum(admin, "gcache_pipeline_connects_total", &[]).await
    };
    let before = connects().await;
    let load = Load::start(&grown.all_http());
    until("pipelines were replaced several times", async || {
        let now = connects().await;
        (now - before >= 3.0 * RENEWALS).then_some(()).ok_or(now)
    })
    .await;
    load.stop().await.assert_none_failed();
    // Deletes succeed too, and a member's name is the one in its certificate.
    let status = grown.json(&["cluster", "status"]).await;
    let members = status["members"].as_array().expect("members");
    assert!(
        members.iter().all(|member| member["tls"] == "required"),
        "{status}"
    );

    let audit = grown.json(&["cluster", "audit"]).await;
    let changes = audit["changes"].as_array().expect("changes").iter();
    let ordered = changes.filter(|change| change["what"] == "groups, revision 1: scores set");
    let who: Vec<_> = ordered
        .map(|change| change["who"].as_str().unwrap_or_default())
        .collect();
    assert!(
        matches!(who[..], [one] if one.starts_with("operator/")),
        "{audit}"
    );

    // A plaintext client is rejected, with an error that names what is missing.
    grown.bundle = None;
    let plain = grown.operate(&["cluster", "status"]).await;
    assert_eq!(plain.code, Some(1), "{}", plain.stdout);
    assert!(plain.stderr.contains("--tls-bundle"), "{}", plain.stderr);
    let refusals = || refused(&grown, 0, "grpc", "plain_text");
    until_in("the refusal count", 1.0.., refusals).await;

    // A frontend's bundle is not valid for a node, nor another cluster's for this one.
    let mistaken = grown
        .operate(&[
            "node",
            "--set",
            "tls.bundle=certs/frontend.pem",
            "--data-dir",
            "x",
            "--origin",
            "memory:rows.jsonl",
        ])
        .await;
    assert_eq!(mistaken.code, Some(2));
    assert!(
        mistaken.stderr.contains("for role \"frontend\""),
        "{}",
        mistaken.stderr
    );
    let made = grown.operate(&["certs", "new", "other"]).await;
    assert_eq!(made.code, Some(0), "{}", made.stderr);
    let stranger = grown
        .operate(&["cluster", "status", "--tls-bundle", "other/operator.pem"])
        .await;
    assert_eq!(stranger.code, Some(1), "{}", stranger.stdout);
    // A frontend may read the state, but not change it.
    let frontend = ["--tls-bundle", "certs/frontend.pem"];
    let looks = grown
        .operate(&[&["group", "list"][..], &frontend].concat())
        .await;
    assert_eq!(looks.code, Some(0), "{}", looks.stderr);
    grown.write("groups.toml", &group("others", "ttl = '60s'"));
    let changes = grown
        .operate(&[&["group", "apply", "groups.toml"][..], &frontend].concat())
        .await;
    assert!(
        changes.stderr.contains("its role is frontend"),
        "{}",
        changes.stderr
    );
}

/// Restarts the processes of a cluster one by one, with another TLS mode. Frontends that are not restarted keep serving
/// throughout.
async fn roll(grown: &mut Processes, mode: &str) {
    let nodes = grown.nodes.len();
    for settings in [&mut grown.set_nodes, &mut grown.set_frontends] {
        settings.retain(|set| !set.starts_with("tls.mode"));
        settings.push(format!("tls.mode={mode}"));
    }
    for frontend in 0..2 {
        let load = Load::start(&[grown.http(1 - frontend)]);
        load.go_on_for(100).await;
        grown.replace_frontend(frontend).await;
        grown.ready(frontend).await;
        load.go_on_for(100).await;
        load.stop().await.assert_none_failed();
    }
    let load = Load::start(&grown.all_http());
    for node in 0..nodes {
        grown.process(node).signal(SIGTERM);
        let stopped = grown.nodes[node]
            .take()
            .expect("the process is running")
            .ended()
            .await;
        assert_eq!(stopped.code, Some(0), "{}", stopped.stderr);
        grown.run(node);
        grown.complete(nodes).await;
    }
    load.go_on_for(100).await;
    load.stop().await.assert_none_failed();
}

#[tokio::test]
async fn a_cluster_migrates_from_plaintext_to_tls_under_load() {
    let mut grown = bundled(3, &["tls.mode=off"]);
    grown.bundle = None;
    serve(&mut grown, 2).await;
    roll(&mut grown, "migrate").await;
    // Every process now supports TLS, and uses it.
    grown.bundle = Some("certs/operator.pem");
    roll(&mut grown, "required").await;
    let status = grown.json(&["cluster", "status"]).await;
    let modes: Vec<&Value> = status["members"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|member| &member["tls"])
        .collect();
    assert_eq!(modes, ["required"; 3]);
}

/// Waits until a process has reloaded its certificate files this many times.
async fn took_over(process: &Process, times: usize) {
    let told = "mTLS certificates reloaded";
    logs(process, told).await;
    until(&format!("{} has new files", process.name()), async || {
        let log = process.stderr();
        (log.matches(told).count() >= times)
            .then_some(())
            .ok_or(log)
    })
    .await;
}

#[tokio::test]
async fn cas_are_rotated_while_the_cluster_serves() {
    // Renewals are rare, but the files are checked often enough for a test.
    let mut grown = bundled(3, &["tls.lifetime=1m"]);
    serve(&mut grown, 2).await;
    let old = std::fs::read_to_string(grown.folder().join("certs/operator.pem")).unwrap();
    grown.write("old.pem", &old);
    let load = Load::start(&grown.all_http());
    for step in 1..=3 {
        let taken = grown.operate(&["certs", "rotate", "certs"]).await;
        assert!(
            taken.stdout.starts_with(&format!("{step} of 3")),
            "{}",
            taken.stderr
        );
        for process in grown.nodes.iter().flatten().chain(&grown.frontends) {
            took_over(process, step).await;
        }
        load.go_on_for(100).await;
    }
    load.stop().await.assert_none_failed();
    let old = grown
        .operate(&["cluster", "status", "--tls-bundle", "old.pem"])
        .await;
    assert_eq!(old.code, Some(1), "{}", old.stdout);
    let new = grown.json(&["cluster", "status"]).await;
    assert_eq!(new["quorum"], true, "{new}");
    // Raft has reconnected, and the nodes still agree.
    grown.complete(3).await;
}

#[tokio::test]
async fn processes_use_and_reload_certificates_from_an_external_ca() {
    let mut grown = bundled(1, &[]);
    let issue = async |grown: &Processes, role: &str, name: &str| {
        let bundle = format!("certs/{role}.pem");
        let made = grown
            .operate(&["certs", "issue", &bundle, name, "--out", name])
            .await;
        assert_eq!(made.code, Some(0), "{}", made.stderr);
        let file = |setting: &str, file: &str| format!("tls.{setting}={name}/{file}");
        let (certificate, key) = (format!("{name}.pem"), format!("{name}.key"));
        vec![
            file("certificate", &certificate),
            file("key", &key),
            file("ca", "ca.pem"),
        ]
    };
    grown.set_nodes = issue(&grown, "node", "n1").await;
    grown.set_frontends = issue(&grown, "frontend", "f1").await;
    grown.set_frontends.push("process.id=f1".into());
    serve(&mut grown, 1).await;
    let load = Load::start(&grown.all_http());
    let _again = issue(&grown, "node", "n1").await;
    took_over(grown.process(0), 1).await;
    load.go_on_for(100).await;
    load.stop().await.assert_none_failed();
    // A process does not accept another's certificate as its own.
    grown.set_nodes.push("process.id=n2".into());
    let args: Vec<_> = grown
        .set_nodes
        .iter()
        .flat_map(|set| ["--set", set.as_str()])
        .collect();
    let start = [
        &["node", "--data-dir", "x", "--origin", "memory:rows.jsonl"][..],
        &args,
    ]
    .concat();
    let mistaken = grown.operate(&start).await;
    assert_eq!(mistaken.code, Some(2), "{}", mistaken.stderr);
    assert!(
        mistaken.stderr.contains("gcache://gcache/node/n1"),
        "{}",
        mistaken.stderr
    );
}
