//! Asks PostgreSQL for a statement's parameter types and relations, without running a function of an unchecked statement.

use std::collections::BTreeMap;

use postgres_types::{Kind as TypeKind, Type};

use super::ByName;
use super::catalog::with_large_stack;
use crate::analysis::describe::without_rows;
use crate::error::{PgError, is_invalid, unavailable};
use crate::schema::relations::LOCKED_RELATIONS;
use crate::schema::session::{OnLock, Session};
use gcache_sql::dependencies::derive::{Refusal, check_syntax};
use gcache_sql::dependencies::syntax::grouping;
use gcache_sql::{MAX_PARAMETERS, ParameterType, ValueType, parameter_count};
use gcache_types::sql_lexer::{Kind, tokenize};

/// Masking a literal can parse the whole statement.
const MAX_MASKED_LITERALS: usize = 64;

/// What PostgreSQL reports about a statement.
#[derive(Clone)]
pub(super) struct Described {
    pub(super) sql: String,
    pub(super) parameters: Vec<ParameterType>,
    pub(super) read_oids: Vec<u32>,
    /// Whether it was described with NULL in place of some values, so that `parameters` is empty.
    pub(super) is_masked: bool,
}

/// A statement with the query that describes it.
struct Request {
    sql: String,
    query: String,
    is_masked: bool,
}

/// Whether a domain's constraint calls user-defined code. PostgreSQL runs that as soon as it reads a parameter of the
/// domain, or a literal array, range or row that contains it.
pub(super) const HAS_DOMAIN_CODE: &str = "EXISTS (SELECT FROM pg_catalog.pg_constraint c JOIN pg_catalog.pg_depend d \
    ON d.classid = 'pg_catalog.pg_constraint'::regclass AND d.objid = c.oid WHERE c.contypid >= 16384 \
    AND d.refclassid IN ('pg_catalog.pg_proc'::regclass, 'pg_catalog.pg_operator'::regclass) \
    AND NOT EXISTS (SELECT FROM pg_catalog.pg_depend e \
      WHERE e.classid = d.refclassid AND e.objid = d.refobjid AND e.deptype = 'e'))";

/// Describes statements without planning them, because the planner evaluates functions.
pub(super) async fn unchecked(
    session: Session<'_>,
    texts: &BTreeMap<String, String>,
    has_domain_code: bool,
    on_lock: OnLock,
) -> Result<ByName<Described>, PgError> {
    let inputs = texts
        .iter()
        .map(|(name, sql)| (name.clone(), Ok(sql.clone())))
        .collect();
    let requests = with_large_stack(inputs, move |sql: String| {
        if parameter_count(&sql) > MAX_PARAMETERS {
            return Err(format!("it has more than {MAX_PARAMETERS} parameters"));
        }
        grouping::check(&sql)?;
        let masked = if has_domain_code {
            mask(&sql)?
        } else {
            sql.clone()
        };
        // The planner skips a subquery that it cannot pull up and that has a false condition. Privileges are still checked.
        let unplanned = format!(
            "SELECT FROM (SELECT FROM (\n{masked}\n) AS q OFFSET 0) AS q WHERE false OFFSET 0"
        );
        Ok(Request {
            query: query(&unplanned),
            is_masked: masked != sql,
            sql,
        })
    });
    send(session, requests.await?, on_lock).await
}

/// Replaces the parameters, and the literals that may be arrays, ranges or rows, with NULL.
fn mask(sql: &str) -> Result<String, Refusal> {
    let mut literals = 0;
    let (tokens, mut masked) = (tokenize(sql), sql.to_owned());
    for (index, token) in tokens.iter().enumerate().rev() {
        if token.kind == Kind::Parameter {
            masked.replace_range(token.start..token.end(), " (NULL)");
        } else if token.kind == Kind::Literal && token.text.contains(['{', '[', '(', '\\']) {
            literals += 1;
            if literals > MAX_MASKED_LITERALS {
                return Err(format!(
                    "it has more than {MAX_MASKED_LITERALS} strings that may be arrays, ranges or rows; pass them as parameters"
                ));
            }
            let (before, after) = (&masked[..token.start], &masked[token.end()..]);
            // `name 'text'` is a cast, unless the name is a keyword.
            let mut first = index.saturating_sub(1);
            while first >= 2 && tokens[first - 1].is(".") {
                first -= 2;
            }
            let (start, name) = before.split_at(tokens[first].start);
            let is_cast = tokens[first].identifier().is_some()
                && check_syntax(&format!("{before} NULL::a {after}")).is_err();
            masked = if is_cast {
                format!("{start} NULL::{name} {after}")
            } else {
                format!("{before} NULL {after}")
            };
        }
    }
    Ok(masked)
}

/// Describes statements that may be planned. This also finds the relations of the functions that the planner inlines.
pub(super) async fn planned(
    session: Session<'_>,
    texts: ByName<String>,
    on_lock: OnLock,
) -> Result<ByName<Described>, PgError> {
    let requests = with_large_stack(texts, |sql: String| {
        Ok(Request {
            query: query(&sql),
            is_masked: false,
            sql,
        })
    });
    send(session, requests.await?, on_lock).await
}

fn query(sql: &str) -> String {
    // PostgreSQL analyzes FROM first, so the statement determines the types.
    let types: Vec<String> = (1..=parameter_count(sql))
        .map(|number| format!("pg_catalog.pg_typeof(${number})"))
        .collect();
    format!(
        "SELECT ARRAY[{}]::pg_catalog.oid[], {LOCKED_RELATIONS} FROM {}",
        types.join(", "),
        without_rows(sql)
    )
}

async fn send(
    session: Session<'_>,
    requests: ByName<Request>,
    on_lock: OnLock,
) -> Result<ByName<Described>, PgError> {
    let queries: Vec<String> = requests
        .values()
        .flatten()
        .map(|it| it.query.clone())
        .collect();
    let mut replies = session.rows_of_each(&queries, on_lock).await?.into_iter();
    let mut descriptions = ByName::new();
    for (name, request) in requests {
        let described =
            match request.map(|it| (it, replies.next().expect("each query has a reply"))) {
                Ok((Request { sql, is_masked, .. }, Ok(rows))) => {
                    let row = rows
                        .first()
                        .ok_or_else(|| unavailable("the server did not describe the statement"))?;
                    let types = row.get::<_, Vec<u32>>(0).into_iter();
                    Ok(Described {
                        sql,
                        parameters: types.map(parameter_type).collect(),
                        read_oids: row.get(1),
                        is_masked,
                    })
                }
                Ok((_, Err(error))) if is_invalid(&error) => Err(error.message),
                Ok((_, Err(_))) => continue,
                Err(reason) => Err(reason),
            };
        descriptions.insert(name, described);
    }
    Ok(descriptions)
}

pub(super) fn parameter_type(oid: u32) -> ParameterType {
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
