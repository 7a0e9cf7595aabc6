//! Explains why a statement still reaches the database. Pure.

use gcache_rpc::changes::wire::GetRefusalsResponse;
use gcache_sql::learning::secrets::is_secret_name;
use gcache_sql::learning::{MAX_SQL_BYTES, name_of};
use gcache_sql::matching::functions;
use gcache_sql::usage::Outcome;
use gcache_sql::{Derivation, Derived, Learning};
use gcache_types::sql_lexer::{Token, tokenize};

/// A listed statement as the reader has analyzed it.
pub(super) type Analysis<'a> = (&'a Derivation, &'a Result<Derived, String>);

const DJANGO_SESSION: &str = r#""django_session"."expire_date" >"#;

const LEARNED_SINCE: &str = "it had not been learned yet";
const NOT_CACHED: &str = "no result was cached for the arguments";

/// After this many reads without a hit, a statement's arguments probably never repeat.
const MAX_FIRST_LOADS: f64 = 20.0;

/// Whether a cause ends by itself. In a warm group, misses are no longer first loads.
pub(super) fn is_warm_up(cause: &str, count: f64, hits: f64, is_warming_up: bool) -> bool {
    cause == LEARNED_SINCE
        || is_warming_up && cause == NOT_CACHED && (hits > 0.0 || count < MAX_FIRST_LOADS)
}

/// Whether a remedy is something to do. Every other one begins with one of these words.
pub(super) fn is_action(remedy: &str) -> bool {
    !["none", "wait"].iter().any(|it| remedy.starts_with(it))
}

fn invalidation_remedy(sql: &str, dependencies: &str) -> &'static str {
    if dependencies.contains("any change") && tokenize(sql).iter().any(|it| it.is("join")) {
        "give the first table of FROM REPLICA IDENTITY FULL unless it has that; a table that is only joined by its key \
         needs nothing, because results without the changed row are kept; for any other busy table that has \
         `any change`, compare one of its columns with a parameter"
    } else if dependencies.contains("any change") {
        "compare a column of the busiest table that has `any change` with a parameter; if the statement does, \
         `gcache group plan` says which replica identity that needs; REPLICA IDENTITY FULL also keeps slow results whose \
         conditions reject the changed rows"
    } else {
        "if the writes change only columns that it does not read, or it is slow and rejects their rows, give the table \
         REPLICA IDENTITY FULL unless it has that; otherwise none"
    }
}

/// Returns the cause and the remedy. `analysis` is `None` if the statement is not listed.
pub(super) fn explain(
    outcome: Outcome,
    sql: &str,
    analysis: Option<Analysis<'_>>,
) -> (String, &'static str) {
    let dependencies = analysis
        .and_then(|(derivation, derived)| Some(derivation.describe(derived.as_ref().ok()?)));
    let on = dependencies
        .as_ref()
        .map(|it| format!("; it depends on {it}"))
        .unwrap_or_default();
    let narrow = invalidation_remedy(sql, &on);
    let (cause, remedy) = match outcome {
        Outcome::Unmatched => return unmatched(sql, analysis),
        Outcome::Invalidated => return (format!("writes invalidated its results{on}"), narrow),
        Outcome::Miss | Outcome::Declined if sql.contains(DJANGO_SESSION) => (
            "Django's session query has the current time as an argument",
            "none",
        ),
        Outcome::Declined => {
            let remedy = if on.contains("any change") {
                narrow
            } else {
                "avoid arguments that never repeat, such as the current time; raise max_value_bytes for large results"
            };
            return (
                format!(
                    "its results were too rarely reused, too large or too slow, or an argument was a relative date{on}"
                ),
                remedy,
            );
        }
        Outcome::Miss | Outcome::Hit | Outcome::VerifiedHit => (
            NOT_CACHED,
            "none while the cache warms up; avoid arguments that never repeat, such as the current time; if \
             `gcache top` shows evictions, raise node.memory",
        ),
        Outcome::Arguments => (
            "an argument is too long, or a value has an unsupported binary format",
            "send arguments as text, within 60 KiB in all",
        ),
        Outcome::Function => return may_write(sql),
        Outcome::Transaction => (
            "its transaction had written, or was stricter than READ COMMITTED",
            "read before the transaction's first write, or outside it",
        ),
        Outcome::Session => (
            "its connection bypassed gcache",
            "see the log of the hook or proxy, which names the cause",
        ),
        Outcome::Direct => (
            "the database answers it faster than gcache",
            "none with the proxy; with a hook, run read-only jobs and GraphQL queries in its scope()",
        ),
        Outcome::Unavailable => (
            "gcache was unreachable, behind the database, or had just seen DDL",
            "run `gcache doctor`",
        ),
        Outcome::Write => ("writes, transaction control and other commands", "none"),
        Outcome::Token => (
            "the queries of the hook or proxy for the WAL position and the session's settings",
            "none if connections are persistent; each uncached statement that you remove saves one of these too",
        ),
    };
    (cause.to_owned(), remedy)
}

