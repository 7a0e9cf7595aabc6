//! Analyzes a followed group: its tables, its key extraction rules, and the catalog objects to watch for DDL.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use postgres_types::Type;
use tokio::task::yield_now;

use super::dependencies::{self, Search};
use super::error::Rejection;
use super::function_reads;
use super::mapping::Mapping;
use super::rules::{Definition, Rules};
use super::usage::Usage;
use crate::analysis::describe::without_rows;
use crate::analysis::keys::array_types;
use crate::analysis::validate::sql_text::replace_parameters;
use crate::error::{PgError, bad_statement, unavailable};
use crate::publication::server::Server;
use crate::publication::widening::{self, LoggedColumns};
use crate::schema::fingerprint::Watched;
use crate::schema::relations::{LOCKED_RELATIONS, Relations};
use crate::schema::session::{OnLock, Session};
use crate::statements::filters::TableFilter;
use crate::statements::{self, Batch, ByName, DerivedGroup};
use gcache_core::topology::model::audit_log::shortened;
use gcache_core::topology::model::follow::{FollowAction, FollowedTable};
use gcache_core::topology::model::group::{GroupDefinition, GroupSource};
use gcache_runtime::task::boxed;
use gcache_sql::dependencies::derive::Refusal;
use gcache_sql::dependencies::key_plan::KeyPlan;
use gcache_sql::dependencies::syntax::references::References;
use gcache_sql::{Derivation, MAX_REASON_BYTES, Statements};
use gcache_types::sql_names::TableName;

/// A group whose definition can be followed, once its tables are published.
pub(crate) struct Analysis {
    pub(crate) rules: Rules,
    pub(crate) relations: Relations,
    pub(crate) objects: Search,
    /// See [`Definition::is_deterministic`].
    pub(crate) is_deterministic: bool,
    /// Set for a statement group.
    pub(crate) derivation: Option<Arc<Derivation>>,
    /// Empty unless it is a single statement.
    pub(crate) filters: Vec<TableFilter>,
    pub(crate) key_plan: Option<KeyPlan>,
}

/// Analyzes a group without running its queries. With `server`, a statement group omits the statements whose tables
/// are not set up there, unless that leaves none.
pub(crate) async fn analyze(
    session: Session<'_>,
    spec: &GroupDefinition,
    server: Option<&Server>,
) -> Result<Analysis, Rejection> {
    let source = &spec.source;
    let (read_oids, derived) = read_source(session, source, server).await?;
    let (derivation, functions) = derived.map(|it| (it.derivation, it.functions)).unzip();
    let entries = derivation
        .as_deref()
        .map_or_else(|| entries(spec), statements::entries);
    let mut names: Vec<_> = entries
        .iter()
        .map(|entry| TableName::parse_or_literal(&entry.table))
        .collect();
    if let GroupSource::Table { table, .. } = source {
        names.push(TableName::parse_or_literal(table));
    }
    let mut relations = Relations::read(session, &read_oids, &names).await?;
    let rules = Definition {
        source,
        entries: &entries,
        derivation: derivation.as_deref(),
        relations: &relations,
    }
    .rules();
    let mut rules = rules.map_err(Rejection::Invalid)?;
    let mut mapping_oids = Vec::new();
    for mapping in &mut rules.mappings {
        boxed(mapping.check_lock_handlers(session)).await?;
        let table = &entries[mapping.position].table;
        mapping_oids.push(check_mapping(session, mapping).await.map_err(|error| {
            let message = format!("the keys query of {table}: {}", error.message);
            PgError::new(error.kind, message).caused_by(error.cause)
        })?);
    }
    if !mapping_oids.is_empty() {
        let all_oids = [read_oids.clone(), mapping_oids.concat()].concat();
        relations = Relations::read(session, &all_oids, &names).await?;
    }
    let definition = Definition {
        source,
        entries: &entries,
        derivation: derivation.as_deref(),
        relations: &relations,
    };
    let mut errors = definition.omitted("the group", &read_oids);
    for (mapping, read_oids) in rules.mappings.iter().zip(&mapping_oids) {
        errors.extend(definition.check_mapping(mapping.position, read_oids));
    }
    if !errors.is_empty() {
        return Err(Rejection::Invalid(errors));
    }
    let watched = watched_relations(&definition);
    let queries = statements::references(definition.queries()).await?;
    let usage = Usage::of(&definition, &queries);
    let mut objects = Search::new(&definition, usage, watched, functions.unwrap_or_default());
    let search = dependencies::complete(session, vec![&mut objects], OnLock::Wait);
    boxed(search).await?;
    if derivation.is_none() {
        let reads = function_reads::check(session, &definition, &names, &mut objects);
        boxed(reads).await?;
    }
    Ok(Analysis {
        is_deterministic: definition.is_deterministic(),
        rules,
        relations,
        objects,
        derivation,
        filters: Vec::new(),
        key_plan: None,
    })
}

