//! `cluster.bootstrap_expect`: nodes with one command line and separate data directories form exactly one cluster.

use crate::testkit::builder::Builder;
use crate::testkit::processes::Processes;
use crate::testkit::processes::Seeds;
use crate::testkit::wait::until;

const EXPECT: [&str; 2] = ["--bootstrap-expect", "3"];

/// Returns stopped nodes with separate data directories. The first three are the seeds.
fn separate(nodes: usize) -> Processes {
    let mut cluster = Builder::new(nodes).build();
    cluster.seeds = Seeds::First(3);
    for node in 0..nodes {
        cluster.data[node] = cluster.folder().join(format!("data-{node}"));
    }
    cluster
}

/// Waits until `node` reports this problem of seed `seed`, in its readiness and in its log.
async fn waits_for(cluster: &Processes, node: usize, seed: usize, problem: &str) {
    let reason = format!("seed {} {problem}", cluster.grpc(seed));
    cluster.raft_tells(node, &reason).await;
    cluster.logs(node, &reason).await;
    cluster.assert_unready(node).await;
}

/// Waits until all running nodes are ready, and returns the id of their only cluster.
async fn formed(cluster: &Processes) -> Vec<u8> {
    let mut ids = Vec::new();
    for node in cluster.running() {
        cluster.until_ready(node).await;
        let status = cluster.status(node).await.expect("a ready node responds");
        ids.push(status.cluster.to_vec());
    }
    ids.dedup();
    assert_eq!(ids.len(), 1, "{ids:?}");
    ids.remove(0)
}

async fn start(cluster: &mut Processes, nodes: &[usize]) {
    for &node in nodes {
        cluster.run_with(node, &EXPECT);
    }
    for &node in nodes {
        until("the node listens", async || {
            let told = cluster.raft_line(node).await;
            told.contains("raft:").then_some(()).ok_or(told)
        })
        .await;
    }
}

#[tokio::test]
async fn identical_nodes_form_one_cluster_and_a_wiped_node_creates_no_other() {
    let mut cluster = separate(4);
    // Three nodes are running, but one of them is not an initial member.
    start(&mut cluster, &[3, 1, 0]).await;
    for node in [0, 1, 3] {
        waits_for(&cluster, node, 2, "does not respond").await;
    }
    start(&mut cluster, &[2]).await;
    let id = formed(&cluster).await;
    cluster.settled().await;
    let created = |node| {
        let log = cluster.process(node).stderr();
        log.contains("cluster bootstrapped")
    };
    assert_eq!([0, 1, 2, 3].map(created), [true, false, false, false]);

    // All nodes stop, and the bootstrap node starts first with an empty disk.
    cluster.kill(&[0, 1, 2, 3]);
    std::fs::remove_dir_all(&cluster.data[0]).unwrap();
    start(&mut cluster, &[0]).await;
    waits_for(&cluster, 0, 1, "does not respond").await;
    start(&mut cluster, &[1, 2, 3]).await;
    assert_eq!(formed(&cluster).await, id);

    // Two initial members are lost permanently. A recovered cluster accepts other nodes without them.
    cluster.kill(&[0, 1, 2, 3]);
    std::fs::remove_dir_all(&cluster.data[3]).unwrap();
    let recover = ["cluster", "recover", "--data-dir", "data-1", "--force"];
    let ended = cluster.operate(&recover).await;
    assert_eq!(ended.code, Some(0), "{}", ended.stderr);
    start(&mut cluster, &[1, 3]).await;
    assert_ne!(formed(&cluster).await, id);
}