fn may_write(sql: &str) -> (String, &'static str) {
    let mut cause = "it locks rows, uses a cursor, or calls a function that may write".to_owned();
    let names = functions::unlisted(sql).join(", ");
    if !names.is_empty() {
        cause = format!("{cause}: {}", gcache_types::escape::line(&names));
    }
    (cause, "none, unless the application can do without that")
}

/// A hook replaces the literals that it would not record.
fn has_masked_literals(tokens: &[Token<'_>]) -> bool {
    tokens
        .windows(2)
        .any(|it| it[1].is("?") && !it[0].text.ends_with(['"', ')']))
}

/// Like [`explain`], for the unmatched reads of a group that learns.
pub(super) fn not_learned(
    sql: &str,
    learning: &Learning,
    analysis: Option<Analysis<'_>>,
    offers: &GetRefusalsResponse,
) -> (String, &'static str) {
    let name = name_of(sql).unwrap_or_default();
    if let Some(refusal) = offers.statements.iter().find(|it| it.name == name) {
        let remedy = if refusal.reason.contains("permission denied for view") {
            "repeat `gcache setup`, which lets gcache read the views over the group's tables"
        } else if refusal.reason.contains("permission denied for table") {
            "repeat `gcache setup`, as after any migration that has replaced a table"
        } else if refusal.missing_tables.is_empty() {
            "rewrite the statement, or leave it uncached; if the cause is a secret column or an immutable \
             function, you can add it to the group's statements"
        } else {
            "add the tables to learn, with the command at the end of this report"
        };
        let cause = format!("it is not learned, because {}", refusal.reason);
        return (cause, remedy);
    }
    let (cause, remedy) = match analysis {
        Some((_, Err(_))) => return unmatched(sql, analysis),
        Some(_) => (LEARNED_SINCE, "none"),
        None if offers.queued.iter().any(|it| it.name == name) => (
            "it is queued to be learned",
            "wait; if the queue does not shrink, run `gcache changes status`",
        ),
        None if learning.excluded.contains(&name) => ("it is in learn_exclude", "remove it there"),
        None if has_masked_literals(&tokenize(sql)) => (
            "it has literals that may be private, so it is not learned",
            "pass them as parameters, or add the statement to the group's statements",
        ),
        None if sql.len() > MAX_SQL_BYTES => ("it is longer than 64 KiB", "select fewer columns"),
        None => (
            "it has not been learned, or a migration has made it invalid",
            "none; a valid statement is learned when it repeats",
        ),
    };
    (cause.to_owned(), remedy)
}

fn unmatched(sql: &str, analysis: Option<Analysis<'_>>) -> (String, &'static str) {
    const RECORD: &str = "record the application again, and rerun `gcache group init`, which says why it skips a statement";
    let tokens = tokenize(sql);
    let mut names = tokens.iter().filter_map(Token::identifier);
    match analysis {
        Some((_, Err(reason))) => (
            format!("it is listed, but {reason}"),
            "correct that, or remove it from the group",
        ),
        Some(_) => (
            "its values have other types than the listed statement's".to_owned(),
            RECORD,
        ),
        None if has_masked_literals(&tokens) => (
            "it is not listed, and has literals that the hook does not record".to_owned(),
            "if they are not private, record with record_literals (recordLiterals in Node.js)",
        ),
        None => match names.find(|it| is_secret_name(it)) {
            Some(name) => (
                format!("it is not listed, and {name} looks like a secret"),
                "rerun `gcache group init` with --token-file FILE --include-secrets",
            ),
            None => ("it is not listed".to_owned(), RECORD),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_join_with_an_unnarrowed_table_gets_the_remedy_for_joins() {
        let is_for_joins = |sql, on| invalidation_remedy(sql, on).contains("joined by its key");
        let join = "SELECT * FROM a LEFT JOIN b ON b.id = a.b WHERE a.id = $1";
        assert!(is_for_joins(join, "a by id = $1; b: any change"));
        assert!(!is_for_joins(join, "a by id = $1; b by id = $1"));
        assert!(!is_for_joins("SELECT 'join' FROM a", "a: any change"));
    }
}
