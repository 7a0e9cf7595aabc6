//! Decides from the catalog whether a read is deterministic, and writes the probe that validates its replies. Pure.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::Duration;

use serde::Deserialize;
use xxhash_rust::xxh3::xxh3_128;

use super::columns::{Column, SUMMARIES};
use super::freshness::{Basis, Moment};
use super::probe::{self, Probe, Statement};
use super::reason::Reason;
use super::syntax::Syntax;
use crate::check::queries::with_qualified_operators;
use crate::preparation::{is_plain_type, literal};
use crate::protocol::values::array_text;
use gcache_core::changes::feed::{Origin, Tag};
use gcache_postgres::{GUARD_VERSION, LOST_DEFAULT_VERSIONS, STABLE_BUILT_INS};
use gcache_types::sql_names::TableName;

pub(super) static QUERY: LazyLock<Statement> = LazyLock::new(|| {
    let stable = STABLE_BUILT_INS
        .split(' ')
        .chain(["timestamp", "timestamptz", "time"]);
    let sql = with_qualified_operators(include_str!("profile.sql"))
        .replace("$STABLE", &literal(&array(stable)))
        .replace("$LOST_DEFAULT", &literal(&array(LOST_DEFAULT_VERSIONS)))
        .replace("$SIMPLE", &literal(&array(SIMPLE_TYPES)))
        .replace("$SUMMARIES", &literal(&array(SUMMARIES.split(' '))))
        .replace("$GUARD", &literal(GUARD_VERSION))
        .replace("$SESSION", &probe::session_columns(true, &[]));
    Statement::new(sql)
});

/// With a planner setting such as `enable_sort = off`, the server would spend seconds on compiling [`QUERY`]. Planning
/// it takes longer than running it.
pub(super) const SETTINGS: &str = "SELECT pg_catalog.set_config('jit', 'off', true), \
    pg_catalog.set_config('plan_cache_mode', 'force_generic_plan', true)";

const MAX_TABLES: usize = 4_096;
const MAX_PRIVILEGES: usize = 256;

/// Their input and output depend only on settings that the server reports, and on `timezone_abbreviations`.
const SIMPLE_TYPES: [u32; 21] = [
    16, 18, 19, 20, 21, 23, 25, 26, 114, 650, 869, 1042, 1043, 1082, 1083, 1114, 1184, 1186, 1700,
    2950, 3802,
];

const BYTEA: u32 = 17;
const FLOATS: [u32; 2] = [700, 701];

/// Its input uses the current date.
const TIMETZ: u32 = 1266;

/// These are not [plain](is_plain_type), but depend only on settings and on objects whose DDL the guard announces.
const XML: u32 = 142;
const REGCONFIG: u32 = 3734;

/// The other built-in settings that the server does not report, and that can affect a reply.
const OTHER_SETTINGS: [&str; 7] = [
    "lc_monetary",
    "lc_numeric",
    "lc_time",
    "default_text_search_config",
    "quote_all_identifiers",
    "xmlbinary",
    "xmloption",
];

fn array(values: impl IntoIterator<Item = impl ToString>) -> String {
    array_text(values.into_iter().map(|it| Some(it.to_string())))
}

/// The arguments of [`QUERY`].
pub(super) fn arguments(syntax: &Syntax, origin: &Origin) -> [String; 11] {
    [
        array(syntax.tables.keys()),
        array(&syntax.functions),
        array(&syntax.fields),
        syntax.has_scalar_fields.to_string(),
        array(&syntax.operators),
        array(&syntax.types),
        array(&syntax.declared),
        array(syntax.temporal.keys()),
        array(&syntax.schemas),
        origin.publication.clone(),
        array(syntax.columns.names()),
    ]
}

