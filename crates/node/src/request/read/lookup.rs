//! Looks up a key in the cache, and turns the result into a response or a wait for a load.

use bytes::Bytes;

use super::context::ISOLATED;
use super::{Dispatch, Load, ReadPath, WaitReason};
use crate::diagnostics::metrics::{CallOutcome, FollowedOutcome};
use crate::request::responses::Provenance;
use gcache_core::cache::{
    Entry, Kind, LookupResult, Phase, Request, Retention, Role, StampValidity, WaiterLimit,
};
use gcache_core::ownership::read_action::{self, ReadAction};
use gcache_core::topology::model::group::CacheGroup;
use gcache_rpc::proto::{Call, Detail, Op, Status, Via};
use gcache_rpc::wire::ResponseItem;
use gcache_runtime::trace::Span;
use gcache_types::entry_key::EntryKind;
use gcache_types::ids::as_millis;
use gcache_types::overload::queues::Class;

/// A statement that has not reached the database after this long, as behind a full pooler, is not worth waiting for.
const MAX_START_MS: u64 = 500;

/// A read that this node may serve.
pub(super) struct Lookup<'a> {
    pub(super) call: &'a Call,
    pub(super) key: &'a Bytes,
    pub(super) kind: EntryKind,
    pub(super) span: &'a Span,
    pub(super) group: &'a CacheGroup,
    pub(super) request: Request<'a>,
    pub(super) policy: Policy,
}

/// The staleness policy for one lookup, derived from the change stream's progress.
#[derive(Clone, Copy, Debug)]
pub(super) struct Policy {
    pub(super) retention: Retention,
    /// Set if the key is behind: the result is marked, and an entry older than this limit is reloaded.
    pub(super) behind_max_age_ms: Option<u64>,
    /// Whether the response may come from an expired entry, or from a replica while the primary is unreachable.
    pub(super) allows_stale: bool,
}

impl Policy {
    /// For a group that does not follow the database.
    pub(super) const UNFOLLOWED: Self = Self {
        retention: Retention::NONE,
        behind_max_age_ms: None,
        allows_stale: true,
    };
}

impl Lookup<'_> {
    fn provenance(&self, via: Via, detail: Detail) -> Provenance {
        Provenance {
            is_behind: self.policy.behind_max_age_ms.is_some(),
            ..Provenance::new(via, detail)
        }
    }
}

impl ReadPath {
    /// Looks up a key in the way that `action` permits.
    #[inline(always)]
    pub(super) fn look_up(&self, lookup: &mut Lookup<'_>, action: ReadAction) -> Dispatch {
        let context = self.context();
        let (role, detail) = match action {
            ReadAction::LookUp(role, detail) => (role, wire(detail)),
            ReadAction::Refusal => {
                let refusal = context.refuse(lookup.call, lookup.group, Status::Isolated, ISOLATED);
                return Dispatch::Now(refusal);
            }
            ReadAction::CachedOrLastResort(role) => {
                lookup.request.role = role;
                if let Some(entry) = context.cache.get(&lookup.request, lookup.policy.retention) {
                    return Dispatch::Now(self.hit(lookup, entry, Detail::Isolated));
                }
                match (role, lookup.call.op()) {
                    (_, Op::Cached) => (Role::Standby, Detail::Isolated),
                    (Role::LastResort, operation) if operation != Op::GetLastResort => {
                        (role, Detail::Isolated)
                    }
                    _ => {
                        lookup.request.role = Role::Standby;
                        return self.look_up_fresh(lookup, Detail::Isolated);
                    }
                }
            }
        };
        lookup.request.role = role;
        if lookup.call.op() == Op::Cached {
            return Dispatch::Now(self.cached(lookup, detail));
        }
        if !lookup.policy.allows_stale {
            return self.look_up_fresh(lookup, detail);
        }
        match context
            .cache
            .get_or_join_with(&lookup.request, lookup.kind, lookup.policy.retention)
        {
            result
                if lookup.policy.behind_max_age_ms.is_some()
                    && lookup.call.op() == Op::GetUnmarked =>
            {
                self.respond_unmarked(lookup, result, detail)
            }
            LookupResult::Fresh(entry) => Dispatch::Now(self.hit(lookup, entry, detail)),
            result => self.respond(lookup, result, detail),
        }
    }

