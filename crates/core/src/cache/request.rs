//! Lookup requests, serving roles and cache limits.

use crate::topology::view::Stamps;
use gcache_types::hash::KeyHash;
use gcache_types::ids::{GroupId, Millis};

/// The resource limits of a cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The memory budget. The total charge of all entries never exceeds it.
    pub memory_bytes: u64,
    /// Maximum number of waiters per flight.
    pub max_waiters_per_key: usize,
    /// Maximum number of waiters across all flights of one group.
    pub max_waiters_per_group: usize,
    /// Maximum number of waiters in total. A group gets another slot only while it holds fewer slots than remain free.
    pub max_waiters: usize,
}

/// The role in which this node serves a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// This node owns the key.
    Owner,
    /// This node substitutes for an unreachable owner, and serves copies of the owner's entries and its own loads. It
    /// caches its loads for `STANDBY_MS` from their start, without stale windows, and does not join flights older
    /// than that. A copy past its TTL is served only if the origin fails. An isolated node caches in this role too.
    Standby,
    /// The owner and standby are unreachable, or the read must bypass the cache. Loads are coalesced, but the cache is neither
    /// read nor filled. Flights older than `STANDBY_MS` are not joined.
    LastResort,
}

/// How long a standby's result may be reused, counted from the start of the load.
pub(crate) const STANDBY_MS: u64 = 2_000;

/// A lookup of one key.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// The key's group.
    pub group: GroupId,
    /// The key, at most [`MAX_KEY_BYTES`](gcache_types::hash::MAX_KEY_BYTES).
    pub key: &'a [u8],
    /// `KeyHash::of(group, key)`.
    pub hash: KeyHash,
    /// The role in which the key is served.
    pub role: Role,
    /// The valid stamps according to the caller's view.
    pub stamps: Stamps,
    /// The time of the lookup.
    pub now: Millis,
}

/// The waiter limit that rejected a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WaiterLimit {
    /// [`Limits::max_waiters_per_key`] is reached.
    #[error("too many requests are waiting for this key")]
    PerKey,
    /// [`Limits::max_waiters_per_group`] is reached.
    #[error("too many requests are waiting for keys of this group")]
    PerGroup,
    /// The group has reached its share of [`Limits::max_waiters`].
    #[error("too many requests are waiting across all groups")]
    InAll,
}
