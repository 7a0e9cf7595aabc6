//! The findings of `group plan` and `group apply` for a group's `follow`.

use super::learning::LearnedTables;
use super::{functions, owners};
use crate::error::PgError;
use crate::finding::Finding;
use crate::follow::analyze::{analyze, entries, function_warnings};
use crate::follow::error::Rejection;
use crate::publication::identity::IdentityPreference;
use crate::publication::publish::{Missing, RequiredTable, with_remedy};
use crate::publication::server::Server;
use crate::publication::wal_cost;
use crate::publication::widening::Stage;
use crate::replication::old_minor::lost_default_warning;
use crate::schema::relations::Relations;
use crate::schema::session::{OnLock, Session};
use crate::statements::{Batch, advice};
use gcache_core::topology::model::follow::FollowAction;
use gcache_core::topology::model::group::{DEFAULT_NEGATIVE_TTL, GroupDefinition, GroupSource};
use gcache_runtime::task::boxed;
use gcache_sql::Statements;
use gcache_types::sql_names::spelling;

/// The findings so far.
struct Inspection<'a> {
    session: Session<'a>,
    server: &'a Server,
    errors: Vec<String>,
    warnings: Vec<String>,
}

pub(crate) async fn findings(
    session: Session<'_>,
    definition: &GroupDefinition,
    publication: &str,
) -> Result<Vec<Finding>, PgError> {
    let server = match Server::read(session, publication, None).await {
        Ok(server) => server,
        Err(error) => return error.into_findings(),
    };
    let (mut errors, warnings) = (server.errors(), server.warnings());
    errors.extend(functions::errors(session, &server).await?);
    if let Some(grant) = server.grant() {
        let role = spelling(&server.role().name);
        let problem = format!("the role {role} may not use replication");
        errors.push(with_remedy(&problem, &grant));
    }
    let mut inspection = Inspection {
        session,
        server: &server,
        errors,
        warnings,
    };
    let checked = match definition.statements() {
        Some(listed) => boxed(inspection.check_statements(listed)).await,
        None => boxed(inspection.check_follow_list(definition)).await,
    };
    match checked {
        Ok(()) => {}
        Err(Rejection::Invalid(invalid)) => inspection.errors.extend(invalid),
        Err(Rejection::Failed(error)) => return Err(error),
    }
    let errors = inspection.errors.into_iter().map(Finding::error);
    let warnings = inspection.warnings.into_iter().map(Finding::warning);
    Ok(errors.chain(warnings).collect())
}

/// The reasons to update the server, for `doctor`.
pub(crate) async fn server_warnings(
    session: Session<'_>,
    publication: &str,
) -> Result<Vec<String>, PgError> {
    let server = Server::read(session, publication, None).await?;
    Ok(Vec::from_iter(lost_default_warning(server.version)))
}

impl Inspection<'_> {
    async fn check_follow_list(&mut self, definition: &GroupDefinition) -> Result<(), Rejection> {
        let analysis = boxed(analyze(self.session, definition, None)).await?;
        if let GroupSource::Query {
            statement,
            key_type,
        } = &definition.source
        {
            let (query, entries) = ((&**statement, *key_type), entries(definition));
            let advice = advice::follow_list(self.session, query, &entries, &analysis.relations);
            self.warnings
                .extend(boxed(advice).await.map_err(Rejection::Failed)?);
        }
        let checked = self.check_tables(&analysis.relations, &analysis.rules.needs);
        checked.await.map_err(Rejection::Failed)?;
        // A dependency that is not watched can fill an empty result.
        if analysis.objects.warnings.is_empty() {
            self.warnings.extend(negative_ttl_advice(definition));
        }
        self.warnings.extend(analysis.objects.warnings);
        Ok(())
    }

    async fn check_statements(&mut self, listed: &Statements) -> Result<(), Rejection> {
        let session = self.session;
        let batch = boxed(Batch::read(session, listed, OnLock::Skip)).await?;
        let skipped: Vec<String> = listed
            .texts()
            .keys()
            .filter(|name| !batch.contains(name))
            .cloned()
            .collect();
        if !skipped.is_empty() {
            self.warnings.push(format!(
                "statements not checked because of a locked table or a timeout: {}; `gcache changes status` lists any \
                 that fail later",
                advice::name_list(skipped)
            ));
        }
        let widening = batch.widening(session, self.server, Stage::Current).await?;
        let derived = batch.derive(&widening.logged, None);
        self.errors.extend(derived.refusals());
        self.warnings.extend(widening.notes);
        self.warnings.extend(advice::exceeded_limits(&derived));
        let busy = advice::busy_tables(session, &derived.derivation, &derived.relations);
        self.warnings.extend(busy.await?);
        self.check_tables(&derived.relations, &derived.needs)
            .await?;
        self.warnings
            .extend(function_warnings(session, &batch).await?);
        let learned = LearnedTables::read(session, self.server, listed.learning().map(|it| &**it));
        let learned = boxed(learned).await?;
        let setup_warning = learned.setup_warning(self.server);
        self.warnings
            .extend(learned.warnings.into_iter().chain(setup_warning));
        Ok(())
    }

    async fn check_tables(
        &mut self,
        relations: &Relations,
        needs: &[RequiredTable],
    ) -> Result<(), PgError> {
        let (session, server) = (self.session, self.server);
        let mut missing = Missing::find(server, relations, needs, IdentityPreference::Safe);
        missing.costs = wal_cost::read(session, missing.full_tables()).await?;
        self.errors.extend(missing.problems(server));
        self.warnings.extend(missing.conversion_warning());
        self.warnings
            .extend(owners::warning(session, server, &missing).await?);
        self.warnings.extend(missing.warnings);
        Ok(())
    }
}

/// Suggests caching empty results for the whole TTL, unless an ignored table can fill them or the user chose a value.
fn negative_ttl_advice(definition: &GroupDefinition) -> Option<String> {
    let mut tables = definition.follow.as_ref()?.tables.iter();
    let is_advisable = definition.negative_ttl == DEFAULT_NEGATIVE_TTL
        && definition.negative_ttl < definition.ttl
        && tables.all(|entry| entry.action != FollowAction::Ignore);
    is_advisable.then(|| {
        "a missing key is loaded again after negative_ttl, although an insert invalidates it; set negative_ttl to the \
         group's ttl"
            .to_owned()
    })
}
