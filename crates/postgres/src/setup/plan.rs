//! Determines the database setup that followed groups need, without a cluster. Used by `setup`, `changes sql` and
//! `group init`.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::application::Roles;
use super::guard::{Guard, GuardChoice};
use super::privileges::{Grants, Privileges, RoleAccess, views_over};
use super::repair::{Damage, Repairs};
use super::script::{self, Contents, Transaction};
use super::survey::{Prerequisites, Readiness, followed_tables, survey};
use super::undo::{Undo, UndoScript};
use super::{functions, owners};
use crate::error::{PgError, is_invalid};
use crate::publication::identity::IdentityPreference;
use crate::publication::locate::Inventory;
use crate::publication::record::Record;
use crate::publication::server::{GuardState, Server};
use crate::publication::widening::Stage;
use crate::publication::{unwritable, wal_cost};
use crate::schema::relations::Relations;
use crate::schema::session::{OnLock, Session};
use crate::statements::Batch;
use gcache_core::topology::model::group::GroupDefinition;
use gcache_runtime::task::boxed;
use gcache_sql::{Derivation, Statements};
use gcache_types::sql_names::TableName;

/// Options for the setup script.
#[derive(Clone, Debug, Default)]
pub struct SetupOptions {
    /// The name of the publication to create or extend.
    pub publication: String,
    /// The nodes' role; `None` for the session's role.
    pub role: Option<String>,
    /// Whether `role` will be created before the script runs.
    pub is_new_role: bool,
    /// The replica identity for a table whose primary key lacks a followed column.
    pub identity: IdentityPreference,
    /// `None` if the user grants the role its tables, and runs the script.
    pub access: Option<RoleAccess>,
    /// The applications' roles to record, by group. An empty list keeps the recorded ones, or else takes the evident ones.
    pub applications: BTreeMap<String, Vec<String>>,
    /// Whether the role has no other followed groups, so that what these do not need can be taken back.
    pub has_all_groups: bool,
    /// Whether the script installs the guard.
    pub guard: GuardChoice,
}

impl SetupOptions {
    /// Returns the default options for this publication.
    pub fn new(publication: impl Into<String>) -> Self {
        Self {
            publication: publication.into(),
            ..Self::default()
        }
    }
}

/// What a script does, for a summary.
#[derive(Debug, Default)]
pub struct Effects {
    /// Why a table of `learn` cannot be followed, by OID.
    pub unusable: BTreeMap<u32, String>,
    /// What following a table of `learn` endangers.
    pub risky: BTreeMap<u32, String>,
    /// The tables that are added to the publication.
    pub published: Vec<String>,
    /// The tables that get `REPLICA IDENTITY FULL`.
    pub full: Vec<String>,
    /// The WAL that this adds.
    pub added_wal: Option<String>,
    /// The tables that do without it, by reason.
    pub widened: BTreeMap<String, Vec<String>>,
    /// The number of tables that the script locks exclusively.
    pub exclusive_locks: usize,
    /// The tables whose writes fail until the script has run.
    pub repaired: Vec<String>,
    /// The tables that get their original replica identity back.
    pub restored: Vec<String>,
    /// The name of the guard, if the database will have it.
    pub guard: Option<String>,
    /// Whether the script drops an existing guard.
    pub removes_guard: bool,
    /// The warnings that the other fields do not cover, the most important first.
    pub warnings: Vec<String>,
}

/// The missing prerequisites of a database, and the script that adds them.
#[derive(Debug, Default)]
pub struct Setup {
    /// Settings and privileges that prevent following and that the script cannot change, each with its remedy.
    pub server_errors: Vec<String>,
    /// The readiness of each group, in the order of the definitions.
    pub groups: Vec<Readiness>,
    /// SQL for psql that prepares the supported groups; empty if nothing is missing.
    pub script: String,
    /// Messages to show before the script runs.
    pub warnings: Vec<String>,
    /// The tables where `REPLICA IDENTITY FULL` has a high cost, whether the script pays or avoids it.
    pub wal_warnings: Vec<String>,
    /// A summary of what the script changes.
    pub effects: Effects,
}

