//! Keeps one copy of each read that connections have prepared by name, within one limit for all of them. Pure.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use foldhash::fast::RandomState;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::proxy::policy::shared::Shared;
use crate::proxy::protocol::statement::{ENTRY_BYTES, Read, Source, Statement};

/// Further statements are only relayed.
const MAX_BYTES: usize = 128 << 20;

/// The cause of a bypass at this limit, or at that of one connection.
pub(crate) const TOO_MANY: &str = "prepared-statements";

#[derive(Debug, Default)]
pub(crate) struct PreparedReads {
    /// By the hash of the text and the parameters' types.
    sources: HashMap<u64, Arc<Source>, RandomState>,
    /// Includes the statements that have been closed since the last sweep.
    bytes: usize,
}

impl PreparedReads {
    /// Accounts for one more use, and returns the shared copy. `None` at the limit, or if another text has this hash.
    fn add(&mut self, hash: u64, source: &Arc<Source>) -> Option<Arc<Source>> {
        let known = self.sources.get(&hash);
        let bytes = self.bytes + ENTRY_BYTES + known.map_or(source.size(), |_| 0);
        if bytes > MAX_BYTES || known.is_some_and(|it| !it.is(source.sql.as_bytes(), &source.types))
        {
            return None;
        }
        self.bytes = bytes;
        let shared = self.sources.entry(hash);
        Some(Arc::clone(shared.or_insert_with(|| Arc::clone(source))))
    }

    /// Frees the texts that no connection has any longer.
    pub(crate) fn sweep(&mut self) {
        self.bytes = 0;
        self.sources.retain(|_, source| {
            let uses = Arc::strong_count(source) - 1;
            if uses > 0 {
                self.bytes += source.size() + uses * ENTRY_BYTES;
            }
            uses > 0
        });
    }
}

/// Like [`Statement::classify`], for a statement that stays prepared.
pub(crate) fn classify(
    sql: &[u8],
    types: Vec<u32>,
    shared: &Mutex<Shared>,
    now: Duration,
) -> Statement {
    let mix = |seed, oid: &u32| xxh3_64_with_seed(&oid.to_le_bytes(), seed);
    let hash = xxh3_64_with_seed(sql, types.iter().fold(0, mix));
    let known = shared.lock().prepared.sources.get(&hash).cloned();
    let source = match known.filter(|it| it.is(sql, &types)) {
        Some(source) => source,
        None => match Statement::classify(sql, types, now) {
            Statement::Read(read) => Arc::clone(&read.source),
            other => return other,
        },
    };
    let mut shared = shared.lock();
    let Some(source) = shared.prepared.add(hash, &source) else {
        shared.count_bypass(&[(TOO_MANY, Vec::new())]);
        return Statement::Other;
    };
    Statement::Read(Arc::new(Read::new(source, now)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_reads_share_their_text_until_the_last_is_closed() {
        let shared = Mutex::<Shared>::default();
        let read = |oid| {
            let sql = b"SELECT a FROM t WHERE b = $1";
            match classify(sql, vec![oid], &shared, Duration::ZERO) {
                Statement::Read(read) => Some(Arc::clone(&read.source)),
                _ => None,
            }
        };
        let [first, same, other] = [23, 23, 20].map(|it| read(it).unwrap());
        assert!(Arc::ptr_eq(&first, &same) && !Arc::ptr_eq(&first, &other));
        shared.lock().prepared.bytes = MAX_BYTES;
        assert!(read(23).is_none());
        drop((same, other));
        shared.lock().prepared.sweep();
        assert_eq!(shared.lock().prepared.bytes, first.size() + ENTRY_BYTES);
        assert!(read(23).is_some());
    }
}
