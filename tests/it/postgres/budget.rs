//! The connections of a whole cluster, counted from PostgreSQL's log, never exceed the operator's budget while nodes
//! join, leave, die or hang.
//!
//! `GCACHE_BUDGET_NODES` sets the number of nodes. The budget is five connections per node.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use nix::sys::signal::Signal::{SIGCONT, SIGSTOP, SIGTERM};

use crate::harness::fronted::{query, server};
use crate::harness::metrics;
use crate::harness::versions::{Versions, rows};
use crate::testkit::builder::Builder;
use crate::testkit::http::get;
use crate::testkit::postgres::Postgres;
use crate::testkit::processes::{Processes, Seeds};
use crate::testkit::rows::group;
use crate::testkit::wait::{until, until_eq};

/// The default number of nodes.
const NODES: usize = 4;

/// Connections for each node.
const EACH: usize = 5;

/// The log marker at which counting starts.
const MARK: &str = "counted from here on";

/// The peak number of gcache's connections since the marker.
fn most(postgres: &Postgres) -> usize {
    let log = postgres.log();
    let (mut open, mut most, mut is_counted) = (BTreeSet::new(), 0, false);
    for line in log.lines() {
        let Some((pid, said)) = line.split_once(' ') else {
            continue;
        };
        if said.contains("connection authorized") && said.contains("application_name=gcache/") {
            open.insert(pid.to_owned());
        } else if said.contains("disconnection:") {
            open.remove(pid);
        }
        is_counted |= said.contains(MARK);
        if is_counted {
            most = most.max(open.len());
        }
    }
    most
}

/// Waits until every member has released the connections beyond its share.
async fn is_shared(grown: &Processes) {
    until("the connections are shared", async || {
        // A node that is opening its whole pool on a busy machine can miss the command's timeout.
        let ended = grown.operate(&["settings", "show", "--json"]).await;
        let shown: serde_json::Value =
            serde_json::from_str(&ended.stdout).map_err(|_| ended.stderr)?;
        let rows = shown["settings"].as_array().cloned().unwrap_or_default();
        let row = rows
            .into_iter()
            .find(|row| row["setting"] == "origin.connections");
        match row {
            Some(row) if row["pending"].is_null() => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
}

#[tokio::test]
async fn a_server_with_too_few_connection_slots_is_reported_to_operators() {
    let (_folder, postgres) = server(&rows(), &["max_connections=40"], None);
    let grown = Builder::new(1).origin(postgres.url()).start().await;
    grown
        .json(&["settings", "set", "origin.connections=60"])
        .await;
    let words = "allows 37 connections, but origin.connections is 60";
    grown.tells(0, words).await;
    grown.write("groups.toml", &group("scores", "ttl = '60s'"));
    let planned = grown.operate(&["group", "plan", "groups.toml"]).await;
    assert!(planned.stdout.contains(words), "{planned:?}");
    grown
        .json(&["settings", "set", "origin.connections=30"])
        .await;
    until("the problem is no longer reported", async || {
        let ready = get(grown.node_admin(0), "/readyz?verbose").await.text();
        if ready.contains("connections, but origin.connections") {
            Err(ready)
        } else {
            Ok(())
        }
    })
    .await;
    assert_eq!(grown.process(0).stderr().matches(words).count(), 1);
    let few = grown
        .operate(&["settings", "set", "origin.connections=2"])
        .await;
    assert!(
        few.code == Some(2) && few.stderr.contains("less than 3"),
        "{few:?}"
    );
}

#[tokio::test]
async fn by_default_a_cluster_leaves_two_thirds_of_the_connections_to_the_application() {
    // Each allows 18 connections.
    for limit in [
        "alter database postgres connection limit 18",
        "alter role app connection limit 18",
        "",
    ] {
        let slots = if limit.is_empty() {
            "max_connections=21"
        } else {
            "max_connections=100"
        };
        let settings = [
            "log_connections=on",
            "log_disconnections=on",
            "log_line_prefix=%p ",
            slots,
        ];
        let sql = format!(
            "create table notes (); create role app login password 'app'; grant all on notes to app; {limit}"
        );
        let (_folder, postgres) = server(&sql, &settings, None);
        let grown = Builder::new(3)
            .frontends(1)
            .origin(&postgres.url_of("app", "app", "postgres"))
            .start()
            .await;
        let slow = "SELECT k, k FROM unnest($1) k, pg_sleep(0.05)";
        grown.apply(&query("slow", "bigint", slow)).await;
        postgres.sql(&format!("do $$ begin raise log '{MARK}'; end $$"));
        let paths: Vec<_> = (0..150).map(|key| format!("/v1/slow/{key}")).collect();
        for answer in join_all(paths.iter().map(|path| grown.get(0, path))).await {
            assert_eq!(answer.status, 200, "{answer:?}");
        }
        let most = most(&postgres);
        assert!(
            (3..=6).contains(&most),
            "{most} connections with {slots} {limit}"
        );

        grown
            .json(&["settings", "set", "origin.connections=14"])
            .await;
        until_eq("the operator's limit applies", 4.0, async || {
            metrics::sum(grown.node_admin(0), "gcache_origin_max_connections", &[]).await
        })
        .await;
    }
}

#[tokio::test]
async fn a_cluster_never_exceeds_its_connection_budget() {
    let nodes = std::env::var("GCACHE_BUDGET_NODES").ok();
    let nodes = nodes.and_then(|count| count.parse().ok()).unwrap_or(NODES);
    let budget = nodes * EACH;
    let settings = [
        "log_connections=on",
        "log_disconnections=on",
        "log_line_prefix=%p ",
        "max_connections=200",
    ];
    let (_folder, postgres) = server(&rows(), &settings, None);
    let mut grown = Builder::new(nodes).build();
    grown.origin = postgres.url().to_owned();
    // Each node immediately opens its whole share.
    grown.set_nodes = vec![
        "origin.max_connections=50".into(),
        "origin.initial_connections=50".into(),
    ];
    grown.seeds = Seeds::First(1);
    grown.run(0);
    grown.complete(1).await;
    grown.seeds = Seeds::All;
    let set = format!("origin.connections={budget}");
    grown.json(&["settings", "set", &set]).await;
    is_shared(&grown).await;
    postgres.sql(&format!("do $$ begin raise log '{MARK}'; end $$"));

    for node in 1..nodes {
        grown.run(node);
    }
    grown.front();
    grown.front();
    grown.complete(nodes).await;
    let versions = Versions::over_group(&grown, &postgres, "ttl = '50ms'").await;
    versions.go_on_for(5).await;
    grown.json(&["group", "plan", "groups.toml"]).await;

    let last = nodes - 1;
    grown.process(last).signal(SIGTERM);
    versions.go_on_for(5).await;
    grown.kill(&[last]);
    grown.run(last);
    grown.complete(nodes).await;

    grown.kill(&[1]);
    versions.go_on_for(5).await;
    grown.json(&["group", "plan", "groups.toml"]).await;
    grown.run(1);
    grown.complete(nodes).await;

    grown.process(last).signal(SIGSTOP);
    versions.go_on_for(5).await;
    grown.process(last).signal(SIGCONT);
    grown.complete(nodes).await;
    versions.assert_kept().await;

    let all: Vec<usize> = (0..nodes).collect();
    grown.kill(&all);
    grown.run_all();
    grown.complete(nodes).await;
    is_shared(&grown).await;
    let most = most(&postgres);
    assert!(
        most <= budget,
        "{most} connections, and {budget} are allowed"
    );
    assert!(
        most >= budget / 2,
        "{most} connections of {budget} were used"
    );
}
