//! An acknowledged invalidation reaches the near cache of another frontend, also if a process freezes or restarts.

use std::time::Duration;

use nix::sys::signal::Signal;
use tokio::time::Instant;

use super::fixture::{
    Fixture, HOLDER, LONG_TIMEOUTS, WRITER, is_local, near_group, plain_group, settings,
};
use crate::harness::claims::claims;
use crate::testkit::builder::Builder;
use crate::testkit::http::{Connection, ask_raw, get, request};
use crate::testkit::resp::{self, Client, Reply};
use crate::testkit::wait::until;

/// Two lease terms.
const DELETE_MAX: Duration = Duration::from_secs(1);

#[tokio::test]
async fn an_acknowledged_invalidation_is_never_followed_by_the_old_value() {
    let mut cluster = Builder::new(1).build();
    cluster.set = settings(&LONG_TIMEOUTS);
    cluster.set_frontends = settings(&["process.workers=2", resp::ENABLE, "resp.deadline=1m"]);
    let mut f = Fixture::start(cluster, &near_group("rows")).await;
    claims!(&f;
        every_kind_of_invalidation_reaches_every_connection,
        a_group_reset_reaches_the_near_cache,
        a_frozen_frontend_delays_a_delete_by_one_lease,
        toggling_the_option_keeps_the_nodes_entries_and_revives_no_local_one,
    );
    for signal in [Signal::SIGKILL, Signal::SIGTERM] {
        let held = f.hold("rows").await;
        let node = f.cluster.nodes[0].take().unwrap();
        node.signal(signal);
        let ended = node.ended().await;
        assert!(
            signal == Signal::SIGKILL || ended.code == Some(0),
            "{ended:?}"
        );
        f.cluster.run(0);
        held.changed.delete(f.writer()).await;
        f.assert_invalidated(&held).await;
    }
}

async fn every_kind_of_invalidation_reaches_every_connection(f: &Fixture) {
    let key = f.insert("rows", 1, "first").await;
    let (path, name) = (key.path(), key.names().remove(0));
    let mut connections = Vec::new();
    for _ in 0..4 {
        connections.push(Connection::open(f.holder()).await.unwrap());
    }
    let mut reader = Client::connect(f.cluster.resp(HOLDER)).await;
    let mut writer = Client::connect(f.cluster.resp(WRITER)).await;
    let http = async |method, query: &str, headers: &[(&str, &str)]| {
        let request = request(method, &format!("{path}{query}"), headers, b"");
        ask_raw(f.writer(), &request).await.status
    };
    let no_cache = [("cache-control", "no-cache")];
    let mut previous = "first";
    for kind in [
        "DELETE",
        "expire",
        "no-cache",
        "multi",
        "DEL",
        "GCACHE.EXPIRE",
    ] {
        for frontend in [f.writer(), f.holder()] {
            key.until_local(frontend, previous).await;
        }
        f.write(&key, kind).await;
        match kind {
            "DELETE" => assert_eq!(http("DELETE", "", &[]).await, 204),
            "expire" => assert_eq!(http("DELETE", "?expire", &[]).await, 204),
            "no-cache" => assert_eq!(http("GET", "", &no_cache).await, 200),
            "multi" => key.delete(f.writer()).await,
            command => {
                let reply = writer.call(&format!("{command} {name}")).await;
                assert_eq!(reply, Reply::Integer(1));
            }
        }
        assert_eq!(reader.call(&format!("GET {name}")).await, Reply::bulk(kind));
        for connection in &mut connections {
            connection
                .ask("GET", &path)
                .await
                .unwrap()
                .assert_value(kind);
        }
        get(f.writer(), &path).await.assert_value(kind);
        previous = kind;
    }
    assert!(recalls(f, "returned").await > 0.0);
}

async fn recalls(f: &Fixture, outcome: &str) -> f64 {
    let label = format!("outcome=\"{outcome}\"");
    f.cluster
        .node_sum("gcache_node_recalled_keys_total", &[&label])
        .await
}

async fn a_group_reset_reaches_the_near_cache(f: &Fixture) {
    let held = f.hold("rows").await;
    f.cluster.json(&["group", "reset", "rows"]).await;
    f.assert_invalidated(&held).await;
}

async fn a_frozen_frontend_delays_a_delete_by_one_lease(f: &Fixture) {
    let frontend = &f.cluster.frontends[HOLDER];
    until("a delete waits for the lease, and no longer", async || {
        let timeouts = recalls(f, "over").await;
        let mut connection = Connection::open(f.holder()).await.unwrap();
        let held = f.hold("rows").await;
        frontend.signal(Signal::SIGSTOP);
        let start = Instant::now();
        held.changed.delete(f.writer()).await;
        let elapsed = start.elapsed();
        // The frontend receives this request and the revocation at the same time.
        let read = request("GET", &held.changed.path(), &[], b"");
        connection.send(&read).await.unwrap();
        frontend.signal(Signal::SIGCONT);
        connection.answer().await.unwrap().assert_value("new");
        f.assert_invalidated(&held).await;
        let has_waited = recalls(f, "over").await > timeouts;
        let is_expected = has_waited && elapsed < DELETE_MAX;
        is_expected.then_some(()).ok_or((has_waited, elapsed))
    })
    .await;
}

async fn toggling_the_option_keeps_the_nodes_entries_and_revives_no_local_one(f: &Fixture) {
    let held = f.hold("rows").await;
    // Only a cached entry can return `old` from now on.
    f.write(&held.witnesses, "uncached").await;
    f.apply(&plain_group("rows")).await;
    for _ in 0..16 {
        let response = get(f.holder(), &held.witnesses.path()).await;
        assert!(!is_local(&response), "{response:?}");
    }
    held.changed.delete(f.writer()).await;
    f.apply(&near_group("rows")).await;
    f.assert_invalidated(&held).await;
}
