//! Hot keys that frontends serve from the near cache: no read returns a value whose invalidation was acknowledged,
//! whatever happens to nodes and frontends.

use nix::sys::signal::Signal;

use crate::harness::claims::claims;
use crate::harness::fronted::server;
use crate::harness::versions::{Versions, rows};
use crate::testkit::builder::Builder;
use crate::testkit::http::{Connection, ask};
use crate::testkit::processes::Processes;
use crate::testkit::resp;
use crate::testkit::wait::{until, until_in};

/// The setting that enables the near cache for hot keys.
const HOT: &str = "hot.max_age=500ms";

const PATH: &str = "/v1/scores/Tom";

/// Repeats a request on this connection until the near cache serves it.
async fn heat(connection: &mut Connection) {
    until("the near cache serves the key", async || {
        let answer = connection
            .ask("GET", PATH)
            .await
            .expect("the request gets a response");
        answer.assert_value("630");
        if answer.cache_status().ends_with("; detail=hot") {
            Ok(())
        } else {
            Err(answer)
        }
    })
    .await;
}

/// Deletes the key through this frontend.
async fn delete(cluster: &Processes, frontend: usize) {
    let deleted = ask(cluster.http(frontend), "DELETE", PATH).await;
    assert_eq!(deleted.status, 204, "{deleted:?}");
}

/// Asserts that the next response on this connection is a load, so the near-cache entry is gone.
async fn is_loaded(connection: &mut Connection) {
    let answer = connection
        .ask("GET", PATH)
        .await
        .expect("the request gets a response");
    assert!(answer.cache_status().contains("fwd=miss"), "{answer:?}");
}

async fn a_delete_takes_a_hot_key_from_every_core_of_every_frontend(cluster: &Processes) {
    let mut connections = Vec::new();
    for frontend in cluster.all_http().into_iter().cycle().take(6) {
        let connection = Connection::open(frontend).await;
        connections.push(connection.expect("the server is listening"));
    }
    for asked in 0..connections.len() {
        for connection in &mut connections {
            heat(connection).await;
        }
        delete(cluster, asked % 2).await;
        is_loaded(&mut connections[asked]).await;
    }
    let returned = ["outcome=\"returned\""];
    let returned = || cluster.node_sum("gcache_node_recalled_keys_total", &returned);
    until_in("the count of returned keys", 1.0.., returned).await;
}

async fn a_frozen_frontend_holds_a_delete_up_for_a_moment_and_forgets_the_value(
    cluster: &Processes,
) {
    let connection = Connection::open(cluster.http(1)).await;
    let mut connection = connection.expect("the server is listening");
    heat(&mut connection).await;
    cluster.frontends[1].signal(Signal::SIGSTOP);
    delete(cluster, 0).await;
    cluster.frontends[1].signal(Signal::SIGCONT);
    is_loaded(&mut connection).await;
}

#[tokio::test]
async fn hot_keys_are_served_by_frontends_until_they_are_deleted() {
    let cluster = Builder::new(3).frontends(2).set(&[HOT]).serve().await;
    claims!(cluster;
        a_delete_takes_a_hot_key_from_every_core_of_every_frontend,
        a_frozen_frontend_holds_a_delete_up_for_a_moment_and_forgets_the_value,
    );
}

/// Waits until both frontends have had another near-cache hit.
async fn are_hot(versions: &Versions) {
    for frontend in 0..2 {
        let before = versions.detailed(frontend, "hot");
        let claim = format!("frontend {frontend} has a near-cache hit");
        until(&claim, async || {
            if versions.detailed(frontend, "hot") > before {
                Ok(())
            } else {
                Err(before)
            }
        })
        .await;
    }
}

#[tokio::test]
async fn deleted_keys_stay_deleted_while_hot_keys_move_and_their_owners_die() {
    let (_folder, postgres) = server(&rows(), &[], None);
    let builder = Builder::new(3).frontends(2).origin(postgres.url());
    let mut grown = builder
        .set(&[HOT])
        .set_frontends(&[resp::ENABLE])
        .start()
        .await;
    let versions = Versions::over(&grown, &postgres).await.with_resp(&grown);
    are_hot(&versions).await;
    let fourth = grown.another();
    for _ in 0..2 {
        grown.run(fourth);
        grown.complete(4).await;
        versions.go_on_for(3).await;
        are_hot(&versions).await;
        grown.stop(fourth).await;
        versions.go_on_for(3).await;
    }
    // An owner restarts immediately, and has forgotten the near-cache leases that it granted.
    are_hot(&versions).await;
    grown.kill(&[1]);
    grown.run(1);
    versions.go_on_for(5).await;
    // An owner freezes with near-cache leases outstanding, and others take over.
    are_hot(&versions).await;
    let frozen = grown.process(0);
    frozen.signal(Signal::SIGSTOP);
    versions.go_on_for(1).await;
    frozen.signal(Signal::SIGCONT);
    versions.go_on_for(5).await;
    are_hot(&versions).await;
    let pipelined = versions.pipelined();
    assert!(pipelined >= 40, "{pipelined} RESP pipelines were verified");
    versions.assert_kept().await;
}
