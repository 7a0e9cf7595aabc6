//! Sends deletes and expirations to the key's owner.

use bytes::Bytes;
use tokio::time::timeout_at;

use super::{RequestContext, Routed, Router, attempt, call};
use crate::route::{RouteError, WhenFull};
use gcache_core::topology::model::group::CacheGroup;
use gcache_rpc::pipeline::CallError;
use gcache_rpc::proto::{Op, Role, Status};
use gcache_types::hash::KeyHash;
use gcache_types::ids::Epoch;

impl Router {
    /// Deletes or expires a key at its owner, before the request's deadline. There is no failover.
    pub(crate) async fn invalidate(
        &self,
        op: Op,
        group: &CacheGroup,
        key: Bytes,
        ctx: RequestContext<'_>,
    ) -> Result<Routed, RouteError> {
        let _permit = self.gate.acquire(group)?;
        self.invalidate_permitted(op, group, key, ctx).await
    }

    /// As [`invalidate`](Self::invalidate), for a caller that holds a permit.
    pub(crate) async fn invalidate_permitted(
        &self,
        op: Op,
        group: &CacheGroup,
        key: Bytes,
        ctx: RequestContext<'_>,
    ) -> Result<Routed, RouteError> {
        let send = || self.send_to_owner(op, group, &key, ctx);
        let routed = send().await;
        if self.holds(&routed) {
            return Box::pin(self.hold(routed, ctx.0, send)).await;
        }
        routed
    }

    /// As [`invalidate`](Self::invalidate), but an isolated frontend does not hold the request.
    pub(crate) async fn try_invalidate(
        &self,
        op: Op,
        group: &CacheGroup,
        key: Bytes,
        ctx: RequestContext<'_>,
        when_full: WhenFull,
    ) -> Result<Routed, RouteError> {
        let _permit = match self.gate.try_acquire(group.id, 1, when_full) {
            Ok(permit) => permit,
            Err(full) => {
                self.gate
                    .wait_or_refuse(group, full, when_full, ctx.0)
                    .await?
            }
        };
        self.send_to_owner(op, group, &key, ctx).await
    }

    pub(super) async fn send_to_owner(
        &self,
        op: Op,
        group: &CacheGroup,
        key: &Bytes,
        (deadline, span): RequestContext<'_>,
    ) -> Result<Routed, RouteError> {
        let hash = KeyHash::of(group.id, key);
        let mut routing = self.routing();
        for _ in 0..2 {
            let owner = routing.view.route(hash).owner;
            let owner = owner.ok_or(RouteError::Unreachable)?;
            let pipeline = routing.reachable(owner).ok_or(RouteError::Unreachable)?;
            let mut attempt = attempt(span, &routing, (owner, Role::Owner));
            let call = call((op, Role::Owner), group, &routing);
            let pending = pipeline.call(call, key.clone(), (deadline, attempt.context()));
            let result = timeout_at(deadline, pending).await;
            attempt.finish(result.as_ref().ok());
            let reply = match result {
                Err(_) | Ok(Err(CallError::Lost)) => return Err(RouteError::Unknown),
                Ok(Err(CallError::Unreachable)) => return Err(RouteError::Unreachable),
                Ok(Err(CallError::Overloaded(full))) => {
                    return Err(self.gate.refuse_pipeline_call(group, full));
                }
                Ok(Ok(reply)) => reply,
            };
            if reply.answer.status() != Status::NotOwner {
                return Ok(Routed::new(reply, Role::Owner));
            }
            self.metrics.refreshes.increment(1);
            routing = self
                .refresh(&routing, Epoch(reply.answer.epoch), deadline)
                .await;
        }
        Err(RouteError::Unsettled)
    }
}
