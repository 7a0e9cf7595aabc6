//! Unresponsive members lose their partitions, and regain them when they respond again.

use std::net::SocketAddr;

use futures_util::future::join_all;
use nix::sys::signal::Signal::{SIGCONT, SIGSTOP};
use serde_json::{Value, json};

use crate::testkit::builder::Builder;
use crate::testkit::http::{Answer, ask, ask_raw, request};
use crate::testkit::processes::Processes;
use crate::testkit::rows::group;
use crate::testkit::wait::until;

/// The keys of the rows that a [`Processes`] cluster has.
const KEYS: [&str; 3] = ["Tom", "Ada", "Bob"];

fn path(key: impl std::fmt::Display) -> String {
    format!("/v1/scores/{key}")
}

/// Three nodes and a frontend, which serve `scores`.
async fn serving() -> Processes {
    let grown = Builder::new(3).frontends(1).start().await;
    grown.apply(&group("scores", "ttl = '60s'")).await;
    grown
}

/// The member record of a node.
async fn member(grown: &Processes, node: usize) -> Result<Value, String> {
    let ended = grown.operate(&["cluster", "status", "--json"]).await;
    let status: Value = serde_json::from_str(&ended.stdout).map_err(|_| ended.stderr)?;
    let name = json!(format!("n{}", node + 1));
    let members = status["members"].as_array().cloned().unwrap_or_default();
    let found = members.into_iter().find(|member| member["name"] == name);
    found.ok_or_else(|| status.to_string())
}

/// Waits until a node has this status, and owns partitions or not, according to `owns`.
async fn is(grown: &Processes, node: usize, status: &str, owns: bool) {
    until(&format!("node {node} is {status}"), async || {
        let member = member(grown, node).await?;
        let is_so = member["status"] == status && (member["partitions"].as_u64() > Some(0)) == owns;
        if is_so {
            Ok(())
        } else {
            Err(member.to_string())
        }
    })
    .await;
}

fn detail(answer: &Answer) -> Option<String> {
    let told = answer.header("cache-status")?;
    let detail = told.split("detail=").nth(1)?;
    Some(detail.to_owned())
}

/// Deletes enough keys that every node owns some, and returns the refusals.
async fn refused_deletes(http: SocketAddr) -> Vec<Answer> {
    let mut refused = Vec::new();
    for key in 0..32 {
        let answer = ask(http, "DELETE", &path(key)).await;
        if answer.status != 204 {
            refused.push(answer);
        }
    }
    refused
}

async fn deletes_go_on(grown: &Processes) {
    until("every delete is acknowledged", async || {
        let refused = refused_deletes(grown.http(0)).await;
        if refused.is_empty() {
            Ok(())
        } else {
            Err(refused)
        }
    })
    .await;
}

#[tokio::test]
async fn a_bootstrap_node_serves_immediately_without_degraded_marks() {
    let grown = Builder::new(1).frontends(1).start().await;
    grown.apply(&group("scores", "ttl = '60s'")).await;
    // The command has returned, so the frontend knows the group.
    let answer = grown.get(0, &path("Tom")).await;
    answer.assert_value("630");
    assert_eq!(detail(&answer), None, "{answer:?}");
    assert_eq!(refused_deletes(grown.http(0)).await.len(), 0);
}

#[tokio::test]
async fn a_dead_member_loses_its_partitions_and_regains_them_after_its_restart() {
    let mut grown = serving().await;
    let victim = (grown.leader().await + 1) % 3;
    grown.kill(&[victim]);
    for key in 0..64 {
        let answer = grown.get(0, &path(key)).await;
        assert_eq!(answer.status, 404, "{answer:?}");
    }
    is(&grown, victim, "down", false).await;
    deletes_go_on(&grown).await;
    // Its standbys are owners by now, so no request falls back to a standby.
    until("all responses come from owners", async || {
        for key in 0..64 {
            let answer = grown.get(0, &path(key)).await;
            if detail(&answer).is_some() {
                return Err(answer);
            }
        }
        Ok(())
    })
    .await;
    grown.run(victim);
    is(&grown, victim, "up", true).await;
    deletes_go_on(&grown).await;
}

