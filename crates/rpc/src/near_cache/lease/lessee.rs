//! The near-cache state of one pipeline, shared by its callers and its connection task.

use std::num::NonZeroU64;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::entries::NearCache;
use crate::near_cache::FILL;
use crate::proto::Call;
use crate::wire::{Reply, etag};
use gcache_core::near_cache::{self, Holder, Key};
use gcache_core::topology::model::group::CacheGroup;
use gcache_types::hash::KeyHash;
use gcache_types::ids::Millis;

/// The permission to store the response to one call.
#[derive(Clone, Copy, Debug)]
pub struct Fill {
    /// The number of the pipeline stream on which the fill began.
    stream: NonZeroU64,
    fill: near_cache::Fill,
}

/// The state of the lease stream that belongs to a pipeline's current stream.
pub(super) enum Phase {
    /// No lease stream is open, and none can be opened now.
    Closed,
    /// The lease stream opens on demand, for the first key to be cached.
    Offered,
    Open(Holder),
}

pub(super) struct State {
    /// The number of the current pipeline stream.
    pub(super) stream: NonZeroU64,
    pub(super) phase: Phase,
    /// Whether both the frontend and the node set `hot.max_age`.
    pub(super) lends_all_groups: bool,
    /// Whether the session is renewing the lease periodically, so that a fill need not wake it.
    pub(super) is_renewing: bool,
    is_retired: bool,
}

impl State {
    fn reset(&mut self) {
        if let Phase::Open(holder) = &mut self.phase {
            holder.reset();
        }
        self.is_renewing = false;
    }
}

/// The near-cache lease state of one pipeline, which controls its fills.
pub struct Lessee {
    /// `None` for a pipeline that is not a frontend's.
    pub(super) cache: Option<Arc<NearCache>>,
    /// Locked only by the pipeline's own core, unless that core substitutes for another.
    pub(super) state: Mutex<State>,
    /// Wakes the session: to open the lease stream, and then to start renewing.
    pub(super) demand: Notify,
}

impl Lessee {
    pub(crate) fn new(cache: Option<Arc<NearCache>>) -> Self {
        let state = State {
            stream: NonZeroU64::MIN,
            phase: Phase::Closed,
            lends_all_groups: false,
            is_renewing: false,
            is_retired: false,
        };
        Self {
            cache,
            state: Mutex::new(state),
            demand: Notify::new(),
        }
    }

    /// Locks the state to begin any number of fills. Drop the result before sending the calls.
    pub fn fills(&self) -> Fills<'_> {
        Fills {
            state: self.state.lock(),
            demand: &self.demand,
        }
    }

    /// Completes `fill`: stores the reply if the node has lent it and it has not been revoked since.
    pub fn finish(&self, fill: Fill, key: &Key<'_>, reply: &Reply) {
        let Some(cache) = &self.cache else {
            return;
        };
        let loan = cache.loan(reply);
        let state = &mut *self.state.lock();
        if state.stream == fill.stream
            && let Phase::Open(holder) = &mut state.phase
            && holder.finish_fill(fill.fill, key, loan, &cache.store)
        {
            cache.fills.increment(1);
            if !std::mem::replace(&mut state.is_renewing, true) {
                self.demand.notify_one();
            }
        }
    }

    /// Discards the pipeline's entries and fills.
    pub(crate) fn reset(&self) {
        self.state.lock().reset();
    }

    /// As [`reset`](Self::reset), and also disables further fills.
    pub fn retire(&self) {
        let mut state = self.state.lock();
        state.is_retired = true;
        state.reset();
    }
}

/// A locked [`Lessee`].
pub struct Fills<'a> {
    state: MutexGuard<'a, State>,
    demand: &'a Notify,
}

impl Fills<'_> {
    /// Marks `call` as a near-cache fill, if its group is eligible. The call must be sent after this method returns,
    /// and no earlier than `now`.
    pub fn begin(
        &mut self,
        call: &mut Call,
        group: &CacheGroup,
        hash: KeyHash,
        now: Millis,
    ) -> Option<Fill> {
        let state = &mut *self.state;
        if state.is_retired || !(state.lends_all_groups || group.definition.near_cache) {
            return None;
        }
        match &mut state.phase {
            Phase::Closed => None,
            Phase::Offered => {
                state.phase = Phase::Closed;
                self.demand.notify_one();
                None
            }
            Phase::Open(holder) => {
                call.borrow_ms = FILL;
                etag::request_hash(call);
                Some(Fill {
                    stream: state.stream,
                    fill: holder.begin_fill(hash, now),
                })
            }
        }
    }
}
