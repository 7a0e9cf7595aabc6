//! The values of version entries, and which results they vouch for. Pure.
//!
//! A result is loaded after its versions were created, so any commit that it misses later deletes one of them. A gap in
//! the stream loses such deletes. Versions keep their bits across it, so that old results stay reachable, but vouch
//! only for results that were loaded after the gap.

use xxhash_rust::xxh3::xxh3_128;

use gcache_types::ids::Generation;

/// The length of the generation that precedes a cached result.
pub const RESULT_HEADER_BYTES: usize = 4;

/// The value of a version key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version {
    bits: u128,
    /// Results of earlier generations may have missed a commit.
    since: Generation,
}

impl Version {
    /// A version that no result has yet. `bits` must be random.
    pub fn new(bits: u128) -> Self {
        Self {
            bits,
            since: Generation(0),
        }
    }

    /// The version as it is stored in `generation`, whether it is new or was retained across a gap.
    pub fn carried_to(self, generation: Generation) -> Self {
        Self {
            since: generation,
            ..self
        }
    }

    /// The entry's value.
    pub fn encode(self) -> [u8; 20] {
        let mut bytes = [0; 20];
        bytes[..16].copy_from_slice(&self.bits.to_be_bytes());
        bytes[16..].copy_from_slice(&self.since.0.to_be_bytes());
        bytes
    }

    /// The inverse of [`encode`](Self::encode).
    pub fn decode(value: &[u8]) -> Option<Self> {
        let (bits, since) = value.split_first_chunk()?;
        Some(Self {
            bits: u128::from_be_bytes(*bits),
            since: Generation(u32::from_be_bytes(since.try_into().ok()?)),
        })
    }
}

/// The combined versions of one read.
#[derive(Clone, Copy, Debug, Default)]
pub struct Versions {
    digest: u128,
    since: u32,
}

impl Versions {
    /// Adds the next version, in the order of their keys.
    pub fn add(&mut self, version: Version) {
        self.digest =
            xxh3_128([self.digest.to_be_bytes(), version.bits.to_be_bytes()].as_flattened());
        self.since = self.since.max(version.since.0);
    }

    /// The part of the result's key that identifies these versions.
    pub fn digest(&self) -> u128 {
        self.digest
    }

    /// Whether a cached result with this digest is as current as the versions. Its owner, or a near cache, may not
    /// know of a gap yet.
    pub fn vouch_for(&self, result: &[u8]) -> bool {
        result
            .first_chunk()
            .is_some_and(|header| u32::from_be_bytes(*header) >= self.since)
    }
}

/// The start of a result whose query began in `generation`.
pub fn result_header(generation: Generation) -> [u8; RESULT_HEADER_BYTES] {
    generation.0.to_be_bytes()
}
