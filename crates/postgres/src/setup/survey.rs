//! Combines what several groups need of their tables.

use std::collections::{BTreeMap, BTreeSet};

use super::learning::LearnedTables;
use super::repair::Repairs;
use super::wal_report;
use crate::error::PgError;
use crate::follow::analyze::{analyze, entries, function_warnings};
use crate::follow::error::Rejection;
use crate::publication::identity::IdentityPreference;
use crate::publication::publish::{Missing, RequiredTable};
use crate::publication::server::Server;
use crate::publication::wal_cost;
use crate::publication::widening::{LoggedColumns, Planner, Stage, Widening};
use crate::schema::relations::{QualifiedName, Relations};
use crate::schema::session::{OnLock, Session};
use crate::statements::filters::optional_needs;
use crate::statements::{self, Batch};
use gcache_core::topology::model::group::GroupDefinition;
use gcache_runtime::task::boxed;
use gcache_types::sql_names::TableName;

/// Whether a group's tables and the role are prepared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// The group can be followed without further setup.
    Ready,
    /// The group is ready once the setup script has run.
    NeedsScript,
    /// The group cannot be followed, for this reason.
    Unsupported(String),
}

/// The combined prerequisites of several groups.
pub(crate) struct Prerequisites {
    pub(crate) groups: Vec<Readiness>,
    pub(crate) missing: Missing,
    pub(crate) relations: Relations,
    /// The OIDs of the tables of the supported groups.
    pub(crate) tables: BTreeSet<u32>,
    pub(crate) learned: Vec<LearnedTables>,
    pub(crate) widening: Widening,
    pub(crate) warnings: BTreeSet<String>,
    /// The tables that get `FULL` at a high cost.
    pub(crate) wal_warnings: Vec<String>,
}

/// What several groups need of their tables.
#[derive(Default)]
struct Needs {
    relations: Relations,
    /// For each group, its needs or why it cannot be followed.
    groups: Vec<Result<Vec<RequiredTable>, String>>,
    /// Those of the table and query groups.
    required: Vec<RequiredTable>,
    /// By the index of a statement group, what the script adds although the group is ready without it.
    optional: BTreeMap<usize, Vec<RequiredTable>>,
    warnings: BTreeSet<String>,
    learned: Vec<LearnedTables>,
    widening: Widening,
}

async fn read_needs(
    session: Session<'_>,
    server: &Server,
    specs: &[&GroupDefinition],
    preference: IdentityPreference,
    repairs: &Repairs,
) -> Result<Needs, PgError> {
    let (mut needs, mut batches, mut wanted) = (Needs::default(), Vec::new(), Vec::new());
    for (index, definition) in specs.iter().enumerate() {
        if let Some(listed) = definition.statements() {
            let batch = boxed(Batch::read(session, listed, OnLock::Wait)).await?;
            needs
                .warnings
                .extend(function_warnings(session, &batch).await?);
            needs.relations.merge(&batch.relations);
            needs.groups.push(Ok(Vec::new()));
            wanted.extend(batch.derive(&LoggedColumns::new(), None).needs);
            let learning = listed.learning().map(|it| &**it);
            let learned = boxed(LearnedTables::after(session, server, learning, repairs)).await?;
            needs.relations.merge(&learned.relations);
            wanted.extend(learned.wanted.clone());
            batches.push((index, batch, learned));
            continue;
        }
        match boxed(analyze(session, definition, None)).await {
            Ok(analysis) => {
                needs.warnings.extend(analysis.objects.warnings);
                needs.relations.merge(&analysis.relations);
                needs.required.extend(analysis.rules.needs.clone());
                needs.groups.push(Ok(analysis.rules.needs));
            }
            Err(Rejection::Failed(error)) => return Err(error),
            Err(Rejection::Invalid(errors)) => needs.groups.push(Err(errors.join("\n"))),
        }
    }
    repairs.apply(&mut needs.relations, &server.publication_name);
    let planner = Planner {
        server,
        relations: &needs.relations,
        wanted: &wanted,
        required: &needs.required,
        preference,
        stage: Stage::AfterScript,
    };
    let widening = boxed(planner.plan(session)).await?;
    for (index, batch, learned) in batches {
        let derived = batch.derive(&widening.logged, None);
        needs.warnings.extend(derived.refusals());
        let optional = optional_needs(
            session,
            server,
            &needs.relations,
            &derived.filters,
            preference,
        );
        needs.optional.insert(index, boxed(optional).await?);
        needs.groups[index] = Ok([derived.needs, learned.needs(&widening.logged)].concat());
        needs.learned.push(learned);
    }
    needs.widening = widening;
    Ok(needs)
}

