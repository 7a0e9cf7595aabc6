//! Determines the database setup that followed groups need, without a cluster. Used by `changes sql` and `group init`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::analyze::{analyze, entries, function_warnings};
use super::catalog::{QualifiedName, Relations};
use super::error::{Rejection, is_invalid};
use super::identity::IdentityPreference;
use super::learning::LearnedTables;
use super::publish::{Missing, RequiredTable};
use super::record::Record;
use super::server::Server;
use super::session::{OnLock, Session};
use super::statements::Batch;
use super::statements::filters::optional_needs;
use super::undo::{Undo, UndoScript};
use super::widening::{LoggedColumns, Planner, Stage};
use super::{functions, owners, script, statements, wal_cost, wal_report};
use crate::origin::postgres::error::PgError;
use crate::sql_names::TableName;
use crate::statements::{Derivation, Statements};
use crate::task::boxed;
use crate::topology::model::group::GroupDefinition;

/// Options for the setup script.
#[derive(Clone, Debug)]
pub(crate) struct SetupOptions {
    pub(crate) publication: String,
    /// The nodes' role; `None` for the session's role.
    pub(crate) role: Option<String>,
    /// Whether `role` will be created before the script runs.
    pub(crate) is_new_role: bool,
    pub(crate) identity: IdentityPreference,
}

impl SetupOptions {
    pub(crate) fn new(publication: impl Into<String>) -> Self {
        Self {
            publication: publication.into(),
            role: None,
            is_new_role: false,
            identity: IdentityPreference::Safe,
        }
    }
}

/// Whether a group's tables and the role are prepared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Readiness {
    Ready,
    /// The group is ready once [`Setup::script`] has run.
    NeedsScript,
    /// The group cannot be followed, for this reason.
    Unsupported(String),
}

/// The missing prerequisites of a database, and the script that adds them.
#[derive(Debug, Default)]
pub(crate) struct Setup {
    /// Settings and privileges that prevent following and that the script cannot change, each with its remedy.
    pub(crate) server_errors: Vec<String>,
    /// The readiness of each group, in the order of the definitions.
    pub(crate) groups: Vec<Readiness>,
    /// SQL for psql that prepares the supported groups; empty if nothing is missing.
    pub(crate) script: String,
    pub(crate) warnings: Vec<String>,
    /// The tables where `REPLICA IDENTITY FULL` has a high cost, whether the script pays or avoids it.
    pub(crate) wal_warnings: Vec<String>,
}

impl Setup {
    /// Whether `group plan` accepts the `follow` of the definition at `index`.
    pub(crate) fn is_ready(&self, index: usize) -> bool {
        self.server_errors.is_empty() && self.groups.get(index) == Some(&Readiness::Ready)
    }
}

/// The combined prerequisites of several groups.
struct Prerequisites {
    groups: Vec<Readiness>,
    missing: Missing,
    warnings: BTreeSet<String>,
    wal_warnings: Vec<String>,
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
    widening_notes: Vec<String>,
}

/// Implements `Catalog::follow_setup`.
pub(in crate::origin::postgres) async fn follow_setup(
    session: Session<'_>,
    specs: &[&GroupDefinition],
    options: &SetupOptions,
) -> Result<Setup, PgError> {
    let server = match read_server(session, options).await {
        Err(error) if is_invalid(&error) => {
            return Ok(Setup {
                groups: vec![Readiness::Unsupported(error.message.clone()); specs.len()],
                server_errors: vec![error.message],
                ..Setup::default()
            });
        }
        server => server?,
    };
    let mut survey = survey(session, &server, specs, options).await?;
    let mut server_errors = server.errors();
    server_errors.extend(functions::errors(session, &server).await?);
    let mut warnings = server.warnings();
    let owner_warning = owners::warning(session, &server, &survey.missing).await?;
    survey.missing.warnings.extend(owner_warning.clone());
    survey.missing.warnings.extend(survey.wal_warnings.clone());
    warnings.extend(owner_warning);
    warnings.extend(std::mem::take(&mut survey.warnings));
    if options.role.is_none() && server.role().is_superuser {
        let advice = "connected as a superuser; if the nodes use another role, name it with --role";
        warnings.push(advice.to_owned());
    }
    Ok(Setup {
        server_errors,
        script: script::setup(&server, &survey.missing),
        groups: survey.groups,
        wal_warnings: survey.wal_warnings,
        warnings,
    })
}

/// Derives the dependencies that statements have at `stage`, without running them.
pub(in crate::origin::postgres) async fn derive(
    session: Session<'_>,
    listed: &Statements,
    publication: &str,
    stage: Stage,
    on_lock: OnLock,
) -> Result<Arc<Derivation>, PgError> {
    let server = Server::read(session, publication, None).await?;
    let batch = boxed(Batch::read(session, listed, on_lock)).await?;
    let widening = batch.widening(session, &server, stage).await?;
    Ok(batch.derive(&widening.logged, None).derivation)
}

/// Implements `Catalog::follow_undo`.
pub(in crate::origin::postgres) async fn follow_undo(
    session: Session<'_>,
    specs: Option<&[&GroupDefinition]>,
    options: &SetupOptions,
) -> Result<UndoScript, PgError> {
    let server = read_server(session, options).await?;
    let mut record = Record::from_server(&server);
    let mut selected_tables = None;
    if let Some(specs) = specs {
        let survey = survey(session, &server, specs, options).await?;
        record = record.after(&server, &survey.missing);
        selected_tables = Some(followed_tables(session, specs).await?);
    }
    let names = record.tables().map(|table| TableName {
        schema: Some(table.schema.clone()),
        name: table.name.clone(),
    });
    let names: Vec<_> = names.collect();
    let undo = Undo {
        relations: &Relations::read(session, &[], &names).await?,
        server: &server,
        record: &record,
        selected_tables: selected_tables.as_ref(),
    };
    Ok(undo.script())
}

async fn read_server(session: Session<'_>, options: &SetupOptions) -> Result<Server, PgError> {
    match (options.role.as_deref(), options.is_new_role) {
        (Some(role), true) => Ok(Server::read(session, &options.publication, None)
            .await?
            .with_new_role(role)),
        (role, _) => Server::read(session, &options.publication, role).await,
    }
}

async fn read_needs(
    session: Session<'_>,
    server: &Server,
    specs: &[&GroupDefinition],
    preference: IdentityPreference,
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
            let learned = boxed(LearnedTables::read(
                session,
                server,
                listed.learning().map(|it| &**it),
            ))
            .await?;
            needs.warnings.extend(learned.warnings.clone());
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
    }
    needs.widening_notes = widening.notes;
    Ok(needs)
}

async fn survey(
    session: Session<'_>,
    server: &Server,
    specs: &[&GroupDefinition],
    options: &SetupOptions,
) -> Result<Prerequisites, PgError> {
    let mut all = boxed(read_needs(session, server, specs, options.identity)).await?;
    let (relations, mut groups, mut needs) = (all.relations, Vec::new(), Vec::new());
    for (index, group) in all.groups.into_iter().enumerate() {
        let own = match group {
            Ok(own) => own,
            Err(reason) => {
                groups.push(Readiness::Unsupported(reason));
                continue;
            }
        };
        let missing = Missing::find(server, &relations, &own, options.identity);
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
    let mut missing = Missing::find(server, &relations, &needs, options.identity);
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
        &options.publication,
    );
    Ok(Prerequisites {
        groups,
        missing,
        warnings: all.warnings,
        wal_warnings: [paid, all.widening_notes].concat(),
    })
}

/// The tables in the `follow` and `learn` lists, with their descendants.
async fn followed_tables(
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
