//! Validates the key of an invalidation against the key types that loads use.
//!
//! Unless a group declares its key type, the types come from its latest plan. A node without a plan can still hold
//! moved or copied entries, so it queries the database, but an invalidation must not depend on the response. It also
//! queries before it rejects a key, because the key column's type may have changed, and after a known schema change.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::OriginState;
use crate::analysis::plan::Plan;
use crate::error::{PgError, unavailable};
use crate::keys::{bad_key, check_declared, declared_type, part_count};
use gcache_core::topology::model::group::{CacheGroup, GroupSource};
use gcache_runtime::task;
use gcache_types::keys::{KeyFormat, KeyType, check_formats, looks_misspelled};

/// How long keys wait for the result of a lookup, measured from its start.
const LOOKUP_WAIT: Duration = Duration::from_millis(500);

/// How long a key that looks misspelled waits for a lookup while the types are unknown. Without a result, it fails.
const SUSPECT_LOOKUP_WAIT: Duration = Duration::from_secs(5);

/// The minimum time between two lookups for one group.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(5);

/// The reason for rejecting a key that may be valid as text.
const UNVERIFIED: &str = "the key looks like a non-canonical number, UUID, date or char(n), and the group's key type \
    could not be read from the database; use the canonical form, retry later, or set key_type";

/// The cached key types of one group.
#[derive(Default)]
pub(crate) struct KeyTypes {
    /// The key types from the latest plan, even if that plan has been discarded.
    latest_plan: Option<(GroupSource, Vec<KeyFormat>)>,
    /// The latest lookup, and the source that it is for.
    lookup: Option<(GroupSource, Lookup)>,
}

/// An attempt to build the group's plan, shared by all invalidations.
#[derive(Clone)]
struct Lookup {
    started: Instant,
    finished: CancellationToken,
}

impl Lookup {
    /// Whether the next lookup may start.
    fn has_expired(&self) -> bool {
        self.finished.is_cancelled() && self.started.elapsed() >= LOOKUP_INTERVAL
    }
}

impl KeyTypes {
    /// Records the key types of a new plan.
    pub(crate) fn record(&mut self, source: &GroupSource, plan: &Plan) {
        self.lookup
            .take_if(|(cached_source, _)| cached_source != source);
        self.latest_plan = Some((source.clone(), plan.key_types.clone()));
    }

    /// Checks a key. Returns `None` if the key types of `source` are unknown.
    fn check(&self, source: &GroupSource, key: &[u8]) -> Option<Result<(), PgError>> {
        let (_, types) = self
            .latest_plan
            .as_ref()
            .filter(|(cached_source, _)| cached_source == source)?;
        Some(check_formats(types, key).map_err(|error| bad_key(error).into()))
    }
}

impl OriginState {
    /// Implements `Loading::check_key`.
    pub async fn check_key(
        self: &Arc<Self>,
        group: &CacheGroup,
        key: &[u8],
    ) -> Result<(), PgError> {
        let source = &group.definition.source;
        if declared_type(source).is_some() {
            return Ok(check_declared(source, key)?);
        }
        let state = self.group_state(group.id);
        let is_current = !state.schema.lock().has_changed();
        let (lookup, is_known) = {
            let mut types = state.key_types.lock();
            let is_known = match types.check(source, key) {
                Some(Ok(())) if is_current => return Ok(()),
                checked => checked.is_some(),
            };
            let latest = &mut types.lookup;
            latest
                .take_if(|(cached_source, lookup)| cached_source != source || lookup.has_expired());
            let (_, lookup) = latest.get_or_insert_with(|| (source.clone(), self.lookup(group)));
            (lookup.clone(), is_known)
        };
        let is_suspect = !is_known && looks_misspelled(part_count(source), key);
        let wait = if is_suspect {
            SUSPECT_LOOKUP_WAIT
        } else {
            LOOKUP_WAIT
        };
        let _finished = timeout_at(lookup.started + wait, lookup.finished.cancelled()).await;
        if let Some(checked) = state.key_types.lock().check(source, key) {
            return checked;
        }
        check_declared(source, key)?;
        KeyType::Text.check(key).map_err(bad_key)?;
        if is_suspect {
            return Err(unavailable(UNVERIFIED));
        }
        Ok(())
    }

    /// Builds a new plan in a separate task, because cancelling the attempt would close its connection.
    fn lookup(self: &Arc<Self>, group: &CacheGroup) -> Lookup {
        let finished = CancellationToken::new();
        let (shared, group, guard) = (
            Arc::clone(self),
            group.clone(),
            finished.clone().drop_guard(),
        );
        task::spawn(async move {
            let _guard = guard;
            // The node's periodic group check reports failures.
            let _planned = timeout(shared.timeout, shared.check(&group)).await;
        });
        Lookup {
            started: Instant::now(),
            finished,
        }
    }
}
