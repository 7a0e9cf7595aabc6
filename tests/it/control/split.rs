//! Seeds that belong to different clusters: the split is reported, and nothing selects one of them by chance.

use std::net::SocketAddr;

use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::harness::metrics;
use crate::testkit::builder::Builder;
use crate::testkit::http::try_ask;
use crate::testkit::process::Ended;
use crate::testkit::processes::{Processes, Seeds};
use crate::testkit::rows::group;
use crate::testkit::wait::until;

const SPLIT: &str = "the seeds belong to different clusters";

/// Waits until `/readyz?verbose` has this status and satisfies `is_expected`, and returns its text.
async fn readiness(admin: SocketAddr, status: u16, is_expected: impl Fn(&str) -> bool) -> String {
    until(&format!("the readiness of {admin}"), async || {
        let response = try_ask(admin, "GET", "/readyz?verbose").await;
        let response = response.map_err(|error| error.to_string())?;
        let text = response.text();
        if response.status == status && is_expected(&text) {
            Ok(text)
        } else {
            Err(text)
        }
    })
    .await
}

async fn exports_clusters(admin: SocketAddr, expected: u32) {
    until(&format!("{admin} knows {expected} clusters"), async || {
        let count = metrics::sum(admin, "gcache_discovery_known_clusters", &[]).await;
        (count as u32 == expected).then_some(()).ok_or(count)
    })
    .await;
}

/// Waits until the cluster of this node has a leader, and returns its ID.
async fn cluster_of(grown: &Processes, node: usize) -> String {
    let seed = grown.hosts[node].to_string();
    until("the cluster has a leader", async || {
        let args = ["cluster", "status", "--json"];
        let ended = grown.operate_at(&seed, &args).await;
        if ended.code != Some(0) {
            return Err(ended);
        }
        let status: Value = serde_json::from_str(&ended.stdout).expect("valid JSON");
        Ok(status["cluster_id"]
            .as_str()
            .expect("a cluster ID")
            .to_owned())
    })
    .await
}

async fn serves_scores(grown: &Processes, frontend: usize) {
    grown.ready(frontend).await;
    until("the frontend serves the group", async || {
        let response = grown.get(frontend, "/v1/scores/Tom").await;
        (response.status == 200).then_some(()).ok_or(response)
    })
    .await;
}

/// Starts n1 as a cluster of its own that has the group `scores`, and returns its ID.
async fn start_first(grown: &mut Processes) -> String {
    grown.run_in("one", 0, &["--bootstrap"]);
    let cluster = cluster_of(grown, 0).await;
    grown.apply(&group("scores", "ttl = '60s'")).await;
    cluster
}

/// Starts n2 as a second cluster by hiding n1 from it, and returns its ID.
async fn start_second(grown: &mut Processes) -> String {
    let own: &'static str = grown.hosts[1].to_string().leak();
    let seeds = std::mem::replace(&mut grown.seeds, Seeds::Text(own));
    grown.run_in("two", 1, &["--bootstrap"]);
    grown.seeds = seeds;
    cluster_of(grown, 1).await
}

/// Starts n2 as the cluster that is recovered from `state.snapshot`, and returns its ID.
async fn start_recovered(grown: &mut Processes) -> String {
    let recover = "cluster recover --data-dir recovered --id n2 --from state.snapshot";
    grown.json(&recover.split(' ').collect::<Vec<_>>()).await;
    grown.run_in("recovered", 1, &[]);
    cluster_of(grown, 1).await
}

/// Repeats a command until its result `is_expected`. On a saturated machine, a command can miss a seed's response.
async fn run_until(
    grown: &Processes,
    seeds: &str,
    args: &[&str],
    is_expected: impl Fn(&Ended) -> bool,
) -> Ended {
    until(&format!("the result of {args:?}"), async || {
        let _absent = std::fs::remove_file(grown.folder().join("any.snapshot"));
        let ended = grown.operate_at(seeds, args).await;
        if is_expected(&ended) {
            Ok(ended)
        } else {
            Err(ended)
        }
    })
    .await
}

/// Checks that `cluster status` lists the clusters of n1 and n2, and that other commands use neither.
async fn assert_commands_refuse(grown: &Processes, seeds: &str, clusters: [&str; 2]) {
    let is_refused = |ended: &Ended| ended.code == Some(1) && ended.stderr.contains(SPLIT);
    let text = run_until(grown, seeds, &["cluster", "status"], is_refused).await;
    let is_complete =
        |ended: &Ended| is_refused(ended) && !ended.stdout.contains("\"groups\": null");
    let ended = run_until(grown, seeds, &["cluster", "status", "--json"], is_complete).await;
    let status: Value = serde_json::from_str(&ended.stdout).expect("valid JSON");
    assert_eq!(status["cluster_id"], Value::Null);
    let split = status["split"].as_array().expect("a list of clusters");
    assert_eq!(split.len(), 2, "{status}");
    for (node, cluster) in clusters.into_iter().enumerate() {
        let address = grown.grpc(node).to_string();
        let mut rows = text.stdout.lines();
        let is_listed = rows.any(|row| row.starts_with(&address) && row.contains(cluster));
        assert!(is_listed, "{text:?}");
        let entry = split
            .iter()
            .find(|it| it["cluster_id"] == cluster)
            .expect("the cluster is listed");
        let seed = json!({ "address": address, "name": format!("n{}", node + 1) });
        assert_eq!(entry["seeds"], json!([seed]));
        assert!(node > 0 || entry["groups"] == 1, "{status}");
    }
    // Each is harmless to the rest of the test if an attempt reaches only one cluster.
    for command in [
        &["group", "apply", "groups.toml"][..],
        &["group", "reset", "scores"],
        &["group", "list"],
        &["ring", "resume"],
        &["cluster", "finalize"],
        &["cluster", "snapshot", "--any", "any.snapshot"],
    ] {
        run_until(grown, seeds, command, is_refused).await;
    }
}