/// Analyzes each of these statements of `batch` as a group of its own, with the dependencies that the current replica
/// identities allow.
pub(super) async fn analyze_each(
    session: Session<'_>,
    batch: &Batch,
    texts: &BTreeMap<String, String>,
    server: Option<&Server>,
) -> Result<ByName<Analysis>, PgError> {
    let (logged, mut analyses) = (widening::current(&batch.relations), ByName::new());
    let queries = statements::references(texts.values().map(String::as_str).collect()).await?;
    for ((name, sql), query) in texts.iter().zip(queries) {
        if batch.contains(name) {
            let derived = batch.derive_only(&[name], &logged, server);
            analyses.insert(name.clone(), analyze_statement(name, sql, query, derived));
            // The reader's task also serves the change stream.
            yield_now().await;
        }
    }
    let searches = analyses
        .values_mut()
        .flatten()
        .map(|it| &mut it.objects)
        .collect();
    boxed(dependencies::complete(session, searches, OnLock::Skip)).await?;
    analyses.retain(|_, analysis| !analysis.as_ref().is_ok_and(|it| it.objects.is_skipped));
    Ok(analyses)
}

/// The search for the statement's objects has yet to run.
fn analyze_statement(
    name: &str,
    sql: &str,
    query: Result<References, Refusal>,
    derived: DerivedGroup,
) -> Result<Analysis, Refusal> {
    if let Some((_, reason)) = derived.derivation.refusals().next() {
        return Err(reason.clone());
    }
    let listed = Statements::new([(name.to_owned(), sql.to_owned())].into());
    let definition = Definition {
        source: &GroupSource::Statements(Arc::new(listed)),
        entries: &statements::entries(&derived.derivation),
        derivation: Some(&derived.derivation),
        relations: &derived.relations,
    };
    let refusal =
        |errors: Vec<String>| Refusal::from(shortened(&errors.join(" | "), MAX_REASON_BYTES));
    let omitted = definition.omitted("it", &derived.read_oids);
    if !omitted.is_empty() {
        return Err(refusal(omitted));
    }
    Ok(Analysis {
        rules: definition.rules().map_err(refusal)?,
        objects: Search::new(
            &definition,
            Usage::of(&definition, &[query]),
            (watched_relations(&definition)
                .into_iter()
                .chain(derived.indexes))
            .collect(),
            derived.functions,
        ),
        is_deterministic: definition.is_deterministic(),
        relations: derived.relations,
        derivation: Some(derived.derivation),
        filters: derived.filters,
        key_plan: derived.key_plan,
    })
}

/// The warnings about the functions that the statements of `batch` call.
pub(crate) async fn function_warnings(
    session: Session<'_>,
    batch: &Batch,
) -> Result<BTreeSet<String>, PgError> {
    let analyses = boxed(analyze_each(
        session,
        batch,
        &batch.function_callers(),
        None,
    ))
    .await?;
    let accepted = analyses.into_values().flatten();
    Ok(accepted.flat_map(|it| it.objects.warnings).collect())
}

/// The group's `follow` list, with `follow = true` expanded to an explicit entry.
pub(crate) fn entries(spec: &GroupDefinition) -> Vec<FollowedTable> {
    let listed = spec
        .follow
        .as_ref()
        .map(|follow| follow.tables.clone())
        .unwrap_or_default();
    match &spec.source {
        GroupSource::Table {
            table, key_columns, ..
        } if listed.is_empty() => vec![FollowedTable {
            table: table.clone(),
            action: FollowAction::Keys {
                columns: key_columns.clone(),
            },
        }],
        GroupSource::Table { .. } | GroupSource::Query { .. } | GroupSource::Statements(_) => {
            listed
        }
    }
}