#[tokio::test]
async fn initial_members_wait_until_their_settings_agree() {
    let mut cluster = separate(4);
    start(&mut cluster, &[0, 1]).await;
    cluster.run(2);
    cluster
        .raft_tells(2, "or --bootstrap-expect on every node")
        .await;
    waits_for(&cluster, 0, 2, "runs without cluster.bootstrap_expect").await;

    cluster.kill(&[2]);
    cluster.seeds = Seeds::All;
    cluster.run_with(2, &["--set", "cluster.bootstrap_expect=4"]);
    waits_for(&cluster, 0, 2, "has cluster.bootstrap_expect = 4").await;
    waits_for(&cluster, 2, 0, "has cluster.bootstrap_expect = 3").await;

    cluster.kill(&[2]);
    cluster.seeds = Seeds::First(1);
    cluster.more_seeds = vec![cluster.hosts[2], cluster.hosts[3]];
    start(&mut cluster, &[2]).await;
    waits_for(&cluster, 0, 2, "has different cluster.seeds").await;

    // The order of the seeds does not matter.
    cluster.kill(&[2]);
    cluster.more_seeds = vec![cluster.hosts[2], cluster.hosts[1]];
    start(&mut cluster, &[2]).await;
    formed(&cluster).await;
}

#[tokio::test]
async fn stored_votes_and_state_prevent_a_second_cluster() {
    let mut cluster = separate(3);
    // The vote is for a bootstrap node that has since been replaced by a node with another name.
    std::fs::create_dir_all(cluster.own_directory(1)).unwrap();
    let vote = cluster.own_directory(1).join("VOTE");
    std::fs::write(&vote, "n0\n").unwrap();
    // The directory belongs to a cluster, but its Raft log is gone.
    std::fs::create_dir_all(&cluster.data[2]).unwrap();
    let latch = cluster.data[2].join("CLUSTER");
    std::fs::write(&latch, "00000000-0000-4000-8000-000000000007\n").unwrap();
    start(&mut cluster, &[0, 1, 2]).await;
    waits_for(&cluster, 0, 2, "has the data directory of an existing").await;

    std::fs::remove_file(latch).unwrap();
    waits_for(&cluster, 0, 1, "has voted for node n0").await;
    let own_vote = std::fs::read_to_string(cluster.own_directory(0).join("VOTE"));
    assert_eq!(own_vote.unwrap(), "n1\n");
    std::fs::remove_file(vote).unwrap();
    formed(&cluster).await;
}

#[tokio::test]
async fn a_shared_data_directory_and_a_single_node_work_too() {
    let mut shared = Builder::new(3).build();
    // Without the setting, these two would create the cluster.
    start(&mut shared, &[0, 1]).await;
    waits_for(&shared, 0, 2, "does not respond").await;
    start(&mut shared, &[2]).await;
    formed(&shared).await;
    drop(shared);

    let mut single = Builder::new(1).set(&["cluster.bootstrap_expect=1"]).build();
    single.run(0);
    single.raft_tells(0, "member 1 of").await;
}

#[tokio::test]
async fn contradictory_settings_are_usage_errors() {
    let cluster = separate(0);
    let data = cluster.folder().join("data");
    for (seeds, flags, cause) in [
        ("127.0.0.1", "1 --bootstrap", "remove --bootstrap"),
        ("127.0.0.1", "3", "is 3, but cluster.seeds lists 1"),
        ("127.0.0.1,127.0.0.2", "1", "cluster.seeds lists 2"),
        ("localhost,LOCALHOST.:8001", "2", "twice"),
        ("cloudmap:test/nodes", "1", "is a Cloud Map service"),
        ("127.0.0.1", "65", "an integer from 0 to 64"),
    ] {
        let mut args = vec!["node", "--id", "n1", "--origin", "memory:rows.jsonl"];
        args.extend(["--data-dir", data.to_str().unwrap(), "--bootstrap-expect"]);
        args.extend(flags.split(' '));
        let ended = cluster.operate_at(seeds, &args).await;
        assert_eq!(ended.code, Some(2), "{flags}: {}", ended.stderr);
        assert!(ended.stderr.contains(cause), "{flags}: {}", ended.stderr);
    }
    assert!(!data.exists());
}
