//! The `Explain` call: reports the state of one key on this node.
//!
//! It is read-only: it triggers no load and updates no access statistics or metrics. Like the read path, it uses the
//! node's own view.

use std::sync::Arc;

use tokio::sync::watch;

use crate::near_cache::Trackers;
use crate::state::LocalId;
use gcache_core::cache::{Cache, Entry, Kind, Phase, Retention, Role, StampValidity, Stamps};
use gcache_core::topology::view::{Role as ViewRole, View};
use gcache_rpc::proto::{
    CachedEntry, EntryKind, EntryPhase, EntryStanding, ExplainReply, ExplainRequest, Part,
};
use gcache_runtime::clock::Clock;
use gcache_types::hash::{KeyHash, MAX_KEY_BYTES};
use gcache_types::ids::{GroupId, Millis};

/// Handles `Explain` requests. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Explainer {
    me: LocalId,
    pub(crate) cache: Cache,
    trackers: Trackers,
    pub(super) view: watch::Receiver<Arc<View>>,
    pub(crate) clock: Clock,
}

impl Explainer {
    /// Creates an explainer for the cache and near-cache state of member `me`.
    pub(crate) fn new(
        me: LocalId,
        (cache, trackers): (Cache, Trackers),
        view: watch::Receiver<Arc<View>>,
        clock: Clock,
    ) -> Self {
        Self {
            me,
            cache,
            trackers,
            view,
            clock,
        }
    }

    /// Reports the state of a key on this node. Blocks no longer than a lookup.
    ///
    /// # Errors
    /// The bytes are not a valid key: empty or too long.
    pub(crate) fn explain(&self, request: &ExplainRequest) -> Result<ExplainReply, String> {
        let key = &request.key[..];
        if key.is_empty() || key.len() > MAX_KEY_BYTES {
            return Err(format!(
                "a key must be 1 to {MAX_KEY_BYTES} bytes, got {}",
                key.len()
            ));
        }
        let view = Arc::clone(&self.view.borrow());
        let me = self.me.get();
        let id = GroupId(request.group);
        let hash = KeyHash::of(id, key);
        let placement = view.standing(me, hash.partition());
        let group = view.cache_group(id);
        let entry = group.and_then(|group| {
            let entry = self.cache.peek(id, key, hash)?;
            let (stamps, now) = (placement.stamps_of(group), self.clock.now());
            let retained = Retention::for_group(&view, id).stamps_for(&entry, &stamps, now);
            let mut cached = describe(&entry, &retained.unwrap_or(stamps), placement.role, now);
            if retained.is_some() && cached.standing() == EntryStanding::Valid {
                cached.set_standing(EntryStanding::Retained);
            }
            Some(cached)
        });
        let loans = self.trackers.count(hash);
        Ok(ExplainReply {
            epoch: view.epoch().0,
            node: me.0,
            has_group: group.is_some(),
            part: part(placement.role).into(),
            entry,
            loans: u32::try_from(loans).unwrap_or(u32::MAX),
        })
    }
}

fn part(view_role: ViewRole) -> Part {
    match view_role {
        ViewRole::Owner => Part::Owner,
        ViewRole::Standby => Part::Standby,
        ViewRole::Neither => Part::Neither,
    }
}

/// Describes an entry, without its value.
fn describe(entry: &Entry, stamps: &Stamps, view_role: ViewRole, now: Millis) -> CachedEntry {
    let (kind, value_bytes) = match entry.kind() {
        Kind::Value => (EntryKind::Value, entry.value().len() as u64),
        Kind::Negative => (EntryKind::Absent, 0),
        Kind::Error(_) => (EntryKind::Error, 0),
    };
    let phase = match entry.phase(now) {
        Phase::Fresh => EntryPhase::Fresh,
        Phase::Stale => EntryPhase::Stale,
        Phase::StaleOnError => EntryPhase::StaleOnError,
        Phase::Dead => EntryPhase::Ended,
    };
    let role = match view_role {
        ViewRole::Owner => Some(Role::Owner),
        ViewRole::Standby => Some(Role::Standby),
        ViewRole::Neither => None,
    };
    let validity = match entry.worth(stamps, role) {
        StampValidity::Valid => EntryStanding::Valid,
        StampValidity::Void => EntryStanding::Void,
        StampValidity::Unused => EntryStanding::Unused,
    };
    CachedEntry {
        kind: kind.into(),
        error: entry.error().map(|error| error.message).unwrap_or_default(),
        age_ms: entry.age_ms(now),
        ttl_ms: entry.ttl_left_ms(now),
        phase: phase.into(),
        value_bytes,
        tenure: entry.tenure().0,
        generation: entry.generation().0,
        standing: validity.into(),
        is_standby: entry.is_standby(),
        is_copy: entry.is_copy(),
    }
}
