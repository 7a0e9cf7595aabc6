//! Chooses the tables of the group. Pure.

use std::collections::{BTreeMap, BTreeSet};

use super::roles::Application;
use crate::cli::failure::Failure;
use crate::cli::group::init::select::select;
use gcache_postgres::catalog::{Kind, RowSecurity, Table};
use gcache_postgres::setup::Effects;
use gcache_sql::Learning;
use gcache_sql::learning::secrets::is_credential_table;
use gcache_types::sql_names::TableName;

/// The tables of `learn`, and why others are not cached.
#[derive(Default)]
pub(super) struct Selection<'t> {
    pub(super) tables: Vec<&'t Table>,
    /// The OIDs of those that the user has not chosen.
    defaults: BTreeSet<u32>,
    /// The OIDs of the tables and views that the application cannot read.
    pub(super) unreadable: BTreeSet<u32>,
    /// The group's former tables that the application cannot read.
    pub(super) withdrawn: Vec<&'t Table>,
    /// Names by reason.
    pub(super) left_out: BTreeMap<String, Vec<String>>,
}

/// A table's name in `learn`.
pub(super) fn entry(table: &Table) -> String {
    let schema = Some(table.schema.clone()).filter(|it| it != "public" || !table.is_visible);
    TableName {
        schema,
        name: table.name.clone(),
    }
    .to_string()
}

/// Marks the tables that an unqualified name finds in `schemas`.
pub(super) fn set_visibility(tables: &mut [Table], schemas: &[String]) {
    tables.iter_mut().for_each(|it| it.is_visible = false);
    let mut taken = BTreeSet::new();
    for schema in schemas {
        for table in tables.iter_mut().filter(|it| it.schema == *schema) {
            table.is_visible = taken.insert(table.name.clone());
        }
    }
}

/// The OIDs of the tables to which `names` can refer under any `search_path`.
pub(super) fn possibly_named(tables: &[Table], names: &[String]) -> BTreeSet<u32> {
    let names: Vec<_> = names
        .iter()
        .map(|it| TableName::parse_or_literal(it))
        .collect();
    let named = tables.iter().filter(|table| {
        names.iter().any(|it| {
            it.name.eq_ignore_ascii_case(&table.name)
                && it
                    .schema
                    .as_ref()
                    .is_none_or(|it| it.eq_ignore_ascii_case(&table.schema))
        })
    });
    named.map(|it| it.oid).collect()
}

/// The OID of the table that `name` in `learn` refers to, or did before it was `renamed`.
fn find_known(all: &[Table], renamed: &[(TableName, u32)], name: &TableName) -> Option<u32> {
    let schema = name.schema.as_deref().unwrap_or("public");
    let tables = all.iter().filter(|it| {
        it.name == name.name && (it.schema == schema || name.schema.is_none() && it.is_visible)
    });
    let former = || {
        renamed
            .iter()
            .find(|(old, _)| old.name == name.name && old.schema.as_deref() == Some(schema))
    };
    tables
        .max_by_key(|it| it.is_visible)
        .map(|it| it.oid)
        .or_else(|| Some(former()?.1))
}

impl<'t> Selection<'t> {
    /// The group's existing tables and the named ones. A first setup without names has all that the application finds.
    pub(super) fn new(
        all: &'t [Table],
        learning: Option<&Learning>,
        renamed: &[(TableName, u32)],
        names: &[String],
        application: &Application,
    ) -> Result<Self, Failure> {
        let oids: BTreeSet<u32> = all.iter().map(|it| it.oid).collect();
        let mut selection = Self {
            unreadable: &oids - &application.readable,
            ..Self::default()
        };
        let mut known = BTreeSet::new();
        for name in learning.iter().flat_map(|it| it.table_names()) {
            match find_known(all, renamed, &name) {
                Some(oid) => known.extend([oid]),
                None => selection.leave_out(
                    "no longer exists, and is removed from learn",
                    name.to_string(),
                ),
            }
        }
        let named = if names.is_empty() {
            Vec::new()
        } else {
            select(all, names, &[]).map_err(Failure::Usage)?
        };
        let unreadable = format!(
            "not readable in full by {}",
            application.logins.join(" and ")
        );
        for index in select(all, &[], &[]).map_err(Failure::Usage)? {
            let (table, is_named) = (&all[index], named.contains(&index));
            let (is_known, is_readable) = (
                known.contains(&table.oid),
                application.readable.contains(&table.oid),
            );
            if !is_named
                && !is_known
                && (table.kind != Kind::Table || table.root.is_some() || table.is_from_extension)
            {
                continue;
            }
            let reason = if table.kind != Kind::Table {
                "not an ordinary table"
            } else if !is_readable {
                selection.withdrawn.extend(is_known.then_some(table));
                &unreadable
            } else if table.row_security != RowSecurity::Off && !is_known {
                "under row-level security"
            } else if is_named || is_known {
                selection.tables.push(table);
                continue;
            } else if !table.is_visible {
                "outside the search_path, unless you name it"
            } else if learning.is_some() || !names.is_empty() {
                // The token must not gain a table that nobody has named.
                "not in the group, unless you name it"
            } else {
                selection.tables.push(table);
                selection.defaults.insert(table.oid);
                continue;
            };
            if is_named {
                return Err(Failure::Usage(format!(
                    "{} cannot be cached, because it is {reason}",
                    entry(table)
                )));
            }
            selection.leave_out(reason, entry(table));
        }
        Ok(selection)
    }

    fn leave_out(&mut self, reason: &str, name: String) {
        self.left_out
            .entry(reason.to_owned())
            .or_default()
            .push(name);
    }

    /// Removes the default tables that cannot be followed safely. Returns whether there were any.
    pub(super) fn remove_unsafe(&mut self, effects: &Effects) -> bool {
        let count = self.tables.len();
        for table in std::mem::take(&mut self.tables) {
            let reason = effects
                .unusable
                .get(&table.oid)
                .or(effects.risky.get(&table.oid));
            match reason.filter(|_| self.defaults.contains(&table.oid)) {
                Some(reason) => self.leave_out(reason, entry(table)),
                None => self.tables.push(table),
            }
        }
        self.tables.len() < count
    }

    /// The tables whose reads can be served. The others stay in `learn`, but count as left out.
    pub(super) fn served(&mut self, effects: &Effects, includes_secrets: bool) -> Vec<&'t Table> {
        let mut served = Vec::new();
        for table in self.tables.clone() {
            if let Some(reason) = effects.unusable.get(&table.oid) {
                self.leave_out(reason, entry(table));
            } else if !includes_secrets && is_credential_table(&table.name) {
                self.leave_out("secrets, unless you pass --include-secrets", entry(table));
            } else {
                served.push(table);
            }
        }
        served.sort_by_key(|it| (&it.schema, &it.name));
        served
    }
}
