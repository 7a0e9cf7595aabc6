//! Detects queries in which several spellings of a key read the same row.
//!
//! gcache compares keys byte by byte, so an invalidation removes only the spelling that it names. This is a heuristic:
//! it recognizes the common ways to convert or collate the keys.

use std::collections::BTreeSet;

use postgres_types::Type;

use super::batch_dependence::is_text;
use super::explain::ExplainOutput;
use super::expression::{as_column, column_at, columns, equality, is_keys, type_length, type_name};
use super::plan_tree::PlanTree;
use super::scans::relation;
use super::sql_text::References;
use crate::error::{PgError, catalog_error};
use crate::pool::connections::Connection;
use crate::pool::one_shot::Parameter;
use gcache_types::keys::KeyType;
use gcache_types::sql_lexer::Token;

/// Keywords and functions that do not convert their parenthesized argument.
const NOT_CONVERSIONS: [&str; 7] = ["unnest", "any", "all", "and", "or", "not", "coalesce"];

/// Returns the reason why the query can cache one row under several keys, if it can.
///
/// # Errors
/// The system catalog cannot be read.
pub(super) async fn cause(
    connection: &Connection,
    query: &str,
    key_type: KeyType,
    explain_output: &ExplainOutput,
) -> Result<Option<String>, PgError> {
    let plan = &PlanTree::from_json(&explain_output.plan);
    let mut usage = KeyUsage::from_plan(plan);
    if explain_output.hides_keys {
        usage.functions.insert("a function".into());
    }
    let cause = if key_type == KeyType::Text {
        text_cause(connection, query, plan, usage).await?
    } else {
        // Typed keys have one spelling, but large integers round to the same floating-point number.
        let mut casts = usage.casts.iter().map(|name| name.trim_end_matches("[]"));
        let float = casts.find(|name| matches!(*name, "real" | "double precision"));
        float.map(|name| format!("the query casts the key to {name}"))
    };
    Ok(cause)
}

async fn text_cause(
    connection: &Connection,
    query: &str,
    plan: &PlanTree<'_>,
    usage: KeyUsage,
) -> Result<Option<String>, PgError> {
    if let Some(name) = lossy_cast(connection, &usage.casts).await? {
        return Ok(Some(format!("the query casts the key to {name}")));
    }
    if let Some(name) = usage.functions.first() {
        return Ok(Some(format!("the query applies {name} to the key")));
    }
    let is_inexact = has_inexact_collation(connection, query, plan, &usage).await?;
    Ok(is_inexact.then(|| "the query compares the key with a nondeterministic collation".into()))
}

/// The conversions and comparisons that a plan applies to the keys.
#[derive(Default)]
pub(super) struct KeyUsage {
    /// Target types, as scalars or arrays.
    casts: BTreeSet<String>,
    /// Functions whose first argument is a key, and pattern matches against one.
    functions: BTreeSet<String>,
    /// The aliases and names of the columns that are compared with a key.
    compared: BTreeSet<(String, String)>,
}

impl KeyUsage {
    pub(super) fn from_plan(plan: &PlanTree<'_>) -> Self {
        let aliases = plan.key_aliases();
        let mut usage = Self::default();
        for node in &plan.nodes {
            // Other output only computes the value, but that of an uncorrelated subquery can feed a condition.
            let is_input = node.text("Parent Relationship") == "InitPlan";
            let outputs = node.field("Output").filter(|_| is_input);
            let lookups = node
                .field("Function Call")
                .filter(|call| call.iter().any(is_keys));
            // If the node also compares the unconverted key, conversions cannot match further spellings.
            let mut sides = node
                .conjuncts()
                .filter_map(equality)
                .flatten()
                .filter_map(as_column);
            let is_exact = sides.any(|side| aliases.contains(&&*side.alias));
            for tokens in node.conjuncts().chain(outputs).chain(lookups) {
                usage.add(tokens, &aliases, is_exact);
            }
        }
        usage
    }