/// Returns the OIDs of the relations that `source` reads, and the derivation of a statement group.
async fn read_source(
    session: Session<'_>,
    source: &GroupSource,
    server: Option<&Server>,
) -> Result<(Vec<u32>, Option<DerivedGroup>), PgError> {
    let query = match source {
        GroupSource::Table { table, .. } => {
            format!("SELECT FROM {}", TableName::parse_or_literal(table).sql())
        }
        GroupSource::Query {
            statement,
            key_type,
        } => without_input(statement, &array_types(&[(*key_type).into()])[0]),
        GroupSource::Statements(listed) => {
            let batch = boxed(Batch::read(session, listed, OnLock::Wait)).await?;
            // A stored start that predates admissions has widened no dependency, and must derive the same.
            let mut derived = batch.derive(&LoggedColumns::new(), server);
            if server.is_some() && derived.read_oids.is_empty() {
                derived = batch.derive(&LoggedColumns::new(), None);
            }
            return Ok((derived.read_oids.clone(), Some(derived)));
        }
    };
    Ok((locked_relations(session, &query).await?, None))
}

/// Replaces `$1` with a subquery, which the planner does not evaluate, so that no function is called with a dummy
/// value.
fn without_input(query: &str, array: &Type) -> String {
    let input = format!("((SELECT NULL)::pg_catalog.{})", array.name());
    replace_parameters(query, |number| (number == 1).then(|| input.clone()))
}

/// The OIDs of the relations that `query` reads, also through views and row-level security policies.
///
/// Parsing locks all of them, and the join never runs the query.
async fn locked_relations(session: Session<'_>, query: &str) -> Result<Vec<u32>, PgError> {
    let text = format!("SELECT {LOCKED_RELATIONS} FROM {}", without_rows(query));
    let rows = session.application_rows(&text, &[]).await?;
    let row = rows.first();
    row.map(|row| row.get(0))
        .ok_or_else(|| unavailable("the server reported no locks"))
}

/// Checks the columns of a mapping query, and returns the relations that it reads.
async fn check_mapping(session: Session<'_>, mapping: &Mapping) -> Result<Vec<u32>, PgError> {
    let query = without_input(&mapping.query, &Type::TEXT_ARRAY);
    let text = format!(
        "SELECT (SELECT pg_catalog.count(*) FROM pg_catalog.jsonb_object_keys(pg_catalog.to_jsonb(ROW(q.*)))) \
         FROM (SELECT) AS one LEFT JOIN (\n{query}\n) AS q ON false"
    );
    let rows = session.application_rows(&text, &[]).await?;
    let column_count: i64 = rows.first().map_or(0, |row| row.get(0));
    if usize::try_from(column_count) != Ok(mapping.parts) {
        let parts = mapping.parts;
        return Err(bad_statement(format!(
            "it returns {column_count} columns; expected {parts}, one for each part of the key"
        )));
    }
    // Check the full statement, so that a result that cannot be cast to a key fails here instead of at run time.
    locked_relations(
        session,
        &without_input(&mapping.statement, &Type::TEXT_ARRAY),
    )
    .await
}

/// The relations and names whose change can alter a value without a row change.
fn watched_relations(definition: &Definition<'_>) -> BTreeSet<Watched> {
    let followed = definition.covered(|action| *action != FollowAction::Ignore);
    let ignored = definition.covered(|action| *action == FollowAction::Ignore);
    let relations = definition.relations;
    let children: BTreeSet<u32> = relations
        .all()
        .flat_map(|relation| relation.children.clone())
        .collect();
    let mut watched = BTreeSet::from([Watched::Publication]);
    for relation in relations.all() {
        // A REFRESH or TRUNCATE of an ignored table must not reset the group.
        if followed.contains(&relation.oid) || !ignored.contains(&relation.oid) {
            watched.insert(Watched::Relation(relation.oid));
        }
        if !children.contains(&relation.oid) {
            watched.insert(Watched::Name(relation.table.clone()));
        }
    }
    watched
}
