//! Derives the dependencies of a statement group from the catalog, without running its statements.

pub(super) mod advice;
mod calls;
mod catalog;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use postgres_types::{Kind as TypeKind, Type};

use self::catalog::{Catalog, with_large_stack};
use super::catalog::{Kind, LOCKED_RELATIONS, Relation, Relations};
use super::error::is_invalid;
use super::identity::IdentityPreference;
use super::publish::{Missing, Need};
use super::server::Server;
use super::session::Session;
use crate::origin::postgres::error::{PgError, bad_statement, unavailable};
use crate::origin::postgres::query::listed::{Untyped, without_rows};
use crate::statements::derive::{Analysis, Refusal, check_syntax};
use crate::statements::{
    Binding, Dependency, Derivation, Derived, MAX_PARAMETERS, MAX_REASON_BYTES, ParameterType,
    SESSION_SETTINGS, ValueType, parameter_count,
};
use crate::topology::model::audit::shortened;
use crate::topology::model::follow::{FollowAction, FollowedTable};

/// The analysis of a statement group.
pub(super) struct DerivedGroup {
    pub(super) derivation: Arc<Derivation>,
    /// The tables and views that the accepted statements read.
    pub(super) read_oids: Vec<u32>,
    /// The user-defined functions that they may call, also through operators and casts.
    pub(super) functions: Vec<u32>,
}

/// What PostgreSQL reports about a statement.
struct Described {
    parameters: Vec<ParameterType>,
    read_oids: Vec<u32>,
}

/// Analyzes statements by name. A refusal affects only its own statement. With `server`, a statement is also
/// refused if one of its tables is not set up there.
///
/// # Errors
/// The database is unavailable, or a table is locked.
pub(super) async fn derive(
    session: Session<'_>,
    texts: &BTreeMap<String, String>,
    server: Option<&Server>,
) -> Result<DerivedGroup, PgError> {
    let mut descriptions = Vec::new();
    for sql in texts.values() {
        descriptions.push(or_refusal(describe(session, sql).await)?);
    }
    let oids: BTreeSet<u32> = descriptions
        .iter()
        .flatten()
        .flat_map(|it| it.read_oids.clone())
        .collect();
    let relations = Relations::read(session, &Vec::from_iter(oids), &[]).await?;
    let catalog = Catalog::read(session, &relations).await?;
    let mut analyses = Vec::new();
    for (sql, described) in texts.values().zip(descriptions) {
        analyses.push(match described {
            Ok(it) => or_refusal(catalog.derive(sql, &it.parameters).await)?
                .map(|analysis| (it, analysis)),
            Err(reason) => Err(reason),
        });
    }
    let calls = analyses
        .iter()
        .flatten()
        .flat_map(|(_, it)| it.calls.clone())
        .collect();
    let (mutable, functions) = calls::resolve(session, calls).await?;
    let (mut dependencies, mut read_oids) = (Vec::new(), BTreeSet::new());
    let statements = analyses.into_iter().map(|analysis| {
        let (described, analysis) = analysis?;
        if let Some(call) = analysis.calls.intersection(&mutable).next() {
            return Err(calls::refusal(call));
        }
        let read: Vec<&Relation> = described
            .read_oids
            .iter()
            .flat_map(|oid| relations.tree(*oid))
            .collect();
        read.iter()
            .try_for_each(|relation| check_followable(relation))?;
        let used = used_dependencies(&analysis, &read, &relations, &catalog);
        if let Some(server) = server {
            used.iter()
                .try_for_each(|(oid, it, _)| check_ready(server, &relations, *oid, it))?;
        }
        read_oids.extend(described.read_oids);
        let bindings = used.into_iter().map(|(_, dependency, parameters)| {
            let dependency = index_of(dependency, &mut dependencies);
            Binding {
                dependency,
                parameters,
            }
        });
        Ok(Derived {
            parameters: described.parameters,
            bindings: bindings.collect(),
            parses_dates: analysis.parses_dates,
            integer_lists: analysis.integer_lists.into_iter().collect(),
        })
    });
    let statements = texts.keys().cloned().zip(statements).collect();
    let settings = read_settings(session).await?;
    Ok(DerivedGroup {
        derivation: Arc::new(Derivation::new(dependencies, statements, settings)),
        read_oids: read_oids.into_iter().collect(),
        functions,
    })
}

/// Appends `dependency` unless it is known.
fn index_of(dependency: Dependency, known: &mut Vec<Dependency>) -> usize {
    known
        .iter()
        .position(|it| *it == dependency)
        .unwrap_or_else(|| {
            known.push(dependency);
            known.len() - 1
        })
}

async fn read_settings(session: Session<'_>) -> Result<Vec<String>, PgError> {
    let (text, names) = (
        "SELECT pg_catalog.current_setting(pg_catalog.unnest($1))",
        &SESSION_SETTINGS[..],
    );
    let rows = session.rows(text, &[(&names, Type::TEXT_ARRAY)]).await?;
    Ok(rows.iter().map(|row| row.get(0)).collect())
}

