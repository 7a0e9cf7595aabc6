//! Finds the columns of a table that can affect which rows qualify, or their order. Pure.

use std::collections::BTreeSet;

use pg_query::NodeEnum;
use pg_query::protobuf::SelectStmt;
use pg_query::protobuf::a_const::Val;

use super::{Outputs, source_of};
use crate::dependencies::derive::{Walker, child, names};

/// A table in the outermost `FROM`.
#[derive(Clone)]
pub(super) struct OwnTable {
    pub(super) occurrence: usize,
    /// Its alias, or else its name.
    pub(super) name: String,
}

/// What a column reference may read of a table.
#[derive(PartialEq, Eq)]
enum Use {
    Nothing,
    Column(usize),
    /// All columns, the whole row, or a function of it.
    Row,
}

impl Walker<'_> {
    /// The columns that the table contributes to `ORDER BY` and to the mentions outside the select list, except for the
    /// `ignored` ones. `None` if that may be any column.
    pub(super) fn qualifying_columns(
        &self,
        table: &OwnTable,
        query: &SelectStmt,
        outputs: &Outputs,
        ignored: impl Fn(usize) -> bool,
    ) -> Option<BTreeSet<usize>> {
        // PostgreSQL also evaluates the select list for skipped rows, where it can fail.
        if query.limit_offset.is_some() && self.is_in_expression(table, query) {
            return None;
        }
        let mut columns = BTreeSet::new();
        for (index, parts) in self.joins.mentions.iter().enumerate() {
            match self.use_of(table, parts) {
                _ if self.joins.selected.contains(&index) || ignored(index) => {}
                Use::Nothing => {}
                Use::Column(column) => columns.extend([column]),
                Use::Row => return None,
            }
        }
        for (position, (name, operand)) in (1..).zip(outputs) {
            match operand.and_then(source_of) {
                _ if !is_sorted_by(query, position, name) => {}
                Some((occurrence, column)) => {
                    columns.extend((occurrence == table.occurrence).then_some(column));
                }
                None if self.is_in_expression(table, query) => return None,
                None => {}
            }
        }
        Some(columns)
    }

    /// Ignores scopes, so it can only report too much. A lone `*` is not counted, because it only selects columns.
    fn use_of(&self, table: &OwnTable, parts: &[String]) -> Use {
        let columns = &self.relations[self.occurrences[table.occurrence]].columns;
        let column = |name: &String| columns.iter().position(|it| it.0 == *name).map(Use::Column);
        match parts {
            [name] if *name != table.name => column(name).unwrap_or(Use::Nothing),
            [qualifier, name] if *qualifier == table.name => column(name).unwrap_or(Use::Row),
            [_, _] => Use::Nothing,
            _ if parts.contains(&table.name) => Use::Row,
            _ => Use::Nothing,
        }
    }

    /// Whether an output column that is not a plain column may depend on the table.
    fn is_in_expression(&self, table: &OwnTable, query: &SelectStmt) -> bool {
        let columns = &self.relations[self.occurrences[table.occurrence]].columns;
        let targets = (query.target_list.iter()).filter_map(|it| match &it.node {
            Some(NodeEnum::ResTarget(target)) => child(&target.val),
            _ => None,
        });
        // Any other reference may be a whole row, a call or an unresolved name.
        let plain = targets.filter(|target| match target {
            NodeEnum::ColumnRef(it) => match names(&it.fields)[..] {
                [qualifier, name] if qualifier == table.name => {
                    name.is_empty() || columns.iter().any(|it| it.0 == name)
                }
                _ => false,
            },
            _ => false,
        });
        let selected = self.joins.mentions[self.joins.selected.clone()].iter();
        let uses = selected.filter(|it| self.use_of(table, it) != Use::Nothing);
        uses.count() > plain.count()
    }
}

/// Whether `ORDER BY` may have the position or the name of an output column.
fn is_sorted_by(query: &SelectStmt, position: i32, name: &str) -> bool {
    query.sort_clause.iter().any(|item| {
        let Some(NodeEnum::SortBy(item)) = &item.node else {
            return true;
        };
        match child(&item.node) {
            Some(NodeEnum::AConst(it)) => {
                !matches!(&it.val, Some(Val::Ival(number)) if number.ival != position)
            }
            Some(NodeEnum::ColumnRef(it)) => names(&it.fields) == [name],
            _ => false,
        }
    })
}
