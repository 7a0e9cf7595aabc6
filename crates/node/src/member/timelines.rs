//! Reports this node's observed database timelines to the cluster, and runs the other tasks that depend on them.
//!
//! `raft_link` passes the replicated timelines in the other direction.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::proposer::propose;
use super::{ActiveMember, MemberContext, identity, origin_gate, pause};
use gcache_core::membership::seed_status::KnownLeader;
use gcache_core::topology::commands::{Command, DatabaseCommand, Observation};
use gcache_postgres::Timelines;
use gcache_runtime::clock::unix_ms;
use gcache_runtime::shutdown::Shutdown;
use gcache_runtime::task::boxed;

/// How long a starting node waits for a leader before it falls back to the timelines in its own Raft log. Reads must
/// not depend on a quorum.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs until shutdown.
pub(super) async fn run(
    timelines: Timelines,
    shared: Arc<MemberContext>,
    active_member: Arc<ActiveMember>,
    shutdown: Shutdown,
) {
    let work = async {
        tokio::join!(
            report(&timelines, &shared, &active_member),
            boxed(identity::run(&timelines, &shared, &active_member)),
            boxed(origin_gate::run(&timelines, &shared, &active_member)),
            release_without_leader(&timelines, &active_member)
        );
    };
    tokio::select! {
        () = work => shutdown.begun().await,
        () = shutdown.begun() => {}
    }
}

async fn release_without_leader(timelines: &Timelines, active_member: &ActiveMember) {
    while !timelines.is_released() {
        sleep(LEADER_TIMEOUT).await;
        if active_member.leadership() == KnownLeader::Nobody && timelines.release() {
            tracing::warn!(
                "no raft leader, using the database timelines in this node's own raft log"
            );
        }
    }
}

/// Proposes each observation until it is in the replicated state. Returns when the Raft thread exits.
async fn report(timelines: &Timelines, shared: &MemberContext, active_member: &ActiveMember) {
    let (mut states, mut observed) = (active_member.raft.state(), timelines.subscribe());
    loop {
        let state = states.borrow_and_update().clone();
        let unreported = timelines.unreported(state.databases());
        if let Some(history) = unreported {
            let command = Command::Database(DatabaseCommand::Observe(Observation {
                reporter: active_member.ident.node,
                history,
                restores: state.databases().restores,
                at_unix_ms: unix_ms(),
            }));
            if let Some(refusal) = propose(shared, active_member, &command).await {
                tracing::debug!(why = %refusal.why, "database timeline report rejected");
            }
            pause().await;
            continue;
        }
        tokio::select! {
            changed = states.changed() => if changed.is_err() {
                return;
            },
            _ = observed.changed() => {}
        }
    }
}
