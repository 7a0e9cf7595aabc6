//! Groups with two copies: losing a node causes no misses, and no deleted value reappears.

use nix::sys::signal::Signal;

use crate::control::moves::{ask_for_all, fill, shared_out};
use crate::harness::load::Load;
use crate::harness::metrics::sum;
use crate::testkit::builder::Builder;
use crate::testkit::http::ask;
use crate::testkit::processes::Processes;
use crate::testkit::rows::{ROWS, group, value};
use crate::testkit::wait::until;

/// Three nodes and a frontend, which serve `scores` with two copies.
async fn serving() -> Processes {
    let grown = Builder::new(3).frontends(1).start().await;
    shared_out(&grown, 3).await;
    apply(&grown, 2).await;
    grown.ready(0).await;
    grown
}

async fn apply(grown: &Processes, copies: u8) {
    let more = format!("ttl = '10m'\nttl_jitter = 0.0\ncopies = {copies}");
    grown.apply(&group("scores", &more)).await;
}

async fn of(grown: &Processes, nodes: &[usize], metric: &str) -> f64 {
    let mut all = 0.0;
    for node in nodes {
        all += sum((grown.hosts[*node], 2112).into(), metric, &[]).await;
    }
    all
}

/// The number of keys that these nodes have loaded from the origin.
async fn loaded(grown: &Processes, nodes: &[usize]) -> f64 {
    of(grown, nodes, "gcache_origin_loaded_keys_total").await
}

/// Waits until there is a copy of every row.
async fn copied(grown: &Processes) {
    until("there is a copy of every row", async || {
        let copies = of(grown, &[0, 1, 2], "gcache_cache_group_copied_entries").await;
        if copies >= ROWS as f64 {
            Ok(())
        } else {
            Err(format!("{copies}"))
        }
    })
    .await;
}

/// Retries a delete until it succeeds, and returns the number of refusals.
async fn delete(grown: &Processes, row: usize) -> u64 {
    let mut refused = 0;
    let path = format!("/v1/scores/key-{row}");
    until(&format!("{path} is deleted"), async || {
        let answer = ask(grown.http(0), "DELETE", &path).await;
        match answer.status {
            204 => Ok(()),
            status => Err(format!("{status} {}", answer.text())),
        }
        .inspect_err(|_| refused += 1)
    })
    .await;
    refused
}

#[tokio::test]
async fn a_killed_node_causes_no_miss() {
    let mut grown = serving().await;
    fill(&grown, ask_for_all).await;
    copied(&grown).await;
    let price = of(&grown, &[0, 1, 2], "gcache_cache_group_copied_bytes").await;
    let sent = of(&grown, &[0, 1, 2], "gcache_node_copied_bytes_total").await;
    assert!(
        price > sent && sent > ROWS as f64,
        "{price} kept, {sent} sent"
    );
    let explained = grown.json(&["ring", "explain", "scores", "key-1"]).await;
    let standby = &explained["members"][1];
    assert_eq!(standby["how"], "a copy of the owner's", "{explained}");
    assert_eq!(standby["stamps"], "valid", "{explained}");
    let before = loaded(&grown, &[0, 2]).await;
    let load = Load::start(&[grown.http(0)]);
    load.go_on_for(300).await;
    grown.kill(&[1]);
    // The standbys serve immediately, and then become owners.
    ask_for_all(&grown).await;
    assert_eq!(loaded(&grown, &[0, 2]).await, before);
    shared_out(&grown, 2).await;
    ask_for_all(&grown).await;
    load.go_on_for(300).await;
    load.stop().await.assert_none_failed();
    assert_eq!(loaded(&grown, &[0, 2]).await, before);
}

#[tokio::test]
async fn deleted_keys_stay_deleted_when_the_standby_takes_over() {
    let mut grown = serving().await;
    fill(&grown, ask_for_all).await;
    copied(&grown).await;
    for row in 0..100 {
        assert_eq!(delete(&grown, row).await, 0, "both nodes are running");
    }
    let before = loaded(&grown, &[0, 2]).await;
    grown.kill(&[1]);
    for row in 0..100 {
        let answer = grown.get(0, &format!("/v1/scores/key-{row}")).await;
        answer.assert_value(&value(row));
    }
    assert_eq!(
        loaded(&grown, &[0, 2]).await - before,
        100.0,
        "each was loaded again, and no copy was served"
    );
}

#[tokio::test]
async fn an_unresponsive_standby_blocks_deletes_only_briefly() {
    let grown = serving().await;
    fill(&grown, ask_for_all).await;
    copied(&grown).await;
    let frozen = grown.process(2);
    frozen.signal(Signal::SIGSTOP);
    for row in 0..50 {
        delete(&grown, row).await;
    }
    frozen.signal(Signal::SIGCONT);
    shared_out(&grown, 3).await;
    // The copies that it held before are now outdated.
    let before = loaded(&grown, &[0, 1, 2]).await;
    for row in 0..50 {
        let answer = grown.get(0, &format!("/v1/scores/key-{row}")).await;
        answer.assert_value(&value(row));
    }
    assert!(loaded(&grown, &[0, 1, 2]).await - before >= 50.0);
}

#[tokio::test]
async fn copies_are_kept_only_while_a_group_has_two() {
    let mut grown = serving().await;
    apply(&grown, 1).await;
    ask_for_all(&grown).await;
    let sent = of(&grown, &[0, 1, 2], "gcache_node_copied_bytes_total").await;
    assert_eq!(sent, 0.0, "no node should hold copies");
    apply(&grown, 2).await;
    copied(&grown).await;
    apply(&grown, 1).await;
    let shown = grown.json(&["group", "show", "scores"]).await;
    assert_eq!(shown["copies"], 1, "{shown}");
    for row in 0..50 {
        delete(&grown, row).await;
    }
    apply(&grown, 2).await;
    let before = loaded(&grown, &[0, 2]).await;
    grown.kill(&[1]);
    for row in 0..50 {
        let answer = grown.get(0, &format!("/v1/scores/key-{row}")).await;
        answer.assert_value(&value(row));
    }
    assert_eq!(loaded(&grown, &[0, 2]).await - before, 50.0);
}

/// Waits until the standby of each of these rows has a valid copy.
async fn all_copied(grown: &Processes, rows: std::ops::Range<usize>) {
    for row in rows {
        until(&format!("there is a copy of row {row}"), async || {
            let key = format!("key-{row}");
            let explained = grown.json(&["ring", "explain", "scores", &key]).await;
            let standby = &explained["members"][1];
            if standby["how"] == "a copy of the owner's" && standby["stamps"] == "valid" {
                Ok(())
            } else {
                Err(standby.to_string())
            }
        })
        .await;
    }
}

#[tokio::test]
async fn a_previous_owner_that_becomes_standby_has_copies_too() {
    let mut grown = Builder::new(2).build();
    grown.run(0);
    grown.run(1);
    grown.front();
    shared_out(&grown, 2).await;
    apply(&grown, 2).await;
    grown.ready(0).await;
    grown.stop(1).await;
    ask_for_all(&grown).await;
    // The previous owner of each moved partition becomes its standby, because there is no other node.
    grown.run(1);
    shared_out(&grown, 2).await;
    all_copied(&grown, 0..40).await;
}
