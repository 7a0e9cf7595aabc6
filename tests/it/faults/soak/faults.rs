//! Injects one fault, and waits until it has taken effect and the cluster has recovered.
//!
//! Every wait has a deadline, so a fault that has no effect fails the test.

use std::time::Duration;

use gcache_core::topology::model::member::MemberStatus;

use super::super::members::{has_status, owns_partitions, remove};
use super::cluster::MonitoredCluster;
use super::plan::{Fault, JOINER};
use super::report::{Counts, Report};
use crate::testkit::wait::until_every;

/// Reads and invalidations that must succeed after each fault.
const RECOVERY_READS: u64 = 200;
const RECOVERY_INVALIDATIONS: u64 = 10;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn inject(fault: Fault, cluster: &mut MonitoredCluster, report: &Report) {
    report.log(&format!("{fault:?}"));
    match fault {
        Fault::Join => {
            cluster.start_node(JOINER);
            owns_partitions(&cluster.grown, JOINER).await;
        }
        Fault::Leave => {
            cluster.stop_node(JOINER).await;
            // An overloaded cluster may miss the leave, and would then wait two minutes before it removes the node.
            remove(&cluster.grown, JOINER).await;
            cluster.wipe_joiner();
        }
        Fault::Restart(node) => {
            owns_partitions(&cluster.grown, node).await;
            cluster.stop_node(node).await;
            start_after_failover(cluster, node).await;
        }
        Fault::Kill(node) => {
            owns_partitions(&cluster.grown, node).await;
            cluster.kill_node(node);
            start_after_failover(cluster, node).await;
        }
        Fault::RestartFrontend => cluster.restart_frontend().await,
        Fault::Promotion => cluster.database.promote(),
    }
    await_recovery(fault, report).await;
    report.count(|counts| counts.faults += 1);
}

async fn start_after_failover(cluster: &mut MonitoredCluster, node: usize) {
    has_status(&cluster.grown, node, MemberStatus::Down).await;
    cluster.start_node(node);
    has_status(&cluster.grown, node, MemberStatus::Up).await;
}

/// Waits until clients read, invalidate and cause loads from the primary again.
async fn await_recovery(fault: Fault, report: &Report) {
    let invalidations = |counts: &Counts| counts.invalidations.values().sum::<u64>();
    let (before, since) = (report.counts(), report.clock.now());
    let claim = format!("the cluster recovers from {fault:?}");
    until_every(POLL_INTERVAL, &claim, async || {
        let counts = report.counts();
        let has_recovered = counts.reads >= before.reads + RECOVERY_READS
            && invalidations(&counts) >= invalidations(&before) + RECOVERY_INVALIDATIONS
            && counts.last_primary_load > since;
        if has_recovered {
            Ok(())
        } else {
            Err(format!("before: {before}; after: {counts}"))
        }
    })
    .await;
}
