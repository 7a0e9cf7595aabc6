//! The findings of `group plan` and `group apply` for a group's `follow`.

use std::sync::Arc;

use super::analyze::{analyze, entries};
use super::error::Rejection;
use super::identity::IdentityPreference;
use super::publish::{Missing, with_remedy};
use super::server::Server;
use super::session::Session;
use super::statements::{self, advice};
use super::{functions, owners};
use crate::origin::Finding;
use crate::origin::postgres::changes::{ChangeError, ChangeErrorKind, ChangeSource};
use crate::origin::postgres::error::{PgError, unavailable};
use crate::origin::postgres::validate::inspect::INSPECTIONS;
use crate::origin::postgres::{OriginState, discard_on_cancel};
use crate::sql_names::spelling;
use crate::statements::{Derivation, Statements};
use crate::topology::model::follow::FollowAction;
use crate::topology::model::group::{DEFAULT_NEGATIVE_TTL, GroupDefinition, GroupSource};

impl OriginState {
    /// Checks a followed group as the role that the reader will use.
    ///
    /// # Errors
    /// The database is unavailable, or a table stays locked.
    pub(in crate::origin::postgres) async fn inspect_follow(
        self: &Arc<Self>,
        definition: &GroupDefinition,
    ) -> Result<Vec<Finding>, PgError> {
        let _guard = self.inspecting.lock().await;
        let publication = &self.changes.publication;
        let can_use_pool = self.changes.url.is_none()
            && !self.is_pooled
            && self.primary.connections.dialer().wants_primary();
        if !can_use_pool {
            return Box::pin(self.inspect_as_reader(definition)).await;
        }
        let attempt = |lane| async move {
            let slot = self.acquire_slot(&self.primary, lane).await?;
            discard_on_cancel(
                &slot,
                findings(Session::Load(&slot), definition, publication),
            )
            .await
        };
        let deadline = self.primary.deadline();
        Box::pin(self.primary.retry_locked(INSPECTIONS, deadline, attempt)).await
    }

    /// Implements `Backend::derive`.
    pub(in crate::origin::postgres) async fn derive(
        &self,
        listed: &Statements,
    ) -> Result<Arc<Derivation>, PgError> {
        let _guard = self.inspecting.lock().await;
        let attempt = |lane| async move {
            let slot = self.acquire_slot(&self.primary, lane).await?;
            let derive = Box::pin(statements::derive(
                Session::Load(&slot),
                listed.texts(),
                None,
            ));
            discard_on_cancel(&slot, derive).await
        };
        let derived = self
            .primary
            .retry_locked(INSPECTIONS, self.primary.deadline(), attempt);
        Ok(derived.await?.derivation)
    }

    /// Connects as the reader does, which also checks `changes.url`.
    async fn inspect_as_reader(
        self: &Arc<Self>,
        definition: &GroupDefinition,
    ) -> Result<Vec<Finding>, PgError> {
        let source = match ChangeSource::new(Arc::clone(self), self.changes.url.as_ref()) {
            Ok(source) => source,
            Err(error) => return Ok(vec![Finding::error(error.0)]),
        };
        let _reservation = source.reserve(1);
        match source.probe_connection().await {
            Ok(probe) => {
                let session = Session::Dedicated(probe.client());
                findings(session, definition, &self.changes.publication).await
            }
            Err(ChangeError {
                kind: ChangeErrorKind::Prerequisite,
                message,
            }) => Ok(vec![Finding::error(message)]),
            Err(error) => Err(unavailable(error.message)),
        }
    }
}

async fn findings(
    session: Session<'_>,
    definition: &GroupDefinition,
    publication: &str,
) -> Result<Vec<Finding>, PgError> {
    let server = match Server::read(session, publication, None).await {
        Ok(server) => server,
        Err(error) => return error.into_findings(),
    };
    let (mut errors, mut warnings) = (server.errors(), server.warnings());
    errors.extend(functions::errors(session, &server).await?);
    if let Some(grant) = server.grant() {
        let role = spelling(&server.role().name);
        let problem = format!("the role {role} may not use replication");
        errors.push(with_remedy(&problem, &grant));
    }
    match analyze(session, definition, None).await {
        Ok(analysis) => {
            let (relations, needs) = (&analysis.relations, &analysis.rules.needs);
            let missing = Missing::find(&server, relations, needs, IdentityPreference::Safe);
            errors.extend(analysis.refusals());
            if let Some(derivation) = &analysis.derivation {
                warnings.extend(advice::busy_tables(session, derivation, relations).await?);
            } else if let GroupSource::Query {
                statement,
                key_type,
            } = &definition.source
            {
                let (query, entries) = ((&**statement, *key_type), entries(definition));
                warnings.extend(
                    Box::pin(advice::follow_list(session, query, &entries, relations)).await?,
                );
            }
            errors.extend(missing.problems(&server));
            warnings.extend(missing.conversion_warning());
            warnings.extend(owners::warning(session, &server, &missing).await?);
            warnings.extend(missing.warnings);
            // A dependency that is not watched can fill an empty result.
            if analysis.warnings.is_empty() && analysis.derivation.is_none() {
                warnings.extend(negative_ttl_advice(definition));
            }
            warnings.extend(analysis.warnings);
        }
        Err(Rejection::Invalid(invalid)) => errors.extend(invalid),
        Err(Rejection::Failed(error)) => return Err(error),
    }
    let errors = errors.into_iter().map(Finding::error);
    Ok(errors
        .chain(warnings.into_iter().map(Finding::warning))
        .collect())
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