#[tokio::test]
async fn a_second_cluster_is_reported_and_not_chosen_until_it_is_removed() {
    let mut grown = Builder::new(3).build();
    let first = start_first(&mut grown).await;
    grown.front();
    serves_scores(&grown, 0).await;
    let healthy = grown.json(&["cluster", "status"]).await;

    let second = start_second(&mut grown).await;
    grown.front();
    grown.run_in("three", 2, &[]);
    let running = [grown.node_admin(0), grown.frontend_admin(0)];
    let new = [grown.node_admin(2), grown.frontend_admin(1)];
    let (one, two) = (grown.grpc(0), grown.grpc(1));
    assert_eq!(healthy.get("split"), Some(&Value::Null));
    let stray = format!("{second} ({two})");
    for admin in running {
        let text = readiness(admin, 200, |text| text.contains("[!] split: ")).await;
        assert!(text.contains(&stray), "{text}");
        assert!(text.contains(&format!("{first} (this process")), "{text}");
    }
    for admin in new {
        let text = readiness(admin, 503, |text| text.contains(SPLIT)).await;
        assert!(text.contains(&stray), "{text}");
        assert!(text.contains(&format!("{first} ({one})")), "{text}");
    }
    for admin in running.into_iter().chain(new) {
        exports_clusters(admin, 2).await;
    }
    grown.get(0, "/v1/scores/Tom").await.assert_value("630");
    for seeds in [format!("{one},{two}"), format!("{two},{one}")] {
        assert_commands_refuse(&grown, &seeds, [&first, &second]).await;
    }
    let response = grown.get(1, "/v1/scores/Tom").await;
    response.assert_problem(503, "no-topology", &[]);

    // The repair of the runbook: the stray node restarts with an empty directory.
    grown.kill(&[1]);
    grown.run_in("empty", 1, &[]);
    serves_scores(&grown, 1).await;
    for admin in running.into_iter().chain(new) {
        readiness(admin, 200, |text| !text.contains(SPLIT)).await;
        exports_clusters(admin, 1).await;
    }
    assert_eq!(grown.completed(3).await["cluster_id"], json!(first));
}

#[tokio::test]
async fn a_seed_that_stops_responding_neither_ends_a_split_nor_blocks_a_new_frontend() {
    let mut grown = Builder::new(2).build();
    start_first(&mut grown).await;
    start_second(&mut grown).await;
    grown.front();
    let waiting = grown.frontend_admin(0);
    readiness(waiting, 503, |text| text.contains("[-] split: ")).await;

    grown.process(1).signal(Signal::SIGSTOP);
    grown.front();
    serves_scores(&grown, 1).await;
    // The first frontend's queries have timed out for as long as the second one's.
    let text = grown.readiness(0).await.unwrap().text();
    assert!(text.contains("[-] split: "), "{text}");
    grown.process(1).signal(Signal::SIGCONT);
}

#[tokio::test]
async fn a_recovered_cluster_is_chosen_over_the_one_that_it_supersedes() {
    let mut grown = Builder::new(2).build();
    let old = start_first(&mut grown).await;
    grown.json(&["cluster", "snapshot", "state.snapshot"]).await;
    let host = grown.hosts[1].to_string();
    let new = start_recovered(&mut grown).await;

    grown.front();
    serves_scores(&grown, 0).await;
    let following = format!("{new} (this process");
    let admin = grown.frontend_admin(0);
    readiness(admin, 200, |text| text.contains(&following)).await;
    // Commands try the last seed first.
    let seeds = format!("{host},{}", grown.hosts[0]);
    let args = ["cluster", "status", "--json"];
    let is_split = |ended: &Ended| ended.code == Some(0) && ended.stdout.contains("superseded_by");
    let ended = run_until(&grown, &seeds, &args, is_split).await;
    let status: Value = serde_json::from_str(&ended.stdout).unwrap();
    assert_eq!(status["cluster_id"], json!(new));
    let split = status["split"].as_array().unwrap();
    let superseded = split.iter().find(|it| it["cluster_id"] == old).unwrap();
    assert_eq!(superseded["superseded_by"], json!(new));
}

#[tokio::test]
async fn commands_detect_a_split_behind_one_dns_name() {
    let mut grown = Builder::new(2).named_seeds().build();
    grown.resolve(&[0]);
    let first = start_first(&mut grown).await;
    grown.json(&["cluster", "snapshot", "state.snapshot"]).await;
    let second = start_second(&mut grown).await;
    grown.resolve(&[0, 1]);
    assert_commands_refuse(&grown, "nodes.test", [&first, &second]).await;

    grown.kill(&[1]);
    let recovered = start_recovered(&mut grown).await;
    let args = ["cluster", "snapshot", "--any", "any.snapshot", "--json"];
    for order in [[0, 1], [1, 0]] {
        grown.resolve(&order);
        run_until(&grown, "nodes.test", &args, |ended| {
            ended.stdout.contains(&recovered)
        })
        .await;
    }
}
