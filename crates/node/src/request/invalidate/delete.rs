//! Deletes and expiries: invalidates the local entry immediately, and acknowledges once no process can serve it.
//!
//! [`gcache_core::ownership::settle`] decides the next step after the invalidation and after each wait. This module performs
//! the waits and builds the response.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::diagnostics::metrics::CallOutcome;
use crate::near_cache::Revocations;
use crate::request::loader::Loader;
use crate::request::read::context::{ISOLATED, ReadContext, ValidatedCall};
use crate::request::responses::{self, refusal};
use gcache_core::cache::{AckStatus, InvalidationResult, Receipt, Role};
use gcache_core::ownership::settle::{self, AfterDrop, AfterWait, Unsettled};
use gcache_core::topology::view::View;
use gcache_rpc::proto::{Call, Op, Status};
use gcache_rpc::status;
use gcache_rpc::wire::ResponseItem;

/// Error message when a move's target or a standby with copies does not respond.
const UNACKNOWLEDGED: &str =
    "the key's standby or the target of its partition move did not acknowledge the invalidation";

/// Error message when the partition's new ownership is not settled yet.
const UNSETTLED: &str =
    "the partition has a new owner, and not all members have applied the change yet";

/// State shared by the attempts of one delete.
pub(in crate::request) struct Attempts {
    views: watch::Receiver<Arc<View>>,
    subscriptions: watch::Receiver<()>,
    /// The deadline, which the first wait sets.
    deadline: Option<Instant>,
    /// Whether the caller recalls the key from the lease streams, and waits for the recall, after the next attempt
    /// removes the entry.
    defers_recall: bool,
}

impl Attempts {
    pub(in crate::request) fn new(context: &ReadContext) -> Self {
        Self {
            views: context.views(),
            subscriptions: context.cache.tap_changes(),
            deadline: None,
            defers_recall: false,
        }
    }

    /// For a caller that recalls the key from the lease streams itself, after the first poll of the first attempt.
    pub(in crate::request) fn deferring_recall(context: &ReadContext) -> Self {
        Self {
            defers_recall: true,
            ..Self::new(context)
        }
    }

    /// Returns the view for the next attempt. Call this before removing the entry, so that no later change is missed.
    pub(in crate::request) fn next_view(&mut self) -> Arc<View> {
        self.subscriptions.mark_unchanged();
        Arc::clone(&self.views.borrow_and_update())
    }
}

impl ReadContext {
    /// Invalidates the entry, closes its flight and recalls the key from near caches.
    ///
    /// The call is acknowledged once this node is the acting owner, no other member may act for the key, and every
    /// member or frontend that may hold the entry has dropped it. Otherwise it fails at the deadline. A delete that
    /// needs no wait completes on the first poll. Cancel-safe: the invalidation is not undone.
    ///
    /// Order matters: the conditions are checked after the invalidation, so that they still hold at the acknowledgment.
    /// A retry repeats all steps with the latest view.
    ///
    /// A key that a read would reject is rejected, but only after it has been invalidated: the key types can be
    /// outdated, and an entry can date from before a column's type changed.
    pub(in crate::request) async fn invalidate(
        &self,
        call: &Call,
        key: &Bytes,
        loader: &Loader,
    ) -> ResponseItem {
        let mut attempts = Attempts::new(self);
        loop {
            let view = attempts.next_view();
            let validated = match self.validate(call, key, &view) {
                Ok(validated) => validated,
                Err(refusal) => return refusal,
            };
            if validated.group.definition.statements().is_some() {
                let reason = "the keys of a statement group cannot be deleted; to discard all results, run gcache group reset";
                return self.refuse(call, validated.group, Status::BadKey, reason);
            }
            // Only the owner can guarantee that a value is never served again.
            if validated.role != Role::Owner {
                return self.not_owner(call, validated.group, validated.epoch);
            }
            match self
                .attempt_delete(call, key, &validated, &mut attempts)
                .await
            {
                AfterWait::Acknowledge => {
                    if let Err(error) = loader.check_key(validated.group, key).await {
                        let status = status::of_load(error.kind);
                        return self.refuse(call, validated.group, status, &error.message);
                    }
                    self.metrics.count(validated.group, call_outcome(call));
                    return responses::done(call.id);
                }
                AfterWait::GiveUp(reason) => {
                    return refusal(call.id, Status::Isolated, error_message(reason));
                }
                AfterWait::Again => {}
            }
        }
    }

