//! Prepares a frequently loaded statement if its generic plan reads few rows for any arguments.
//!
//! Parsing and planning are most of the cost of such a statement. PostgreSQL still keeps planning it for its arguments
//! if it expects that to be cheaper.

use std::collections::BTreeSet;
use std::time::Duration;

use postgres_types::Type;
use serde_json::Value;
use tokio::time::Instant;
use tokio_postgres::SimpleQueryMessage;
use xxhash_rust::xxh3::xxh3_64;

use super::plan_bound::{Table, max_rows_read, nodes};
use crate::origin::postgres::pool::connections::Connection;
use crate::origin::postgres::pool::one_shot::Parameter;
use crate::sql_lexer::{Kind, Token, tokenize};
use crate::statements::{ParameterType, ValueType};

/// Reading this many cached rows takes about as long as planning a join.
const MAX_ROWS_READ: f64 = 2_000.0;

/// A check costs about as much as planning this many loads.
const LOADS_BEFORE_CHECK: u32 = 16;

/// A verdict expires, because statistics and indexes change.
const VERDICT_LIFETIME: Duration = Duration::from_mins(5);

/// A generic plan within the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BoundedPlan {
    /// Of the plan's structure. A connection must not keep a plan that was made for a much smaller table.
    pub(super) hash: u64,
    /// The longest list for which the limit holds.
    pub(super) max_list_length: usize,
}

/// The next step for one load.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Choice {
    Unprepared,
    /// Call [`check`], and [record](PlanVerdict::record) its result.
    Check,
    Prepared(BoundedPlan),
}

/// Whether one form of a statement is prepared.
#[derive(Default)]
pub(super) struct PlanVerdict {
    /// Since the last verdict expired.
    loads: u32,
    plan: Option<BoundedPlan>,
    expires_at: Option<Instant>,
}

impl PlanVerdict {
    /// Counts a load.
    pub(super) fn choose(&mut self, now: Instant) -> Choice {
        if self.expires_at.is_some_and(|at| now < at) {
            return self.plan.map_or(Choice::Unprepared, Choice::Prepared);
        }
        self.loads += 1;
        // A statement that is still in use keeps its plan without a gap.
        if self.loads <= LOADS_BEFORE_CHECK && self.plan.is_none() {
            return Choice::Unprepared;
        }
        // Concurrent loads do not repeat the check.
        self.record(None, now);
        Choice::Check
    }

    pub(super) fn record(&mut self, plan: Option<BoundedPlan>, now: Instant) {
        (self.loads, self.plan, self.expires_at) = (0, plan, Some(now + VERDICT_LIFETIME));
    }

    /// Stops using the plan, if there is one, for the lifetime of a verdict.
    pub(super) fn revoke(&mut self, now: Instant) {
        if self.plan.is_some() {
            self.record(None, now);
        }
    }
}

/// An upper bound of the length of the longest list among the arguments, and 1 if there is none.
pub(super) fn list_length<'a>(
    parameters: &[ParameterType],
    arguments: impl Iterator<Item = Option<&'a str>>,
) -> usize {
    let lists = parameters
        .iter()
        .zip(arguments)
        .filter(|(it, _)| it.is_array);
    let lengths = lists.map(|(_, text)| match text {
        // The form for single elements would turn these into a list with NULL.
        None | Some("{}") => 2,
        Some(text) => 1 + text.matches(',').count(),
    });
    lengths.max().unwrap_or(1)
}

/// The form of a statement for lists of exactly one element. A generic plan assumes ten elements unless the SQL shows
/// their number, and PostgreSQL would never choose it.
pub(super) fn for_single_elements(sql: &str, parameters: &[ParameterType]) -> String {
    let tokens = tokenize(sql);
    let element_type = |token: &Token<'_>| {
        let number: usize = token
            .text
            .get(1..)
            .filter(|_| token.kind == Kind::Parameter)?
            .parse()
            .ok()?;
        // Only the lists of these types have a canonical text.
        match parameters
            .get(number.checked_sub(1)?)
            .filter(|it| it.is_array)?
            .element
        {
            ValueType::Smallint => Some("int2"),
            ValueType::Integer => Some("int4"),
            ValueType::Bigint => Some("int8"),
            // It may be `varchar[]`, and the cast would change the type of its other uses.
            ValueType::Text => {
                (tokens.iter().filter(|it| it.text == token.text).count() == 1).then_some("text")
            }
            ValueType::Uuid => Some("uuid"),
            ValueType::Date => Some("date"),
            ValueType::Numeric | ValueType::Other => None,
        }
    };
    let (mut text, mut copied) = (String::new(), 0);
    for [any, open, list, next] in tokens.array_windows() {
        if any.is("any")
            && open.is("(")
            && next.is_any(&[")", "::"])
            && let Some(element) = element_type(list)
        {
            let array = format!("(ARRAY[({}::pg_catalog.{element}[])[1]])", list.text);
            text.extend([&sql[copied..list.start], &array]);
            copied = list.end();
        }
    }
    text + &sql[copied..]
}

