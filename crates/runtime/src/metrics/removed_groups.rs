//! Filters the series of removed cache groups out of the exposition.
//!
//! The exporter never unregisters a series. A removed group's gauges would keep their last values, and the sum over
//! groups would exceed the total.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// For each `node` label value, every group seen so far and whether it still exists.
#[derive(Default)]
pub(super) struct Groups(Mutex<BTreeMap<String, BTreeMap<String, bool>>>);

impl Groups {
    /// Sets the current groups of `node`, and marks its other groups as removed.
    pub(super) fn set_current<'a>(&self, node: &str, names: impl Iterator<Item = &'a str>) {
        let mut by_node = self.0.lock();
        let groups_seen = by_node.entry(node.to_owned()).or_default();
        groups_seen
            .values_mut()
            .for_each(|is_current| *is_current = false);
        for name in names {
            match groups_seen.get_mut(name) {
                Some(is_current) => *is_current = true,
                None => drop(groups_seen.insert(name.to_owned(), true)),
            }
        }
    }

    /// Drops the lines of removed groups from an exposition.
    pub(super) fn filter_removed(&self, text: String) -> String {
        let by_node = self.0.lock();
        if by_node
            .values()
            .all(|groups_seen| groups_seen.values().all(|exists| *exists))
        {
            return text;
        }
        let is_current = |line: &&str| {
            let Some(group) = label(line, "group") else {
                return true;
            };
            let groups_seen = by_node.get(label(line, "node").unwrap_or_default());
            groups_seen
                .and_then(|groups_seen| groups_seen.get(group))
                .is_none_or(|exists| *exists)
        };
        text.split_inclusive('\n').filter(is_current).collect()
    }
}

/// Extracts a label's value. Escapes are ignored, because group and node names contain no quotes.
fn label<'a>(line: &'a str, name: &str) -> Option<&'a str> {
    if line.starts_with('#') {
        return None;
    }
    let (_, labels) = line.split_once('{')?;
    labels.match_indices(name).find_map(|(at, _)| {
        let is_label_start = at == 0 || labels[..at].ends_with(',');
        let value = labels[at + name.len()..].strip_prefix("=\"")?;
        is_label_start.then(|| value.split('"').next())?
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_series_of_removed_groups_are_omitted_and_only_for_their_node() {
        let text = "# TYPE bytes gauge\n\
                    bytes{group=\"a\"} 1\n\
                    bytes{node=\"x\",group=\"a\"} 2\n\
                    bytes{node=\"x\",group=\"b\",of_group=\"a\"} 3\n\
                    bytes{node=\"y\",group=\"a\"} 4\n\
                    bytes 5\n";
        let groups = Groups::default();
        let remaining = |groups: &Groups| {
            let text = groups.filter_removed(text.to_owned());
            text.split(['\n', ' '])
                .filter_map(|word| word.parse().ok())
                .collect::<Vec<u8>>()
        };
        groups.set_current("x", ["a", "b"].into_iter());
        assert_eq!(remaining(&groups), [1, 2, 3, 4, 5]);
        groups.set_current("x", ["b"].into_iter());
        assert_eq!(remaining(&groups), [1, 3, 4, 5]);
        // Recreate a group under the same name.
        groups.set_current("x", ["a"].into_iter());
        assert_eq!(remaining(&groups), [1, 2, 4, 5]);
    }
}
