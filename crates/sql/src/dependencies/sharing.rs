//! Limits the dependencies of each table, because a changed row invalidates a version of every one. Pure.
//!
//! A statement beyond the limit gets a dependency on fewer of its columns, which is always sound. The table-wide
//! dependency and those on unique keys are exempt: the schema limits their number.

use std::collections::{BTreeMap, BTreeSet};

use crate::Dependency;

/// The limits are separate, so that combinations cannot displace the single columns which they can fall back to.
const MAX_SINGLE_COLUMN: usize = 8;
const MAX_MULTI_COLUMN: usize = 2;

/// How well the columns of a dependency distinguish rows.
#[derive(Clone, Debug, Default)]
pub struct Selectivity {
    /// Whether the table has a unique index on exactly these columns.
    pub is_unique: bool,
    /// For each column, the binary logarithm of its estimated number of distinct values.
    pub bits: BTreeMap<String, u32>,
}

/// The columns of each limited dependency of a group, by table.
#[derive(Default)]
pub struct Budget(BTreeMap<String, BTreeSet<Vec<String>>>);

impl Budget {
    /// Returns the columns of `wanted` if they fit, and otherwise their most selective subset that does. Counts them.
    pub fn fit(&mut self, wanted: &Dependency, selectivity: &Selectivity) -> Vec<String> {
        let Dependency { table, columns } = wanted;
        if columns.is_empty() || selectivity.is_unique {
            return columns.clone();
        }
        let used = self.0.entry(table.clone()).or_default();
        let singles = used.iter().filter(|it| it.len() == 1).count();
        let fits = |it: &Vec<String>| {
            used.contains(it)
                || match it.len() {
                    1 => singles < MAX_SINGLE_COLUMN,
                    _ => used.len() - singles < MAX_MULTI_COLUMN,
                }
        };
        let shared = used
            .iter()
            .filter(|it| it.iter().all(|name| columns.contains(name)));
        let candidates =
            (columns.iter().map(|it| vec![it.clone()])).chain(shared.chain([columns]).cloned());
        let best = candidates.filter(fits).max_by_key(|it| {
            let bits: u32 = it
                .iter()
                .filter_map(|name| selectivity.bits.get(name))
                .sum();
            (it == columns, bits, used.contains(it))
        });
        used.extend(best.clone());
        best.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is a column, and later letters are more selective. `z` is a unique key.
    fn fit(budget: &mut Budget, table: &str, letters: &str) -> String {
        let wanted = Dependency {
            table: table.to_owned(),
            columns: letters.chars().map(String::from).collect(),
        };
        let selectivity = Selectivity {
            is_unique: letters == "z",
            bits: letters.chars().map(|it| (it.into(), it.into())).collect(),
        };
        budget.fit(&wanted, &selectivity).concat()
    }

    #[test]
    fn a_dependency_beyond_the_limit_keeps_its_most_selective_columns() {
        let mut budget = Budget::default();
        let wanted = [
            "ab", "cd", "ab", "abe", "ae", "a", "b", "c", "d", "f", "g", "h", "i", "bi", "z",
        ];
        assert_eq!(
            wanted.map(|it| fit(&mut budget, "t", it)).join(","),
            "ab,cd,ab,ab,e,a,b,c,d,f,g,h,,b,z"
        );
        assert_eq!(fit(&mut budget, "other", "bi"), "bi");
    }
}
