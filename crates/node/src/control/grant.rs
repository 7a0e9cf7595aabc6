//! Leader-side handlers for lease renewals and for waits on a settled epoch.

use crate::member::ActiveMember;
use crate::member::proposals::REQUEST_TIMEOUT;
use gcache_core::topology::connections::Connections;
use gcache_core::topology::leader::LoadReport;
use gcache_core::topology::leader::interface::{RenewalResponse, Settled};
use gcache_core::topology::lease::Renewal;
use gcache_core::topology::moves::copies::UnresponsiveStandby;
use gcache_core::topology::moves::{MoveReport, UNHEARD_MAX};
use gcache_rpc::control_proto;
use gcache_rpc::control_proto::renew_reply::Outcome;
use gcache_rpc::control_proto::{Granted, RenewReply, RenewRequest, SettleReply};
use gcache_types::ids::{Epoch, Incarnation, Millis, NodeId, Tenure};

/// Renews a member's lease, if a quorum confirms that this node is the leader. Cancel-safe.
pub(super) async fn renew(
    active_member: &ActiveMember,
    request: RenewRequest,
    load: Option<LoadReport>,
) -> RenewReply {
    let renewal = Renewal {
        member: NodeId(request.node),
        incarnation: Incarnation(request.incarnation),
        sent_at: Millis(request.sent_at_ms),
        epoch: Epoch(request.epoch),
        moves: MoveReport {
            warmed: Tenure(request.warmed),
            broken: Tenure(request.broken),
            stops_soon: request.stops_soon,
            unheard: decode_unresponsive(&request.unheard),
        },
        connections: Connections {
            keeps_to: Epoch(request.keeps_to),
            wanted: request.wanted_connections,
        },
    };
    let role = active_member.raft.standing().borrow().role;
    let outcome = if role.is_leader {
        match active_member.leader.renew(renewal, load).await {
            RenewalResponse::Granted(grant) => Outcome::Granted(Granted {
                epoch: grant.epoch.0,
                settled: grant.settled.0,
                lease_ms: grant.lease_ms,
            }),
            RenewalResponse::Refused(refusal) => Outcome::Refused(refusal.to_string()),
            RenewalResponse::Removed => {
                let id = renewal.member;
                Outcome::Removed(format!(
                    "member {id} was removed, and member ids are never reused"
                ))
            }
            RenewalResponse::NotLeader => Outcome::Redirect(active_member.redirect(None)),
        }
    } else {
        Outcome::Redirect(active_member.redirect(role.leader))
    };
    RenewReply {
        outcome: Some(outcome),
    }
}

/// Decodes the standbys that a member reports as unresponsive.
fn decode_unresponsive(
    reported: &[control_proto::Unheard],
) -> [Option<UnresponsiveStandby>; UNHEARD_MAX] {
    std::array::from_fn(|index| {
        reported.get(index).map(|report| UnresponsiveStandby {
            standby: NodeId(report.standby),
            since: Epoch(report.since),
        })
    })
}

/// On the leader, waits until `epoch` is settled and every member serves its partitions. After [`REQUEST_TIMEOUT`], the
/// reply lists the lagging members. Cancel-safe.
pub(super) async fn settle(active_member: &ActiveMember, epoch: Epoch) -> SettleReply {
    let role = active_member.raft.standing().borrow().role;
    let mut reply = SettleReply::default();
    if !role.is_leader {
        reply.redirect = Some(active_member.redirect(role.leader));
        return reply;
    }
    let mut settled = active_member.leader.settled();
    let is_done = |settled: &Settled| settled.epoch.is_none() || settled.covers(epoch);
    let last = match tokio::time::timeout(REQUEST_TIMEOUT, settled.wait_for(is_done)).await {
        Ok(Ok(settled)) => settled.clone(),
        Ok(Err(_)) => Settled::default(),
        Err(_) => active_member.leader.settled().borrow().clone(),
    };
    match last.epoch {
        // This node has lost leadership, or its leader task has not started the term yet.
        None => reply.redirect = Some(active_member.redirect(None)),
        Some(_) => reply.is_settled = last.covers(epoch),
    }
    let state = active_member.raft.state().borrow().clone();
    let behind = last.behind.iter().filter_map(|id| state.member(*id));
    reply.behind = behind.map(|member| member.name.to_string()).collect();
    reply
}
