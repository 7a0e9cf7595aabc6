//! Finds the equalities that hold wherever a condition is true. Pure.

use std::collections::BTreeSet;

use pg_query::NodeEnum;
use pg_query::protobuf::{AExpr, AExprKind, BoolExprType, SubLink, SubLinkType};

use super::narrow::Fact;
use super::scope::{Operand, Scope};
use super::types::BOOLEAN;
use super::{Refusal, Walker, child, names};
use crate::model::derivation::ValueType;

impl Walker<'_> {
    /// Walks a condition for which false and NULL have the same effect, and returns its facts.
    pub(super) fn condition<'t>(
        &mut self,
        node: Option<&'t NodeEnum>,
        scope: &Scope<'t>,
    ) -> Result<Vec<Fact>, Refusal> {
        match node {
            Some(NodeEnum::BoolExpr(it)) if it.boolop() != BoolExprType::NotExpr => {
                let arms = it
                    .args
                    .iter()
                    .map(|arm| self.condition(arm.node.as_ref(), scope));
                let arms: Vec<_> = arms.collect::<Result<_, _>>()?;
                Ok(if it.boolop() == BoolExprType::AndExpr {
                    arms.concat()
                } else {
                    either(&arms)
                })
            }
            Some(NodeEnum::SubLink(it))
                if it.sub_link_type() == SubLinkType::AnySublink
                    && matches!(names(&it.oper_name)[..], [] | ["="]) =>
            {
                self.membership(it, scope)
            }
            Some(NodeEnum::AExpr(it)) if names(&it.name) == ["="] => {
                self.visit(node, scope)?;
                Ok(self.comparison(it, scope))
            }
            _ => self.visit_as(BOOLEAN, node, scope).map(|_| Vec::new()),
        }
    }

    fn comparison(&self, comparison: &AExpr, scope: &Scope<'_>) -> Vec<Fact> {
        let (left, right) = (
            self.operand(child(&comparison.lexpr), scope),
            child(&comparison.rexpr),
        );
        match (comparison.kind(), right) {
            (AExprKind::AexprOp, _) => {
                let right = self.operand(right, scope);
                [self.equality(left, right), self.equality(right, left)].concat()
            }
            (AExprKind::AexprOpAny, _) => {
                self.equality(left, self.parameter(right, true).map(Operand::Parameter))
            }
            (AExprKind::AexprIn, Some(NodeEnum::List(list))) => {
                let arms = list
                    .items
                    .iter()
                    .map(|item| self.equality(left, self.operand(item.node.as_ref(), scope)));
                either(&arms.collect::<Vec<_>>())
            }
            _ => Vec::new(),
        }
    }

    /// Walks `value IN (SELECT …)`, which restricts both sides.
    fn membership<'t>(
        &mut self,
        link: &'t SubLink,
        scope: &Scope<'t>,
    ) -> Result<Vec<Fact>, Refusal> {
        let tested = self.visit(child(&link.testexpr), scope)?;
        let (value, first) = (
            self.operand(child(&link.testexpr), scope),
            self.occurrences.len(),
        );
        let output = self.subquery(&link.subselect, scope)?;
        self.operator("=", &[tested, output.any_column()])?;
        let member = match output.columns.as_deref() {
            Some([(_, operand)]) => *operand,
            _ => None,
        };
        self.restrict(
            self.equality(member, value),
            &(first..self.occurrences.len()),
        );
        Ok(self.equality(value, member))
    }

    /// The fact, if any, that `target = source` establishes about `target`.
    pub(super) fn equality(&self, target: Option<Operand>, source: Option<Operand>) -> Vec<Fact> {
        match (target, source) {
            (
                Some(
                    target @ Operand::Column {
                        occurrence,
                        column,
                        accepts_conditions: true,
                    },
                ),
                Some(source),
            ) if self.type_of(target).compares_by_text(self.type_of(source)) => {
                vec![Fact {
                    occurrence,
                    alternatives: vec![(column, source)],
                }]
            }
            _ => Vec::new(),
        }
    }

    pub(super) fn type_of(&self, operand: Operand) -> ValueType {
        match operand {
            Operand::Parameter(index) => self.parameters[index].element,
            Operand::Column {
                occurrence, column, ..
            } => self.relations[self.occurrences[occurrence]].columns[column].1,
        }
    }

    pub(super) fn operand(&self, node: Option<&NodeEnum>, scope: &Scope<'_>) -> Option<Operand> {
        match node? {
            NodeEnum::ColumnRef(it) => scope.column(&names(&it.fields)),
            _ => self.parameter(node, false).map(Operand::Parameter),
        }
    }

    /// The index of the parameter that `node` is, apart from casts that keep its value.
    pub(super) fn parameter(&self, node: Option<&NodeEnum>, is_array: bool) -> Option<usize> {
        match node? {
            NodeEnum::ParamRef(it) => {
                let index = usize::try_from(it.number).ok()?.checked_sub(1)?;
                (self.parameters.get(index)?.is_array == is_array).then_some(index)
            }
            NodeEnum::TypeCast(cast) => {
                let (index, target) = (
                    self.parameter(child(&cast.arg), is_array)?,
                    cast.type_name.as_ref()?,
                );
                let ([name] | ["pg_catalog", name]) = names(&target.names)[..] else {
                    return None;
                };
                let keeps_value = target.typmods.is_empty()
                    && target.array_bounds.is_empty() != is_array
                    && ValueType::named(name).compares_by_text(self.parameters[index].element);
                keeps_value.then_some(index)
            }
            _ => None,
        }
    }
}

/// The facts of a disjunction: one for each occurrence that every arm restricts.
fn either(arms: &[Vec<Fact>]) -> Vec<Fact> {
    let occurrences: BTreeSet<usize> = arms
        .iter()
        .take(1)
        .flatten()
        .map(|fact| fact.occurrence)
        .collect();
    let is_indirect = |fact: &&Fact| {
        fact.alternatives
            .iter()
            .any(|(_, source)| matches!(source, Operand::Column { .. }))
    };
    let combined = occurrences.into_iter().filter_map(|occurrence| {
        let mut alternatives = Vec::new();
        for arm in arms {
            let facts = arm.iter().filter(|fact| fact.occurrence == occurrence);
            alternatives.extend(&facts.min_by_key(is_indirect)?.alternatives);
        }
        Some(Fact {
            occurrence,
            alternatives,
        })
    });
    combined.collect()
}
