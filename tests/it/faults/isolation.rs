//! A frontend that most nodes do not respond to. To a frontend, a frozen node looks like one behind a network partition.

use std::net::SocketAddr;

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::fronted::server;
use crate::harness::metrics::sum;
use crate::harness::versions::rows;
use crate::testkit::builder::Builder;
use crate::testkit::http::{ask, ask_raw, get, request};
use crate::testkit::postgres::Postgres;
use crate::testkit::processes::Processes;
use crate::testkit::rows::group;
use crate::testkit::wait::until;

const ISOLATED: &str = "frontend is isolated";

/// Three nodes and one frontend with this `frontend.deadline`, in front of a PostgreSQL server.
async fn start(deadline: &str) -> (TempDir, Postgres, Processes) {
    let (folder, postgres) = server(&rows(), &[], None);
    let builder = Builder::new(3).frontends(1).origin(postgres.url());
    let deadline = format!("frontend.deadline={deadline}");
    let grown = builder.set_frontends(&[deadline]).start().await;
    grown.apply(&group("scores", "ttl = '60s'")).await;
    for node in 0..3 {
        grown.applies(node, "scores", 1).await;
    }
    until("the frontend serves the group", async || {
        let answer = grown.get(0, "/v1/scores/key-0").await;
        (answer.status == 200).then_some(()).ok_or(answer)
    })
    .await;
    (folder, postgres, grown)
}

fn signal(grown: &Processes, nodes: &[usize], signal: Signal) {
    for node in nodes {
        grown.process(*node).signal(signal);
    }
}

async fn until_readiness_is(grown: &Processes, status: u16, words: &str) {
    until(&format!("readiness is {status}, {words}"), async || {
        let answer = grown.readiness(0).await?;
        let is_met = answer.status == status && answer.text().contains(words);
        is_met.then_some(()).ok_or(answer.text())
    })
    .await;
}

async fn held(admin: SocketAddr) -> f64 {
    sum(admin, "gcache_frontend_held_calls_total", &[]).await
}

#[tokio::test]
async fn an_isolated_frontend_is_unready_and_holds_requests_until_it_can_serve_them() {
    let (_folder, mut postgres, grown) = start("100s").await;
    postgres.stop();
    signal(&grown, &[1, 2], Signal::SIGSTOP);
    until_readiness_is(&grown, 503, "probable network partition").await;
    // Until its lease ends, the remaining node acknowledges invalidations.
    grown.tells(0, "isolated").await;

    let http = grown.http(0);
    let many = request(
        "POST",
        "/v1/scores",
        &[("content-type", "application/json")],
        br#"{"keys":["key-3"]}"#,
    );
    let read = tokio::spawn(get(http, "/v1/scores/key-1"));
    let delete = tokio::spawn(ask(http, "DELETE", "/v1/scores/key-2"));
    let read_many = tokio::spawn(async move { ask_raw(http, &many).await });
    until("all three requests are held", async || {
        let held = held(grown.frontend_admin(0)).await;
        (held >= 3.0).then_some(()).ok_or(held)
    })
    .await;
    assert!(!read.is_finished() && !delete.is_finished() && !read_many.is_finished());

    signal(&grown, &[1, 2], Signal::SIGCONT);
    postgres.resume();
    read.await.unwrap().assert_value("0");
    assert_eq!(delete.await.unwrap().status, 204);
    let many = read_many.await.unwrap().text();
    assert!(many.contains("\"value\":\"0\""), "{many}");
    until_readiness_is(&grown, 200, "3 of 3 reachable").await;
}

#[tokio::test]
async fn a_held_request_fails_at_its_deadline() {
    let (_folder, _postgres, grown) = start("2s").await;
    signal(&grown, &[0, 1, 2], Signal::SIGSTOP);
    until_readiness_is(&grown, 503, "0 of 3 reachable").await;
    // Readiness follows the first core to notice. On another, a request can reach its deadline before it is held.
    until("a held request fails with its cause", async || {
        let before = held(grown.frontend_admin(0)).await;
        let answer = grown.get(0, "/v1/scores/key-1").await;
        let was_held = held(grown.frontend_admin(0)).await > before;
        (answer.status == 503 && was_held)
            .then_some(())
            .ok_or(answer)
    })
    .await;
}

#[tokio::test]
async fn held_keys_do_not_keep_the_other_keys_of_a_request_from_being_served() {
    let mut grown = Builder::apart(3, 1).build();
    grown.set_frontends = vec!["frontend.deadline=2s".to_owned()];
    (0..3).for_each(|node| grown.run(node));
    grown.front();
    grown.complete(3).await;
    grown.apply(&group("scores", "ttl = '60s'")).await;
    let network = grown.network();
    network.cut(&[network.frontend(0)], &grown.hosts[1..3]);
    until_readiness_is(&grown, 200, "1 of 3 reachable").await;

    // Two thirds are held, which is more than a multi-delete has in flight.
    let keys: Vec<_> = (0..400).map(|n| format!("key-{n}")).collect();
    let body = json!({ "keys": keys }).to_string();
    let headers = [("content-type", "application/json")];
    let delete = request("POST", "/v1/scores/delete", &headers, body.as_bytes());
    until("the reachable node's last keys are deleted", async || {
        let answer = ask_raw(grown.http(0), &delete).await;
        let reply: Value = serde_json::from_str(&answer.text()).unwrap();
        let is_served = (300..400).any(|index| reply["results"][index]["status"] == 204);
        is_served.then_some(()).ok_or(answer)
    })
    .await;
    assert!(held(grown.frontend_admin(0)).await > 0.0);
}

#[tokio::test]
async fn a_dead_node_and_a_database_outage_neither_hold_requests_nor_isolate() {
    let (_folder, mut postgres, mut grown) = start("2s").await;
    grown.kill(&[2]);
    postgres.stop();
    // On an overloaded machine the other nodes can be briefly unresponsive, and requests are then correctly held.
    until("a miss fails without being held", async || {
        let before = held(grown.frontend_admin(0)).await;
        let answer = grown.get(0, "/v1/scores/key-1").await;
        let was_held = held(grown.frontend_admin(0)).await > before;
        (answer.status == 503 && !was_held)
            .then_some(())
            .ok_or(answer)
    })
    .await;
    until_readiness_is(&grown, 200, " reachable").await;
    let log = grown.frontends[0].stderr();
    let lost_a_second_node = log.contains("pings timed out") || log.contains("ping timed out");
    assert!(!log.contains(ISOLATED) || lost_a_second_node, "{log}");
}

#[tokio::test]
async fn processes_without_cpu_time_do_not_isolate_a_frontend_while_the_database_is_reachable() {
    let (_folder, _postgres, grown) = start("10s").await;
    signal(&grown, &[1, 2], Signal::SIGSTOP);
    until_readiness_is(&grown, 200, "1 of 3 reachable").await;
    // Each stall is longer than the timeouts of pings and probes.
    for process in [grown.process(0), &grown.frontends[0], grown.process(0)] {
        process.signal(Signal::SIGSTOP);
        tokio::time::sleep(std::time::Duration::from_millis(1200)).await;
        process.signal(Signal::SIGCONT);
        until_readiness_is(&grown, 200, "1 of 3 reachable").await;
    }
    let log = grown.frontends[0].stderr();
    assert!(!log.contains(ISOLATED), "{log}");
}