    /// Serves a read that must not get an expired value: a strict read, one with `Gcache-After`, or one at an isolated node.
    #[inline(never)]
    fn look_up_fresh(&self, lookup: &Lookup<'_>, detail: Detail) -> Dispatch {
        let context = self.context();
        match (context.cache).get_fresh_or_join(
            &lookup.request,
            lookup.kind,
            lookup.policy.retention,
        ) {
            LookupResult::Stale { .. } => {
                let reason = "the key's last load failed, and is not retried within error_ttl";
                Dispatch::Now(context.refuse(
                    lookup.call,
                    lookup.group,
                    Status::OriginUnavailable,
                    reason,
                ))
            }
            result => self.respond(lookup, result, detail),
        }
    }

    /// Serves a lookup result, or waits for its load.
    pub(super) fn respond(
        &self,
        lookup: &Lookup<'_>,
        result: LookupResult,
        detail: Detail,
    ) -> Dispatch {
        let (context, now) = (self.context(), lookup.request.now);
        let Lookup { call, group, .. } = *lookup;
        let stale = |entry, via| {
            context.metrics.count(group, CallOutcome::for_stale(via));
            Dispatch::Now(self.serve(call, entry, lookup.provenance(via, detail), now))
        };
        let (wait, fallback, is_leader) = match result {
            LookupResult::Fresh(entry) => return Dispatch::Now(self.hit(lookup, entry, detail)),
            LookupResult::Stale { entry, refresh } => {
                if let Some(lead) = refresh {
                    self.submit(lead, Class::Refresh, lookup);
                }
                let via = match entry.phase(now) {
                    Phase::StaleOnError => Via::StaleIfError,
                    Phase::Fresh | Phase::Stale | Phase::Dead => Via::Stale,
                };
                return stale(entry, via);
            }
            LookupResult::Refused { reason, fallback } => {
                context.metrics.count_limited(group, limit_label(reason));
                if let Some(entry) = fallback.filter(|entry| entry.serves_on_error(now)) {
                    return stale(entry, Via::StaleIfError);
                }
                let refusal = context.refuse(call, group, Status::Overloaded, &reason.to_string());
                return Dispatch::Now(refusal);
            }
            LookupResult::Lead {
                lead,
                wait,
                fallback,
            } => {
                context.metrics.count(group, CallOutcome::Miss);
                match self.retained_version(lookup) {
                    Some(version) => self.shared.loader.carry_version(lead, &version),
                    None => self.submit(lead, Class::Miss, lookup),
                }
                (wait, fallback, true)
            }
            LookupResult::Wait { wait, fallback } => {
                context.metrics.count(group, CallOutcome::Collapsed);
                (wait, fallback, false)
            }
        };
        let load = WaitReason::Load(Load {
            wait,
            fallback,
            is_leader,
            detail,
            is_behind: lookup.policy.behind_max_age_ms.is_some(),
            allows_unfenced: lookup.policy.allows_stale,
        });
        Dispatch::Deferred(self.defer(*call, context.deadline(call), load))
    }

    /// The version from before a gap that a strict read has missed. New bits would cost plain reads their results.
    fn retained_version(&self, lookup: &Lookup<'_>) -> Option<Entry> {
        let retention = Retention {
            serves_retained: true,
            ..lookup.policy.retention
        };
        let applies = lookup.kind == EntryKind::Version
            && lookup.request.role == Role::Owner
            && retention.from < lookup.request.stamps.generation;
        applies.then(|| self.context().cache.get(&lookup.request, retention))?
    }

