//! Finds the types, functions and role memberships that determine a group's values.

use std::collections::BTreeSet;

use postgres_types::Type;

use super::fingerprint::Watched;
use super::rules::Definition;
use super::session::Session;
use super::usage::Usage;
use crate::origin::postgres::error::PgError;
use crate::origin::postgres::query::one_shot::Parameter;
use crate::origin::postgres::validate::sql_text::{Name, References};
use crate::sql_lexer::tokenize;
use crate::topology::model::names::spelling;

/// The maximum depth of function calls that is examined.
const MAX_CALL_DEPTH: usize = 16;

/// A function's schema and name. The schema is empty for the search path, and `None` for every schema.
type Call = (Option<String>, String);

/// Adds the objects that the group uses to `watched`, and widens `usage` by what they can read. Returns a warning for
/// each dependency that cannot be watched.
pub(super) async fn add(
    session: Session<'_>,
    definition: &Definition<'_>,
    watched: &mut BTreeSet<Watched>,
    usage: &mut Usage,
) -> Result<Vec<String>, PgError> {
    let relations = watched.iter().filter_map(|object| match object {
        Watched::Relation(oid) => Some(*oid),
        _ => None,
    });
    let mut relations: Vec<u32> = relations.collect();
    let queries = definition.queries();
    let mut calls: BTreeSet<Call> = (queries.iter())
        .flat_map(|query| References::parse(query).functions)
        .map(|Name { schema, name }| (Some(schema), name))
        .collect();
    let mut warnings = BTreeSet::new();
    for _ in 0..MAX_CALL_DEPTH {
        let (schemas, names): (Vec<_>, Vec<_>) = std::mem::take(&mut calls).into_iter().unzip();
        let parameters: [Parameter<'_>; 3] = [
            (&relations, Type::OID_ARRAY),
            (&schemas, Type::TEXT_ARRAY),
            (&names, Type::TEXT_ARRAY),
        ];
        let rows = session.rows(include_str!("dependencies.sql"), &parameters);
        for row in rows.await? {
            let object = match row.get::<_, &str>(0) {
                "enum" => Watched::Enum(row.get(1)),
                "function" => Watched::Function(row.get(1)),
                "role" => Watched::Role(row.get(1)),
                _ => Watched::Relation(row.get(1)),
            };
            match object {
                Watched::Function(_) => *usage = Usage::Unknown,
                Watched::Relation(_) if *usage != Usage::Unknown => *usage = Usage::Rows,
                _ => {}
            }
            if watched.insert(object)
                && let Some(name) = row.get::<_, Option<&str>>(2)
            {
                let body: Option<&str> = row.get(4);
                warnings.extend(function_warning(name, row.get(3), body));
                calls.extend(body.into_iter().flat_map(called_functions));
            }
        }
        if calls.is_empty() {
            return Ok(warnings.into_iter().collect());
        }
        relations.clear();
    }
    warnings.insert(format!(
        "the group's functions are nested more than {MAX_CALL_DEPTH} deep; after changing a deeper one, run `gcache \
         group reset`"
    ));
    Ok(warnings.into_iter().collect())
}

/// An unqualified name stands for every schema, because a function can set its own search path.
fn called_functions(body: &str) -> impl Iterator<Item = Call> {
    let functions = References::parse(body).functions.into_iter();
    functions.map(|Name { schema, name }| (Some(schema).filter(|schema| !schema.is_empty()), name))
}

/// `body` is `None` for a language other than SQL and PL/pgSQL.
fn function_warning(name: &str, is_immutable: bool, body: Option<&str>) -> Option<String> {
    let name = spelling(name);
    let is_opaque = body.is_none_or(|body| tokenize(body).iter().any(|token| token.is("execute")));
    if is_immutable {
        is_opaque.then(|| {
            format!(
                "the group calls the function {name}, and functions that it calls are not detected; after changing \
                 one, run `gcache group reset`"
            )
        })
    } else {
        Some(format!(
            "the group calls the function {name}, and tables that it reads are not detected; list them in follow, \
             and check the result with `gcache group verify`"
        ))
    }
}