/// The first column of [`QUERY`].
#[derive(Deserialize)]
struct Facts {
    refusal: Option<Reason>,
    /// The OID, name and schema of each of the read's tables.
    named: Vec<Option<(u32, String, String)>>,
    tables: Vec<u32>,
    /// `None` if the read depends on whole tables.
    columns: Option<Vec<Column>>,
    /// Each relation that needs a privilege, with 0 or the view whose owner must have it.
    readers: Vec<(u32, u32)>,
    schemas: Vec<u32>,
    /// Those that not every role may call.
    functions: Vec<u32>,
    /// Without arrays, domains and enums.
    types: Vec<u32>,
    has_arrays: bool,
    has_views: bool,
    has_extensions: bool,
    has_text_search: bool,
    /// Whether a table hides another in the search path.
    is_shadowing: bool,
    temporal: Option<BTreeMap<String, bool>>,
    /// Of its catalog rows, in any order.
    versions: Vec<String>,
    writers: Vec<u32>,
    may_prepare: bool,
}

impl Facts {
    fn check(&self, syntax: &Syntax) -> Result<(), Reason> {
        self.refusal.map_or(Ok(()), Err)?;
        let mut named = syntax.tables.values().zip(&self.named);
        let is_refused = |it: &u32| {
            *it == TIMETZ || *it < 10_000 && !is_plain_type(*it) && ![XML, REGCONFIG].contains(it)
        };
        let is_temporal = |(name, is_defined): (&String, &bool)| {
            *(self.temporal.as_ref().and_then(|it| it.get(name))).unwrap_or(is_defined)
        };
        if self.named.len() != syntax.tables.len()
            || !named.all(|(may_be_common, it)| *may_be_common != it.is_some())
            || self.schemas.len() != syntax.schemas.len()
        {
            Err(Reason::Relation)
        } else if self.tables.is_empty() {
            Err(Reason::NoTable)
        } else if self.types.iter().any(is_refused) {
            Err(Reason::Type)
        } else if !syntax.temporal.iter().all(is_temporal) {
            Err(Reason::Clock)
        } else if self.tables.len() > MAX_TABLES
            || self.readers.len() + self.functions.len() > MAX_PRIVILEGES
        {
            Err(Reason::Size)
        } else {
            Ok(())
        }
    }

    /// Each setting that a probe reads costs the server as much as a privilege.
    fn settings<'a>(&self, syntax: &Syntax, origin: &'a Origin) -> Vec<&'a str> {
        let is_known = |it: &u32| SIMPLE_TYPES.contains(it) || FLOATS.contains(it) || *it == BYTEA;
        let needs_all = syntax.computes
            || self.has_views
            || self.has_extensions
            || !self.types.iter().all(is_known);
        let has = |oids: &[u32]| self.types.iter().any(|it| oids.contains(it));
        let has_arrays = self.has_arrays || syntax.has_arrays;
        let mut settings = Vec::new();
        for (name, is_needed) in [
            (
                "timezone_abbreviations",
                syntax.has_values && has(&[1083, 1114, 1184]),
            ),
            ("array_nulls", syntax.has_values && has_arrays),
            ("transform_null_equals", syntax.compares_with_null),
            ("extra_float_digits", has(&FLOATS)),
            ("bytea_output", has(&[BYTEA])),
        ] {
            settings.extend((is_needed || needs_all).then_some(name));
        }
        if needs_all {
            settings.extend(OTHER_SETTINGS);
        }
        if self.has_extensions || self.types.iter().any(|it| *it > 16_383) {
            settings.extend(origin.settings.iter().map(String::as_str));
        }
        settings
    }

    fn privileges(&self) -> Vec<String> {
        let oid = |it: &u32| format!("'{it}'::pg_catalog.oid");
        let test = |kind: &str, arguments: String, privilege: &str| {
            format!("pg_catalog.has_{kind}_privilege({arguments}, '{privilege}'::pg_catalog.text)")
        };
        // `REASSIGN OWNED` runs no event trigger.
        let tables = self.readers.iter().map(|(table, view)| match view {
            0 => oid(table),
            _ => format!(
                "(SELECT relowner FROM pg_catalog.pg_class WHERE oid OPERATOR(pg_catalog.=) {}), {}",
                oid(view),
                oid(table)
            ),
        });
        let schemas = self
            .schemas
            .iter()
            .map(|it| test("schema", oid(it), "USAGE"));
        let functions = (self.functions.iter()).map(|it| test("function", oid(it), "EXECUTE"));
        (tables.map(|it| test("table", it, "SELECT")))
            .chain(schemas)
            .chain(functions)
            .collect()
    }
}

