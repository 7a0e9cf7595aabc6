//! Propagates parameters through equalities, and chooses the dependencies of each occurrence. Pure.

use std::collections::{BTreeMap, BTreeSet};

use super::Relation;
use super::scope::Operand;
use crate::model::derivation::ParameterType;
use gcache_types::keys::MAX_KEY_COLUMNS;

/// An occurrence with more alternatives stays table-wide, because each costs a lookup per read.
const MAX_ALTERNATIVES: usize = 32;

/// A row of the occurrence matters only if one of these columns equals its operand.
#[derive(Clone, Debug)]
pub(super) struct Fact {
    pub(super) occurrence: usize,
    pub(super) alternatives: Vec<(usize, Operand)>,
}

/// The index of a column, and of the parameter that it equals.
pub type Equality = (usize, usize);

/// The rows of one occurrence that can affect the result.
#[derive(Debug)]
pub struct Narrowed {
    /// An index into the relations.
    pub relation: usize,
    /// Such a row satisfies all equalities of one of these. An empty list is the table-wide dependency.
    pub dependencies: Vec<Vec<Equality>>,
    /// Such a row satisfies one equality of each of these.
    pub conditions: Vec<BTreeSet<Equality>>,
}

impl Narrowed {
    /// The narrowest dependencies that use only the `logged` columns. Ignoring a condition is always sound.
    pub fn widened(
        &self,
        logged: &BTreeSet<String>,
        relation: &Relation,
        parameters: &[ParameterType],
    ) -> Vec<Vec<Equality>> {
        let is_logged = |(column, _): &Equality| logged.contains(&relation.columns[*column].0);
        if self.dependencies.iter().flatten().all(is_logged) {
            return self.dependencies.clone();
        }
        let mut conditions = self.conditions.clone();
        conditions.retain(|alternatives| alternatives.iter().all(is_logged));
        choose(&conditions, relation, parameters)
    }
}

pub(super) fn solve(
    occurrences: &[usize],
    facts: &[Fact],
    parameters: &[ParameterType],
    relations: &[Relation],
) -> Vec<Narrowed> {
    let mut conditions: Vec<Vec<BTreeSet<Equality>>> = vec![Vec::new(); occurrences.len()];
    let mut pending: Vec<&Fact> = facts.iter().collect();
    // A fact is resolved only through resolved ones, so two columns cannot narrow each other.
    loop {
        let before = pending.len();
        pending.retain(|fact| {
            let resolved = resolve(fact, &conditions);
            resolved
                .map(|it| conditions[fact.occurrence].push(it))
                .is_none()
        });
        if pending.len() == before {
            break;
        }
    }
    let narrowed = occurrences
        .iter()
        .zip(conditions)
        .map(|(&relation, conditions)| Narrowed {
            relation,
            dependencies: choose(&conditions, &relations[relation], parameters),
            conditions,
        });
    narrowed.collect()
}

/// Replaces the columns among a fact's operands with the parameters that they are known to equal.
fn resolve(fact: &Fact, conditions: &[Vec<BTreeSet<Equality>>]) -> Option<BTreeSet<Equality>> {
    let mut resolved = BTreeSet::new();
    for &(target, operand) in &fact.alternatives {
        match operand {
            Operand::Parameter(parameter) => resolved.extend([(target, parameter)]),
            Operand::Column {
                occurrence, column, ..
            } => {
                let known = conditions[occurrence]
                    .iter()
                    .filter(|it| it.iter().all(|(other, _)| *other == column));
                resolved.extend(
                    known
                        .min_by_key(|it| it.len())?
                        .iter()
                        .map(|(_, parameter)| (target, *parameter)),
                );
            }
        }
    }
    Some(resolved).filter(|it| it.len() <= MAX_ALTERNATIVES)
}

fn choose(
    conditions: &[BTreeSet<Equality>],
    relation: &Relation,
    parameters: &[ParameterType],
) -> Vec<Vec<Equality>> {
    let certain = conditions.iter().filter(|it| it.len() == 1);
    let mut certain: BTreeMap<usize, usize> = certain.flatten().copied().collect();
    if certain.is_empty() {
        return match conditions.iter().min_by_key(|it| it.len()) {
            Some(alternatives) => alternatives
                .iter()
                .map(|equality| vec![*equality])
                .collect(),
            None => vec![Vec::new()],
        };
    }
    // Further columns would spare few results, but need more version keys and a wider replica identity.
    let name = |column: &usize| &relation.columns[*column].0;
    let is_certain = |wanted: &String| certain.keys().any(|column| name(column) == wanted);
    if let Some(key) = relation
        .unique_keys
        .iter()
        .find(|key| key.iter().all(is_certain))
    {
        certain.retain(|column, _| key.contains(name(column)));
    }
    // Two arrays would need a version for each pair of elements.
    let mut has_array = false;
    certain.retain(|_, parameter| {
        !(parameters[*parameter].is_array && std::mem::replace(&mut has_array, true))
    });
    vec![certain.into_iter().take(MAX_KEY_COLUMNS).collect()]
}
