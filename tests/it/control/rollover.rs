//! All voters are stopped within seconds while new nodes start, as in a deployment of an ECS service. The quorum
//! survives, and no read fails.
//!
//! `GCACHE_ROLLOVERS` sets the number of consecutive rollovers.

use std::time::Duration;

use nix::sys::signal::Signal::SIGTERM;
use tokio::sync::oneshot;

use crate::harness::fronted::server;
use crate::harness::versions::{Versions, rows};
use crate::testkit::builder::Builder;
use crate::testkit::process::Process;
use crate::testkit::wait::{in_time, pause};

/// The number of nodes in a service. All are voters.
const NODES: usize = 3;

/// The default number of consecutive rollovers.
const ROLLOVERS: usize = 1;

/// All nodes of a service are stopped within this time.
const STOPPED_WITHIN_MS: u64 = 5_000;

/// Signals all processes to stop, in random order and at random intervals. Does not wait for them to exit.
async fn stop(mut processes: Vec<Process>) -> Vec<Process> {
    fastrand::shuffle(&mut processes);
    let last = processes.len() as u64 - 1;
    let gaps: Vec<_> = (0..last)
        .map(|_| fastrand::u64(0..STOPPED_WITHIN_MS / last))
        .collect();
    let (answer, stopped) = oneshot::channel();
    // A separate thread lets the load continue meanwhile.
    std::thread::spawn(move || {
        let mut gaps = gaps.into_iter();
        for process in &processes {
            process.signal(SIGTERM);
            if let Some(gap) = gaps.next() {
                pause(Duration::from_millis(gap));
            }
        }
        let _asked = answer.send(processes);
    });
    in_time("all processes are signalled", stopped)
        .await
        .expect("the thread returns the processes")
}

#[tokio::test]
async fn all_voters_are_replaced_within_seconds_and_no_read_fails() {
    let rollovers = std::env::var("GCACHE_ROLLOVERS").ok();
    let rollovers = rollovers.and_then(|count| count.parse().ok());
    let (_folder, postgres) = server(&rows(), &[], None);
    let builder = Builder::new(NODES).frontends(2).origin(postgres.url());
    let mut grown = builder
        .set_nodes(&["node.leave_on_term=true"])
        .start()
        .await;
    let versions = Versions::over(&grown, &postgres).await;
    for _ in 0..rollovers.unwrap_or(ROLLOVERS) {
        versions.go_on_for(1).await;
        let first = grown.nodes.len();
        for _ in 0..NODES {
            let new = grown.another();
            grown.run(new);
        }
        grown.complete(2 * NODES).await;
        let old = grown.nodes[..first].iter_mut();
        let old: Vec<Process> = old.filter_map(Option::take).collect();
        assert_eq!(old.len(), NODES);
        for process in stop(old).await {
            let ended = process.ended().await;
            assert_eq!(ended.code, Some(0), "{}", ended.stderr);
        }
        // The nodes that left are removed, and the number of voters is unchanged.
        grown.complete(NODES).await;
    }
    versions.go_on_for(1).await;
    versions.assert_kept().await;
}
