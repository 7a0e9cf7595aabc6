//! States that a cluster must leave without a manual restart, and without splitting.

use super::{diagnosed, healthy};
use crate::testkit::builder::Builder;
use crate::testkit::cluster::RPC_TIMEOUT;
use crate::testkit::processes::{Processes, Seeds};
use crate::testkit::rows::group;
use crate::testkit::wait::until;

fn separate(nodes: usize, seeds: usize) -> Processes {
    let mut cluster = Builder::new(nodes).build();
    cluster.seeds = Seeds::First(seeds);
    cluster.set_nodes = vec![format!("cluster.bootstrap_expect={seeds}")];
    for node in 0..nodes {
        cluster.data[node] = cluster.folder().join(format!("data-{node}"));
    }
    cluster
}

#[tokio::test]
async fn a_frontend_follows_a_recreated_cluster() {
    let mut cluster = separate(3, 3);
    cluster.front();
    for name in ["before", "after"] {
        cluster.run_all();
        cluster.complete(3).await;
        cluster.apply(&group(name, "ttl = '60s'")).await;
        cluster.ready(0).await;
        until("the frontend serves the group", async || {
            let answer = cluster.get(0, &format!("/v1/{name}/key-1")).await;
            (answer.text() == "value-1").then_some(()).ok_or(answer)
        })
        .await;
        cluster.kill(&[0, 1, 2]);
        for data in &cluster.data {
            std::fs::remove_dir_all(data).unwrap();
        }
    }
    assert!(!cluster.frontends[0].stderr().contains("malformed"));
}

#[tokio::test]
async fn the_only_seed_of_a_grown_cluster_rejoins_it_with_an_empty_disk() {
    let mut cluster = separate(3, 1);
    cluster.run_all();
    cluster.complete(3).await;
    let id = cluster.state().await.cluster();
    diagnosed(&cluster, "n1", "bootstrap", "bootstrap_expect").await;
    cluster.kill(&[0]);
    std::fs::remove_dir_all(&cluster.data[0]).unwrap();
    cluster.run(0);
    cluster.complete(3).await;
    assert_eq!(cluster.state().await.cluster(), id);
}

#[tokio::test]
async fn voters_that_are_not_seeds_find_each_other_at_new_addresses() {
    let mut cluster = Builder::new(4).build();
    cluster.seeds = Seeds::First(1);
    cluster.set_nodes = vec!["cluster.bootstrap_expect=1".into()];
    for node in 0..4 {
        cluster.data[node] = cluster.folder().join(format!("data-{node}"));
    }
    cluster.run_with(0, &["--set", "raft.may_vote=false"]);
    (1..4).for_each(|node| cluster.run(node));
    let id = until("the seed has no vote", async || {
        let state = cluster.agreed(RPC_TIMEOUT).await?;
        let (seed, quorum) = (state.members().find(|it| &*it.name == "n1"), state.quorum());
        let is_moved = seed.is_some_and(|it| !quorum.is_voter(it.id)) && quorum.voters.len() == 3;
        (is_moved && !quorum.is_joint())
            .then(|| state.cluster())
            .ok_or(format!("{quorum:?}"))
    })
    .await;
    cluster.settled().await;
    cluster.kill(&[0, 1, 2, 3]);
    for node in 1..3 {
        cluster.hosts[node] = cluster.place.moved(node);
        cluster.run(node);
    }
    cluster.run(0);
    for node in 0..3 {
        cluster.raft_tells(node, "[+] raft: member").await;
    }
    assert_eq!(cluster.state().await.cluster(), id);
}

#[tokio::test]
async fn a_renamed_single_node_names_its_log_or_keeps_its_name() {
    let mut cluster = separate(1, 1);
    cluster.run(0);
    cluster.complete(1).await;
    cluster.stop(0).await;
    let host = cluster.hosts[0].to_string();
    let node = [
        "node",
        "--host",
        &host,
        "--data-dir",
        "data-0",
        "--origin",
        "memory:rows.jsonl",
        "--bootstrap-expect",
        "1",
    ];
    // Without --id, the name is that of the host, which a recreated container changes.
    cluster.run_as(0, &[], &node);
    healthy(&cluster).await;
    cluster.stop(0).await;
    cluster.run_as(0, &[], &[&node[..], &["--id", "renamed"]].concat());
    diagnosed(&cluster, "renamed", "raft", "--id n1").await;
}

#[tokio::test]
async fn a_seed_with_the_raft_port_is_named() {
    let mut cluster = separate(2, 1);
    cluster.run(0);
    cluster.complete(1).await;
    let seed = cluster.raft(0).to_string();
    cluster.seeds = Seeds::Text(seed.leak());
    cluster.run(1);
    cluster.tells(1, "Raft port").await;
}
