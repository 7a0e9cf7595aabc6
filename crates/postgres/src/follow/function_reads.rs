//! Checks that a `follow` list covers the tables that the group's functions read.

use std::collections::{BTreeMap, BTreeSet};

use postgres_types::Type;

use super::dependencies::{self, MAX_CALL_DEPTH, Search};
use super::error::Rejection;
use super::rules::Definition;
use crate::analysis::validate::sql_text::References;
use crate::error::PgError;
use crate::pool::one_shot::Parameter;
use crate::schema::relations::Relations;
use crate::schema::session::{OnLock, Session};
use gcache_runtime::task::boxed;
use gcache_types::sql_names::{TableName, spelling};

/// Compiled functions that take a query or a table as an argument. Other compiled functions are assumed to read none.
const QUERY_RUNNERS: &str = "connectby crosstab crosstab2 crosstab3 crosstab4 database_to_xml dblink query_to_xml \
    schema_to_xml table_to_xml ts_stat xpath_table";

/// Extends a completed `search` to the views that its functions read. `names` are those of `definition.relations`.
///
/// # Errors
/// A function reads a table that no entry covers, or its tables cannot be determined.
pub(crate) async fn check(
    session: Session<'_>,
    definition: &Definition<'_>,
    names: &[TableName],
    search: &mut Search,
) -> Result<(), Rejection> {
    let mut reads = BTreeMap::new();
    // A view can call further functions.
    for round in 1..=MAX_CALL_DEPTH {
        let views;
        (reads, views) = read_relations(session, search).await?;
        if !search.add_views(views) || round == MAX_CALL_DEPTH {
            break;
        }
        let complete = dependencies::complete(session, vec![&mut *search], OnLock::Wait);
        boxed(complete).await?;
    }
    let mut errors = uninspectable(definition, search);
    if !reads.is_empty() {
        let oids: Vec<u32> = reads.values().flatten().copied().collect();
        let definition = Definition {
            relations: &Relations::read(session, &oids, names).await?,
            ..*definition
        };
        for (name, oids) in &reads {
            errors.extend(definition.omitted(&format!("the function {}", spelling(name)), oids));
        }
    }
    if errors.is_empty() {
        Ok(())
    } else {
        Err(Rejection::Invalid(errors.into_iter().collect()))
    }
}

/// Returns the relations that the functions read, by function name, and the views among them.
async fn read_relations(
    session: Session<'_>,
    search: &Search,
) -> Result<(BTreeMap<String, Vec<u32>>, BTreeSet<u32>), PgError> {
    let functions = &search.called;
    let (mut places, mut schemas, mut names) = (Vec::new(), Vec::new(), Vec::new());
    for (place, function) in (0_i64..).zip(functions) {
        for table in &function.references.relations {
            places.push(place);
            schemas.push(table.schema.as_str());
            names.push(table.name.as_str());
        }
    }
    let (mut reads, mut views) = (BTreeMap::<_, Vec<u32>>::new(), BTreeSet::new());
    if places.is_empty() {
        return Ok((reads, views));
    }
    let path: Vec<&str> = search.schemas.iter().map(String::as_str).collect();
    let parameters: [Parameter<'_>; 4] = [
        (&places, Type::INT8_ARRAY),
        (&schemas, Type::TEXT_ARRAY),
        (&names, Type::TEXT_ARRAY),
        (&path, Type::TEXT_ARRAY),
    ];
    let rows = session.rows(include_str!("function_reads.sql"), &parameters);
    for row in rows.await? {
        let (function, oid) = (&functions[row.get::<_, i64>(0) as usize], row.get(1));
        reads.entry(function.name.clone()).or_default().push(oid);
        if row.get(2) {
            views.insert(oid);
        }
    }
    Ok((reads, views))
}

/// An error for each function whose tables cannot be determined. An immutable function is declared to read none.
fn uninspectable(definition: &Definition<'_>, search: &Search) -> BTreeSet<String> {
    let queries = definition.queries();
    let queries: Vec<_> = queries.into_iter().map(References::parse).collect();
    let mutable = search.called.iter().filter(|it| !it.is_immutable);
    let runners = (queries.iter())
        .chain(mutable.clone().map(|it| &it.references))
        .flat_map(|it| &it.functions)
        .map(|it| &it.name)
        .filter(|name| QUERY_RUNNERS.split(' ').any(|it| it == name.as_str()));
    let opaque = mutable.filter(|it| it.is_opaque).map(|it| &it.name);
    let message = |name: &String| {
        format!(
            "the group calls the function {}, whose tables cannot be determined; use SQL or PL/pgSQL without \
             dynamic SQL, declare it IMMUTABLE if it is, or remove follow to rely on the ttl",
            spelling(name)
        )
    };
    let mut errors: BTreeSet<String> = opaque.chain(runners).map(message).collect();
    if search.is_pending {
        errors.insert(format!(
            "the group's functions are nested more than {MAX_CALL_DEPTH} deep; simplify them, or remove follow to rely \
             on the ttl"
        ));
    }
    errors
}