impl Setup {
    /// Whether `group plan` accepts the `follow` of the definition at `index`.
    pub fn is_ready(&self, index: usize) -> bool {
        self.server_errors.is_empty() && self.groups.get(index) == Some(&Readiness::Ready)
    }
}

/// Implements `Catalog::follow_setup`.
pub(crate) async fn follow_setup(
    session: Session<'_>,
    specs: &[&GroupDefinition],
    options: &SetupOptions,
) -> Result<Setup, PgError> {
    let mut server = match read_server(session, options).await {
        Err(error) if is_invalid(&error) => {
            return Ok(Setup {
                groups: vec![Readiness::Unsupported(error.message.clone()); specs.len()],
                server_errors: vec![error.message],
                ..Setup::default()
            });
        }
        server => server?,
    };
    let inventory = boxed(Inventory::read(session, &mut server)).await?;
    let repairs = boxed(find_repairs(session, &server, &inventory, specs, options)).await?;
    if let Some(publication) = &mut server.publication {
        publication.has_generated_columns |= repairs.publishes_generated;
    }
    let survey = boxed(survey(session, &server, specs, options.identity, &repairs)).await?;
    let draft = Box::new(Draft {
        server,
        inventory,
        repairs,
        survey,
    });
    boxed(draft.finish(session, options)).await
}

async fn find_repairs(
    session: Session<'_>,
    server: &Server,
    inventory: &Inventory,
    specs: &[&GroupDefinition],
    options: &SetupOptions,
) -> Result<Repairs, PgError> {
    let is_alone = options.has_all_groups
        && specs.iter().all(|it| it.statements().is_some())
        && Record::from_server(server)
            .readers()
            .iter()
            .all(|it| *it == server.role().name);
    let learned: Vec<_> = specs.iter().filter_map(|it| it.learning()).collect();
    let optional = inventory.relations.all().filter(|table| {
        let is_learned = learned
            .iter()
            .any(|it| it.has_table(&table.table.schema, &table.table.name, true));
        is_learned && is_alone && options.identity != IdentityPreference::Full
    });
    let optional: Vec<u32> = optional.map(|it| it.oid).collect();
    let unwritable = unwritable::read(session, &options.publication).await?;
    let damage = Damage {
        server,
        relations: &inventory.relations,
        unwritable: &unwritable,
        optional: &optional,
        withdrawn: options
            .access
            .as_ref()
            .filter(|_| is_alone)
            .map_or(&[], |it| &it.withdrawn),
    };
    Ok(damage.repairs())
}

/// The state of the database, and what its tables need.
struct Draft {
    server: Server,
    inventory: Inventory,
    repairs: Repairs,
    survey: Prerequisites,
}