/// Checks the generic plan of `text`, on a direct connection that nothing else uses. `None` if it has no bound within
/// the limit, or the check fails.
pub(super) async fn check(
    connection: &Connection,
    text: &str,
    parameter_count: usize,
) -> Option<BoundedPlan> {
    let explained = explain(connection, text, parameter_count).await?;
    let plan = &explained[0]["Plan"];
    let (mut scanned, mut indexes, mut structure) = (BTreeSet::new(), Vec::new(), String::new());
    for node in nodes(plan) {
        let [kind, schema, table, index] = ["Node Type", "Schema", "Relation Name", "Index Name"]
            .map(|field| node[field].as_str());
        scanned.extend(schema.zip(table));
        indexes.extend(index);
        structure.extend([kind, table, index].into_iter().flatten());
    }
    let (schemas, names): (Vec<_>, Vec<_>) = scanned.into_iter().unzip();
    let parameters: [Parameter<'_>; 3] = [
        (&schemas, Type::TEXT_ARRAY),
        (&names, Type::TEXT_ARRAY),
        (&indexes, Type::TEXT_ARRAY),
    ];
    let rows = connection
        .rows(include_str!("plan_bound.sql"), &parameters)
        .await
        .ok()?;
    let tables = rows
        .iter()
        .map(|row| serde_json::from_str(row.try_get(0).ok()?).ok());
    let tables: Vec<Table> = tables.collect::<Option<_>>()?;
    let lengths = (0..u16::BITS).map(|power| 1 << power);
    let lengths =
        lengths.take_while(|length| max_rows_read(plan, &tables, *length) <= MAX_ROWS_READ);
    Some(BoundedPlan {
        hash: xxh3_64(structure.as_bytes()),
        max_list_length: lengths.last()?,
    })
}

/// `EXPLAIN (GENERIC_PLAN)` would need PostgreSQL 16.
async fn explain(connection: &Connection, text: &str, parameter_count: usize) -> Option<Value> {
    let prepare = format!("PREPARE gcache_generic_plan AS {text}");
    connection.rows(&prepare, &[]).await.ok()?;
    let arguments = match parameter_count {
        0 => String::new(),
        count => format!("({})", vec!["NULL"; count].join(", ")),
    };
    // The statements of one query are a transaction.
    let query = format!(
        "SET LOCAL plan_cache_mode = force_generic_plan; \
         EXPLAIN (VERBOSE, FORMAT JSON) EXECUTE gcache_generic_plan{arguments}"
    );
    let (client, sent_at) = (connection.client(), Instant::now());
    let messages = client.simple_query(&query).await;
    if messages.is_ok() {
        connection.count_own(text, sent_at);
    }
    if client
        .batch_execute("DEALLOCATE gcache_generic_plan")
        .await
        .is_err()
    {
        connection.discard();
    }
    messages.ok()?.iter().find_map(|message| match message {
        SimpleQueryMessage::Row(row) => serde_json::from_str(row.get(0)?).ok(),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAN: BoundedPlan = BoundedPlan {
        hash: 1,
        max_list_length: 1,
    };

    #[test]
    fn a_statement_is_checked_once_it_is_frequent_and_again_when_the_verdict_expires() {
        let (mut verdict, now) = (PlanVerdict::default(), Instant::now());
        for _ in 0..LOADS_BEFORE_CHECK {
            assert_eq!(verdict.choose(now), Choice::Unprepared);
        }
        assert_eq!(verdict.choose(now), Choice::Check);
        assert_eq!(verdict.choose(now), Choice::Unprepared);
        verdict.record(Some(PLAN), now);
        assert_eq!(verdict.choose(now), Choice::Prepared(PLAN));
        assert_eq!(verdict.choose(now + VERDICT_LIFETIME), Choice::Check);
        assert_eq!(
            verdict.choose(now + 2 * VERDICT_LIFETIME),
            Choice::Unprepared
        );
        verdict.record(Some(PLAN), now);
        verdict.revoke(now);
        assert_eq!(verdict.choose(now), Choice::Unprepared);
    }

    #[test]
    fn only_typed_lists_after_any_are_rewritten() {
        let parameters = [ValueType::Bigint, ValueType::Other].map(|element| ParameterType {
            element,
            is_array: true,
        });
        assert_eq!(
            for_single_elements(
                "a = ANY($1::int8[]) OR b = ANY($2) OR ANY($1[1:2]) 'ANY($1)' $1",
                &parameters
            ),
            "a = ANY((ARRAY[($1::pg_catalog.int8[])[1]])::int8[]) OR b = ANY($2) OR ANY($1[1:2]) 'ANY($1)' $1"
        );
        let texts = [ParameterType {
            element: ValueType::Text,
            is_array: true,
        }];
        let twice = "v <> ALL($1::varchar[]) AND c = ANY($1)";
        assert_eq!(for_single_elements(twice, &texts), twice);
        assert_ne!(for_single_elements("c = ANY($1)", &texts), "c = ANY($1)");
        let length = |first| list_length(&parameters, [first, Some("{a}")].into_iter());
        assert_eq!(
            [Some("{7}"), Some("{7,8,9}"), Some("{}"), None].map(length),
            [1, 3, 2, 2]
        );
    }
}
