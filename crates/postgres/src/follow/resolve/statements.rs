//! Resolves each statement of a group on its own, against one read of the catalog.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use postgres_types::Type;
use tokio_postgres::Client;

use super::{ResolvedGroup, access, read_states, states_of};
use crate::follow::analyze::{Analysis, analyze_each};
use crate::follow::error::{FollowError, Rejection};
use crate::follow::usage::Usage;
use crate::publication::identity::IdentityPreference;
use crate::publication::publish::Missing;
use crate::publication::selectivity::Statistics;
use crate::publication::server::Server;
use crate::schema::fingerprint::{self, CatalogState, Watched};
use crate::schema::relations::{QualifiedName, Relations};
use crate::schema::session::{OnLock, Session};
use crate::statements::{self, Batch, ByName};
use gcache_runtime::task::boxed;
use gcache_sql::learning::learner::Violation;
use gcache_sql::{Derivation, Statements};
use gcache_types::sql_lexer::tokenize;

/// Statements of a group, each resolved as a group of its own.
pub struct ResolvedStatements {
    /// The group without any statement, which watches only the publication.
    pub base: ResolvedGroup,
    /// By name. An error is the reason why the statement cannot be served. A statement is absent if its table is locked
    /// or has just changed.
    pub statements: BTreeMap<String, Result<ResolvedGroup, String>>,
}

/// Like [`resolve`](super::resolve) for each statement alone, except that a dependency is widened to the columns of its
/// table's replica identity, and that the application of `group` must be allowed to run it.
///
/// # Errors
/// No statement of any group can be followed, or the database is unavailable.
pub async fn resolve_statements(
    client: &Client,
    group: &str,
    source: &Statements,
    publication: &str,
) -> Result<ResolvedStatements, FollowError> {
    let session = Session::Dedicated(client);
    let (mut analyses, mut catalog) =
        boxed(analyze_after_states(client, source, publication)).await?;
    boxed(access::restrict(
        client,
        (group, source),
        publication,
        &mut analyses,
        &mut catalog,
    ))
    .await?;
    let known = analyses
        .values()
        .flatten()
        .find_map(|it| Some(it.derivation.as_ref()?.settings.clone()));
    let settings = match known {
        Some(settings) => settings,
        None => statements::Environment::read(session).await?.settings,
    };
    let needs = analyses.values().flatten().flat_map(|it| &it.rules.needs);
    let tables = needs
        .filter(|it| it.columns.len() > 1)
        .map(|it| it.table)
        .collect();
    let statistics = Statistics::read(session, tables).await;
    let resolve = |analysis: Analysis| {
        let needs = analysis.rules.needs.iter();
        let selectivities = needs
            .map(|it| statistics.selectivity(&analysis.relations, it))
            .collect();
        ResolvedGroup {
            selectivities,
            ..ResolvedGroup::new(analysis, &catalog, publication)
        }
    };
    let statements = analyses
        .into_iter()
        .map(|(name, it)| (name, it.map(resolve)))
        .collect();
    let derivation = Derivation::new(Vec::new(), BTreeMap::new(), settings);
    let catalog = states_of(&[Watched::Publication].into(), &catalog);
    let base = ResolvedGroup {
        rules: Vec::new(),
        fingerprint: fingerprint::of(&catalog) ^ derivation.hash,
        is_deterministic: false,
        problem: None,
        derivation: Some(Arc::new(derivation)),
        filters: Arc::default(),
        key_plan: None,
        selectivities: Vec::new(),
        mappings: Vec::new(),
        trees: Vec::new(),
        catalog,
        usage: Usage::Rows,
        publication: publication.to_owned(),
    };
    Ok(ResolvedStatements { base, statements })
}

/// Returns the analyses and the states of their objects. Each state is older than the analyses that use it, so that any
/// later change is detected.
async fn analyze_after_states(
    client: &Client,
    source: &Statements,
    publication: &str,
) -> Result<(ByName<Analysis>, CatalogState), FollowError> {
    let session = Session::Dedicated(client);
    let mut catalog = match read_expected_states(client, source, publication).await {
        Err(FollowError::Unsupported(reason)) => {
            // This has a better message for a server that is too old.
            Server::read(session, publication, None).await?;
            return Err(FollowError::Unsupported(reason));
        }
        catalog => catalog?,
    };
    let mut analyses = boxed(analyze_statements(session, source, publication)).await?;
    let is_complete = |analysis: &Analysis, catalog: &CatalogState| {
        analysis
            .objects
            .watched
            .iter()
            .all(|it| catalog.contains_key(it))
    };
    let incomplete: ByName<_> = analyses
        .extract_if(.., |_, it| {
            it.as_ref().is_ok_and(|it| !is_complete(it, &catalog))
        })
        .collect();
    if !incomplete.is_empty() {
        let objects = incomplete
            .values()
            .flatten()
            .flat_map(|it| &it.objects.watched);
        let unknown = objects
            .filter(|it| !catalog.contains_key(it))
            .cloned()
            .collect();
        catalog.extend(read_states(client, &unknown, publication).await?);
        let again = source.only(|name| incomplete.contains_key(name));
        let mut repeated = boxed(analyze_statements(session, &again, publication)).await?;
        repeated.retain(|_, it| it.as_ref().is_ok_and(|it| is_complete(it, &catalog)));
        analyses.extend(repeated);
    }
    Ok((analyses, catalog))
}

/// Reads the objects that the statements probably use. One that uses any other needs a second analysis.
async fn read_expected_states(
    client: &Client,
    source: &Statements,
    publication: &str,
) -> Result<CatalogState, FollowError> {
    let tokens = source.texts().values().flat_map(|sql| tokenize(sql));
    let names: BTreeSet<String> = tokens.filter_map(|it| it.identifier()).collect();
    let mut objects = BTreeSet::from([Watched::Publication, Watched::Applications]);
    if names.iter().any(|it| it.contains("to_ts")) {
        objects.insert(Watched::Function(0));
    }
    let (session, names) = (Session::Dedicated(client), Vec::from_iter(names));
    for row in session
        .rows(include_str!("expected.sql"), &[(&names, Type::TEXT_ARRAY)])
        .await?
    {
        objects.insert(Watched::Name(QualifiedName {
            schema: row.get(0),
            name: row.get(1),
        }));
        objects.extend(row.get::<_, Vec<u32>>(2).into_iter().map(Watched::Relation));
        objects.extend(row.get::<_, Vec<u32>>(3).into_iter().map(Watched::Enum));
    }
    read_states(client, &objects, publication).await
}

/// The learned statements that the allowlist refuses, by name.
///
/// # Errors
/// The database is unavailable.
pub async fn violations(
    client: &Client,
    source: &Statements,
) -> Result<BTreeMap<String, Violation>, FollowError> {
    Ok(statements::learned::violations(Session::Dedicated(client), source).await?)
}

async fn analyze_statements(
    session: Session<'_>,
    source: &Statements,
    publication: &str,
) -> Result<ByName<Analysis>, FollowError> {
    let server = Server::read(session, publication, None).await?;
    server.check_guard()?;
    if source.learning().is_some() {
        server.check_record()?;
    }
    let missing = Missing::find(
        &server,
        &Relations::default(),
        &[],
        IdentityPreference::Safe,
    );
    let problems = missing.problems(&server);
    if !problems.is_empty() {
        return Err(Rejection::Invalid(problems).into());
    }
    if source.texts().is_empty() {
        return Ok(ByName::new());
    }
    let batch = boxed(Batch::read(session, source, OnLock::Skip)).await?;
    Ok(boxed(analyze_each(session, &batch, source.texts(), Some(&server))).await?)
}
