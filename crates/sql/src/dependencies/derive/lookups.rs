//! Finds the *lookups* of a statement: the joined tables on which a result depends only through the keys in its rows.
//! Pure.
//!
//! docs/internals/change-stream.md has the rule and its argument.

mod uses;

use std::collections::{BTreeMap, BTreeSet};
use std::ops;

use pg_query::NodeEnum;
use pg_query::protobuf::{AExprKind, BoolExprType, JoinExpr, JoinType, SelectStmt};

use self::uses::OwnTable;
use super::scope::{Operand, Scope};
use super::{Walker, child, names};
use crate::ValueType;
use crate::dependencies::key_plan::{KeyColumns, KeyEvent, KeyValues, OuterJoins, WatchedKey};
use gcache_types::sql_lexer::tokenize;

/// The depth of a statement's outermost query.
const TOP_LEVEL: usize = 1;

/// An occurrence, and one of its columns.
type Source = (usize, usize);

/// The output columns of a query.
type Outputs = [(String, Option<Operand>)];

/// The lookups of a statement.
#[derive(Debug, Default)]
pub struct Lookups {
    /// The number of output columns.
    pub width: usize,
    /// By occurrence.
    pub keys: BTreeMap<usize, WatchedKey>,
    /// By occurrence, the other tables whose key is in the output.
    pub guards: BTreeMap<usize, Guard>,
    /// The occurrences whose primary key must remain unique.
    pub unique: Vec<usize>,
    pub outer_joins: Option<OuterJoins>,
}

/// An update that keeps some columns of a row affects only the results that contain the row.
#[derive(Debug)]
pub struct Guard {
    /// Those that decide whether the row qualifies, and its position.
    pub columns: Vec<String>,
    pub row: WatchedKey,
}

/// What the walk has seen of the outermost query's joins.
#[derive(Default)]
pub(super) struct Joins {
    /// The parts of every column reference so far, at any depth.
    pub(super) mentions: Vec<Vec<String>>,
    /// The mentions of the outermost select list.
    selected: ops::Range<usize>,
    /// Whether a function that returns a set may be called, which can drop a row together with its keys.
    pub(super) has_set_call: bool,
    /// Whether the joins are anything but a chain of inner and left joins with `ON`.
    is_irregular: bool,
    tables: Vec<OwnTable>,
    candidates: Vec<Candidate>,
}

/// A table that is joined by all columns of a unique key.
struct Candidate {
    table: OwnTable,
    /// The offset of the table's name in the SQL.
    location: usize,
    is_inner: bool,
    /// The key's columns in the order of their names, each with the column that it must equal.
    key: Vec<(usize, Source)>,
    has_other_conditions: bool,
    /// Whether constraints promise a match for every row. That is only a hint, because a superuser can bypass them.
    expects_match: bool,
    is_primary_key: bool,
    /// The mentions of its `ON`.
    mentions: ops::Range<usize>,
}

