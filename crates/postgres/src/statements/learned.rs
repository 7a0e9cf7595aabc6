//! Applies a group's `learn` to statements that came from clients, before and after PostgreSQL parses them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use postgres_types::Type;

use super::catalog::{Catalog, with_large_stack};
use crate::error::{PgError, unavailable};
use crate::schema::relations::{Kind, Relation};
use crate::schema::session::Session;
use gcache_sql::dependencies::derive::{Analysis, Refusal};
use gcache_sql::learning::allowlist::{self, Schema};
use gcache_sql::learning::learner::Violation;
use gcache_sql::{Learning, Statements};
use gcache_types::sql_lexer::tokenize;

/// The learned statements that the allowlist refuses, by name. PostgreSQL receives only their identifiers, as data.
pub(crate) async fn violations(
    session: Session<'_>,
    statements: &Statements,
) -> Result<BTreeMap<String, Violation>, PgError> {
    let Some(learning) = statements.learning() else {
        return Ok(BTreeMap::new());
    };
    let texts = statements
        .learned()
        .map(|(name, sql)| (name.clone(), sql.clone()));
    check_all(session, learning, texts.collect(), allowlist::check).await
}

/// Why a learned statement may not read each of those `views` that the allowlist refuses, by OID.
pub(super) async fn view_violations(
    session: Session<'_>,
    learning: &Arc<Learning>,
    views: BTreeSet<u32>,
    catalog: &Catalog,
) -> Result<BTreeMap<u32, Violation>, PgError> {
    let definition = |oid: &u32| catalog.relation(*oid).and_then(|it| it.definition.clone());
    let texts = views
        .iter()
        .map(|oid| (oid.to_string(), definition(oid).unwrap_or_default()));
    let mut violations =
        check_all(session, learning, texts.collect(), allowlist::check_view).await?;
    Ok(views
        .into_iter()
        .filter_map(|oid| Some((oid, violations.remove(&oid.to_string())?)))
        .collect())
}

async fn check_all(
    session: Session<'_>,
    learning: &Arc<Learning>,
    texts: BTreeMap<String, String>,
    check: fn(&str, &Learning, &Schema) -> Result<(), Violation>,
) -> Result<BTreeMap<String, Violation>, PgError> {
    if texts.is_empty() {
        return Ok(BTreeMap::new());
    }
    let tokens = texts.values().flat_map(|sql| tokenize(sql));
    let identifiers = Vec::from_iter(
        tokens
            .filter_map(|it| it.identifier())
            .collect::<BTreeSet<_>>(),
    );
    let schema = session
        .documents(
            include_str!("schema.sql"),
            &[(&identifiers, Type::TEXT_ARRAY)],
        )
        .await?
        .pop();
    let schema: Schema = schema.ok_or_else(|| unavailable("the server described no tables"))?;
    let (learning, inputs) = (Arc::clone(learning), texts.into_iter());
    let inputs = inputs.map(|(name, sql)| (name, Ok(sql))).collect();
    let checked = with_large_stack(inputs, move |sql: String| {
        Ok(check(&sql, &learning, &schema).err())
    });
    let violations = checked.await?.into_iter().filter_map(|(name, outcome)| {
        Some((
            name,
            outcome.unwrap_or_else(|failure| Some(failure.into()))?,
        ))
    });
    Ok(violations.collect())
}

/// Those of these functions that an extension has installed, and that run with the caller's privileges.
pub(super) async fn trusted(
    session: Session<'_>,
    functions: Vec<u32>,
) -> Result<BTreeSet<u32>, PgError> {
    const QUERY: &str = "SELECT p.oid FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_depend d ON d.objid = p.oid \
        WHERE p.oid = ANY ($1) AND NOT p.prosecdef AND d.classid = 'pg_catalog.pg_proc'::regclass AND d.deptype = 'e'";
    if functions.is_empty() {
        return Ok(BTreeSet::new());
    }
    let rows = session
        .rows(QUERY, &[(&functions, Type::OID_ARRAY)])
        .await?;
    Ok(rows.iter().map(|row| row.get(0)).collect())
}

/// Refuses what the allowlist cannot see in a statement's text: user-defined code behind a built-in name, the queries of
/// views, and tables that DDL has replaced since. `read` has the relations that PostgreSQL reports, with their descendants.
pub(super) fn confirm(
    learning: &Learning,
    analysis: &Analysis,
    trusted: &BTreeSet<u32>,
    refused_views: &BTreeMap<u32, Violation>,
    read: &[&Relation],
    catalog: &Catalog,
) -> Result<(), Refusal> {
    if analysis.functions.keys().any(|it| !trusted.contains(it)) {
        return Err(
            "it may run a user-defined function, which is allowed only in a listed statement"
                .to_owned(),
        );
    }
    if let Some((view, violation)) = read
        .iter()
        .find_map(|it| Some((it, refused_views.get(&it.oid)?)))
    {
        return Err(format!("in the view {}, {}", view.table, violation.reason));
    }
    let children: BTreeSet<&u32> = read.iter().flat_map(|it| &it.children).collect();
    let is_allowed = |it: &Relation| {
        let is_visible = catalog.relation(it.oid).is_some_and(|it| it.is_visible);
        children.contains(&it.oid)
            || it.kind == Kind::View
            || learning.has_table(&it.table.schema, &it.table.name, is_visible)
    };
    match read.iter().find(|it| !is_allowed(it)) {
        Some(other) => Err(format!("it reads {}, which is not in learn", other.table)),
        None => Ok(()),
    }
}
