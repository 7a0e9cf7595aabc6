//! A stalled disk removes its node from consensus, but fails no read or commit.

use serde_json::json;

use crate::testkit::builder::Builder;
use crate::testkit::disk::Freezer;
use crate::testkit::processes::Processes;
use crate::testkit::rows::group;
use crate::testkit::wait::until;

/// The node whose disk hangs.
const SICK: usize = 2;

async fn status_of(grown: &Processes, node: usize) -> String {
    let told = grown.json(&["cluster", "members"]).await;
    let members = told["members"].as_array().cloned().unwrap_or_default();
    let name = json!(format!("n{}", node + 1));
    let found = members.iter().find(|member| member["name"] == name);
    found.map_or_else(String::new, |member| member["status"].to_string())
}

async fn read_all(grown: &Processes) {
    for key in 0..64 {
        let answer = grown.get(0, &format!("/v1/scores/key-{key}")).await;
        assert_eq!(answer.status, 200, "{answer:?}");
    }
}

#[tokio::test]
async fn a_stalled_disk_fails_no_read_or_commit_and_its_node_recovers() {
    let mut grown = Builder::new(3).build();
    let at = grown.folder().join("sick");
    // Declared last, so that it thaws before the processes are killed. They could not exit otherwise.
    let disk = Freezer::mount(&at).expect("mounting a disk needs root and loop devices");
    for node in 0..3 {
        let data = if node == SICK { "sick/data" } else { "data" };
        grown.run_in(data, node, &[]);
    }
    grown.front();
    grown.complete(3).await;
    // The stalled node must not be the leader, or the next step would wait for an election.
    if grown.leader().await == SICK {
        grown.json(&["cluster", "transfer", "n1"]).await;
    }
    grown.apply(&group("scores", "ttl = '60s'")).await;
    grown.ready(0).await;
    read_all(&grown).await;

    disk.freeze();
    // Commits continue. This one has reached all nodes once the stalled node has lost its lease.
    grown.write("groups.toml", &group("scores", "ttl = '50s'"));
    let applied = grown.json(&["group", "apply", "groups.toml"]).await;
    assert_eq!(applied["revision"], 2);
    until("the stalled node is down", async || {
        read_all(&grown).await;
        let status = status_of(&grown, SICK).await;
        if status == "\"down\"" {
            Ok(())
        } else {
            Err(status)
        }
    })
    .await;
    read_all(&grown).await;

    disk.thaw();
    grown.complete(3).await;
    read_all(&grown).await;
}