/// What the reads with the same names mean in one context.
#[derive(Debug)]
pub(super) struct Profile {
    pub(super) basis: Basis,
    pub(super) probe: Probe,
    /// A hash of its catalog rows. None of their versions can return once it has changed.
    digest: u128,
    /// A reply is valid only with the same. It has the digest, and any migration's moment if that omits an object.
    pub(super) version: (u128, Moment),
    /// A statement that the client has parsed before this time may have resolved a name otherwise.
    pub(super) certain_since: Duration,
    /// The moment of the last migration before it, and whether a function could then run SQL's `PREPARE`.
    pub(super) catalog: Moment,
    pub(super) may_prepare: bool,
}

/// The circumstances of a catalog query when it was sent.
#[derive(Clone, Copy)]
pub(super) struct Inquiry {
    pub(super) moment: Moment,
    /// The moment and the time of the last migration or gap.
    pub(super) catalog_changed: (Moment, Duration),
}

impl Profile {
    pub(super) fn bytes(&self) -> usize {
        let statements = self.probe.forms.iter().chain([&self.probe.locks]);
        size_of::<Self>()
            + 4 * (self.basis.tables.len() + self.basis.writers.len())
            + size_of_val(&self.basis.tags[..])
            + statements.map(|it| it.sql.capacity()).sum::<usize>()
    }

    /// Takes the first column of [`QUERY`]. The role's witness must have followed the feed since any `previous` profile.
    pub(super) fn new(
        json: &[u8],
        syntax: &Syntax,
        origin: &Origin,
        inquiry: Inquiry,
        previous: Option<&Self>,
    ) -> Result<Self, Reason> {
        let mut facts: Facts = serde_json::from_slice(json).map_err(|_| Reason::Encoding)?;
        facts.check(syntax)?;
        facts.versions.sort_unstable();
        let digest = xxh3_128(format!("{:?}", (&facts.named, &facts.versions)).as_bytes());
        let previous = previous.filter(|it| it.digest == digest);
        // The feed has reported, or will report, the writers that have begun since.
        (facts.writers).retain(|xid| previous.is_none_or(|it| it.basis.writers.contains(xid)));
        let (changed_at, changed_time) = inquiry.catalog_changed;
        let is_complete = !(syntax.uses_other_objects
            || facts.has_text_search
            || facts.has_extensions
            || facts
                .types
                .iter()
                .any(|it| *it > 16_383 || *it == REGCONFIG));
        let oids = facts.named.iter().map(|it| Some(it.as_ref()?.0));
        let named = (syntax.tables.keys().zip(oids)).filter_map(|(name, it)| Some((&**name, it?)));
        let tags = match &facts.columns {
            Some(catalog) => syntax.columns.tags(named, catalog),
            None => Vec::from_iter(facts.tables.iter().map(|it| Tag::any(*it))),
        };
        let locked = facts
            .named
            .iter()
            .flatten()
            .map(|(_, name, schema)| TableName {
                schema: Some(schema.clone()),
                name: name.clone(),
            });
        Ok(Self {
            probe: Probe::new(locked, &facts.privileges(), &facts.settings(syntax, origin)),
            digest,
            version: (digest, if is_complete { 0 } else { changed_at }),
            certain_since: if syntax.compares_with_null {
                // `transform_null_equals` has applied when the statement was parsed.
                Duration::MAX
            } else if facts.is_shadowing || facts.has_extensions {
                previous.map_or(changed_time, |it| it.certain_since)
            } else {
                Duration::ZERO
            },
            catalog: changed_at,
            may_prepare: facts.may_prepare,
            basis: Basis {
                moment: inquiry.moment,
                tables: facts.tables,
                tags,
                writers: facts.writers,
            },
        })
    }
}
