//! The findings of `group plan` and `group apply` for a group's `follow`.

use super::analyze::{analyze, entries};
use super::error::Rejection;
use super::identity::IdentityPreference;
use super::publish::{Missing, with_remedy};
use super::server::Server;
use super::session::Session;
use super::statements::advice;
use super::{functions, owners};
use crate::origin::finding::Finding;
use crate::origin::postgres::error::PgError;
use crate::sql_names::spelling;
use crate::task::boxed;
use crate::topology::model::follow::FollowAction;
use crate::topology::model::group::{DEFAULT_NEGATIVE_TTL, GroupDefinition, GroupSource};

pub(in crate::origin::postgres) async fn findings(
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
    match boxed(analyze(session, definition, None)).await {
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
                warnings
                    .extend(boxed(advice::follow_list(session, query, &entries, relations)).await?);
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
