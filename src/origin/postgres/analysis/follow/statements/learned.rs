//! Applies a group's `learn` to statements that came from clients, before and after PostgreSQL parses them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use postgres_types::Type;

use super::catalog::{Catalog, with_large_stack};
use crate::origin::postgres::analysis::follow::catalog::{Kind, Relation};
use crate::origin::postgres::analysis::follow::session::Session;
use crate::origin::postgres::error::{PgError, unavailable};
use crate::sql_lexer::tokenize;
use crate::statements::Statements;
use crate::statements::derive::{Analysis, Refusal};
use crate::statements::learning::Learning;
use crate::statements::learning::allowlist::{self, Schema};
use crate::statements::learning::learner::Violation;

/// The learned statements that the allowlist refuses, by name. PostgreSQL receives only their identifiers, as data.
pub(in crate::origin::postgres::analysis::follow) async fn violations(
    session: Session<'_>,
    statements: &Statements,
) -> Result<BTreeMap<String, Violation>, PgError> {
    let Some(learning) = statements
        .learning()
        .filter(|_| statements.learned().len() > 0)
    else {
        return Ok(BTreeMap::new());
    };
    let tokens = statements.learned().flat_map(|(_, sql)| tokenize(sql));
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
    let (learning, inputs) = (Arc::clone(learning), statements.learned());
    let inputs = inputs
        .map(|(name, sql)| (name.clone(), Ok(sql.clone())))
        .collect();
    let checked = with_large_stack(inputs, move |sql: String| {
        Ok(allowlist::check(&sql, &learning, &schema).err())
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

/// Refuses what the allowlist cannot see: user-defined code behind a built-in name, and tables that DDL has replaced
/// since. `read` has the relations that PostgreSQL reports, with their descendants.
pub(super) fn confirm(
    learning: &Learning,
    analysis: &Analysis,
    trusted: &BTreeSet<u32>,
    read: &[&Relation],
    catalog: &Catalog,
) -> Result<(), Refusal> {
    if analysis.functions.keys().any(|it| !trusted.contains(it)) {
        return Err(
            "it may run a user-defined function, which is allowed only in a listed statement"
                .to_owned(),
        );
    }
    let children: BTreeSet<&u32> = read.iter().flat_map(|it| &it.children).collect();
    let is_allowed = |it: &Relation| {
        let is_visible = catalog.relation(it.oid).is_some_and(|it| it.is_visible);
        children.contains(&it.oid)
            || it.kind != Kind::View
                && learning.has_table(&it.table.schema, &it.table.name, is_visible)
    };
    match read.iter().find(|it| !is_allowed(it)) {
        Some(other) => Err(format!("it reads {}, which is not in learn", other.table)),
        None => Ok(()),
    }
}