/// The `follow` list that has one entry for each dependency, in the same order.
pub(super) fn entries(derivation: &Derivation) -> Vec<FollowedTable> {
    let entry = |Dependency { table, columns }| FollowedTable {
        table,
        action: FollowAction::Keys { columns },
    };
    derivation.dependencies.iter().cloned().map(entry).collect()
}

/// Separates the errors that concern a statement from those that a retry may resolve.
fn or_refusal<T>(result: Result<T, PgError>) -> Result<Result<T, Refusal>, PgError> {
    match result {
        Err(error) if is_invalid(&error) => {
            Ok(Err(shortened(&error.message, MAX_REASON_BYTES).into()))
        }
        result => result.map(Ok),
    }
}

async fn describe(session: Session<'_>, sql: &str) -> Result<Described, PgError> {
    let (text, count) = (sql.to_owned(), parameter_count(sql));
    if count > MAX_PARAMETERS {
        return Err(bad_statement(format!(
            "it has more than {MAX_PARAMETERS} parameters"
        )));
    }
    with_large_stack(move || check_syntax(&text)).await?;
    // PostgreSQL analyzes FROM first, so the statement determines the types.
    let types: Vec<String> = (1..=count)
        .map(|number| format!("pg_catalog.pg_typeof(${number})"))
        .collect();
    let text = format!(
        "SELECT ARRAY[{}]::oid[], {LOCKED_RELATIONS} FROM {}",
        types.join(", "),
        without_rows(sql)
    );
    let rows = session.rows(&text, &Untyped::nulls(count)).await?;
    let row = rows
        .first()
        .ok_or_else(|| unavailable("the server did not describe the statement"))?;
    Ok(Described {
        parameters: row
            .get::<_, Vec<u32>>(0)
            .into_iter()
            .map(parameter_type)
            .collect(),
        read_oids: row.get(1),
    })
}

fn parameter_type(oid: u32) -> ParameterType {
    let built_in = Type::from_oid(oid).unwrap_or(Type::UNKNOWN);
    let (element, is_array) = match built_in.kind() {
        TypeKind::Array(element) => (element, true),
        _ => (&built_in, false),
    };
    ParameterType {
        element: ValueType::named(element.name()),
        is_array,
    }
}

fn check_ready(
    server: &Server,
    relations: &Relations,
    oid: u32,
    dependency: &Dependency,
) -> Result<(), Refusal> {
    let need = Need {
        table: oid,
        columns: dependency.columns.clone(),
    };
    let missing = Missing::find(server, relations, &[need], IdentityPreference::Safe);
    if missing.problems(server).is_empty() {
        return Ok(());
    }
    Err(format!(
        "{} is not set up for follow; run the script of gcache changes sql",
        dependency.table
    ))
}

fn check_followable(relation: &Relation) -> Result<(), Refusal> {
    let table = &relation.table;
    match relation.unpublishable_kind() {
        Some(kind) => Err(format!(
            "it reads {table}, {kind}, whose changes PostgreSQL does not publish"
        )),
        None if relation.has_row_security => {
            Err(format!("it reads {table}, which has row-level security"))
        }
        None => Ok(()),
    }
}

/// A statement's distinct dependencies, each with its table's OID and its parameters.
/// `read` has the relations that PostgreSQL reports.
fn used_dependencies(
    analysis: &Analysis,
    read: &[&Relation],
    relations: &Relations,
    catalog: &Catalog,
) -> Vec<(u32, Dependency, Vec<usize>)> {
    let mut by_table: BTreeMap<u32, BTreeSet<Vec<(usize, usize)>>> = BTreeMap::new();
    for narrowed in &analysis.reads {
        by_table
            .entry(catalog.oids[narrowed.relation])
            .or_default()
            .extend(narrowed.dependencies.clone());
    }
    // A table that the walk has missed gets the table-wide dependency.
    let children: BTreeSet<&u32> = read
        .iter()
        .flat_map(|relation| &relation.children)
        .collect();
    for table in read
        .iter()
        .filter(|it| it.kind != Kind::View && !children.contains(&it.oid))
    {
        by_table
            .entry(table.oid)
            .or_insert_with(|| [Vec::new()].into());
    }
    let mut used = Vec::new();
    for (table, narrowings) in by_table
        .iter()
        .filter_map(|(oid, it)| Some((relations.get(*oid)?, it)))
    {
        // The table-wide dependency sorts first, and covers the others.
        let count = if narrowings.contains(&Vec::new()) {
            1
        } else {
            narrowings.len()
        };
        for equalities in narrowings.iter().take(count) {
            let named = equalities
                .iter()
                .map(|(column, parameter)| (table.columns[*column].name.clone(), *parameter));
            let (columns, parameters) = named.unzip();
            used.push((
                table.oid,
                Dependency {
                    table: table.table.to_string(),
                    columns,
                },
                parameters,
            ));
        }
    }
    used
}
