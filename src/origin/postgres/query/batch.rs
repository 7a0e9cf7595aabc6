//! Validates and deduplicates the keys of a load, and delivers one row for each. Pure.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::cache::LoadError;
use crate::origin::keys::bad_key;
use crate::origin::{Land, Row};
use crate::ownership::fences::Need;
use crate::topology::model::keys::{KeyFormat, check_formats};

/// Delivers at most one row per key to the load's callback. Statements on different servers share it.
pub(in crate::origin::postgres) struct Landing<'a, 'b> {
    keys: &'a [Bytes],
    has_row: Vec<AtomicBool>,
    land: Mutex<&'a mut Land<'b>>,
}

impl<'a, 'b> Landing<'a, 'b> {
    /// A load whose keys have no rows yet.
    pub(in crate::origin::postgres) fn new(keys: &'a [Bytes], land: &'a mut Land<'b>) -> Self {
        Self {
            keys,
            has_row: keys.iter().map(|_| AtomicBool::new(false)).collect(),
            land: Mutex::new(land),
        }
    }

    /// Fails each key that has no row yet.
    pub(in crate::origin::postgres) fn fail_rest(&self, error: &LoadError) {
        for place in 0..self.keys.len() {
            self.land(place, Err(error.clone()));
        }
    }

    fn has_row(&self, place: usize) -> bool {
        self.has_row[place].load(Ordering::Relaxed)
    }

    /// Delivers the row of the key at `place`, unless one was already delivered.
    fn land(&self, place: usize, row: Row) {
        if !self.has_row[place].swap(true, Ordering::Relaxed) {
            (self.land.lock())(place, row);
        }
    }
}

/// The valid, distinct keys of a load. A key's *number* is its position in this set.
pub(in crate::origin::postgres) struct Asked {
    keys: Vec<Bytes>,
    /// Each key's first index in the load.
    places: Vec<usize>,
    /// The key number and load index of each duplicate.
    twins: Vec<(usize, usize)>,
}

impl Asked {
    /// Collects the distinct keys that have no row yet. Keys that are invalid for `key_types` fail immediately.
    pub(in crate::origin::postgres) fn of(
        key_types: &[KeyFormat],
        landing: &Landing<'_, '_>,
    ) -> Self {
        let mut known = HashMap::with_capacity(landing.keys.len());
        let mut asked = Self {
            keys: Vec::with_capacity(landing.keys.len()),
            places: Vec::with_capacity(landing.keys.len()),
            twins: Vec::new(),
        };
        for place in 0..landing.keys.len() {
            if landing.has_row(place) {
                continue;
            }
            let key = &landing.keys[place];
            if let Err(error) = check_formats(key_types, key) {
                landing.land(place, Err(bad_key(error)));
            } else if let Some(first) = known.get(key) {
                asked.twins.push((*first, place));
            } else {
                known.insert(key.clone(), asked.keys.len());
                asked.keys.push(key.clone());
                asked.places.push(place);
            }
        }
        asked
    }

    /// Returns the numbers of all keys.
    pub(in crate::origin::postgres) fn all(&self) -> Vec<usize> {
        (0..self.keys.len()).collect()
    }

    /// Returns the freshness requirement of the key with this number. `needs` is in the order of the load.
    ///
    /// One row serves every flight of the key, and flights can differ in generation, tenure and role, so the strictest
    /// requirement applies.
    pub(in crate::origin::postgres) fn need(&self, number: usize, needs: &[Need]) -> Need {
        let at = |place: usize| needs.get(place).copied().unwrap_or(Need::Primary);
        let first = at(self.places[number]);
        self.twins_of(number).map(at).fold(first, strictest)
    }

    /// The load indexes of the duplicates of the key with this number.
    fn twins_of(&self, number: usize) -> impl Iterator<Item = usize> {
        let twins = self.twins.iter();
        twins.filter_map(move |(first, place)| (*first == number).then_some(*place))
    }