impl Draft {
    async fn finish(
        mut self: Box<Self>,
        session: Session<'_>,
        options: &SetupOptions,
    ) -> Result<Setup, PgError> {
        let (mut record, mut grants) = boxed(self.record_and_grants(session, options)).await?;
        let (server, missing) = (&self.server, &mut self.survey.missing);
        let mut tables = Vec::from_iter(self.survey.tables.iter().copied());
        tables.extend(
            server
                .publication
                .iter()
                .flat_map(|it| &it.tables)
                .filter(|oid| !self.repairs.unpublished.contains_key(oid)),
        );
        let transfer = boxed(owners::transfer(
            session,
            server,
            &tables,
            &mut record,
            &mut missing.warnings,
        ))
        .await?;
        let transactions =
            script::transactions(server, &record, &self.repairs, missing, &mut grants);
        let mut server_errors = server.errors();
        server_errors.extend(boxed(functions::errors(session, server)).await?);
        let mut owner_warning = None;
        if options.access.is_some() {
            let altered: Vec<u32> = transactions.iter().map(|it| it.oid).collect();
            server_errors.extend(
                boxed(owners::session_error(
                    session,
                    &altered,
                    &options.publication,
                ))
                .await?,
            );
        } else {
            owner_warning = boxed(owners::warning(session, server, missing)).await?;
        }
        let (effects, mut warnings) = (self.effects(&transactions, options), self.warnings());
        let survey = &mut self.survey;
        warnings.extend(owner_warning.clone());
        warnings.extend(survey.learned.iter().flat_map(|it| it.warnings.clone()));
        if options.role.is_none() && self.server.role().is_superuser {
            let advice =
                "connected as a superuser; if the nodes use another role, name it with --role";
            warnings.push(advice.to_owned());
        }
        let wal_warnings = [&survey.wal_warnings[..], &survey.widening.notes].concat();
        survey
            .missing
            .warnings
            .extend(owner_warning.into_iter().chain(wal_warnings.clone()));
        let contents = Contents {
            server: &self.server,
            missing: &survey.missing,
            repairs: &self.repairs,
            record: &record,
            grants: &grants.statements,
            transfer,
            transactions: &transactions,
            guard: options.guard,
        };
        Ok(Setup {
            server_errors,
            script: contents.script(),
            groups: survey.groups.clone(),
            wal_warnings,
            warnings,
            effects,
        })
    }

    /// The record once the script has run, and the privileges that it changes.
    async fn record_and_grants(
        &self,
        session: Session<'_>,
        options: &SetupOptions,
    ) -> Result<(Record, Grants), PgError> {
        let (role, database, survey) = (
            &self.server.role().name,
            &self.inventory.database,
            &self.survey,
        );
        let mut record = Record::from_server(&self.server).after(&self.server, &survey.missing);
        for (group, roles) in &options.applications {
            if !roles.is_empty() {
                record.set_application(group, role, roles);
            } else if record.application(group, role, true).is_empty() {
                let known = boxed(Roles::read(session, &self.server, &[])).await?;
                let evident = known.evident(&survey.tables);
                if !evident.is_empty() {
                    record.set_application(group, role, &evident);
                }
            }
        }
        record.guard = Some(options.guard.is_wanted(record.guard));
        if !self.server.role().can_replicate || options.access.is_some() {
            record.role_databases.insert(role.clone(), database.clone());
        }
        let mut grants = Grants::default();
        if let Some(access) = &options.access {
            record.is_incomplete |= access.is_repeated && !record.readers().contains(&**role);
            let privileges = Privileges::read(session, &record, &[role]).await?;
            let learned = survey.learned.iter().flat_map(|it| &it.wanted);
            let learned: Vec<u32> = learned.map(|it| it.table).collect();
            let views = boxed(views_over(session, &learned, access)).await?;
            let tables: Vec<_> = survey
                .tables
                .iter()
                .filter_map(|oid| survey.relations.get(*oid))
                .chain(views.all())
                .collect();
            if let Some(privileges) = privileges.first() {
                grants = privileges.grant(access, database, &tables, &mut record);
            }
            grants.statements.extend(self.server.grant());
        }
        self.inventory.stamp(&mut record, &survey.relations);
        Ok((record, grants))
    }

    fn warnings(&self) -> Vec<String> {
        let unrepaired = self.repairs.unrepaired.iter();
        let unrepaired = unrepaired.filter(|(oid, _)| {
            self.survey
                .missing
                .identity_changes()
                .all(|it| it.oid != *oid)
        });
        let own = unrepaired
            .map(|(_, message)| message)
            .chain(&self.survey.warnings);
        own.cloned().chain(self.server.warnings()).collect()
    }