impl Walker<'_> {
    /// Records a select list that began at this mention.
    pub(super) fn note_select_list(&mut self, first_mention: usize) {
        if self.depth == TOP_LEVEL {
            self.joins.selected = first_mention..self.joins.mentions.len();
        }
    }

    /// Records an item of `FROM` that has this name and these occurrences.
    pub(super) fn note_range(&mut self, name: Option<&String>, occurrences: ops::Range<usize>) {
        if let Some(name) = name.cloned()
            && occurrences.len() == 1
            && self.is_own_table(occurrences.start)
        {
            let occurrence = occurrences.start;
            self.joins.tables.push(OwnTable { occurrence, name });
        }
    }

    /// Records a join whose condition began at this mention. Its right side must still be among the current query's
    /// own tables.
    pub(super) fn note_join(
        &mut self,
        join: &JoinExpr,
        right: ops::Range<usize>,
        first_mention: usize,
        scope: &Scope<'_>,
    ) {
        if self.depth != TOP_LEVEL {
            return;
        }
        self.joins.is_irregular |= join.is_natural
            || !join.using_clause.is_empty()
            || join.alias.is_some()
            || !matches!(join.jointype(), JoinType::JoinInner | JoinType::JoinLeft)
            || matches!(child(&join.rarg), Some(NodeEnum::JoinExpr(_)));
        if right.len() == 1 && self.is_own_table(right.start) {
            let candidate = self.candidate(join, right.start, first_mention, scope);
            self.joins.candidates.extend(candidate);
        }
    }

    /// Whether the occurrence is named in the outermost `FROM`, and no outer join can have replaced its row so far.
    fn is_own_table(&self, occurrence: usize) -> bool {
        self.depths[occurrence] == Some(TOP_LEVEL)
    }

    fn candidate(
        &self,
        join: &JoinExpr,
        occurrence: usize,
        first_mention: usize,
        scope: &Scope<'_>,
    ) -> Option<Candidate> {
        let Some(NodeEnum::RangeVar(table)) = child(&join.rarg) else {
            return None;
        };
        let relation = &self.relations[self.occurrences[occurrence]];
        let terms = terms(child(&join.quals)?);
        let equalities = (terms.iter()).filter_map(|it| self.key_equality(it, occurrence, scope));
        let by_name: BTreeMap<&String, (usize, Source)> = equalities
            .map(|it| (&relation.columns[it.0].0, it))
            .collect();
        let unique: BTreeSet<&String> = (relation.unique_keys.iter())
            .map(BTreeSet::from_iter)
            .find(|it| !it.is_empty() && it.iter().all(|name| by_name.contains_key(name)))?;
        let key: Vec<_> = unique.iter().map(|name| by_name[name]).collect();
        let (_, (source, _)) = key[0];
        let referrer = &self.relations[self.occurrences[source]];
        let referring = key
            .iter()
            .map(|(_, (other, column))| (*other == source).then(|| &referrer.columns[*column].0));
        let referring: Option<BTreeSet<&String>> = referring.collect();
        let is_required = (referrer.required_references.iter()).any(|(columns, target)| {
            *target == relation.name && referring == Some(columns.iter().collect())
        });
        let mut tables = self.joins.tables.iter();
        Some(Candidate {
            table: tables.find(|it| it.occurrence == occurrence)?.clone(),
            location: usize::try_from(table.location).ok()?,
            is_inner: join.jointype() == JoinType::JoinInner,
            has_other_conditions: terms.len() > key.len(),
            expects_match: is_required && self.is_own_table(source),
            is_primary_key: unique == relation.primary_key.iter().collect(),
            key,
            mentions: first_mention..self.joins.mentions.len(),
        })
    }

    /// The two sides of `occurrence.column = other.column`, if equal values have equal text in a result and in the WAL.
    fn key_equality(
        &self,
        term: &NodeEnum,
        occurrence: usize,
        scope: &Scope<'_>,
    ) -> Option<(usize, Source)> {
        let NodeEnum::AExpr(it) = term else {
            return None;
        };
        let [left, right] = [&it.lexpr, &it.rexpr].map(|side| self.operand(child(side), scope));
        let (left, right) = (left?, right?);
        let is_equality = it.kind() == AExprKind::AexprOp
            && names(&it.name) == ["="]
            && self.type_of(left).compares_by_text(self.type_of(right))
            && is_key_type(self.type_of(left));
        let mut sides = [source_of(left)?, source_of(right)?];
        sides.sort_by_key(|it| it.0 != occurrence);
        let [own, other] = sides;
        (is_equality && own.0 == occurrence && other.0 != occurrence).then_some((own.1, other))
    }

    /// The lookups of the walked statement, which has this text and these output columns.
    pub(super) fn lookups(&self, sql: &str, query: &SelectStmt, outputs: &Outputs) -> Lookups {
        let (joins, has_offset) = (&self.joins, query.limit_offset.is_some());
        let is_plain = !joins.is_irregular
            && !joins.has_set_call
            && self.barriers == 0
            && query.group_clause.is_empty()
            && query.having_clause.is_none()
            && (query.distinct_clause.iter()).all(|it| it.node.is_none() && !has_offset);
        let mut lookups = Lookups {
            width: outputs.len(),
            ..Lookups::default()
        };
        if !is_plain {
            return lookups;
        }
        // By mention, the occurrence whose join has it, if that join can neither add nor remove a row that matters.
        let (mut neutral, mut rewritten) = (BTreeMap::new(), Vec::new());
        // Only a later join can refer to an earlier one.
        for join in joins.candidates.iter().rev() {
            let occurrence = join.table.occurrence;
            let ignored = |index| index < join.mentions.end || neutral.contains_key(&index);
            if self.qualifying_columns(&join.table, query, outputs, ignored) != Some([].into()) {
                continue;
            }
            let matches = positions(outputs, join.key.iter().map(|it| (occurrence, it.0)));
            let key_output = matches.as_ref().map(|it| it[0]).filter(|_| {
                join.is_inner && join.expects_match && !has_offset && !join.has_other_conditions
            });
            let is_outer = !join.is_inner || key_output.is_some();
            let is_neutral = is_outer && (join.is_primary_key || !has_offset);
            // Under another condition, an update can give a row its match.
            let values = match positions(outputs, join.key.iter().map(|it| it.1)) {
                _ if join.has_other_conditions && !is_neutral => None,
                Some(references) => Some(KeyValues::References(references)),
                None => (matches.filter(|_| !join.has_other_conditions)).map(KeyValues::Matches),
            };
            if is_neutral {
                neutral.extend(join.mentions.clone().map(|it| (it, occurrence)));
                lookups.unique.extend(has_offset.then_some(occurrence));
            }
            let Some(values) = values else { continue };
            rewritten.extend(key_output.map(|output| (join.location, output)));
            let key = WatchedKey {
                columns: KeyColumns::new(self.names_of(occurrence, join.key.iter().map(|it| it.0))),
                values,
                events: match (is_neutral, has_offset) {
                    (true, _) => Vec::new(),
                    (false, false) => vec![KeyEvent::Added],
                    (false, true) => vec![KeyEvent::Added, KeyEvent::Removed],
                },
            };
            lookups.keys.insert(occurrence, key);
        }
        for table in &joins.tables {
            let ignored = |index| {
                neutral
                    .get(&index)
                    .is_some_and(|it| *it != table.occurrence)
            };
            if !lookups.keys.contains_key(&table.occurrence)
                && let Some(row) = self.output_key(table.occurrence, outputs)
                && let Some(columns) = self.qualifying_columns(table, query, outputs, ignored)
            {
                let columns = self.names_of(table.occurrence, columns.into_iter());
                (lookups.guards).insert(table.occurrence, Guard { columns, row });
            }
        }
        let (locations, key_outputs): (Vec<_>, Vec<_>) = rewritten.into_iter().unzip();
        lookups.outer_joins = (!locations.is_empty()).then(|| OuterJoins {
            sql: with_left_joins(sql, &locations),
            key_outputs,
        });
        lookups
    }

    /// A unique key of the occurrence whose columns are all in the output.
    fn output_key(&self, occurrence: usize, outputs: &Outputs) -> Option<WatchedKey> {
        let relation = &self.relations[self.occurrences[occurrence]];
        let index = |name: &String| {
            (relation.columns.iter()).position(|it| it.0 == *name && is_key_type(it.1))
        };
        relation.unique_keys.iter().find_map(|key| {
            let names = Vec::from_iter(BTreeSet::from_iter(key.iter().cloned()));
            let columns: Vec<usize> = names.iter().map(index).collect::<Option<_>>()?;
            let found = positions(outputs, columns.into_iter().map(|it| (occurrence, it)))?;
            Some(WatchedKey {
                columns: KeyColumns::new(names),
                values: KeyValues::References(found),
                events: vec![KeyEvent::Null],
            })
        })
    }

    fn names_of(&self, occurrence: usize, columns: impl Iterator<Item = usize>) -> Vec<String> {
        let relation = &self.relations[self.occurrences[occurrence]];
        columns.map(|it| relation.columns[it].0.clone()).collect()
    }
}

