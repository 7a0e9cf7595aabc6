//! Submits this node's membership commands to the leader, following redirects.

use std::time::Duration;

use bytes::Bytes;

use super::MemberContext;
use gcache_core::membership::obstacle::{Kind, Obstacle};
use gcache_core::topology::commands::Command;
use gcache_rpc::control::leader::Search;
use gcache_rpc::control::{enter as send_enter, to_wire};
use gcache_rpc::control_proto::enter_reply::Outcome as Reply;
use gcache_rpc::control_proto::{EnterRequest, Entered};
use gcache_rpc::pipeline::Target;
use gcache_types::ids::ClusterId;

/// Timeout for one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// Submits `command` to the leader, trying the `targets` in random order. Returns `None` if no node confirmed a commit;
/// the caller may retry. Cancel-safe, but the command may still be committed.
///
/// # Errors
/// The last refusal, if no node committed the command.
pub(super) async fn submit_command(
    shared: &MemberContext,
    cluster: ClusterId,
    command: &Command,
    targets: Vec<Target>,
) -> Result<Option<Entered>, Obstacle> {
    submit_encoded(shared, cluster, command.encode(), targets).await
}

/// As [`submit_command`], for an encoded command.
pub(super) async fn submit_encoded(
    shared: &MemberContext,
    cluster: ClusterId,
    command: Bytes,
    mut targets: Vec<Target>,
) -> Result<Option<Entered>, Obstacle> {
    let mut last_refusal = None;
    let request = EnterRequest {
        cluster: to_wire(cluster.0),
        command,
        cluster_name: shared
            .joiner
            .cluster_name
            .as_deref()
            .unwrap_or_default()
            .to_owned(),
        votes_last: shared.joiner.votes_last,
    };
    fastrand::shuffle(&mut targets);
    // Allow one redirect per target.
    let max_attempts = 2 * targets.len();
    let mut search = Search::new(targets, max_attempts, shared.from.clone());
    while let Some(target) = search.next() {
        let reply = match send_enter(&target, request.clone(), REQUEST_TIMEOUT).await {
            Ok(reply) => reply,
            Err(error) => {
                tracing::debug!(%error, "membership request failed");
                search.record_failure(target);
                continue;
            }
        };
        match reply.outcome {
            Some(Reply::Entered(entered)) => return Ok(Some(entered)),
            Some(Reply::Refused(reason)) => {
                let reason = format!("rejected by {target}: {reason}");
                last_refusal = Some(Obstacle::new(Kind::of_label(&reply.kind), reason));
            }
            Some(Reply::Redirect(redirect)) => {
                search.follow(&redirect);
            }
            Some(Reply::Unknown(reason)) => {
                tracing::debug!(%target, why = reason, "outcome of membership request unknown")
            }
            None => tracing::debug!(%target, "unrecognized response to membership request"),
        }
    }
    last_refusal.map_or(Ok(None), Err)
}
