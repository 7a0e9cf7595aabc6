//! Lets a read that is behind, and whose response cannot carry the mark, wait briefly for the entry's reload.
//!
//! The reload is the one that any such read starts, so it stays within the limits of refreshes.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::lookup::Lookup;
use super::{Deferred, Dispatch, ReadPath, WaitReason};
use crate::request::responses::Provenance;
use gcache_core::cache::{Entry, Fallback, Kind, LookupResult, Role, Waiter};
use gcache_rpc::proto::{Call, Detail, Via};
use gcache_rpc::wire::ResponseItem;
use gcache_types::entry_key::EntryKind;
use gcache_types::ids::Millis;
use gcache_types::overload::queues::Class;

/// How long after the start of a reload reads wait for it. A reload that hangs thus delays only the first reads.
const MAX_WAIT_MS: u64 = 50;

/// A read that waits for a reload.
pub(super) struct ReloadWait {
    wait: Waiter,
    until: Instant,
    /// The response from the cached entry.
    fallback: ResponseItem,
}

impl ReadPath {
    /// Serves the result of a lookup that is behind, for a caller that cannot pass the mark on.
    #[cold]
    pub(super) fn respond_unmarked(
        &self,
        lookup: &Lookup<'_>,
        mut result: LookupResult,
        detail: Detail,
    ) -> Dispatch {
        let (context, request) = (self.context(), &lookup.request);
        let permit = match &mut result {
            LookupResult::Fresh(entry) if self.should_wait(lookup, entry, detail) => {
                (context.cache).revalidate(request, lookup.policy.retention, entry)
            }
            LookupResult::Stale { entry, refresh } if self.should_wait(lookup, entry, detail) => {
                refresh.take()
            }
            _ => return self.respond(lookup, result, detail),
        };
        // Join first, because the reload can finish at any time once it is submitted.
        let not_before = Millis(request.now.0.saturating_sub(MAX_WAIT_MS));
        let reload = context.cache.join_reload(request, not_before);
        if let Some(permit) = permit {
            self.submit(permit, Class::Refresh, lookup);
        }
        match (self.respond(lookup, result, detail), reload) {
            (Dispatch::Now(fallback), Some((wait, started))) => {
                let deadline = context.deadline(lookup.call);
                let now = Instant::now();
                let limit = Duration::from_millis(started.plus(MAX_WAIT_MS).since(request.now));
                // Leave time for the response to reach the caller.
                let until = now + limit.min(deadline.saturating_duration_since(now) / 2);
                let wait = WaitReason::Reload(Box::new(ReloadWait {
                    wait,
                    until,
                    fallback,
                }));
                Dispatch::Deferred(self.defer(*lookup.call, deadline, wait))
            }
            (dispatch, _) => dispatch,
        }
    }

    /// After a gap all entries are retained, and waiting for each would slow every read while the cache refills.
    fn should_wait(&self, lookup: &Lookup<'_>, entry: &Entry, detail: Detail) -> bool {
        let request = &lookup.request;
        let is_old = |max_staleness_ms| entry.age_ms(request.now) > max_staleness_ms;
        lookup.policy.behind_max_age_ms.is_some_and(is_old)
            && (request.role, detail) == (Role::Owner, Detail::None)
            && entry.generation() >= request.stamps.generation
            && lookup.kind != EntryKind::Version
            && !self.shared.loader.is_failing(request.group)
    }

    /// Responds with the reloaded value, or with the cached one if the reload fails or is late. Cancel-safe.
    pub(super) async fn await_reload(&self, call: &Call, reload: ReloadWait) -> ResponseItem {
        let completed = timeout_at(reload.until, reload.wait.completed()).await.ok();
        let completed = completed.filter(|completed| {
            completed.fallback == Fallback::None
                && !matches!(completed.outcome.entry.kind(), Kind::Error(_))
        });
        let Some(completed) = completed else {
            return reload.fallback;
        };
        let provenance = Provenance {
            is_behind: true,
            stored: completed.outcome.stored,
            ..Provenance::new(Via::Expired, Detail::None)
        };
        let now = self.context().clock.now();
        self.serve(call, completed.outcome.entry, provenance, now)
    }
}

impl Deferred {
    /// The response of a call that need not wait, if it has one.
    pub(crate) fn without_waiting(self) -> Option<ResponseItem> {
        match self.waits_for {
            WaitReason::Reload(reload) => Some(reload.fallback),
            _ => None,
        }
    }
}
