//! Derives valid, unique group names from table and column names. Pure.
//!
//! A name is part of every URL, so it depends only on the names in the catalog, not on statistics or on which tables
//! were selected.

use std::collections::{HashMap, HashSet};

use xxhash_rust::xxh3::xxh3_64;

use gcache_core::topology::model::rules::MAX_GROUP_NAME_BYTES;
use gcache_postgres::catalog::{Column, Table};
use gcache_types::sql_names::words;

/// The group names of a database.
#[derive(Default)]
pub(super) struct GroupNames {
    main_names: HashMap<u32, String>,
    taken: HashSet<String>,
}

impl GroupNames {
    /// Names the main group of every table.
    pub(super) fn new(tables: &[Table]) -> Self {
        let mut names = Self::default();
        let mut preferred: Vec<_> = tables
            .iter()
            .map(|table| (preferred_name(table), table))
            .collect();
        // On a collision, a table whose name is already a valid group name takes precedence.
        preferred.sort_by_key(|(name, table)| (*name != table.name, &table.schema, &table.name));
        for (name, table) in preferred {
            let name = names.claim(&name, &table.qualified_name().to_string());
            names.main_names.insert(table.oid, name);
        }
        names
    }

    /// The name of a table's main group.
    pub(super) fn main_name(&self, table: &Table) -> String {
        self.main_names[&table.oid].clone()
    }

    /// Assigns a name to an additional group of a table, such as `users_by_email`.
    pub(super) fn by_key(&mut self, table: &Table, key: &[&Column]) -> String {
        let names: Vec<&str> = key.iter().map(|column| column.name.as_str()).collect();
        let columns = names.join(" ");
        let name = format!("{}_by_{}", self.main_name(table), words(&columns).join("_"));
        self.claim(&name, &format!("{} {columns}", table.qualified_name()))
    }

    /// Reserves `name`. Appends a hash of `identity` if the name is in use, too long, or incomplete (it ends with `_`).
    fn claim(&mut self, name: &str, identity: &str) -> String {
        let is_usable = name.len() <= MAX_GROUP_NAME_BYTES && !name.ends_with('_');
        if is_usable && self.taken.insert(name.to_owned()) {
            return name.to_owned();
        }
        let stem = name[..name.len().min(MAX_GROUP_NAME_BYTES - 7)].trim_end_matches('_');
        let mut hash = xxh3_64(identity.as_bytes());
        loop {
            let name = format!("{stem}_{:06x}", hash & 0xff_ffff);
            if self.taken.insert(name.clone()) {
                return name;
            }
            hash = hash.wrapping_add(1);
        }
    }
}

/// Returns the table's name in snake case, prefixed with its schema unless that is `public`.
fn preferred_name(table: &Table) -> String {
    let mut name = words(&table.name).join("_");
    if table.schema != "public" {
        name = format!("{}_{name}", words(&table.schema).join("_"));
    }
    if name.starts_with(|c: char| c.is_ascii_lowercase()) {
        name
    } else {
        format!("table_{}", name.trim_start_matches('_'))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use gcache_core::topology::model::rules::is_group_name;

    fn group_names(tables: &[(&str, &str)]) -> Vec<String> {
        let tables = tables.iter().zip(1..).map(|((schema, name), oid)| Table {
            oid,
            schema: (*schema).into(),
            name: (*name).into(),
            ..Table::default()
        });
        let tables: Vec<_> = tables.collect();
        let names = GroupNames::new(&tables);
        tables.iter().map(|table| names.main_name(table)).collect()
    }

    #[test]
    fn a_name_is_the_table_in_snake_case() {
        let names = group_names(&[
            ("public", "APIKeys"),
            ("public", "userIDs"),
            ("Sales", "Größe 2"),
            ("public", "2024"),
            ("public", "order_items"),
            ("public", "OrderItems"),
            ("public", "顧客"),
        ]);
        let expected = [
            "api_keys",
            "user_ids",
            "sales_grosse_2",
            "table_2024",
            "order_items",
        ];
        assert_eq!(names[..5], expected);
        assert!(names[5].starts_with("order_items_") && names[6].starts_with("table_"));
    }

    proptest! {
        #[test]
        fn any_tables_get_valid_and_distinct_names(
            tables in prop::collection::vec(("public|.{1,63}", "[aA_é顧1]{1,3}|.{1,63}"), 1..12)
        ) {
            let tables: Vec<_> = tables.iter().map(|(a, b)| (a.as_str(), b.as_str())).collect();
            let names = group_names(&tables);
            prop_assert!(names.iter().all(|name| is_group_name(name)), "{:?}", names);
            prop_assert_eq!(names.iter().collect::<HashSet<_>>().len(), names.len());
        }
    }
}
