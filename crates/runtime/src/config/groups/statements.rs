//! Reads the `statements` of a group, and checks the options that such a group restricts. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::GROUP_NAME;
use super::learn::read_learning;
use super::query::Sql;
use crate::config::loader::document::Fields;
use crate::config::loader::report::ErrorList;
use crate::config::redact::quote;
use crate::config::sections::tokens::digest;
use crate::config::syntax::rule::Rule;
use crate::config::syntax::value::RawValue;
use gcache_core::topology::model::follow::{Follow, OnChange};
use gcache_core::topology::model::group::{GroupSource, MAX_GROUP_TOKENS, OnPrimaryDown};
use gcache_core::topology::model::rules::is_group_name;
use gcache_sql::learning::MAX_SQL_BYTES;
use gcache_sql::{MAX_PARAMETERS, MAX_STATEMENTS, Statements, parameter_count};
use gcache_types::sql_lexer::tokenize;

/// The rule for one statement.
const STATEMENT: Sql = Sql {
    expects: "a SELECT, with $1, $2 and so on for its arguments",
    parse: |text| statement_text(text).map(str::to_owned),
};

/// Returns a listed statement without its terminator and the comments around it, or the rule that it breaks.
pub fn statement_text(text: &str) -> Result<&str, &'static str> {
    let mut tokens = tokenize(text);
    while tokens.pop_if(|last| last.is(";")).is_some() {}
    let (first, last) = tokens
        .first()
        .zip(tokens.last())
        .ok_or("the statement is empty")?;
    let text = text[first.start..last.end()].trim_matches(|c: char| c == ';' || c.is_whitespace());
    if text.len() > MAX_SQL_BYTES {
        Err("the statement is longer than the limit of 64 KiB")
    } else if text.contains('\0') {
        Err("the statement contains a NUL character")
    } else if !first.is_any(&["select", "with", "values", "table", "("])
        || tokens.iter().any(|token| token.is(";"))
    {
        Err("the statement is not a single SELECT")
    } else if parameter_count(text) > MAX_PARAMETERS {
        Err("the statement has more than 32 parameters")
    } else {
        Ok(text)
    }
}

pub(super) fn is_statement_group(group: &Fields<'_, '_>) -> bool {
    group.has("statements") || group.has("learn")
}

pub(super) fn read_statements(
    group: &mut Fields<'_, '_>,
    errors: &mut ErrorList,
) -> Option<GroupSource> {
    let (texts, learning) = (read_texts(group, errors), read_learning(group, errors));
    Some(GroupSource::Statements(Arc::new(
        Statements::with_learning(texts?, learning?),
    )))
}

fn read_texts(
    group: &mut Fields<'_, '_>,
    errors: &mut ErrorList,
) -> Option<BTreeMap<String, String>> {
    if !group.has("statements") {
        group.declare("statements");
        return Some(BTreeMap::new());
    }
    let remedy =
        format!("expected a table of 1 to {MAX_STATEMENTS} entries such as menu = \"SELECT ...\"");
    let Some(table) = group.table("statements") else {
        group.reject("statements", "is not a table", &remedy, errors);
        return None;
    };
    let count = table.keys().count();
    if !(usize::from(!group.has("learn"))..=MAX_STATEMENTS).contains(&count) {
        group.reject(
            "statements",
            &format!("has {count} entries"),
            &remedy,
            errors,
        );
        return None;
    }
    let mut texts = BTreeMap::new();
    for name in table.keys() {
        if is_group_name(name) {
            texts.extend(
                table
                    .read(name, &STATEMENT, errors)
                    .map(|sql| (name.to_owned(), sql)),
            );
        } else {
            let problem = format!("has the name {}", quote(name));
            group.reject(
                "statements",
                &problem,
                &format!("expected {GROUP_NAME}"),
                errors,
            );
        }
    }
    (texts.len() == count).then_some(texts)
}

/// The rule for `token_sha256`. It yields `None` for an invalid value, which may be the token and must not be quoted.
struct TokenDigests;

impl Rule for TokenDigests {
    type Out = Option<Vec<[u8; 32]>>;

    fn read(&self, raw: &RawValue) -> Option<Self::Out> {
        Some(match raw {
            RawValue::Text(text) => digest(text).map(|it| vec![it]),
            RawValue::Texts(texts) if (1..=MAX_GROUP_TOKENS).contains(&texts.len()) => {
                texts.iter().map(|it| digest(it)).collect()
            }
            _ => None,
        })
    }

    fn expects(&self) -> String {
        format!(
            "the SHA-256 of a token as 64 hex digits, or a list of 1 to {MAX_GROUP_TOKENS} of them"
        )
    }

    fn show(&self, _: &Self::Out) -> String {
        "\"***\"".to_owned()
    }
}

/// Reads `token_sha256`, which only a statement group can have.
pub(super) fn read_tokens(
    group: &mut Fields<'_, '_>,
    errors: &mut ErrorList,
) -> Option<Vec<[u8; 32]>> {
    let (problem, remedy) = match group.optional(
        "token_sha256",
        &TokenDigests,
        Some(Vec::new()),
        errors,
    )? {
        Some(tokens) if tokens.is_empty() && group.has("learn") => {
            let remedy = "a client of a group with learn can read its tables, so it needs the group's own token; \
                    `gcache setup` creates one";
            group.report_missing("token_sha256", remedy, errors);
            return None;
        }
        Some(tokens) if tokens.is_empty() || is_statement_group(group) => return Some(tokens),
        Some(_) => (
            "is set in a group without statements",
            "restrict such a group with frontend.tokens instead".to_owned(),
        ),
        None => ("is invalid", format!("expected {}", TokenDigests.expects())),
    };
    group.reject("token_sha256", problem, &remedy, errors);
    None
}

/// Reports the options that a statement group cannot have. An option is `None` if it is invalid anyway.
pub(super) fn check_options(
    group: &mut Fields<'_, '_>,
    follow: Option<&Option<Follow>>,
    on_primary_down: Option<OnPrimaryDown>,
    errors: &mut ErrorList,
) {
    if !is_statement_group(group) {
        return;
    }
    let remedy = "a statement group needs follow = true, and gcache derives its tables";
    match follow {
        Some(None) => group.report_missing("follow", remedy, errors),
        Some(Some(follow)) if !follow.tables.is_empty() => {
            group.reject("follow", "is a list", remedy, errors)
        }
        Some(Some(follow)) if follow.on_change == OnChange::Refresh => {
            let remedy = "a change does not identify the results to reload; remove the field";
            group.reject(
                "on_change",
                "is \"refresh\" in a statement group",
                remedy,
                errors,
            );
        }
        _ => {}
    }
    if on_primary_down == Some(OnPrimaryDown::Replica) {
        let remedy = "statements run only on the primary; remove the field";
        group.reject(
            "on_primary_down",
            "is \"replica\" in a statement group",
            remedy,
            errors,
        );
    }
}
