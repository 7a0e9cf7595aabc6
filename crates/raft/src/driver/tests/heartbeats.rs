//! Tests of which heartbeats the leader sends.

use raft::eraftpb::MessageType;

use super::cluster::{Cluster, JournalEvent};
use crate::event::{Event, Outcome};
use gcache_types::ids::NodeId;

/// The heartbeats that the leader sends in `times` repetitions of `step`.
fn heartbeats(cluster: &mut Cluster, times: usize, step: impl Fn(&mut Cluster)) -> usize {
    cluster.journal(1);
    (0..times).for_each(|_| step(cluster));
    let heartbeat = JournalEvent::Sent(MessageType::MsgHeartbeat);
    let sent = cluster.journal(1).into_iter();
    sent.filter(|event| *event == heartbeat).count()
}

fn read(cluster: &mut Cluster) {
    let request = cluster.request(1, Event::Read);
    cluster.settle();
    assert!(matches!(cluster.outcomes[&request], Outcome::Readable(_)));
}

#[test]
fn an_idle_follower_gets_a_heartbeat_on_every_third_tick_and_a_silent_one_on_each() {
    let mut cluster = Cluster::with_three_voters();
    assert_eq!(heartbeats(&mut cluster, 30, Cluster::tick_all), 10 + 10);
    cluster.isolated.push(NodeId(3));
    heartbeats(&mut cluster, 3, Cluster::tick_all);
    assert_eq!(heartbeats(&mut cluster, 30, Cluster::tick_all), 10 + 30);
}

#[test]
fn reads_replace_the_heartbeats_of_voters_and_add_none_for_a_learner() {
    let mut cluster = Cluster::with_three_voters();
    cluster.join("n4");
    read(&mut cluster);
    let step = |cluster: &mut Cluster| {
        read(cluster);
        cluster.tick_all();
    };
    assert_eq!(heartbeats(&mut cluster, 30, step), 30 + 30 + 10);
}
