//! Nodes that start on an empty data directory form one cluster, in any start order.

use std::collections::BTreeSet;

use crate::harness::control::present;
use crate::harness::metrics;
use crate::testkit::builder::Builder;
use crate::testkit::processes::Processes;
use crate::testkit::wait::{until, until_eq};

const ORDERS: [[usize; 3]; 6] = [
    [0, 1, 2],
    [0, 2, 1],
    [1, 0, 2],
    [1, 2, 0],
    [2, 0, 1],
    [2, 1, 0],
];

/// Asserts that all nodes are members of the data directory's cluster, with distinct names and ids, and that no Raft
/// log was quarantined.
async fn assert_one(controlled: &Processes) {
    let said = controlled.settled().await;
    let latch = std::fs::read_to_string(controlled.data[0].join("CLUSTER"))
        .expect("a cluster was bootstrapped");
    let latch = uuid::Uuid::parse_str(latch.trim()).expect("the file contains an id");
    let mut ids = BTreeSet::new();
    for (node, status) in said.iter().enumerate() {
        assert_eq!(status.cluster, latch.as_bytes().as_slice(), "{status:#?}");
        assert!(ids.insert(status.node), "{said:#?}");
        let own = present(status)
            .into_iter()
            .find(|member| member.id == status.node);
        assert_eq!(
            own.map(|own| own.name.clone()),
            Some(format!("n{}", node + 1)),
            "{status:#?}"
        );
        assert_eq!(status.incarnation, 1, "{status:#?}");
    }
    assert_eq!(ids.last(), Some(&(said.len() as u64)), "{said:#?}");
    let kept =
        std::fs::read_dir(controlled.data[0].join("nodes")).expect("the nodes have directories");
    assert_eq!(kept.count(), said.len(), "no log was quarantined");
}

#[tokio::test]
async fn three_nodes_started_at_once_form_one_cluster() {
    let controlled = Builder::new(3).start_control_plane().await;
    assert_one(&controlled).await;
    controlled.raft_tells(0, "[+] raft: member ").await;
    for node in 0..3 {
        controlled.assert_serving(node).await;
    }
}

#[tokio::test]
async fn three_nodes_started_in_any_order_form_one_cluster() {
    for order in ORDERS {
        let mut controlled = Builder::new(3).build();
        for node in order {
            controlled.run(node);
            until("the process responds", async || {
                controlled.status(node).await
            })
            .await;
        }
        assert_one(&controlled).await;
    }
}

#[tokio::test]
async fn a_late_node_joins_the_existing_cluster() {
    let mut controlled = Builder::new(3).build();
    controlled.run(2);
    // On its own it is not a member, so it must not report readiness, which would let another node be stopped.
    controlled
        .raft_tells(2, "[-] raft: no cluster joined yet")
        .await;
    controlled.raft_tells(2, "no response from 127.").await;
    controlled.assert_unready(2).await;
    controlled.logs(2, "reason=\"silent_seeds\"").await;
    let silent = ["reason=\"silent_seeds\""];
    let admin = controlled.node_admin(2);
    let told = metrics::sum(admin, "gcache_node_obstacle_info", &silent).await;
    assert!((told - 1.0).abs() < f64::EPSILON, "{told}");
    controlled.run(0);
    let leader = controlled.agreed_leader().await;
    let cluster = controlled.status(leader).await.unwrap().cluster;
    controlled.run(1);
    assert_one(&controlled).await;
    for node in 0..3 {
        controlled.until_ready(node).await;
        controlled.assert_serving(node).await;
    }
    let obstacles = || metrics::sum(admin, "gcache_node_obstacle_info", &[]);
    until_eq("the obstacle count", 0.0, obstacles).await;
    assert_eq!(controlled.status(1).await.unwrap().cluster, cluster);
}

#[tokio::test]
async fn eight_nodes_bootstrapping_in_one_directory_form_one_cluster() {
    let controlled = Builder::new(8).start_control_plane().await;
    assert_one(&controlled).await;
}
