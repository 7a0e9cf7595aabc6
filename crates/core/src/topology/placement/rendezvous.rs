//! Rendezvous hashing, which selects the member that serves a key when its owner and standby are unreachable.
//!
//! Highest random weight (Thaler and Ravishankar 1998): the reachable member with the highest score for the key wins.
//! Frontends that reach the same members select the same one without coordination, so their loads coalesce. If that
//! member fails, only its keys are redistributed, across all other members. Pure; called by
//! [`View`](crate::topology::view::View).

use gcache_types::hash::KeyHash;
use gcache_types::ids::NodeId;

/// The deterministic pseudorandom score of `member` for a key. Pinned by `tests/data/rendezvous.txt`.
///
/// `xxh3_64(key hash as 8 little-endian bytes ‖ member id as 8)`. Weights are ignored, because the last resort does not
/// cache values.
#[must_use]
pub(crate) fn score(hash: KeyHash, member: NodeId) -> u64 {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&hash.0.to_le_bytes());
    bytes[8..].copy_from_slice(&member.0.to_le_bytes());
    xxhash_rust::xxh3::xxh3_64(&bytes)
}
