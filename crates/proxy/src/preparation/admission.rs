//! Decides from the catalog whether a read is plain, and writes the guard that keeps that true. Pure.

use std::sync::LazyLock;
use std::time::Duration;

use serde::Deserialize;
use xxhash_rust::xxh3::xxh3_128;

use super::analysis::Analysis;
use super::reason::Reason;
use crate::check::queries::with_qualified_operators;
use crate::protocol::values::array_text;
use crate::protocol::wire::Reader;
use gcache_types::sql_names::{TableName, quote_identifier};

pub(super) static QUERY: LazyLock<String> =
    LazyLock::new(|| with_qualified_operators(include_str!("admission.sql")));

/// With a planner setting such as `enable_sort = off`, the server would spend seconds on compiling [`QUERY`].
pub(super) const WITHOUT_JIT: &str = "SELECT pg_catalog.set_config('jit', 'off', true)";

/// A statement keeps what these meant when it was parsed or planned.
const SETTINGS: [&str; 10] = [
    "TimeZone",
    "DateStyle",
    "IntervalStyle",
    "timezone_abbreviations",
    "lc_monetary",
    "array_nulls",
    "transform_null_equals",
    "extra_float_digits",
    "bytea_output",
    "quote_all_identifiers",
];

/// A guard fails by reading a setting with this name, which the server logs.
const FAILURE: &str = "gcache proxy must prepare a statement again";

/// Within a transaction, a backend takes in other sessions' changes of the catalog only when it parses a table's name or
/// takes a new lock. This locks and releases a relation that cannot exist, which costs much less than a `Parse`.
pub(crate) const CATCH_UP: &str =
    "pg_catalog.pg_relation_is_updatable('1', false) IS NOT NULL AND ";

const EQUALS: &str = "OPERATOR(pg_catalog.=)";

const MAX_GUARDED_COLUMNS: usize = 500;

/// The input of `regclass`, its relatives and `aclitem` reads the catalog, and that of `xml` a setting. With their arrays.
const CATALOG_TYPES: [u32; 28] = [
    24, 1008, 2202, 2203, 2204, 2205, 2206, 2207, 2208, 2209, 2210, 2211, 3734, 3735, 3769, 3770,
    4089, 4090, 4096, 4097, 4191, 4192, 6490, 6491, 1033, 1034, 142, 143,
];

/// Its input can raise a notice, whose fields differ for a parameter.
const TSQUERY: u32 = 3615;

/// `pg_catalog` has every comparison of two values of such a type, so no new operator can be a better match.
const EXACT_TYPES: [u32; 11] = [16, 20, 21, 23, 25, 701, 1082, 1114, 1184, 1700, 2950];

/// Whether it is built in, and no change of the catalog can change the meaning of its literals.
pub(crate) fn is_plain_type(oid: u32) -> bool {
    oid < 10_000 && !CATALOG_TYPES.contains(&oid)
}

fn has_all_columns(analysis: &Analysis) -> bool {
    analysis.infers_types && analysis.uses_any_column
}

/// The arguments of [`QUERY`].
pub(super) fn arguments(analysis: &Analysis) -> [String; 8] {
    fn array(names: impl IntoIterator<Item = impl AsRef<str>>) -> String {
        array_text(names.into_iter().map(Some))
    }
    [
        array(analysis.tables.iter().map(|(name, _)| name.sql())),
        array(analysis.common_tables.iter().map(|it| quote_identifier(it))),
        array(analysis.columns.iter().filter(|_| analysis.infers_types)),
        has_all_columns(analysis).to_string(),
        array(&analysis.fields),
        array(&analysis.functions),
        array(&analysis.operators),
        array(SETTINGS),
    ]
}

/// The result of [`QUERY`].
#[derive(Deserialize)]
struct Facts {
    refusal: Option<Reason>,
    /// For each occurrence.
    tables: Vec<Table>,
    /// The array of the user-defined functions that have the name of a called one, but cannot apply.
    overloads: String,
    /// The highest OIDs of the operators and of the casts.
    newest: [u32; 2],
    columns: Vec<Column>,
    settings: Vec<String>,
}

