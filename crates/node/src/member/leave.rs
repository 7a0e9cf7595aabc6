//! Graceful leave: moves a node's partitions to other members before it stops, which avoids a failover.
//!
//! The rules are in [`gcache_core::membership::leave`]; this module connects them to the clock, the network and
//! Raft.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::enter::submit_command;
use super::{ActiveMember, MemberContext};
use crate::leader::step_down::step_down;
use gcache_core::membership::leave::{
    GracefulLeave, LeaveInputs, LeaveStep, Obstacle, SAY_EVERY_MS, ShutdownStep, ShutdownTimer,
    Stage,
};
use gcache_runtime::clock::Clock;
use gcache_types::ids::as_millis;

/// A handle that triggers a node's graceful leave. Clones refer to the same node.
#[derive(Clone)]
pub struct LeaveHandle {
    shared: Option<Arc<MemberContext>>,
}

impl std::fmt::Debug for LeaveHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LeaveHandle")
    }
}

impl LeaveHandle {
    pub(crate) fn new(shared: Option<Arc<MemberContext>>) -> Self {
        Self { shared }
    }

    /// Returns a no-op handle, for a node without a control plane.
    pub(crate) fn noop() -> Self {
        Self::new(None)
    }

    /// Leaves the ring. Returns once other members own this node's partitions, or after `grace_period`. All but a few
    /// seconds of that time may be spent transferring entries. The node becomes unready immediately. Cancel-safe: the
    /// leave continues.
    pub async fn leave(&self, grace_period: Duration) {
        let Some(shared) = &self.shared else {
            return;
        };
        let clock = Clock::start();
        // A gated node has no partitions to move, and no lease by which to learn that.
        let is_member = shared.active_member().is_some() && !shared.is_gated();
        let has_ended = shared.ended.lock().is_some();
        let grace_ms = as_millis(grace_period);
        let stopping = ShutdownTimer::begin(clock.now(), grace_ms, is_member, has_ended);
        let Some(mut stopping) = stopping else {
            return;
        };
        shared.stage.send_replace(Stage::Leaves);
        let mut stage = shared.stage.subscribe();
        loop {
            let (now, current_stage) = (clock.now(), *stage.borrow_and_update());
            match stopping.next(now, current_stage) {
                ShutdownStep::Wait(until) => tokio::select! {
                    _ = stage.changed() => {}
                    () = sleep(Duration::from_millis(until.since(now))) => {}
                    () = shared.shutdown.begun() => return,
                },
                ShutdownStep::StopsSoon => {
                    tracing::warn!(
                        "not enough time to transfer all entries before shutdown, the rest will be reloaded from \
                         the origin"
                    );
                    shared.renewer.report_stopping();
                }
                ShutdownStep::HasLeft => {
                    let elapsed = Duration::from_millis(now.0);
                    return tracing::info!(took = ?elapsed, "left the ring");
                }
                ShutdownStep::GaveUp => {
                    return tracing::info!("stopping without leaving the ring");
                }
                ShutdownStep::TimeIsUp => {
                    return tracing::warn!(
                        patience = ?grace_period,
                        "stopping before all partitions were moved to other members"
                    );
                }
            }
        }
    }
}

/// Leaves the ring on request. Never returns, because the requester controls the shutdown.
pub(super) async fn leave_on_request(shared: &MemberContext, active_member: &ActiveMember) {
    let stage = &shared.stage;
    let is_requested = stage
        .subscribe()
        .wait_for(|stage| *stage != Stage::Stays)
        .await
        .is_ok();
    if is_requested {
        stage.send_replace(leave(shared, active_member).await);
    }
    std::future::pending().await
}

/// Hands this node's partitions to other members. Returns the final stage.
async fn leave(shared: &MemberContext, active_member: &ActiveMember) -> Stage {
    let ident = &active_member.ident;
    let clock = Clock::start();
    let mut leaving = GracefulLeave::new(ident.node, ident.incarnation, clock.now());
    loop {
        let state = active_member.raft.state().borrow().clone();
        let snapshot = LeaveInputs {
            state: &state,
            settled: shared.renewer.settled(),
            leads: active_member.leadership(),
        };
        match leaving.next(clock.now(), &snapshot) {
            LeaveStep::CommitHere => {
                drop(active_member.admit(&leaving.command(), ident.node).await)
            }
            LeaveStep::AskOthers => {
                let targets = shared.seeds_and_members(&state);
                let command = leaving.command();
                if let Err(reason) = submit_command(shared, ident.cluster, &command, targets).await
                {
                    tracing::warn!(why = %reason, "failed to announce that this node is leaving");
                }
            }
            LeaveStep::Wait => {}
            LeaveStep::HandOver => step_down(ident.node, &active_member.raft).await,
            LeaveStep::HasLeft => return Stage::HasLeft,
            LeaveStep::GiveUp(obstacle) => {
                log_obstacle(obstacle);
                return Stage::GaveUp;
            }
        }
        let mut states = active_member.raft.state();
        states.borrow_and_update();
        let _timed_out = timeout(Duration::from_millis(SAY_EVERY_MS), states.changed()).await;
    }
}

fn log_obstacle(obstacle: Obstacle) {
    match obstacle {
        Obstacle::NobodyElse => {
            tracing::info!("no other member is up to take over this node's partitions")
        }
        Obstacle::Paused(partitions) => tracing::warn!(
            partitions,
            "the ring is paused: skipping partition moves, the standbys will take over (run gcache ring resume to \
             allow moves)"
        ),
        Obstacle::Leaderless => tracing::warn!("no leader: stopping without leaving the ring"),
    }
}