    /// Returns the keys with these numbers.
    pub(in crate::origin::postgres) fn keys(&self, numbers: &[usize]) -> Vec<Bytes> {
        numbers
            .iter()
            .map(|number| self.keys[*number].clone())
            .collect()
    }

    /// Returns those of these keys that have no row yet.
    pub(in crate::origin::postgres) fn left(
        &self,
        landing: &Landing<'_, '_>,
        numbers: &[usize],
    ) -> Vec<usize> {
        let is_left = |number: &usize| !landing.has_row(self.places[*number]);
        numbers.iter().copied().filter(is_left).collect()
    }

    /// Delivers the row to the key and its duplicates.
    pub(in crate::origin::postgres) fn land(
        &self,
        landing: &Landing<'_, '_>,
        number: usize,
        row: Row,
    ) {
        for place in self.twins_of(number) {
            landing.land(place, row.clone());
        }
        landing.land(self.places[number], row);
    }
}

/// A need that is met only where both are. No replica is on two timelines.
fn strictest(one: Need, other: Need) -> Need {
    match (one, other) {
        (Need::Replayed(one), Need::Replayed(other)) if one.timeline == other.timeline => {
            Need::Replayed(one.max(other))
        }
        _ => Need::Primary,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::LoadErrorKind;
    use crate::ownership::fences::Position;
    use crate::topology::model::keys::KeyType;

    fn keys(texts: &[&'static str]) -> Vec<Bytes> {
        texts.iter().map(|text| Bytes::from(*text)).collect()
    }

    #[test]
    fn a_merged_key_takes_the_strictest_need_of_its_flights() {
        let at = |timeline, lsn| Need::Replayed(Position { timeline, lsn });
        let keys = keys(&["7", "8", "7", "7"]);
        let mut land = |_: usize, _: Row| {};
        let asked = Asked::of(&[KeyType::Bigint.into()], &Landing::new(&keys, &mut land));
        for ([first, second, third], expected) in [
            ([at(1, 5), at(1, 9), at(1, 7)], at(1, 9)),
            ([at(1, 9), at(1, 5), at(1, 5)], at(1, 9)),
            ([at(1, 5), at(1, 5), Need::Primary], Need::Primary),
            ([Need::Primary, at(1, 5), at(1, 5)], Need::Primary),
            ([at(1, 9), at(2, 5), at(2, 5)], Need::Primary),
        ] {
            let needs = [first, at(1, 1), second, third];
            assert_eq!(asked.need(0, &needs), expected, "{needs:?}");
            assert_eq!(asked.need(1, &needs), at(1, 1));
        }
        assert_eq!(asked.need(0, &[]), Need::Primary);
    }

    #[test]
    fn a_key_that_stands_twice_is_asked_for_once_and_answered_twice() {
        let keys = keys(&["7", "x", "8", "7"]);
        let mut rows: Vec<Option<Row>> = vec![None; keys.len()];
        let mut land = |place: usize, row| assert!(rows[place].replace(row).is_none());
        let landing = Landing::new(&keys, &mut land);
        let asked = Asked::of(&[KeyType::Bigint.into()], &landing);
        assert_eq!(asked.keys(&asked.all()), ["7", "8"]);
        let seven = Bytes::from("seven");
        asked.land(&landing, 0, Ok(Some(seven.clone())));
        assert_eq!(asked.left(&landing, &asked.all()), [1]);
        // A second row for a key is ignored.
        asked.land(&landing, 0, Ok(None));
        // A new plan queries only the remaining keys.
        let asked = Asked::of(&[KeyType::Text.into()], &landing);
        assert_eq!(asked.keys(&asked.all()), ["8"]);
        asked.land(&landing, 0, Ok(None));
        let kind = |row: &Option<Row>| match row.as_ref().unwrap() {
            Ok(value) => Ok(value.clone()),
            Err(error) => Err(error.kind),
        };
        let seven = Ok(Some(seven));
        let expected = [seven.clone(), Err(LoadErrorKind::BadKey), Ok(None), seven];
        assert_eq!(rows.iter().map(kind).collect::<Vec<_>>(), expected);
    }
}
