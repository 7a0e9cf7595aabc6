//! A node that cannot join receives the reason, and so does the operator.

use std::net::Ipv4Addr;

use gcache_core::topology::commands::{Command, Joiner, Resume, SharedSettings};
use gcache_core::topology::fixtures::named;
use gcache_core::topology::model::member::Zone;
use gcache_rpc::control;
use gcache_rpc::control_proto::EnterRequest;
use gcache_rpc::control_proto::enter_reply::Outcome;
use gcache_rpc::pipeline::Target;
use gcache_runtime::net::DEFAULT_CLUSTER;
use gcache_types::ids::{Incarnation, NodeId};

use crate::harness::control::NOWHERE;
use crate::testkit::builder::Builder;
use crate::testkit::wait::{PATIENCE, until};

fn joiner(name: &str) -> Joiner {
    Joiner {
        host: NOWHERE.into(),
        zone: Zone::new("default"),
        nonce: 5,
        cluster_name: Some("gcache".into()),
        ..named(name)
    }
}

/// The leader's refusal of this command, and its kind.
async fn refusal(target: &Target, command: &Command, cluster: u128) -> (String, String) {
    let request = EnterRequest {
        command: command.encode(),
        cluster: control::to_wire(cluster),
        cluster_name: DEFAULT_CLUSTER.to_owned(),
        votes_last: false,
    };
    let reply = control::enter(target, request, PATIENCE)
        .await
        .expect("the process responds");
    match reply.outcome {
        Some(Outcome::Refused(why)) => (why, reply.kind),
        other => panic!("{other:?} for {command:?}"),
    }
}

#[tokio::test]
async fn the_reason_for_a_refused_join_is_returned_and_logged_by_the_leader() {
    let grown = Builder::new(3).start().await;
    let leader = grown.leader().await;
    let host = grown
        .seeds()
        .split(',')
        .nth(leader)
        .expect("a seed")
        .to_owned();
    let target = Target {
        host,
        port: 8001,
        from: Ipv4Addr::UNSPECIFIED.into(),
    };
    let before = grown.json(&["cluster", "members"]).await;
    let other_hash = Joiner {
        settings: SharedSettings {
            hash: "md5".into(),
            ..SharedSettings::ours()
        },
        ..joiner("other-hash")
    };
    let nobody = Resume {
        id: NodeId(77),
        node: joiner("nobody"),
    };
    let stolen = Resume {
        id: NodeId(2),
        node: Joiner {
            incarnation: Incarnation(1_000),
            ..joiner("stolen")
        },
    };
    let old = Joiner {
        version: 0,
        ..joiner("old")
    };
    let status = control::status(&target, PATIENCE).await;
    let cluster = control::from_wire(&status.expect("the process responds").cluster);
    let cluster = cluster.expect("the node is in a cluster");
    let cases = [
        (Command::Join(joiner("n1")), "\"n1\"", "name_taken"),
        (Command::Join(other_hash), "md5", "other_settings"),
        (Command::Join(old), "command versions up to 0", "too_old"),
        (Command::Join(joiner("Upper")), "Upper", "refused"),
        (Command::Resume(nobody), "member 77", "removed"),
        (Command::Resume(stolen), "stolen", "directory"),
    ];
    let (why, kind) = refusal(&target, &cases[0].0, cluster + 1).await;
    assert_eq!(kind, "other_cluster", "{why}");
    for (command, words, expected) in &cases {
        let (why, kind) = refusal(&target, command, cluster).await;
        assert_eq!(kind, *expected, "{why}");
        assert!(why.contains(words), "{words} in {why:?}");
        until("the leader logs the refusal", async || {
            let log = grown.nodes[leader].as_ref().map(|node| node.stderr());
            let log = log.unwrap_or_default();
            let mut told = log
                .lines()
                .filter(|line| line.contains("rejected a join or resume request"));
            if told.any(|line| line.contains(&format!("{why:?}"))) {
                Ok(())
            } else {
                Err(log)
            }
        })
        .await;
    }
    let after = grown.json(&["cluster", "members"]).await;
    assert_eq!(before, after, "nothing has changed");
}
