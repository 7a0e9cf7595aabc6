//! Validates and deduplicates the keys of a load, and delivers one row for each. Pure.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::error::PgError;
use crate::keys::bad_key;
use crate::request::{Row, RowCallback};
use gcache_core::ownership::replica_fences::ServerRequirement;
use gcache_types::keys::{InvalidKey, KeyFormat, check_formats};

/// Delivers at most one row per key to the load's callback. Statements on different servers share it.
pub(crate) struct RowSink<'a, 'b> {
    keys: &'a [Bytes],
    has_row: Vec<AtomicBool>,
    on_row: Mutex<&'a mut RowCallback<'b>>,
}

impl<'a, 'b> RowSink<'a, 'b> {
    /// Creates a sink in which no key has a row yet.
    pub(crate) fn new(keys: &'a [Bytes], on_row: &'a mut RowCallback<'b>) -> Self {
        Self {
            keys,
            has_row: keys.iter().map(|_| AtomicBool::new(false)).collect(),
            on_row: Mutex::new(on_row),
        }
    }

    /// Fails each key that has no row yet.
    pub(super) fn fail_remaining(&self, error: &PgError) {
        for index in 0..self.keys.len() {
            self.deliver(index, Err(error.clone().into()));
        }
    }

    fn has_row(&self, index: usize) -> bool {
        self.has_row[index].load(Ordering::Relaxed)
    }

    /// Delivers the row of the key at `index`, unless one was already delivered.
    fn deliver(&self, index: usize, row: Row) {
        if !self.has_row[index].swap(true, Ordering::Relaxed) {
            (self.on_row.lock())(index, row);
        }
    }
}

/// The valid, distinct keys of a load. A key's *number* is its position in this set.
pub(crate) struct KeySet {
    keys: Vec<Bytes>,
    /// Each key's first index in the load.
    indexes: Vec<usize>,
    /// The key number and load index of each duplicate.
    duplicates: Vec<(usize, usize)>,
}

impl KeySet {
    /// Collects the distinct keys that have no row yet. Keys that are invalid for `key_types` fail immediately.
    pub(crate) fn new(key_types: &[KeyFormat], sink: &RowSink<'_, '_>) -> Self {
        Self::of_valid(sink, |key| check_formats(key_types, key))
    }

    /// As [`new`](Self::new), with another check.
    pub(super) fn of_valid(
        sink: &RowSink<'_, '_>,
        check: impl Fn(&[u8]) -> Result<(), InvalidKey>,
    ) -> Self {
        let mut key_numbers = HashMap::with_capacity(sink.keys.len());
        let mut key_set = Self {
            keys: Vec::with_capacity(sink.keys.len()),
            indexes: Vec::with_capacity(sink.keys.len()),
            duplicates: Vec::new(),
        };
        for index in 0..sink.keys.len() {
            if sink.has_row(index) {
                continue;
            }
            let key = &sink.keys[index];
            if let Err(error) = check(key) {
                sink.deliver(index, Err(bad_key(error)));
            } else if let Some(first) = key_numbers.get(key) {
                key_set.duplicates.push((*first, index));
            } else {
                key_numbers.insert(key.clone(), key_set.keys.len());
                key_set.keys.push(key.clone());
                key_set.indexes.push(index);
            }
        }
        key_set
    }

    /// Returns the numbers of all keys.
    pub(crate) fn all(&self) -> Vec<usize> {
        (0..self.keys.len()).collect()
    }

    /// Returns the freshness requirement of the key with this number. `needs` is in the order of the load.
    ///
    /// One row serves every flight of the key, and flights can differ in generation, tenure and role, so the strictest
    /// requirement applies.
    pub(crate) fn need(&self, number: usize, needs: &[ServerRequirement]) -> ServerRequirement {
        let need_at = |index: usize| {
            needs
                .get(index)
                .copied()
                .unwrap_or(ServerRequirement::Primary)
        };
        let first = need_at(self.indexes[number]);
        self.duplicates_of(number)
            .map(need_at)
            .fold(first, strictest)
    }

    /// The load indexes of the duplicates of the key with this number.
    fn duplicates_of(&self, number: usize) -> impl Iterator<Item = usize> {
        let duplicates = self.duplicates.iter();
        duplicates.filter_map(move |(first, index)| (*first == number).then_some(*index))
    }

