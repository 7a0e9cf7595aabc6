//! Recovery after the loss of all ECS tasks, whose names are never reused. One command, itself a task, recovers the
//! cluster while the replacement tasks wait.

use nix::sys::signal::Signal;

use super::identity::{VARIABLE, endpoint};
use crate::testkit::builder::Builder;
use crate::testkit::rows::group;
use crate::testkit::wait::until;

/// The id of the task that recovers the cluster.
const RESCUER: &str = "0f6c1d7a9b2e4c5d8e3f1a2b3c4d5e6f";

/// The setting that ECS tasks use.
const LEAVES: &str = "node.leave_on_term=true";

#[tokio::test]
async fn one_command_recovers_a_cluster_of_tasks_while_new_ones_wait() {
    let mut grown = Builder::new(3).named_seeds().build();
    grown.set_nodes = vec![LEAVES.into()];
    grown.resolve(&[0, 1, 2]);
    grown.run_all();
    grown.front();
    grown.complete(3).await;
    grown.apply(&group("scores", "ttl = '60s'")).await;
    grown.until_serving(0).await;

    grown.kill(&[0, 1, 2]);
    let new: Vec<_> = (0..3).map(|_| grown.another()).collect();
    grown.resolve(&new);
    for node in &new {
        grown.run(*node);
    }
    for name in ["n4", "n5", "n6"] {
        let log = grown
            .folder()
            .join(format!("data/nodes/{name}/log/CURRENT"));
        until("the new task waits on an empty log", async || {
            log.exists()
                .then_some(())
                .ok_or("the log does not exist yet")
        })
        .await;
    }

    // It belongs to no service, so no DNS name resolves to it.
    let rescuer = grown.another();
    let metadata = endpoint(RESCUER, grown.hosts[rescuer]).await;
    let data = grown.data[rescuer].display().to_string();
    let recover = [
        "cluster",
        "recover",
        "--data-dir",
        &data,
        "--id",
        "from-task-metadata",
    ];
    let node = ["--", "--origin", "memory:rows.jsonl", "--set", LEAVES];
    let command = [&recover[..], &node].concat();
    grown.run_as(rescuer, &[(VARIABLE, &metadata)], &command);
    grown.complete(4).await;
    grown.until_serving(0).await;

    // Like any other task, it leaves the cluster when stopped.
    grown.process(rescuer).signal(Signal::SIGTERM);
    let ended = grown.nodes[rescuer]
        .take()
        .expect("the process is running")
        .ended()
        .await;
    assert_eq!(ended.code, Some(0), "{}", ended.stderr);
    assert!(
        ended
            .stdout
            .contains("once other nodes are voters, stop it"),
        "{}",
        ended.stdout
    );
    grown.complete(3).await;
    grown.until_serving(0).await;
    let members = grown.json(&["cluster", "members"]).await;
    let removed = members["tombstones"].as_array().expect("a list").iter();
    let mut removed: Vec<_> = removed.filter_map(|it| it["name"].as_str()).collect();
    removed.sort_unstable();
    assert_eq!(removed, [RESCUER, "n1", "n2", "n3"]);
}