    fn add(&mut self, tokens: &[Token<'_>], key_aliases: &[&str], is_exact: bool) {
        for index in 0..tokens.len() {
            let is_key_column = column_at(tokens, index)
                .is_some_and(|column| key_aliases.contains(&&*column.alias));
            if is_key_column || is_keys(&tokens[index]) {
                let length = if is_key_column { 3 } else { 1 };
                if !is_exact {
                    self.add_conversions(&tokens[..index], &tokens[index + length..]);
                }
                let compared = columns(tokens).into_iter();
                self.compared
                    .extend(compared.map(|column| (column.alias, column.name)));
            }
        }
    }

    /// Follows the casts and calls around a key outward. `before` and `after` are the tokens on either side of it.
    fn add_conversions(&mut self, mut before: &[Token<'_>], mut after: &[Token<'_>]) {
        while let [outer @ .., open] = before
            && open.is("(")
        {
            let word = outer.last().filter(|token| token.identifier().is_some());
            if let Some(function) = word.filter(|token| !token.is_any(&NOT_CONVERSIONS)) {
                self.functions.insert(format!("{}()", function.text));
            }
            let [close, rest @ ..] = after else { return };
            if !close.is(")") {
                return;
            }
            before = &outer[..outer.len() - usize::from(word.is_some())];
            after = rest;
            if let [colons, target @ ..] = after
                && colons.is("::")
            {
                self.casts.insert(type_name(target));
                after = &target[type_length(target)..];
            }
        }
        if before
            .last()
            .is_some_and(|token| token.is_any(&["~~*", "~*"]))
        {
            self.functions.insert("a case-insensitive match".into());
        }
    }
}

/// Returns a type among `casts` that has several spellings of one value. Text, enums and domains over text have one.
async fn lossy_cast(
    connection: &Connection,
    casts: &BTreeSet<String>,
) -> Result<Option<String>, PgError> {
    const TEXT: &str = "SELECT c.name FROM unnest($1) AS c (name) WHERE NOT EXISTS ( \
           SELECT FROM pg_catalog.pg_type t WHERE t.oid = pg_catalog.to_regtype(c.name) AND (t.typtype = 'e' \
             OR t.typbasetype IN ('text'::regtype, 'varchar'::regtype) AND t.typtypmod = -1 AND t.typcollation = 100))";
    let names = casts.iter().map(|name| name.trim_end_matches("[]"));
    let names: Vec<&str> = names
        .filter(|name| !is_text(&format!("{name}[]")))
        .collect();
    if names.is_empty() {
        return Ok(None);
    }
    let rows = connection
        .catalog_rows(TEXT, &[(&names, Type::TEXT_ARRAY)])
        .await;
    let rows = rows.map_err(|error| catalog_error(&error))?;
    Ok(rows.first().map(|row| row.get(0)))
}

/// Whether a compared column or a COLLATE clause has a nondeterministic collation.
async fn has_inexact_collation(
    connection: &Connection,
    query: &str,
    plan: &PlanTree<'_>,
    usage: &KeyUsage,
) -> Result<bool, PgError> {
    const TEXT: &str = "SELECT FROM pg_catalog.pg_collation o WHERE NOT o.collisdeterministic \
         AND (o.collname = ANY ($4) OR o.oid IN (SELECT a.attcollation FROM unnest($1, $2, $3) AS t (s, r, c) \
           JOIN pg_catalog.pg_namespace n ON n.nspname = t.s \
           JOIN pg_catalog.pg_class c ON c.relnamespace = n.oid AND c.relname = t.r \
           JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid AND a.attname = t.c))";
    let (mut schemas, mut tables, mut names) = (Vec::new(), Vec::new(), Vec::new());
    for node in &plan.nodes {
        let Some((schema, table)) = relation(node) else {
            continue;
        };
        // A prefix, because the partitions of `t` have the aliases `t_1`, `t_2` and so on.
        let scan_alias = node.text("Alias");
        let is_scan_alias =
            |alias: &str| scan_alias == alias || scan_alias.starts_with(&format!("{alias}_"));
        for (_, name) in usage
            .compared
            .iter()
            .filter(|(alias, _)| is_scan_alias(alias))
        {
            schemas.push(schema);
            tables.push(table);
            names.push(name.as_str());
        }
    }
    let collations = References::parse(query).collations.into_iter();
    let collations: Vec<String> = collations.map(|collation| collation.name).collect();
    let parameters: [Parameter<'_>; 4] = [
        (&schemas, Type::TEXT_ARRAY),
        (&tables, Type::TEXT_ARRAY),
        (&names, Type::TEXT_ARRAY),
        (&collations, Type::TEXT_ARRAY),
    ];
    let rows = connection.catalog_rows(TEXT, &parameters).await;
    Ok(!rows.map_err(|error| catalog_error(&error))?.is_empty())
}
