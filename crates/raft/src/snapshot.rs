//! Snapshot encoding: the state, prefixed with a hash that detects corruption.

use raft::eraftpb::{Snapshot, SnapshotMetadata};

use super::quorum::{conf_state, quorum};
use gcache_core::topology::state::State;
use gcache_core::topology::state::codec::DecodeError;

/// Size of the hash prefix.
const HASH_BYTES: usize = 8;

/// A snapshot that this executable cannot use.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum BadSnapshot {
    /// The snapshot is invalid or corrupt.
    #[error("unusable Raft snapshot: {0}")]
    Malformed(String),
    /// A newer version wrote the snapshot.
    #[error("unusable Raft snapshot: {}", DecodeError::UnknownVersion { found: *found, known: *known })]
    Newer {
        /// The version of the state.
        found: u32,
        /// The highest supported version.
        known: u32,
    },
}

impl From<DecodeError> for BadSnapshot {
    fn from(error: DecodeError) -> Self {
        match error {
            DecodeError::Malformed(_) => Self::Malformed(error.to_string()),
            DecodeError::UnknownVersion { found, known } => Self::Newer { found, known },
        }
    }
}

/// Encodes `state` as snapshot data.
pub(super) fn data(state: &State) -> Vec<u8> {
    let encoded = state.encode();
    let mut data = Vec::with_capacity(HASH_BYTES + encoded.len());
    data.extend(xxhash_rust::xxh3::xxh3_64(&encoded).to_le_bytes());
    data.extend(encoded);
    data
}

/// Builds a snapshot of `state`, the result of applying all entries up to `index`.
pub(super) fn of(state: &State, index: u64, term: u64) -> Snapshot {
    let mut snapshot = Snapshot {
        data: data(state),
        ..Snapshot::default()
    };
    let meta = snapshot.mut_metadata();
    meta.index = index;
    meta.term = term;
    meta.set_conf_state(conf_state(state.quorum()));
    snapshot
}

/// Validates a snapshot and decodes its state.
///
/// # Errors
/// The snapshot has no index or term, cannot be decoded, has a mismatched hash or configuration, or is from a newer
/// version.
pub(super) fn read(meta: &SnapshotMetadata, data: &[u8]) -> Result<State, BadSnapshot> {
    let bad = |reason: &str| BadSnapshot::Malformed(reason.to_owned());
    if meta.index == 0 || meta.term == 0 {
        return Err(bad("missing index or term"));
    }
    let Some((hash, encoded)) = data.split_first_chunk::<HASH_BYTES>() else {
        return Err(bad("missing data"));
    };
    if xxhash_rust::xxh3::xxh3_64(encoded) != u64::from_le_bytes(*hash) {
        return Err(bad("hash mismatch"));
    }
    let state = State::decode(encoded)?;
    if quorum(meta.get_conf_state()) != *state.quorum() {
        return Err(bad(
            "the voters and learners in its metadata do not match its state",
        ));
    }
    Ok(state)
}