#[derive(Deserialize)]
struct Table {
    oid: u32,
    /// As this session spells it.
    row_type: String,
    /// The number of its columns.
    width: usize,
}

#[derive(Debug, Deserialize)]
struct Column {
    /// Of its table's occurrence, from 1.
    place: usize,
    name: String,
    /// Of a domain, the base type.
    type_oid: u32,
    is_domain: bool,
    /// Whether the input of a value may check a domain's constraints.
    runs_code: bool,
}

/// A statement that takes the read's locks, and fails unless a prepared read still means what its text would.
#[derive(Debug)]
pub(super) struct Guard {
    /// The text before its conditions, and the rest.
    parts: [String; 2],
    /// Reads with the same key can share a prepared guard.
    pub(super) key: u128,
    pub(super) bytes: usize,
}

impl Guard {
    pub(super) fn sql(&self, is_in_transaction: bool) -> String {
        (self.parts).join(if is_in_transaction { CATCH_UP } else { "" })
    }
}

#[derive(Debug)]
pub(super) struct Admission {
    /// When its query was sent.
    pub(super) at: Duration,
    /// Whether a string could have a type that is not plain, so that none may stay in the text.
    pub(super) lifts_strings: bool,
    /// Without and with a test of [`SETTINGS`].
    pub(super) guards: [Guard; 2],
    /// The backend's memory for the read, apart from its text.
    pub(super) bytes: usize,
}

impl Admission {
    /// Takes the row of [`QUERY`]. `last_change` is when a guard of this login has last failed.
    pub(super) fn new(
        analysis: &Analysis,
        row: &[u8],
        at: Duration,
        last_change: Duration,
    ) -> Result<Self, Reason> {
        let json = (Reader(row).list(Reader::value)).and_then(|it| *it.first()?);
        let facts: Facts =
            serde_json::from_slice(json.unwrap_or_default()).map_err(|_| Reason::Encoding)?;
        if let Some(reason) = facts.refusal {
            return Err(reason);
        }
        let places = 1..=analysis.tables.len();
        if facts.tables.len() != analysis.tables.len()
            || !facts.columns.iter().all(|it| places.contains(&it.place))
        {
            return Err(Reason::Relation);
        } else if facts
            .columns
            .iter()
            .any(|it| it.runs_code || it.type_oid == TSQUERY)
        {
            return Err(Reason::Type);
        } else if facts.columns.len() > MAX_GUARDED_COLUMNS {
            return Err(Reason::Size);
        }
        // A guard that was prepared before a change would fail once on every connection.
        let version = format!("{:?} {last_change:?}", facts.columns);
        let width: usize = facts.tables.iter().map(|it| it.width).sum();
        let guards = [false, true].map(|has_settings| {
            let parts = guard(analysis, &facts, has_settings);
            let sql = parts.concat();
            Guard {
                key: xxh3_128([sql.as_bytes(), version.as_bytes()].concat().as_slice()),
                bytes: (24 << 10) + 64 * sql.len() + 150 * width + 1_200 * facts.columns.len(),
                parts,
            }
        });
        Ok(Self {
            at,
            lifts_strings: facts.columns.iter().any(|it| !is_plain_type(it.type_oid)),
            guards,
            bytes: read_bytes(analysis, &facts.tables),
        })
    }
}

/// Estimates a read's statement and plan, from measurements with `pg_backend_memory_contexts`. Each table lists all of
/// its columns, and so does each join above it.
fn read_bytes(analysis: &Analysis, tables: &[Table]) -> usize {
    let widths = || tables.iter().map(|it| it.width);
    let (all, widest) = (widths().sum::<usize>(), widths().max().unwrap_or_default());
    let starred = analysis.stars[0] * all + analysis.stars[1] * widest;
    (12 << 10)
        + 300 * analysis.tokens
        + (4 << 10) * tables.len()
        + all * (130 + 230 * tables.len())
        + 1_200 * starred
}

