//! `hot.max_age` during a rolling upgrade, between processes with stream leases and a release with per-key leases.

use super::fixture::{Fixture, Keys, is_local, plain_group, settings};
use crate::harness::grown::Grown;
use crate::harness::layout::Layout;
use crate::testkit::http::get;
use crate::testkit::process::{GCACHE, PREVIOUS_RELEASE, release_executable};
use crate::testkit::wait::until;

const NODES: usize = 3;

/// One frontend is upgraded before any node, and one node before the other frontend, which covers both orders.
#[tokio::test]
async fn the_previous_release_and_this_one_serve_hot_keys_in_every_combination() {
    let mut cluster = Grown::new(NODES);
    cluster.set = settings(&["hot.max_age=500ms"]);
    cluster.executable = release_executable(PREVIOUS_RELEASE);
    let mut f = Fixture::with_nodes(cluster).await;
    f.cluster.front();
    f.cluster.executable = (*GCACHE).into();
    f.cluster.front();
    f.apply(&plain_group("rows")).await;
    every_node_lends_to_both_frontends(&f).await;
    f.cluster.stop(1).await;
    f.cluster.run(1);
    f.cluster.complete(NODES).await;
    every_node_lends_to_both_frontends(&f).await;
}

async fn every_node_lends_to_both_frontends(f: &Fixture) {
    let layout = Layout::of(&f.cluster.until_balanced().await);
    let frontends = [f.holder(), f.writer()];
    for node in 0..NODES {
        for [reader, writer] in [frontends, [frontends[1], frontends[0]]] {
            let is_owned = |key: &Keys| layout.owner("rows", &key.ids.start.to_string()) == node;
            let mut keys = std::iter::repeat_with(|| f.unused("rows", 1));
            let key = keys.find(is_owned).unwrap();
            f.write(&key, "old").await;
            until(
                &format!("node {node} grants a lease to {reader}"),
                async || {
                    // A per-key lease needs several reads within its term.
                    for _ in 0..32 {
                        if is_local(&get(reader, &key.path()).await) {
                            return Ok(());
                        }
                    }
                    Err(get(reader, &key.path()).await)
                },
            )
            .await;
            f.write(&key, "new").await;
            key.delete(writer).await;
            key.assert_new(reader).await;
        }
    }
}
