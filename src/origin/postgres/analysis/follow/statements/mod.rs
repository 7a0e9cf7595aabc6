//! Derives the dependencies of a statement group from the catalog, without running its statements.

pub(super) mod advice;
mod catalog;
mod describe;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use postgres_types::Type;

use self::catalog::Catalog;
use self::describe::Described;
use super::catalog::{Kind, Relation, Relations};
use super::error::is_invalid;
use super::identity::IdentityPreference;
use super::publish::{Missing, RequiredTable};
use super::server::Server;
use super::session::Session;
use crate::origin::postgres::error::PgError;
use crate::statements::derive::{Analysis, Refusal};
use crate::statements::{
    Binding, Dependency, Derivation, Derived, MAX_REASON_BYTES, SESSION_SETTINGS,
};
use crate::task::boxed;
use crate::topology::model::audit_log::shortened;
use crate::topology::model::follow::{FollowAction, FollowedTable};

/// The analysis of a statement group.
pub(super) struct DerivedGroup {
    pub(super) derivation: Arc<Derivation>,
    /// The tables and views that the accepted statements read.
    pub(super) read_oids: Vec<u32>,
    /// The user-defined functions that they may call, also through operators and casts.
    pub(super) functions: Vec<u32>,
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
    let has_domain_code = describe::has_domain_code(session).await?;
    let mut descriptions = Vec::new();
    for sql in texts.values() {
        descriptions.push(or_refusal(
            describe::unchecked(session, sql, has_domain_code).await,
        )?);
    }
    let (derived, incomplete) = boxed(check(session, texts, &descriptions, server)).await?;
    if incomplete.is_empty() {
        return Ok(derived);
    }
    for ((name, sql), described) in texts.iter().zip(&mut descriptions) {
        if let Err(reason) = &derived.derivation.statements[name] {
            *described = Err(reason.clone());
        } else if incomplete.contains(name) {
            *described = or_refusal(describe::planned(session, sql).await)?;
        }
    }
    Ok(boxed(check(session, texts, &descriptions, server)).await?.0)
}

/// Also returns the names of the accepted statements whose descriptions are incomplete until they are planned.
async fn check<'t>(
    session: Session<'_>,
    texts: &'t BTreeMap<String, String>,
    descriptions: &[Result<Described, Refusal>],
    server: Option<&Server>,
) -> Result<(DerivedGroup, BTreeSet<&'t String>), PgError> {
    let oids: BTreeSet<u32> = descriptions
        .iter()
        .flatten()
        .flat_map(|it| it.read_oids.clone())
        .collect();
    let relations = Relations::read(session, &Vec::from_iter(oids), &[]).await?;
    let mut catalog = Catalog::read(session, &relations).await?;
    let analyses = walk(session, &mut catalog, texts, descriptions).await?;
    let (mut dependencies, mut read_oids) = (Vec::new(), BTreeSet::new());
    let (mut functions, mut incomplete) = (Vec::new(), BTreeSet::new());
    let statements = texts.keys().zip(analyses).map(|(name, analysis)| {
        let (described, analysis) = analysis?;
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
        if described.is_masked || analysis.functions.values().any(|returns_set| *returns_set) {
            incomplete.insert(name);
        }
        functions.extend(analysis.functions.keys());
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
    let derived = DerivedGroup {
        derivation: Arc::new(Derivation::new(dependencies, statements, settings)),
        read_oids: read_oids.into_iter().collect(),
        functions,
    };
    Ok((derived, incomplete))
}

/// Walks each statement twice: to collect the names for one catalog query, and to check what they denote.
async fn walk(
    session: Session<'_>,
    catalog: &mut Catalog,
    texts: &BTreeMap<String, String>,
    descriptions: &[Result<Described, Refusal>],
) -> Result<Vec<Result<(Described, Analysis), Refusal>>, PgError> {
    let mut analyses = Vec::new();
    for (sql, described) in texts.values().zip(descriptions.to_vec()) {
        analyses.push(match described {
            Ok(it) => or_refusal(catalog.derive(sql, &it.parameters).await)?
                .map(|analysis| (it, analysis)),
            Err(reason) => Err(reason),
        });
    }
    let names = analyses
        .iter()
        .flatten()
        .flat_map(|(_, it)| it.names.clone())
        .collect();
    catalog.read_symbols(session, names).await?;
    for (sql, analysis) in texts.values().zip(&mut analyses) {
        if let Ok((described, _)) = analysis {
            let checked = or_refusal(catalog.derive(sql, &described.parameters).await)?;
            *analysis = checked.map(|it| (described.clone(), it));
        }
    }
    Ok(analyses)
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

fn check_ready(
    server: &Server,
    relations: &Relations,
    oid: u32,
    dependency: &Dependency,
) -> Result<(), Refusal> {
    let need = RequiredTable {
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
