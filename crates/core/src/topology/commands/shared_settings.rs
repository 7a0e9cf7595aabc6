//! The settings that all processes of a cluster must share.

use std::sync::Arc;

use gcache_types::hash::{HASH_NAME, PARTITIONS};

/// The version of the protocol between nodes and frontends.
const PROTOCOL: u32 = 1;

/// The seed of the key hash.
const HASH_SEED: u64 = 0;

/// Settings that all processes of a cluster must share, because the owner of a key depends on them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SharedSettings {
    /// The name of the key hash function.
    pub hash: Arc<str>,
    /// The hash seed.
    pub hash_seed: u64,
    /// The number of partitions.
    pub partitions: u32,
    /// The version of the protocol between nodes and frontends.
    pub protocol: u32,
}

impl SharedSettings {
    /// The settings of this executable.
    #[must_use]
    pub fn ours() -> Self {
        Self {
            hash: HASH_NAME.into(),
            hash_seed: HASH_SEED,
            partitions: PARTITIONS as u32,
            protocol: PROTOCOL,
        }
    }
}
