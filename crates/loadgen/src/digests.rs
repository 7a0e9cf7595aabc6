//! Records a hash of each key's last response, for comparison with the origin after the run.
//!
//! Uses 13 bytes per key. All workers write to it without locking.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use http::StatusCode;

use super::connection::Reply;
use super::workload::Request;

/// The sentinel for a key with no recorded response.
const UNSEEN: u64 = 0;

/// The sentinel for a key that was not found.
const ABSENT: u64 = 1;

/// The last reply for every key of the key space.
#[derive(Debug)]
pub(super) struct ResponseDigests {
    /// [`UNSEEN`], [`ABSENT`] or a body's hash, remapped to avoid these sentinels.
    hashes: Vec<AtomicU64>,
    lengths: Vec<AtomicU32>,
    /// Whether the key's responses differed during the run.
    changed: Vec<AtomicBool>,
}

/// The digest of a key's response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Digest {
    Absent,
    Body { hash: u64, length: u32 },
}

impl Digest {
    /// Computes the digest of a body, or of a missing key.
    pub(super) fn from_body(body: Option<&[u8]>) -> Self {
        body.map_or(Self::Absent, |body| Self::Body {
            hash: avoid_sentinels(xxhash_rust::xxh3::xxh3_64(body)),
            length: u32::try_from(body.len()).unwrap_or(u32::MAX),
        })
    }
}

/// Remaps a hash that collides with a sentinel.
fn avoid_sentinels(hash: u64) -> u64 {
    if hash <= ABSENT { !hash } else { hash }
}

impl ResponseDigests {
    /// Creates an empty table for the key indexes from 1 to `keys`.
    pub(super) fn new(keys: u64) -> Self {
        let keys = usize::try_from(keys).expect("a bounded number of keys");
        Self {
            hashes: (0..keys).map(|_| AtomicU64::new(UNSEEN)).collect(),
            lengths: (0..keys).map(|_| AtomicU32::new(0)).collect(),
            changed: (0..keys).map(|_| AtomicBool::new(false)).collect(),
        }
    }

    /// Records the values that a request has read.
    pub(super) fn record_request(&self, request: &Request, reply: &Reply) {
        match request {
            Request::Read(index) | Request::Get(index) => self.record(*index, reply),
            Request::Mget(indexes) => {
                for (index, digest) in indexes.iter().zip(&reply.values) {
                    match *digest {
                        Digest::Absent => self.store(*index, ABSENT, 0),
                        Digest::Body { hash, length } => self.store(*index, hash, length),
                    }
                }
            }
            Request::Delete(_) => {}
        }
    }

    /// Records a reply for the key with this index. Errors are ignored.
    pub(super) fn record(&self, index: u64, reply: &Reply) {
        let (hash, length) = if reply.status == StatusCode::OK.as_u16() {
            (avoid_sentinels(reply.body_hash), reply.body_bytes)
        } else if reply.status == StatusCode::NOT_FOUND.as_u16() {
            (ABSENT, 0)
        } else {
            return;
        };
        self.store(index, hash, u32::try_from(length).unwrap_or(u32::MAX));
    }

    fn store(&self, index: u64, hash: u64, length: u32) {
        let slot = slot(index);
        let previous = self.hashes[slot].swap(hash, Ordering::Relaxed);
        if previous == hash {
            return;
        }
        self.lengths[slot].store(length, Ordering::Relaxed);
        if previous != UNSEEN {
            self.changed[slot].store(true, Ordering::Relaxed);
        }
    }

    /// The index and last reply of every recorded key.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, Digest)> {
        let replies = self.hashes.iter().zip(&self.lengths);
        (1..).zip(replies).filter_map(|(index, (hash, length))| {
            let digest = match hash.load(Ordering::Relaxed) {
                UNSEEN => return None,
                ABSENT => Digest::Absent,
                hash => Digest::Body {
                    hash,
                    length: length.load(Ordering::Relaxed),
                },
            };
            Some((index, digest))
        })
    }

    /// Returns the number of keys whose responses changed during the run.
    pub(super) fn changed(&self) -> u64 {
        let changed = self.changed.iter();
        changed
            .filter(|changed| changed.load(Ordering::Relaxed))
            .count() as u64
    }
}

fn slot(index: u64) -> usize {
    usize::try_from(index - 1).expect("an index of the key space")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(status: u16, body: &[u8]) -> Reply {
        Reply {
            status,
            body_bytes: body.len() as u64,
            body_hash: xxhash_rust::xxh3::xxh3_64(body),
            ..Reply::default()
        }
    }

    #[test]
    fn the_last_reply_is_kept_and_a_change_is_noted() {
        let digests = ResponseDigests::new(5);
        digests.record(1, &reply(200, b"a"));
        digests.record(1, &reply(200, b"a"));
        digests.record(2, &reply(200, b"a"));
        digests.record(2, &reply(200, b"bc"));
        digests.record(3, &reply(404, b"problem"));
        digests.record(4, &reply(503, b"problem"));
        let recorded: Vec<_> = digests.iter().collect();
        let expected = [
            (1, Digest::from_body(Some(b"a"))),
            (2, Digest::from_body(Some(b"bc"))),
            (3, Digest::Absent),
        ];
        assert_eq!((recorded.as_slice(), digests.changed()), (&expected[..], 1));
        assert_ne!(avoid_sentinels(UNSEEN), UNSEEN);
        assert_ne!(avoid_sentinels(ABSENT), ABSENT);
    }
}
