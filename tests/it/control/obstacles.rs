//! The reason why a node cannot come up is reported in `/readyz`, in its log and by a metric. More reasons are tested
//! in `founding`, `named`, `old_copies` and `refused`.

use gcache_core::topology::commands::{Command, Joiner};
use gcache_core::topology::model::member::MAX_MEMBERS;
use gcache_rpc::control_proto::enter_reply::Outcome;
use gcache_types::ids::Incarnation;

use crate::harness::control::{Absent, logs};
use crate::harness::metrics;
use crate::testkit::address::RAFT;
use crate::testkit::builder::Builder;
use crate::testkit::http::get;
use crate::testkit::processes::Processes;
use crate::testkit::wait::until;

/// Waits until a node is blocked for this reason, and reports it in all three places.
async fn is_kept_out(processes: &Processes, node: usize, reason: &str, words: &str) {
    let admin = processes.node_admin(node);
    let label = format!("reason=\"{reason}\"");
    until(&format!("n{} is blocked: {reason}", node + 1), async || {
        let told = metrics::sum(admin, "gcache_node_obstacle_info", &[&label]).await;
        if told > 0.0 { Ok(()) } else { Err(told) }
    })
    .await;
    until(&format!("the readiness has {words:?}"), async || {
        let ready = get(admin, "/readyz?verbose").await;
        assert_eq!(ready.status, 503, "{ready:?}");
        ready.text().contains(words).then_some(()).ok_or(ready)
    })
    .await;
    let process = processes.process(node);
    logs(process, &format!("reason=\"{reason}\"")).await;
}

#[tokio::test]
async fn a_full_cluster_refuses_new_nodes() {
    let mut controlled = Builder::new(2).build();
    controlled.run_with(0, &["--bootstrap"]);
    controlled.agreed_leader().await;
    for number in 1..MAX_MEMBERS as u64 {
        let joiner = Joiner {
            name: format!("absent-{number}").into(),
            nonce: number,
            incarnation: Incarnation(1),
            ..Absent::joiner()
        };
        let command = Command::Join(joiner).encode();
        let outcome = controlled.enter(0, &[], command.to_vec()).await;
        assert!(matches!(outcome, Ok(Outcome::Entered(_))), "{outcome:?}");
    }
    controlled.run(1);
    let words = "the limit of 256 members";
    is_kept_out(&controlled, 1, "full", words).await;
}

#[tokio::test]
async fn a_node_whose_raft_port_is_unreachable_reports_it() {
    let mut grown = Builder::apart(2, 0).build();
    grown.network().cut_port(grown.hosts[1], RAFT);
    grown.run_with(0, &["--bootstrap"]);
    grown.complete(1).await;
    grown.run(1);
    let place = format!(
        "the other members must be able to reach {}:{RAFT}",
        grown.hosts[1]
    );
    is_kept_out(&grown, 1, "no_route", &place).await;
    grown.network().heal();
    grown.tells(1, "[+] raft").await;
}