    /// Serves an entry that is within its TTL.
    #[inline(always)]
    fn hit(&self, lookup: &Lookup<'_>, entry: Entry, detail: Detail) -> ResponseItem {
        let outcome = CallOutcome::for_fresh(entry.kind());
        self.context().metrics.count(lookup.group, outcome);
        let mut provenance = lookup.provenance(Via::Hit, detail);
        let is_retained = entry.generation() < lookup.request.stamps.generation;
        if is_retained || provenance.is_behind {
            if !provenance.is_behind {
                self.context()
                    .metrics
                    .count_followed(lookup.group, FollowedOutcome::Behind);
            }
            provenance.is_behind = true;
            self.revalidate(lookup, &entry, detail, is_retained);
        }
        self.serve(lookup.call, entry, provenance, lookup.request.now)
    }

    /// Starts a background reload of an entry that is served as `behind`, if it is retained or older than the staleness
    /// limit.
    #[cold]
    fn revalidate(&self, lookup: &Lookup<'_>, entry: &Entry, detail: Detail, is_retained: bool) {
        let Lookup {
            call,
            request,
            policy,
            ..
        } = lookup;
        // A new version would make its results unreachable, even while the database cannot replace them.
        let is_version = lookup.kind == EntryKind::Version;
        let is_old = |max_staleness_ms| !is_version && entry.age_ms(request.now) > max_staleness_ms;
        let may_load = call.op() != Op::Cached && detail != Detail::Isolated;
        if may_load
            && (is_retained || policy.behind_max_age_ms.is_some_and(is_old))
            && let Some(permit) = self
                .context()
                .cache
                .revalidate(request, policy.retention, entry)
        {
            if is_version {
                self.shared.loader.carry_version(permit, entry);
            } else {
                self.submit(permit, Class::Refresh, lookup);
            }
        }
    }

    /// Serves a cache-only read, which never loads.
    #[cold]
    fn cached(&self, lookup: &Lookup<'_>, detail: Detail) -> ResponseItem {
        let context = self.context();
        match context.cache.get(&lookup.request, lookup.policy.retention) {
            Some(entry) => self.hit(lookup, entry, detail),
            None => {
                let mut refusal = self.not_cached(lookup);
                if self.has_stale_row(&lookup.request) {
                    refusal.answer.set_via(Via::Stale);
                }
                refusal
            }
        }
    }

    /// Refuses a cache-only read. For a statement, it reports a load in flight under any versions, so that a hook can
    /// tell a slow load from a lost request.
    pub(super) fn not_cached(&self, lookup: &Lookup<'_>) -> ResponseItem {
        let (context, request) = (self.context(), &lookup.request);
        let mut refusal = context.refuse(lookup.call, lookup.group, Status::NotCached, "");
        if lookup.kind != EntryKind::Row
            && let Some(flight_ms) = context.cache.running_ms(request.hash, request.now)
        {
            let running = self.shared.loader.running_time(request.group, request.key);
            refusal.answer.collapsed = running.is_some() || flight_ms < MAX_START_MS;
            refusal.answer.age_ms = running.map_or(0, as_millis);
        }
        refusal
    }

    /// Whether the cache has a row that is past its TTL, but may still be served within a stale window.
    fn has_stale_row(&self, request: &Request<'_>) -> bool {
        let entry = (self.context().cache).peek(request.group, request.key, request.hash);
        entry.is_some_and(|entry| {
            entry.kind() == Kind::Value
                && entry.worth(&request.stamps, Some(request.role)) == StampValidity::Valid
                && matches!(entry.phase(request.now), Phase::Stale | Phase::StaleOnError)
        })
    }
}

/// The metric label of the setting that rejected a caller.
fn limit_label(reason: WaiterLimit) -> &'static str {
    match reason {
        WaiterLimit::PerKey => "max_waiters_per_key",
        WaiterLimit::PerGroup => "max_waiters_per_group",
        WaiterLimit::InAll => "max_waiters",
    }
}

/// Converts a detail to its wire type.
fn wire(detail: read_action::Detail) -> Detail {
    match detail {
        read_action::Detail::Ordinary => Detail::None,
        read_action::Detail::Standby => Detail::Standby,
        read_action::Detail::Isolated => Detail::Isolated,
    }
}
