//! Detects that this member was removed or its cluster superseded, and quarantines the obsolete Raft log.
//!
//! The rule is in [`gcache_core::membership::obsolete_log`]. Called when a Raft log is opened (`open_log`), and while the
//! member has no known leader (`lifecycle`).

use std::time::Duration;

use super::{MemberContext, to_reason};
use gcache_core::membership::Reason;
use gcache_core::membership::obsolete_log::{ObsoleteReason, fate};
use gcache_core::membership::rollback::{AckedState, LocalLog, Witness, stale};
use gcache_core::topology::state::State;
use gcache_raft::directory::Directory;
use gcache_raft::event::DriverStatus;
use gcache_raft::latch::Root;
use gcache_raft::log::Ident;
use gcache_rpc::control::{from_wire, shown, status};
use gcache_rpc::control_proto::{Promised as WirePromised, StatusReply};
use gcache_runtime::task::join_all;
use gcache_types::ids::{ClusterId, Incarnation, NodeId};

/// Timeout for fetching a seed's state.
const FETCH_STATE_TIMEOUT: Duration = Duration::from_secs(1);

/// Checks with the seeds whether this membership is obsolete. Returns `None` if no response shows that. Cancel-safe.
pub(super) async fn check_superseded(
    shared: &MemberContext,
    ident: &Ident,
) -> Option<ObsoleteReason> {
    let peers = shared.other_seeds();
    let queries = peers.iter().map(|seed| shown(seed, FETCH_STATE_TIMEOUT));
    let states = join_all(queries).await;
    let member = (ident.node, ident.incarnation);
    fate(ident.cluster, member, states.iter().flatten())
}

/// Before Raft starts, checks with the seeds and the voters in `state` whether the membership is obsolete or the Raft
/// log was rolled back. Returns `None` if no response shows either. Cancel-safe.
pub(super) async fn check_before_start(
    shared: &MemberContext,
    log: &LocalLog,
    state: &State,
) -> Option<ObsoleteReason> {
    // DNS seeds are unknown until the first lookup completes.
    shared.discovery.settled().await;
    let mut peers = shared.other_seeds();
    let voters = state
        .members()
        .filter(|member| member.id != log.node && state.quorum().is_voter(member.id));
    for voter in voters.map(|voter| shared.target_for(voter)) {
        if !peers.contains(&voter) {
            peers.push(voter);
        }
    }
    let queries = peers.iter().map(|seed| async {
        let state = shown(seed, FETCH_STATE_TIMEOUT);
        let status = status(seed, FETCH_STATE_TIMEOUT);
        let (state, status) = tokio::join!(state, status);
        (
            state.ok(),
            status
                .ok()
                .and_then(|reply| decode_witness(&reply, log.node)),
        )
    });
    let responses = join_all(queries).await;
    let (states, witnesses): (Vec<_>, Vec<_>) = responses.into_iter().unzip();
    let witnesses: Vec<_> = witnesses.into_iter().flatten().collect();
    let states = states.iter().flatten();
    let cause = fate(log.cluster, (log.node, log.incarnation), states.clone());
    cause.or_else(|| stale(log, &witnesses, states))
}

/// Encodes the votes and log positions that peers have acknowledged, which a restarting member uses to detect a
/// rollback.
pub(crate) fn encode_promises(status: &DriverStatus) -> Vec<WirePromised> {
    let promised = status.promised.iter();
    let promised = promised.map(|(node, promised)| WirePromised {
        node: node.0,
        incarnation: promised.incarnation.0,
        term: promised.term,
        index: promised.index,
        has_voted: promised.has_voted,
    });
    promised.collect()
}

/// Extracts a seed's Raft status and its record of member `node`. Returns `None` if the seed is not a member.
fn decode_witness(status: &StatusReply, node: NodeId) -> Option<Witness> {
    let mut promised = status.promised.iter();
    let promised = promised.find(|promised| promised.node == node.0);
    Some(Witness {
        cluster: ClusterId(from_wire(&status.cluster)?),
        node: NodeId(status.node),
        incarnation: Incarnation(status.incarnation),
        term: status.term,
        commit: status.commit,
        promised: promised.map_or_else(AckedState::default, |record| AckedState {
            incarnation: Incarnation(record.incarnation),
            term: record.term,
            index: record.index,
            has_voted: record.has_voted,
        }),
    })
}

/// Assigns the data directory to the successor cluster, if any, and quarantines the Raft log, which must be closed.
pub(super) fn quarantine_log(
    root: &Root,
    directory: &Directory,
    cause: ObsoleteReason,
) -> Result<(), Reason> {
    if let Some(successor) = cause.successor() {
        root.replace(successor).map_err(to_reason)?;
    }
    directory.set_aside(&cause.to_string()).map_err(to_reason)?;
    Ok(())
}
