//! Spot nodes, which may be reclaimed at any moment, are voters only while no other node can be.

use crate::harness::control::present;
use crate::testkit::builder::Builder;
use crate::testkit::processes::Processes;
use crate::testkit::wait::until;

/// The arguments of a spot node.
const ON_SPOT: [&str; 2] = ["--set", "raft.may_vote=false"];

/// Waits until exactly these nodes are voters, and one of them is the leader.
async fn vote(controlled: &Processes, nodes: &[usize]) {
    let names: Vec<_> = nodes.iter().map(|node| format!("n{}", node + 1)).collect();
    until(&format!("{names:?} are the voters"), async || {
        let said = controlled.status(nodes[0]).await?;
        let members = present(&said);
        let voters = members.iter().filter(|member| member.role == "voter");
        let voters: Vec<_> = voters.collect();
        let is_led = voters.iter().any(|voter| voter.id == said.leader);
        let is_right =
            voters.len() == names.len() && voters.iter().all(|voter| names.contains(&voter.name));
        if is_led && is_right {
            Ok(())
        } else {
            Err(format!("{said:?}"))
        }
    })
    .await;
}

#[tokio::test]
async fn nodes_that_may_not_vote_do_so_until_others_can() {
    let mut controlled = Builder::new(6).build();
    controlled.run_with(0, &[&ON_SPOT[..], &["--bootstrap"]].concat());
    for node in 1..3 {
        controlled.run_with(node, &ON_SPOT);
    }
    // There are no other candidates.
    vote(&controlled, &[0, 1, 2]).await;
    let status = controlled.operate(&["cluster", "status"]).await;
    let text =
        "three of three voters will be replaced once preferred nodes can vote (raft.may_vote)";
    assert!(status.stdout.contains(text), "{}", status.stdout);
    for node in 3..6 {
        controlled.run(node);
    }
    // The leader gives up its vote too.
    vote(&controlled, &[3, 4, 5]).await;
}
