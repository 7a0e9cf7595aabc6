//! A node that gets so little CPU time that every request waits for it, but that keeps its lease.

use std::time::Duration;

use gcache_core::topology::model::member::MemberStatus;
use nix::sys::signal::Signal::{SIGCONT, SIGSTOP};
use tokio::time::sleep;

use crate::harness::followed::{Followed, Options, followed_table};
use crate::testkit::builder::Builder;
use crate::testkit::process::Process;
use crate::testkit::processes::{Processes, index_of, name};
use crate::testkit::rows::{group, value};
use crate::testkit::wait::until;

/// Lets a process run for a fifth of the time, without using a CPU that other tests need.
async fn starve(process: &Process) {
    loop {
        process.signal(SIGSTOP);
        sleep(Duration::from_millis(130)).await;
        process.signal(SIGCONT);
        sleep(Duration::from_millis(30)).await;
    }
}

async fn assert_rows(cluster: &Processes) {
    for row in 0..50 {
        let answer = cluster.get(0, &format!("/v1/scores/key-{row}")).await;
        answer.assert_value(&value(row));
    }
}

#[tokio::test]
async fn a_starved_node_is_drained_and_gets_its_partitions_back() {
    let cluster = Builder::new(3).frontends(1).start().await;
    cluster.apply(&group("scores", "ttl = '1h'")).await;
    let slow = (cluster.leader().await + 1) % 3;
    assert_rows(&cluster).await;
    let drained = async {
        let state = cluster.until_state("the slow node is up without partitions", |state| {
            let member = state.members().find(|it| *it.name == name(slow)).unwrap();
            let seen = (member.status, state.table().owned_by(member.id));
            (seen == (MemberStatus::Up, 0))
                .then_some(())
                .ok_or(format!("{seen:?}"))
        });
        state.await;
        until("the leader logs the cause", async || {
            let logs: String = (0..3).map(|node| cluster.process(node).stderr()).collect();
            logs.contains("member is starved of CPU")
                .then_some(())
                .ok_or(logs)
        })
        .await;
        assert_rows(&cluster).await;
        let doctor = cluster.operate(&["doctor"]).await;
        let expected = format!("{} owns no partitions", name(slow));
        assert!(doctor.stdout.contains(&expected), "{doctor:?}");
    };
    tokio::select! {
        () = starve(cluster.process(slow)) => {}
        () = drained => {}
    }
    cluster.process(slow).signal(SIGCONT);
    cluster.until_balanced().await;
    assert_rows(&cluster).await;
}

#[tokio::test]
async fn a_starved_node_gives_up_the_reader_the_spare_and_the_leadership() {
    let followed = Followed::start(Options {
        nodes: 3,
        sql: "create table t (k int primary key, v text)",
        groups: &followed_table("t", "t", "k", "v"),
        ..Options::default()
    })
    .await;
    let cluster = &followed.cluster;
    let state = cluster.state().await;
    let reader = state.member(state.changes().reader.unwrap().node).unwrap();
    let slow = index_of(&reader.name).unwrap();
    until("the reader leads", async || {
        cluster
            .operate(&["cluster", "transfer", &reader.name])
            .await;
        let leader = cluster.leader().await;
        (leader == slow).then_some(()).ok_or(leader)
    })
    .await;
    let has_no_role = until("the slow node is up without a role", async || {
        let (state, leader) = (cluster.state().await, cluster.leader().await);
        let roles = [state.changes().reader, state.changes().spare].map(|it| it.map(|it| it.node));
        let is_drained = state.is_up(reader.id) && state.table().owned_by(reader.id) == 0;
        let is_replaced = roles.iter().all(|it| it.is_some_and(|it| it != reader.id));
        (is_drained && is_replaced && leader != slow)
            .then_some(())
            .ok_or((roles, leader))
    });
    tokio::select! {
        () = starve(cluster.process(slow)) => {}
        () = has_no_role => {}
    }
    cluster.process(slow).signal(SIGCONT);
}
