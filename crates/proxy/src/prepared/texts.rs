//! Keeps one copy of each read that connections have prepared by name, within one limit for all of them. Pure.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::protocol::statement::{ENTRY_BYTES, Read, Source, Statement};
use crate::snapshot::Buckets;

/// Further statements are only relayed.
const MAX_BYTES: usize = 128 << 20;

/// A new text copies its bucket, which has about 1,000 entries at the limit.
const BUCKETS: usize = 256;

/// The copies of a bucket share it, so the other references to its source are exactly the source's uses.
struct Entry {
    /// Of the text and the parameters' types.
    hash: u64,
    source: Arc<Source>,
}

impl Entry {
    fn uses(&self) -> usize {
        Arc::strong_count(&self.source) - 1
    }
}

#[derive(Default)]
pub(crate) struct Texts {
    buckets: Buckets<Vec<Arc<Entry>>, BUCKETS>,
    /// Includes the statements that have been closed since the last sweep.
    bytes: AtomicUsize,
}

impl Texts {
    /// Like [`Statement::classify`], for a statement that stays prepared. `None` at the limit.
    pub(crate) fn classify(&self, sql: &[u8], types: &[u32], now: Duration) -> Option<Statement> {
        let (hash, bucket) = self.buckets.locate((sql, types));
        let find = |entries: &[Arc<Entry>]| {
            let entry = (entries.iter()).find(|it| it.hash == hash && it.source.is(sql, types));
            entry.map(|it| Arc::clone(&it.source))
        };
        let known = find(&bucket.load());
        let source = match known {
            Some(source) => self.reserve(0).then_some(source)?,
            None => match Statement::classify(sql, types.into(), now) {
                Statement::Read(read) => {
                    self.reserve(read.size()).then_some(())?;
                    bucket.update(|entries| {
                        find(entries).unwrap_or_else(|| {
                            let source = Arc::clone(&read.source);
                            entries.push(Arc::new(Entry { hash, source }));
                            Arc::clone(&read.source)
                        })
                    })
                }
                other => return Some(other),
            },
        };
        Some(Statement::Read(Arc::new(Read::new(source, now))))
    }

    /// Accounts for one more use, and for a new text of this size. False at the limit.
    fn reserve(&self, text_bytes: usize) -> bool {
        let add = |bytes| Some(bytes + ENTRY_BYTES + text_bytes).filter(|it| *it <= MAX_BYTES);
        self.bytes.try_update(Relaxed, Relaxed, add).is_ok()
    }

    /// Frees the texts that no connection has any longer. Only one task may call this.
    pub(crate) fn sweep(&self) {
        let (before, mut bytes) = (self.bytes.load(Relaxed), 0);
        for bucket in self.buckets.iter() {
            if bucket.load().iter().any(|it| it.uses() == 0) {
                bucket.update(|entries| entries.retain(|it| it.uses() > 0));
            }
            for entry in bucket.load().iter() {
                bytes += entry.source.size() + entry.uses() * ENTRY_BYTES;
            }
        }
        // The addition wraps, and keeps what has been reserved meanwhile.
        self.bytes.fetch_add(bytes.wrapping_sub(before), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_reads_share_their_text_until_the_last_is_closed() {
        let texts = Texts::default();
        let read = |oid| {
            let sql = b"SELECT a FROM t WHERE b = $1";
            match texts.classify(sql, &[oid], Duration::ZERO)? {
                Statement::Read(read) => Some(Arc::clone(&read.source)),
                other => panic!("{other:?}"),
            }
        };
        let [first, same, other] = [23, 23, 20].map(|it| read(it).unwrap());
        assert!(Arc::ptr_eq(&first, &same) && !Arc::ptr_eq(&first, &other));
        texts.bytes.store(MAX_BYTES, Relaxed);
        assert!(read(23).is_none());
        drop((same, other));
        texts.sweep();
        assert_eq!(texts.bytes.load(Relaxed), first.size() + ENTRY_BYTES);
        assert!(read(23).is_some());
    }
}
