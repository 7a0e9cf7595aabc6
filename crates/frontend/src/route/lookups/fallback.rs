//! Continues a batched read in a separate future, from the point that [`Router::get`] would have reached.

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use super::Outcome;
use crate::nodes::Routing;
use crate::route::failover::Failover;
use crate::route::{FillMode, ReadMode, Router};
use gcache_core::topology::model::group::CacheGroup;
use gcache_core::topology::view::MemberIndex;
use gcache_rpc::proto::Role;
use gcache_runtime::trace::Span;
use gcache_types::hash::KeyHash;
use gcache_types::ids::{Epoch, Millis};
use gcache_types::overload::permits::Permits;

/// The parameters that the reads of one batch share.
#[derive(Clone)]
pub(super) struct BatchParams {
    pub(super) group: Arc<CacheGroup>,
    pub(super) mode: ReadMode,
    pub(super) routing: Arc<Routing>,
    pub(super) started_at: Millis,
    pub(super) deadline: Instant,
}

/// A read that holds a permit and has been counted as a first attempt.
pub(super) struct Read<'a> {
    pub(super) tag: u64,
    pub(super) key: Bytes,
    pub(super) hash: KeyHash,
    pub(super) fill_mode: FillMode,
    pub(super) params: BatchParams,
    pub(super) _permit: Permits<'a>,
}

/// Why a read left its batch.
pub(super) enum FallbackCause {
    /// The key has no reachable owner.
    Unsent,
    /// The owner became unreachable.
    Lost { owner: MemberIndex },
    /// The owner rejected its role, at this epoch.
    NotOwner { owner: MemberIndex, epoch: Epoch },
    /// The frontend is isolated, and holds this failure.
    Held(Box<Outcome>),
}

/// Completes the read within its deadline, and returns its tag and result. Cancel-safe.
pub(super) async fn finish(
    router: &Router,
    read: Read<'_>,
    cause: FallbackCause,
) -> (u64, Outcome) {
    let (params, span) = (&read.params, Span::default());
    let (target, ctx) = ((params.mode, &*params.group), (params.deadline, &span));
    let key = (&read.key, read.hash, read.fill_mode);
    let find = || router.find(target, key, ctx);
    let mut failover = Failover::new(Arc::clone(&params.routing));
    match cause {
        FallbackCause::Unsent => {}
        FallbackCause::Lost { owner } => failover.mark_lost(router, (owner, Role::Owner)),
        FallbackCause::NotOwner { owner, epoch } => {
            let candidate = (owner, Role::Owner);
            failover
                .reject(router, candidate, epoch, params.deadline)
                .await;
        }
        FallbackCause::Held(failure) => {
            return (read.tag, router.hold(*failure, params.deadline, find).await);
        }
    }
    let outcome = router.resume_find(failover, target, key, ctx).await;
    if router.holds(&outcome) {
        return (read.tag, router.hold(outcome, params.deadline, find).await);
    }
    if let Ok(routed) = &outcome {
        router.record_load_time(&params.group, &routed.reply.answer, params.started_at);
    }
    (read.tag, outcome)
}
