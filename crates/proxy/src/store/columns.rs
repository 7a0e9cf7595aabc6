//! Finds the columns that a read can use, so that its replies outlast the updates of others. Pure.
//!
//! It resolves no scopes: a name counts for every table that it could belong to.

use std::collections::{BTreeMap, BTreeSet};

use pg_query::protobuf::SubLinkType;
use serde::Deserialize;
use serde_json::Value;

use super::syntax::{is_listed, items, last, node, string, table_sql, text};
use gcache_core::changes::feed::Tag;

/// With more references, a read depends on whole tables.
const MAX_REFERENCES: usize = 4_096;

/// The aggregates whose results do not depend on the order of rows, apart from the rounding of floats.
pub(super) const SUMMARIES: &str = "count min max sum avg bool_and bool_or";

/// A column that a read may name.
#[derive(Deserialize)]
pub(super) struct Column {
    table: u32,
    name: String,
    /// Whether the feed has all of its changes.
    is_fed: bool,
}

#[derive(Debug, Default, Hash)]
pub(super) struct Columns {
    /// The names after each table's aliases. A table is absent if the read depends on all of its columns.
    qualified: BTreeMap<String, BTreeSet<String>>,
    unqualified: BTreeSet<String>,
}

impl Columns {
    pub(super) fn names(&self) -> impl Iterator<Item = &String> {
        self.qualified.values().flatten().chain(&self.unqualified)
    }

    /// Takes each of the read's tables as SQL, with its OID.
    pub(super) fn tags<'a>(
        &self,
        tables: impl Iterator<Item = (&'a str, u32)>,
        catalog: &[Column],
    ) -> Vec<Tag> {
        let narrow = |table: &str, oid: u32| {
            let qualified = self.qualified.get(table)?;
            let is_named = |it: &String| qualified.contains(it) || self.unqualified.contains(it);
            let used = Vec::from_iter(
                catalog
                    .iter()
                    .filter(|it| it.table == oid && is_named(&it.name)),
            );
            // Otherwise `t.f` passes the whole row to a function.
            let are_columns = (qualified.iter()).all(|name| used.iter().any(|it| it.name == *name));
            let tags = used.iter().map(|it| Tag::column(oid, it.name.as_bytes()));
            (are_columns && used.iter().all(|it| it.is_fed))
                .then(|| Vec::from_iter(tags.chain([Tag::rows(oid)])))
        };
        let tags = tables.flat_map(|(it, oid)| narrow(it, oid).unwrap_or(vec![Tag::any(oid)]));
        tags.collect()
    }
}

/// Collects the names in a syntax tree.
#[derive(Default)]
pub(super) struct References<'a> {
    /// Each table's alias or name, with its SQL.
    ranges: Vec<(&'a str, String)>,
    /// Each column after its qualifier. A missing qualifier and `*` are empty.
    columns: BTreeSet<(&'a str, &'a str)>,
    /// Whether the read can use a column without naming it, or can show the order in which rows are stored.
    needs_all: bool,
}

impl<'a> References<'a> {
    pub(super) fn visit(&mut self, kind: &str, fields: &'a Value) {
        let is_set = |name| !fields[name].is_null();
        match kind {
            "RangeVar" => {
                let (name, alias) = (text(&fields["relname"]), &fields["alias"]);
                let table = table_sql(text(&fields["schemaname"]), name);
                (self.ranges).push((alias["aliasname"].as_str().unwrap_or(name), table));
                self.needs_all |= !items(&alias["colnames"]).is_empty();
            }
            "ColumnRef" => {
                let mut parts = items(&fields["fields"]).iter().rev().map(string);
                let name = parts.next().unwrap_or_default();
                (self.columns).insert((parts.next().unwrap_or_default(), name));
            }
            "JoinExpr" => {
                let names = items(&fields["using_clause"]).iter().map(string);
                self.columns.extend(names.map(|it| ("", it)));
                self.needs_all |= fields["is_natural"] == true || is_set("alias");
            }
            "SelectStmt" => {
                let picks = is_set("limit_count")
                    || is_set("limit_offset")
                    || items(&fields["distinct_clause"])
                        .iter()
                        .any(|it| !node(it).0.is_empty());
                self.needs_all |= picks && !hides_order(fields);
            }
            "SubLink" => {
                self.needs_all |= fields["sub_link_type"] == SubLinkType::ArraySublink as i32
            }
            "FuncCall" => self.needs_all |= is_set("over"),
            _ => {}
        }
    }

    /// Takes the outermost `SELECT`, once all nodes have been visited.
    pub(super) fn columns(self, select: &Value) -> Columns {
        // The server folds and converts other names by its encoding.
        let is_ascii = self.ranges.iter().all(|it| it.0.is_ascii())
            && (self.columns.iter()).all(|it| it.0.is_ascii() && it.1.is_ascii());
        if self.needs_all
            || !(is_ascii && hides_order(select))
            || self.columns.contains(&("", ""))
            || self.ranges.len() * self.columns.len() > MAX_REFERENCES
        {
            return Columns::default();
        }
        let names = |qualifier| {
            let columns = self.columns.iter().filter(move |it| it.0 == qualifier);
            columns.map(|it| it.1.to_owned())
        };
        let mut qualified = BTreeMap::<_, BTreeSet<_>>::new();
        for (alias, table) in &self.ranges {
            (qualified.entry(table.clone()).or_default()).extend(names(*alias));
        }
        for (alias, table) in &self.ranges {
            if self.columns.contains(&(alias, "")) || self.columns.contains(&("", alias)) {
                qualified.remove(table);
            }
        }
        let unqualified = names("").filter(|_| !qualified.is_empty()).collect();
        Columns {
            qualified,
            unqualified,
        }
    }
}

/// Whether the order in which rows are stored can affect the result only among rows that sort or group alike.
fn hides_order(select: &Value) -> bool {
    let is_summary = |target: &Value| match node(&node(target).1["val"]) {
        ("FuncCall", call) => is_listed(SUMMARIES, last(&call["funcname"])),
        (kind, _) => matches!(kind, "AConst" | "ParamRef"),
    };
    items(&select["from_clause"]).is_empty()
        || !items(&select["sort_clause"]).is_empty()
        || !items(&select["group_clause"]).is_empty()
        || items(&select["target_list"]).iter().all(is_summary)
}