    /// Makes one invalidation attempt on the owner, including its waits. Updates no call metrics. Cancel-safe.
    pub(in crate::request) async fn attempt_delete(
        &self,
        call: &Call,
        key: &[u8],
        validated: &ValidatedCall<'_>,
        attempts: &mut Attempts,
    ) -> AfterWait {
        let Attempts {
            views,
            subscriptions,
            deadline,
            defers_recall,
        } = attempts;
        let mut deadline_after = |wait: Duration| {
            *deadline.get_or_insert_with(|| self.deadline(call).min(Instant::now() + wait))
        };
        let route = settle::effective_route(&validated.placement, Some(validated.group));
        // Fence first, before the key can be reloaded.
        self.fencing.fence_key(validated.hash);
        let invalidated = self.drop_value(call, key, validated);
        let authority = (self.node_lease.state()).duty(Role::Owner, &route, self.clock.now());
        let trackers = &self.trackers;
        let (is_latest, may_be_held) = {
            let latest = self.view.borrow();
            (
                latest.epoch() == validated.epoch,
                trackers.may_be_held(&latest, validated.group.id),
            )
        };
        let revocations = if !std::mem::take(defers_recall) && may_be_held {
            trackers.recall(validated.hash)
        } else {
            Revocations::default()
        };
        let has_remote_copies = !invalidated.receipts.is_empty() || !revocations.is_empty();
        match settle::after_drop(authority, has_remote_copies, is_latest) {
            AfterDrop::Acknowledge => AfterWait::Acknowledge,
            AfterDrop::WaitForReceipts(wait) => {
                let deadline = deadline_after(wait);
                // This wait ignores the caller's deadline, because leases are short.
                trackers.wait(revocations).await;
                let receipt_status = receipt_status(invalidated.receipts, deadline).await;
                if let AckStatus::Ended(_) = receipt_status {
                    // The member's feed has ended. A retry can succeed only with a new view or a new feed.
                    tokio::select! {
                        _ = views.changed() => {}
                        _ = subscriptions.changed() => {}
                        () = sleep_until(deadline) => {}
                    }
                }
                let is_timed_out = Instant::now() >= deadline;
                settle::after_receipts(receipt_status, self.is_done(validated), is_timed_out)
            }
            AfterDrop::WaitToAct(wait) => {
                let wait_until_active =
                    self.node_lease
                        .wait_until_active(&route, self.clock, deadline_after(wait));
                settle::after_arrival(wait_until_active.await)
            }
        }
    }

    fn drop_value(
        &self,
        call: &Call,
        key: &[u8],
        validated: &ValidatedCall<'_>,
    ) -> InvalidationResult {
        let (group, hash) = (validated.group.id, validated.hash);
        match call.op() {
            Op::Expire => self.cache.expire(group, key, hash, self.clock.now()),
            _ => self.cache.delete(group, key, hash),
        }
    }

    /// Whether the conditions for acknowledging the delete still hold under the latest view and lease.
    fn is_done(&self, validated: &ValidatedCall<'_>) -> bool {
        let view = self.view();
        let placement = view.standing(self.me.get(), validated.hash.partition());
        let group = view.cache_group(validated.group.id).map(|group| &**group);
        // If the partition moved away and back, the old entry may have returned with it. The forwarded delete removes
        // that entry, but does not recall it from near caches.
        placement.route.since == validated.placement.route.since
            && settle::is_settled(&placement, group, self.node_lease.state(), self.clock.now())
    }
}

/// The metric outcome of a delete or expiry.
fn call_outcome(call: &Call) -> CallOutcome {
    match call.op() {
        Op::Expire => CallOutcome::Expired,
        _ => CallOutcome::Deleted,
    }
}

fn error_message(reason: Unsettled) -> &'static str {
    match reason {
        Unsettled::Isolated => ISOLATED,
        Unsettled::Arriving => UNSETTLED,
        Unsettled::Unheard => UNACKNOWLEDGED,
    }
}

/// Waits until the deadline for members to apply a delete. Returns the first status other than `Applied`, if there is
/// one.
async fn receipt_status(receipts: Vec<Receipt>, deadline: Instant) -> AckStatus {
    for mut receipt in receipts {
        match timeout_at(deadline, receipt.wait()).await {
            Ok(AckStatus::Applied) => {}
            Ok(receipt_status) => return receipt_status,
            Err(_) => return AckStatus::Waits,
        }
    }
    AckStatus::Applied
}