/// What is missing after `repairs`.
pub(super) async fn survey(
    session: Session<'_>,
    server: &Server,
    specs: &[&GroupDefinition],
    preference: IdentityPreference,
    repairs: &Repairs,
) -> Result<Prerequisites, PgError> {
    let mut all = boxed(read_needs(session, server, specs, preference, repairs)).await?;
    let (relations, mut groups, mut needs) = (all.relations, Vec::new(), Vec::new());
    for (index, group) in all.groups.into_iter().enumerate() {
        let own = match group {
            Ok(own) => own,
            Err(reason) => {
                groups.push(Readiness::Unsupported(reason));
                continue;
            }
        };
        let missing = Missing::find(server, &relations, &own, preference);
        let problems = missing.problems(server);
        if !missing.errors.is_empty() {
            groups.push(Readiness::Unsupported(problems.join("\n")));
            continue;
        }
        let is_ready = problems.is_empty() && server.role().can_replicate;
        groups.push(if is_ready {
            Readiness::Ready
        } else {
            Readiness::NeedsScript
        });
        needs.extend(own);
        needs.extend(all.optional.remove(&index).unwrap_or_default());
    }
    // Groups that share a table need one identity with the columns of all of them.
    let mut missing = Missing::find(server, &relations, &needs, preference);
    if !missing.errors.is_empty() {
        let reason = missing.problems(server).join("\n");
        for group in groups
            .iter_mut()
            .filter(|group| **group == Readiness::NeedsScript)
        {
            *group = Readiness::Unsupported(reason.clone());
        }
        missing = Missing::default();
    }
    missing.costs = wal_cost::read(session, missing.full_tables()).await?;
    let paid = wal_report::warnings(
        &missing.costs,
        &relations,
        &all.required,
        &server.publication_name,
    );
    Ok(Prerequisites {
        groups,
        missing,
        warnings: all.warnings,
        wal_warnings: paid,
        relations,
        tables: needs.iter().map(|it| it.table).collect(),
        learned: all.learned,
        widening: all.widening,
    })
}

/// The tables in the `follow` and `learn` lists, with their descendants.
pub(super) async fn followed_tables(
    session: Session<'_>,
    specs: &[&GroupDefinition],
) -> Result<BTreeSet<QualifiedName>, PgError> {
    let mut followed = Vec::new();
    for definition in specs {
        followed.extend(match definition.statements() {
            Some(listed) => {
                let batch = boxed(Batch::read(session, listed, OnLock::Wait)).await?;
                statements::entries(&batch.derive(&LoggedColumns::new(), None).derivation)
            }
            None => entries(definition),
        });
    }
    let learned = specs
        .iter()
        .filter_map(|it| it.learning())
        .flat_map(|it| it.table_names());
    let names = followed
        .iter()
        .map(|entry| TableName::parse_or_literal(&entry.table));
    let names: Vec<_> = names.chain(learned).collect();
    let relations = Relations::read(session, &[], &names).await?;
    let roots = (0..names.len()).filter_map(|position| relations.named(position));
    let tables = roots.flat_map(|root| relations.tree(root.oid));
    Ok(tables.map(|relation| relation.table.clone()).collect())
}