    /// Returns the keys with these numbers.
    pub(crate) fn keys(&self, numbers: &[usize]) -> Vec<Bytes> {
        numbers
            .iter()
            .map(|number| self.keys[*number].clone())
            .collect()
    }

    /// Returns the key numbers in `numbers` that have no row yet.
    pub(crate) fn remaining(&self, sink: &RowSink<'_, '_>, numbers: &[usize]) -> Vec<usize> {
        let is_remaining = |number: &usize| !sink.has_row(self.indexes[*number]);
        numbers.iter().copied().filter(is_remaining).collect()
    }

    /// Delivers the row to the key and its duplicates.
    pub(crate) fn deliver(&self, sink: &RowSink<'_, '_>, number: usize, row: Row) {
        for index in self.duplicates_of(number) {
            sink.deliver(index, row.clone());
        }
        sink.deliver(self.indexes[number], row);
    }
}

/// Combines two freshness requirements. No replica can satisfy requirements on different timelines.
fn strictest(a: ServerRequirement, b: ServerRequirement) -> ServerRequirement {
    match (a, b) {
        (ServerRequirement::Replayed(a), ServerRequirement::Replayed(b))
            if a.timeline == b.timeline =>
        {
            ServerRequirement::Replayed(a.max(b))
        }
        _ => ServerRequirement::Primary,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use gcache_core::cache::LoadErrorKind;
    use gcache_core::ownership::replica_fences::Position;
    use gcache_types::keys::KeyType;

    fn keys(texts: &[&'static str]) -> Vec<Bytes> {
        texts.iter().map(|text| Bytes::from(*text)).collect()
    }

    #[test]
    fn a_merged_key_takes_the_strictest_requirement_of_its_flights() {
        let at = |timeline, lsn| ServerRequirement::Replayed(Position { timeline, lsn });
        let keys = keys(&["7", "8", "7", "7"]);
        let mut on_row = |_: usize, _: Row| {};
        let key_set = KeySet::new(&[KeyType::Bigint.into()], &RowSink::new(&keys, &mut on_row));
        for ([first, second, third], expected) in [
            ([at(1, 5), at(1, 9), at(1, 7)], at(1, 9)),
            ([at(1, 9), at(1, 5), at(1, 5)], at(1, 9)),
            (
                [at(1, 5), at(1, 5), ServerRequirement::Primary],
                ServerRequirement::Primary,
            ),
            (
                [ServerRequirement::Primary, at(1, 5), at(1, 5)],
                ServerRequirement::Primary,
            ),
            ([at(1, 9), at(2, 5), at(2, 5)], ServerRequirement::Primary),
        ] {
            let needs = [first, at(1, 1), second, third];
            assert_eq!(key_set.need(0, &needs), expected, "{needs:?}");
            assert_eq!(key_set.need(1, &needs), at(1, 1));
        }
        assert_eq!(key_set.need(0, &[]), ServerRequirement::Primary);
    }

    #[test]
    fn a_duplicate_key_is_queried_once_and_returned_twice() {
        let keys = keys(&["7", "x", "8", "7"]);
        let mut rows: Vec<Option<Row>> = vec![None; keys.len()];
        let mut on_row = |index: usize, row| assert!(rows[index].replace(row).is_none());
        let sink = RowSink::new(&keys, &mut on_row);
        let key_set = KeySet::new(&[KeyType::Bigint.into()], &sink);
        assert_eq!(key_set.keys(&key_set.all()), ["7", "8"]);
        let seven = Bytes::from("seven");
        key_set.deliver(&sink, 0, Ok(Some(seven.clone())));
        assert_eq!(key_set.remaining(&sink, &key_set.all()), [1]);
        // A second row for a key is ignored.
        key_set.deliver(&sink, 0, Ok(None));
        // A new plan queries only the remaining keys.
        let key_set = KeySet::new(&[KeyType::Text.into()], &sink);
        assert_eq!(key_set.keys(&key_set.all()), ["8"]);
        key_set.deliver(&sink, 0, Ok(None));
        let kind = |row: &Option<Row>| match row.as_ref().unwrap() {
            Ok(value) => Ok(value.clone()),
            Err(error) => Err(error.kind),
        };
        let seven = Ok(Some(seven));
        let expected = [seven.clone(), Err(LoadErrorKind::BadKey), Ok(None), seven];
        assert_eq!(rows.iter().map(kind).collect::<Vec<_>>(), expected);
    }
}
