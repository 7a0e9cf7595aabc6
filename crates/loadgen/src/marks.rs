//! Counts responses by their mark: the `detail` parameter of `Cache-Status`. Pure.

use std::collections::BTreeMap;

use serde::Serialize;

/// Limits on the number and length of distinct marks. Marks beyond these limits count as `other`.
const MAX_MARKS: usize = 32;
const MAX_NAME_BYTES: usize = 32;

/// Response counts by mark. There is no fixed list, so marks from newer frontends are counted too.
#[derive(Clone, Debug, Default, Serialize)]
pub struct MarkCounts(BTreeMap<Box<str>, u64>);

impl MarkCounts {
    /// Counts the mark in a `Cache-Status` value, if it has one.
    pub(super) fn count(&mut self, cache_status: &[u8]) {
        let mut parameters = cache_status.split(|byte| matches!(byte, b';' | b','));
        let Some(mark) =
            parameters.find_map(|parameter| parameter.trim_ascii().strip_prefix(b"detail="))
        else {
            return;
        };
        // The name comes from the network, and is printed on a terminal.
        let is_plain = (1..=MAX_NAME_BYTES).contains(&mark.len())
            && mark
                .iter()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(byte));
        self.increase(
            str::from_utf8(mark)
                .ok()
                .filter(|_| is_plain)
                .unwrap_or("other"),
            1,
        );
    }

    pub(super) fn add(&mut self, other: &Self) {
        other
            .iter()
            .for_each(|(name, count)| self.increase(name, count));
    }

    pub(super) fn get(&self, name: &str) -> u64 {
        self.0.get(name).copied().unwrap_or(0)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, u64)> {
        self.0.iter().map(|(name, count)| (&**name, *count))
    }

    fn increase(&mut self, name: &str, count: u64) {
        if let Some(total) = self.0.get_mut(name) {
            *total += count;
        } else {
            let name = if self.0.len() < MAX_MARKS {
                name
            } else {
                "other"
            };
            *self.0.entry(name.into()).or_default() += count;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_marked_replica_read_is_recognized() {
        let mut marks = MarkCounts::default();
        marks.count(b"gcache; fwd=miss; detail=replica");
        marks.count(b"gcache; fwd=miss");
        assert_eq!(marks.iter().collect::<Vec<_>>(), [("replica", 1)]);
    }

    #[test]
    fn any_mark_is_counted_within_limits() {
        let mut marks = MarkCounts::default();
        for mark in ["behind", "behind, proxy; hit", "hot; ttl=1", "\x1b[2J", ""] {
            marks.count(format!("gcache; hit; detail={mark}").as_bytes());
        }
        marks.add(&marks.clone());
        assert_eq!(
            marks.iter().collect::<Vec<_>>(),
            [("behind", 4), ("hot", 2), ("other", 4)]
        );
        (0..100).for_each(|number| marks.count(format!("detail=m{number}").as_bytes()));
        assert_eq!(marks.iter().count(), MAX_MARKS);
        assert_eq!(marks.iter().map(|(_, count)| count).sum::<u64>(), 110);
    }
}