/// Whether a value has the same text in a result and in the WAL. A result has dates in the session's style.
fn is_key_type(it: ValueType) -> bool {
    it.compares_by_text(it) && it != ValueType::Date
}

/// The operands of a condition's outermost `AND`.
fn terms(condition: &NodeEnum) -> Vec<&NodeEnum> {
    match condition {
        NodeEnum::BoolExpr(it) if it.boolop() == BoolExprType::AndExpr => {
            let arms = it.args.iter().filter_map(|arm| arm.node.as_ref());
            arms.flat_map(terms).collect()
        }
        _ => vec![condition],
    }
}

fn source_of(operand: Operand) -> Option<Source> {
    match operand {
        Operand::Column {
            occurrence, column, ..
        } => Some((occurrence, column)),
        Operand::Parameter(_) => None,
    }
}

/// The index of each of these columns in the output, if it has them all.
fn positions(outputs: &Outputs, columns: impl Iterator<Item = Source>) -> Option<Vec<usize>> {
    let position =
        |column| (outputs.iter()).position(|it| it.1.and_then(source_of) == Some(column));
    columns.map(position).collect()
}

/// Turns the inner joins of the tables at these descending offsets into left joins.
fn with_left_joins(sql: &str, locations: &[usize]) -> String {
    let (tokens, mut text) = (tokenize(sql), sql.to_owned());
    for location in locations {
        let Some(join) = (tokens.iter()).rposition(|it| it.start < *location && it.is("join"))
        else {
            continue;
        };
        let start = match &tokens[..join] {
            // After a dot, a keyword is a name.
            [.., before, inner] if inner.is("inner") && !before.is(".") => inner.start,
            _ => tokens[join].start,
        };
        text.replace_range(start..tokens[join].start, " LEFT ");
    }
    text
}

#[cfg(test)]
mod tests;
