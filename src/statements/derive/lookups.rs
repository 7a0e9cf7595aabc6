//! Finds the *lookups* of a statement: the joined tables on which a result depends only through the keys in its rows.
//! Pure.
//!
//! docs/internals/change-stream.md has the rule and its argument.

use std::collections::{BTreeMap, BTreeSet};
use std::ops;

use pg_query::NodeEnum;
use pg_query::protobuf::a_const::Val;
use pg_query::protobuf::{AExprKind, BoolExprType, JoinExpr, JoinType, SelectStmt};

use super::scope::{Operand, Scope};
use super::{Walker, child, names};
use crate::sql_lexer::tokenize;
use crate::statements::ValueType;
use crate::statements::key_plan::{KeyEvent, KeyValues, OuterJoins, WatchedKey};

/// The depth of a statement's outermost query.
const TOP_LEVEL: usize = 1;

/// An occurrence, and one of its columns.
type Source = (usize, usize);

/// The output columns of a query.
type Outputs = [(String, Option<Operand>)];

/// The lookups of a statement.
#[derive(Debug, Default)]
pub(crate) struct Lookups {
    /// The number of output columns.
    pub(crate) width: usize,
    /// By occurrence.
    pub(crate) keys: BTreeMap<usize, WatchedKey>,
    pub(crate) outer_joins: Option<OuterJoins>,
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
    candidates: Vec<Candidate>,
}

/// A table that is joined by all columns of a unique key.
struct Candidate {
    occurrence: usize,
    name: String,
    /// The offset of the table's name in the SQL.
    location: usize,
    is_inner: bool,
    /// The key's columns in the order of their names, each with the column that it must equal.
    key: Vec<(usize, Source)>,
    has_other_conditions: bool,
    /// Whether constraints promise a match for every row. That is only a hint, because a superuser can bypass them.
    expects_match: bool,
    /// Whether the statement would be withdrawn if the key ceased to be unique.
    is_watched: bool,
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
        let alias = table.alias.as_ref().map(|it| &it.aliasname);
        Some(Candidate {
            occurrence,
            name: alias.unwrap_or(&table.relname).clone(),
            location: usize::try_from(table.location).ok()?,
            is_inner: join.jointype() == JoinType::JoinInner,
            has_other_conditions: terms.len() > key.len(),
            expects_match: is_required && self.is_own_table(source),
            is_watched: unique == relation.identity_key.iter().collect(),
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
            // A result has dates in the session's style.
            && self.type_of(left) != ValueType::Date;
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
        // The mentions in the conditions of the joins that can neither add nor remove a row that matters.
        let (mut neutral, mut rewritten) = (BTreeSet::new(), Vec::new());
        // Only a later join can refer to an earlier one.
        for join in joins.candidates.iter().rev().filter(|_| is_plain) {
            let mut mentions = joins.mentions.iter().enumerate().skip(join.mentions.end);
            let is_used = mentions.any(|(index, parts)| {
                self.may_refer_to(join, parts)
                    && !(joins.selected.contains(&index) || neutral.contains(&index))
            });
            if is_used || self.is_sorted_by(join, query, outputs) {
                continue;
            }
            let matches = positions(outputs, join.key.iter().map(|it| (join.occurrence, it.0)));
            let key_output = matches.as_ref().map(|it| it[0]).filter(|_| {
                join.is_inner && join.expects_match && !has_offset && !join.has_other_conditions
            });
            let is_outer = !join.is_inner || key_output.is_some();
            let is_neutral = is_outer && (join.is_watched || !has_offset);
            // Under another condition, an update can give a row its match.
            let values = match positions(outputs, join.key.iter().map(|it| it.1)) {
                _ if join.has_other_conditions && !is_neutral => None,
                Some(references) => Some(KeyValues::References(references)),
                None => (matches.filter(|_| !join.has_other_conditions)).map(KeyValues::Matches),
            };
            if is_neutral {
                neutral.extend(join.mentions.clone());
            }
            let Some(values) = values else { continue };
            rewritten.extend(key_output.map(|output| (join.location, output)));
            let relation = &self.relations[self.occurrences[join.occurrence]];
            let columns = join.key.iter().map(|it| relation.columns[it.0].0.clone());
            let key = WatchedKey {
                columns: columns.collect(),
                values,
                events: match (is_neutral, has_offset) {
                    (true, _) => Vec::new(),
                    (false, false) => vec![KeyEvent::Added],
                    (false, true) => vec![KeyEvent::Added, KeyEvent::Removed],
                },
            };
            lookups.keys.insert(join.occurrence, key);
        }
        let (locations, key_outputs): (Vec<_>, Vec<_>) = rewritten.into_iter().unzip();
        lookups.outer_joins = (!locations.is_empty()).then(|| OuterJoins {
            sql: with_left_joins(sql, &locations),
            key_outputs,
        });
        lookups
    }

    /// Ignores scopes, so it can only be true too often. A lone `*` is not counted, because it only selects columns.
    fn may_refer_to(&self, join: &Candidate, parts: &[String]) -> bool {
        let columns = &self.relations[self.occurrences[join.occurrence]].columns;
        match parts {
            [name] => *name == join.name || columns.iter().any(|it| it.0 == *name),
            [qualifiers @ .., _] => qualifiers.contains(&join.name),
            [] => true,
        }
    }

    /// Whether `ORDER BY` has the name or the position of an output column that may depend on the join.
    fn is_sorted_by(&self, join: &Candidate, query: &SelectStmt, outputs: &Outputs) -> bool {
        let targets = (query.target_list.iter()).filter_map(|it| match &it.node {
            Some(NodeEnum::ResTarget(target)) => child(&target.val),
            _ => None,
        });
        let columns = &self.relations[self.occurrences[join.occurrence]].columns;
        // Any other reference may be a whole row, a call or an unresolved name, whose output has no operand.
        let plain = targets.filter(|target| match target {
            NodeEnum::ColumnRef(it) => match names(&it.fields)[..] {
                [table, name] => {
                    table == join.name && (name.is_empty() || columns.iter().any(|it| it.0 == name))
                }
                _ => false,
            },
            _ => false,
        });
        let selected = self.joins.mentions[self.joins.selected.clone()].iter();
        let is_in_expression =
            selected.filter(|it| self.may_refer_to(join, it)).count() > plain.count();
        let mut dependent = (1..).zip(outputs).filter(|(_, (_, operand))| {
            (operand.and_then(source_of)).map_or(is_in_expression, |it| it.0 == join.occurrence)
        });
        dependent.any(|(position, (name, _))| {
            query.sort_clause.iter().any(|item| {
                let Some(NodeEnum::SortBy(item)) = &item.node else {
                    return true;
                };
                match child(&item.node) {
                    Some(NodeEnum::AConst(it)) => {
                        !matches!(&it.val, Some(Val::Ival(number)) if number.ival != position)
                    }
                    Some(NodeEnum::ColumnRef(it)) => names(&it.fields) == [name.as_str()],
                    _ => false,
                }
            })
        })
    }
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
