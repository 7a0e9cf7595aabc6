//! Maps keys to hashes, partitions and shards. Pure.
//!
//! The hash function, seed (0), byte order and partition count determine key ownership, so all processes must agree on
//! them and they can never change. They are recorded in the Raft log and pinned by `tests/data/hash_vectors.txt`.

use crate::ids::{GroupId, Partition};

/// The number of equal ranges in the hash space. Recorded in the Raft log, and must never change.
pub const PARTITIONS: usize = 4096;

/// The number of shards in a node's cache. It is local to a process, and may differ between versions.
pub const SHARDS: usize = 256;

/// The longest key in bytes that any part of gcache accepts.
pub const MAX_KEY_BYTES: usize = 512;

/// The identifier of the hash function in the Raft log and in output for operators.
pub const HASH_NAME: &str = "xxh3_64/seed0/group-le32";

/// The hash of a value, from which HTTP's `ETag` is made.
pub(crate) type ContentHash = [u8; 16];

/// A larger value is stored with its [`ContentHash`]. Hashing a smaller one costs little beside an HTTP response.
pub(crate) const UNHASHED_MAX_BYTES: usize = 4 << 10;

/// Hashes a value. Every release must compute the same hash, because clients keep their `ETag`s across upgrades.
pub(crate) fn content_hash(value: &[u8]) -> ContentHash {
    xxhash_rust::xxh3::xxh3_128(value).to_be_bytes()
}

/// The 64-bit hash of a key within its group.
///
/// The top 12 bits choose the partition and the low 8 bits the shard, so that the keys of one
/// partition spread over all shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyHash(pub u64);

impl KeyHash {
    /// `xxh3_64(group as 4 little-endian bytes ‖ key)`, for keys of up to [`MAX_KEY_BYTES`].
    ///
    /// Longer keys take a slower path. Callers normally reject them beforehand.
    #[must_use]
    pub fn of(group: GroupId, key: &[u8]) -> Self {
        // Hash a stack copy in one shot, because initializing the streaming state costs more than hashing a typical
        // key. So does zeroing a maximum-size buffer, hence the small one first.
        let short = hash_on_stack::<{ PREFIX + USUAL_KEY_BYTES }>(group, key);
        let whole = || hash_on_stack::<{ PREFIX + MAX_KEY_BYTES }>(group, key);
        short.or_else(whole).unwrap_or_else(|| {
            let mut state = xxhash_rust::xxh3::Xxh3Default::new();
            state.update(&group.0.to_le_bytes());
            state.update(key);
            Self(state.digest())
        })
    }

    /// The partition: the top 12 bits.
    #[must_use]
    pub fn partition(self) -> Partition {
        // 64 − 12 bits; the result is below 4096 and fits.
        Partition((self.0 >> 52) as u16)
    }

    /// The shard: the low 8 bits.
    #[must_use]
    pub fn shard(self) -> usize {
        (self.0 as usize) & (SHARDS - 1)
    }
}

/// The size of the group ID that precedes the key.
const PREFIX: usize = size_of::<u32>();

/// The longest key for the small buffer, which covers most keys.
const USUAL_KEY_BYTES: usize = 60;

/// Hashes the key in a stack buffer of `CAPACITY` bytes. Returns `None` if it does not fit.
#[inline]
fn hash_on_stack<const CAPACITY: usize>(group: GroupId, key: &[u8]) -> Option<KeyHash> {
    let mut buffer = [0; CAPACITY];
    let end = PREFIX + key.len();
    buffer.get_mut(PREFIX..end)?.copy_from_slice(key);
    buffer[..PREFIX].copy_from_slice(&group.0.to_le_bytes());
    Some(KeyHash(xxhash_rust::xxh3::xxh3_64(&buffer[..end])))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_keys_hash_as_the_streaming_function_says() {
        for len in [
            0,
            1,
            16,
            60,
            61,
            240,
            241,
            MAX_KEY_BYTES,
            MAX_KEY_BYTES + 1,
            4000,
        ] {
            let key = vec![b'k'; len];
            let mut whole = 7u32.to_le_bytes().to_vec();
            whole.extend_from_slice(&key);
            let expected = xxhash_rust::xxh3::xxh3_64(&whole);
            assert_eq!(
                KeyHash::of(GroupId(7), &key).0,
                expected,
                "key of {len} bytes"
            );
        }
    }

    /// The vectors were written by another implementation of XXH3 (PyPI's `xxhash`).
    #[test]
    fn the_vectors_hold() {
        let vectors = include_str!("../tests/data/hash_vectors.txt");
        let mut checked = 0;
        for line in vectors.lines().filter(|line| !line.starts_with('#')) {
            let [group, key_hex, hash, partition, shard] =
                line.split_whitespace().collect::<Vec<_>>()[..]
            else {
                panic!("malformed vector: {line}");
            };
            let key: Vec<u8> = (0..key_hex.len() / 2)
                .map(|i| u8::from_str_radix(&key_hex[2 * i + 1..2 * i + 3], 16).unwrap())
                .collect();
            let got = KeyHash::of(GroupId(group.parse().unwrap()), &key);
            assert_eq!(format!("{:016x}", got.0), hash, "{line}");
            assert_eq!(got.partition().0.to_string(), partition, "{line}");
            assert_eq!(got.shard().to_string(), shard, "{line}");
            checked += 1;
        }
        assert!(checked >= 40, "only {checked} vectors");
    }
}
