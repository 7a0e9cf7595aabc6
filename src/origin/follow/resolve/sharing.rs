//! Widens the dependencies of a single statement, so that it shares those of others.

use std::sync::Arc;

use super::ResolvedGroup;
use crate::changes::rules::RuleAction;
use crate::origin::schema::fingerprint;
use crate::statements::Derivation;
use crate::statements::dependencies::sharing::Budget;

impl ResolvedGroup {
    /// The number of columns that would narrow its dependencies without a limit.
    pub(crate) fn narrowing_columns(&self) -> usize {
        self.selectivities.iter().map(|it| it.bits.len()).sum()
    }

    /// Counts its dependencies in `budget`, and returns the columns that each may keep.
    pub(crate) fn fit(&self, budget: &mut Budget) -> Vec<Vec<String>> {
        let dependencies = self.derivation.iter().flat_map(|it| &it.dependencies);
        dependencies
            .zip(&self.selectivities)
            .map(|(it, selectivity)| budget.fit(it, selectivity))
            .collect()
    }

    /// Keeps only these columns of each dependency. The fingerprint covers the result.
    pub(crate) fn widen(&mut self, kept: &[Vec<String>]) {
        let Some(derivation) = &mut self.derivation else {
            return;
        };
        *derivation = Arc::new(derivation.widened(kept));
        self.fingerprint = fingerprint::of(&self.catalog) ^ derivation.hash;
        for (rule, kept) in self.rules.iter_mut().zip(kept) {
            if let RuleAction::Version { columns, .. } = &mut rule.action {
                columns.retain(|it| kept.contains(&it.name));
            }
        }
    }

    /// A copy that keeps only the columns which its bindings have in `earlier`. `None` if it is not accepted there.
    pub(crate) fn widened_like(&self, earlier: &Derivation) -> Option<Self> {
        let own = self.derivation.as_ref()?;
        let (name, derived) = own.statements.first_key_value()?;
        let before = earlier.statements.get(name)?.as_ref().ok()?;
        let mut kept = vec![Vec::new(); own.dependencies.len()];
        for (new, old) in derived.as_ref().ok()?.bindings.iter().zip(&before.bindings) {
            kept[new.dependency].clone_from(&earlier.dependencies[old.dependency].columns);
        }
        let mut widened = self.clone();
        widened.widen(&kept);
        Some(widened)
    }
}