    fn effects(&self, transactions: &[Transaction], options: &SetupOptions) -> Effects {
        let (survey, missing) = (&self.survey, &self.survey.missing);
        let full = missing.identity_changes().filter(|it| it.is_full());
        let wants_guard = options
            .guard
            .is_wanted(Record::from_server(&self.server).guard);
        let published = missing.steps.iter().filter(|it| it.publish.is_some());
        Effects {
            published: published.map(|it| it.table.to_string()).collect(),
            unusable: survey
                .learned
                .iter()
                .flat_map(|it| it.unusable.clone())
                .collect(),
            risky: survey
                .learned
                .iter()
                .flat_map(|it| it.risky.clone())
                .collect(),
            full: full.map(|it| it.table.to_string()).collect(),
            added_wal: wal_cost::total(&missing.costs),
            widened: survey.widening.tables.clone(),
            exclusive_locks: transactions.iter().filter(|it| it.is_exclusive).count(),
            repaired: self.repairs.writable.iter().cloned().collect(),
            restored: self
                .repairs
                .restored
                .values()
                .map(|(table, _)| table.to_string())
                .collect(),
            guard: wants_guard.then(|| Guard(&options.publication).name()),
            removes_guard: !wants_guard && self.server.guard != GuardState::Absent,
            warnings: [
                &survey.wal_warnings[..],
                &missing.warnings,
                &self.warnings(),
            ]
            .concat(),
        }
    }
}

/// Derives the dependencies that statements have at `stage`, without running them.
pub(crate) async fn derive(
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

/// Implements `Catalog::roles`.
pub(crate) async fn roles(
    session: Session<'_>,
    options: &SetupOptions,
    named: &[String],
) -> Result<Roles, PgError> {
    Roles::read(session, &read_server(session, options).await?, named).await
}

/// Implements `Catalog::renamed_tables`.
pub(crate) async fn renamed_tables(
    session: Session<'_>,
    options: &SetupOptions,
) -> Result<Vec<(TableName, u32)>, PgError> {
    let mut server = read_server(session, options).await?;
    Ok(boxed(Inventory::read(session, &mut server)).await?.renamed)
}

/// Implements `Catalog::follow_undo`.
pub(crate) async fn follow_undo(
    session: Session<'_>,
    specs: Option<&[&GroupDefinition]>,
    options: &SetupOptions,
) -> Result<UndoScript, PgError> {
    let mut server = read_server(session, options).await?;
    let inventory = boxed(Inventory::read(session, &mut server)).await?;
    let mut record = Record::from_server(&server);
    let has_guard = server.guard != GuardState::Absent
        || specs.is_some() && options.guard.is_wanted(record.guard);
    let mut selected_tables = None;
    if let Some(specs) = specs {
        let survey = boxed(survey(
            session,
            &server,
            specs,
            options.identity,
            &Repairs::default(),
        ))
        .await?;
        record = record.after(&server, &survey.missing);
        selected_tables = Some(boxed(followed_tables(session, specs)).await?);
    }
    let names: Vec<_> = record.tables().map(TableName::from).collect();
    let mut readers = record.readers();
    readers.insert(&server.role().name);
    let roles = Privileges::read(session, &record, &Vec::from_iter(readers)).await?;
    let undo = Undo {
        relations: &Relations::read(session, &[], &names).await?,
        server: &server,
        inventory: &inventory,
        record: &record,
        has_guard,
        roles: &roles,
        access: options.access.as_ref(),
        selected_tables: selected_tables.as_ref(),
    };
    let mut script = undo.script();
    if options.access.is_some() && !script.sql.is_empty() {
        script.error = boxed(owners::session_error(
            session,
            &script.tables,
            &options.publication,
        ))
        .await?;
    }
    Ok(script)
}

async fn read_server(session: Session<'_>, options: &SetupOptions) -> Result<Server, PgError> {
    match (options.role.as_deref(), options.is_new_role) {
        (Some(role), true) => Ok(Server::read(session, &options.publication, None)
            .await?
            .with_new_role(role)),
        (role, _) => Server::read(session, &options.publication, role).await,
    }
}