/// A string that means the same under every setting.
pub(crate) fn literal(text: &str) -> String {
    format!("E'{}'", text.replace('\\', r"\\").replace('\'', "''"))
}

/// Holds if the name still means this table, and no policy applies to it.
fn table_condition(table: &TableName, oid: u32) -> String {
    let (name, oid) = (literal(&table.sql()), format!("'{oid}'::pg_catalog.oid"));
    let is_same = match table.schema {
        Some(_) => format!("pg_catalog.to_regclass({name})::pg_catalog.oid {EQUALS} {oid}"),
        // Only an analysis resolves the constant, so an execution parses no name.
        None => format!(
            "{name}::pg_catalog.regclass::pg_catalog.oid {EQUALS} {oid} AND pg_catalog.pg_table_is_visible({oid})"
        ),
    };
    format!("{is_same} AND NOT pg_catalog.row_security_active({oid})")
}

/// The unused `WITH` query locks the tables, and makes the server analyze the guard again whenever one changes. That
/// fails if the type of a returned column differs. The planner removes all but the condition.
fn guard(analysis: &Analysis, facts: &Facts, has_settings: bool) -> [String; 2] {
    let (mut locks, mut columns, mut conditions) = (Vec::new(), Vec::new(), Vec::new());
    for (index, ((table, _), Table { oid, row_type, .. })) in
        analysis.tables.iter().zip(&facts.tables).enumerate()
    {
        if analysis.tables[..index].iter().any(|(it, _)| it == table) {
            continue;
        }
        locks.push(format!(
            "_gcache_proxy_{index} AS (SELECT FROM {})",
            table.sql()
        ));
        if has_all_columns(analysis) {
            columns.push(format!("(NULL::{row_type}).*"));
        } else {
            let own = facts.columns.iter().filter(|it| it.place == index + 1);
            columns
                .extend(own.map(|it| format!("(NULL::{row_type}).{}", quote_identifier(&it.name))));
        }
        conditions.push(table_condition(table, *oid));
    }
    if !analysis.guarded_functions.is_empty() {
        let names = array_text(analysis.guarded_functions.iter().map(Some));
        conditions.push(format!(
            "NOT EXISTS (SELECT FROM pg_catalog.pg_proc WHERE proname {EQUALS} ANY ({}::pg_catalog.name[]) \
             AND (proacl IS NOT NULL OR oid OPERATOR(pg_catalog.>) '16383' \
             AND oid OPERATOR(pg_catalog.<>) ALL ({}::pg_catalog.oid[])))",
            literal(&names),
            literal(&facts.overloads)
        ));
    }
    let is_exact = |it: &Column| !it.is_domain && EXACT_TYPES.contains(&it.type_oid);
    if analysis.converts_types || has_all_columns(analysis) || !facts.columns.iter().all(is_exact) {
        conditions.extend(["pg_operator", "pg_cast"].iter().zip(facts.newest).map(|(catalog, oid)| {
            format!("(SELECT pg_catalog.max(oid) FROM pg_catalog.{catalog}) {EQUALS} '{oid}'::pg_catalog.oid")
        }));
    }
    for (name, value) in SETTINGS
        .iter()
        .zip(&facts.settings)
        .filter(|_| has_settings)
    {
        conditions.push(format!(
            "pg_catalog.current_setting('{name}') {EQUALS} {}",
            literal(value)
        ));
    }
    let (locks, columns) = (locks.join(", "), columns.join(", "));
    [
        format!("WITH {locks} SELECT {columns} WHERE CASE WHEN "),
        format!(
            "{} THEN false ELSE pg_catalog.current_setting('{FAILURE}') IS NULL END",
            conditions.join(" AND ")
        ),
    ]
}