#[tokio::test]
async fn a_dead_leader_is_replaced_and_failed_over() {
    let mut grown = serving().await;
    let victim = grown.leader().await;
    grown.kill(&[victim]);
    for key in 0..64 {
        let answer = grown.get(0, &path(key)).await;
        assert_eq!(answer.status, 404, "{answer:?}");
    }
    let reset = grown.json(&["group", "reset", "scores"]).await;
    assert_eq!(reset["group"], "scores");
    deletes_go_on(&grown).await;
    is(&grown, victim, "down", false).await;
}

#[tokio::test]
async fn a_frozen_member_is_replaced_and_returns_when_it_thaws() {
    let grown = serving().await;
    let victim = (grown.leader().await + 1) % 3;
    let process = grown.process(victim);
    process.signal(SIGSTOP);
    is(&grown, victim, "down", false).await;
    deletes_go_on(&grown).await;
    process.signal(SIGCONT);
    is(&grown, victim, "up", true).await;
    deletes_go_on(&grown).await;
    grown.complete(3).await;
}

#[tokio::test]
async fn without_a_quorum_the_remaining_node_is_isolated_and_reports_it() {
    let grown = serving().await;
    for key in KEYS {
        grown.get(0, &path(key)).await;
    }
    let frozen = [0, 1];
    for node in frozen {
        grown.process(node).signal(SIGSTOP);
    }
    until("the remaining node is isolated", async || {
        let mut details = Vec::new();
        for key in 0..32 {
            let answer = grown.get(0, &path(key)).await;
            assert_eq!(answer.status, 404, "{answer:?}");
            details.push(detail(&answer));
        }
        let is_isolated = |detail: &Option<String>| detail.as_deref() == Some("isolated");
        if details.iter().all(is_isolated) {
            Ok(())
        } else {
            Err(details)
        }
    })
    .await;
    grown.tells(2, "isolated").await;
    // Some of these keys have neither their owner nor their standby left.
    for key in 100..132 {
        until("an isolated node serves its own load again", async || {
            let response = grown.get(0, &path(key)).await;
            assert_eq!(detail(&response).as_deref(), Some("isolated"));
            let is_hit = response.cache_status().contains("; hit");
            is_hit.then_some(()).ok_or(response)
        })
        .await;
        let no_cache = request("GET", &path(key), &[("cache-control", "no-cache")], b"");
        if key % 8 == 0 {
            let response = ask_raw(grown.http(0), &no_cache).await;
            assert!(response.cache_status().contains("fwd="), "{response:?}");
        }
    }
    // The frontend holds each delete until its deadline, so they are sent together.
    let http = grown.http(0);
    let deletes = (0..32).map(|key| async move { ask(http, "DELETE", &path(key)).await });
    let reset = grown.operate(&["group", "reset", "scores"]);
    let (refused, ended) = tokio::join!(join_all(deletes), reset);
    for answer in refused {
        assert!(answer.status == 503 || answer.status == 504, "{answer:?}");
    }
    assert_eq!(ended.code, Some(1));
    // The command may have reached a frozen node, which can execute it after thawing.
    let is_unknown = ended.stderr.contains("outcome unknown");
    assert!(
        is_unknown || ended.stderr.contains("no quorum"),
        "{}",
        ended.stderr
    );
    for node in frozen {
        grown.process(node).signal(SIGCONT);
    }
    grown.complete(3).await;
    deletes_go_on(&grown).await;
    let groups = grown.json(&["group", "list"]).await;
    let generation = groups["groups"][0]["generation"].as_u64();
    assert!(
        generation == Some(1) || is_unknown && generation == Some(2),
        "{generation:?}"
    );
}
