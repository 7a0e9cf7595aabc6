//! `GCACHE.QUERY` and `GCACHE.SESSION`, with which driver hooks read statement groups.

use std::num::{NonZeroU16, NonZeroU64};

use bytes::{Bytes, BytesMut};
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64;

use super::errors::ErrorReply;
use super::parser::Args;
use crate::payoff::{Advice, Skip};
use crate::request::Core;
use gcache_core::topology::model::group::CacheGroup;
use gcache_postgres::OUTPUT_SETTINGS;
use gcache_sql::model::comparison::{Comparison, IGNORED_PREFIXES};
use gcache_sql::model::keys::{IntervalStyle, MAX_LONG_REQUEST_BYTES};
use gcache_sql::model::rows::rows_range;
use gcache_sql::{SESSION_SETTINGS, TextRead};
use gcache_types::ids::{Epoch, as_millis};

/// The longest `WAIT`. A larger one counts as this.
const MAX_WAIT_MS: u16 = 60_000;

/// The hash of a result's column names and types.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ColumnsId(NonZeroU64);

impl ColumnsId {
    fn new(hash: u64) -> Self {
        Self(NonZeroU64::new(hash).unwrap_or(NonZeroU64::MAX))
    }

    fn parse(text: &[u8]) -> Result<Self, ErrorReply> {
        let hash = str::from_utf8(text).ok().and_then(|it| it.parse().ok());
        let error = || {
            ErrorReply::generic("COLUMNS must be 0, or the columns parameter of an earlier status")
        };
        hash.map(Self::new).ok_or_else(error)
    }

    /// Adds the ID of the result's columns to its status. If it is this one, only the rows remain of the result.
    pub(super) fn omit_from(self, result: &mut Bytes, status: &mut BytesMut) {
        let Some(rows) = rows_range(result) else {
            return;
        };
        let id = Self::new(xxh3_64(&result[..rows.start]));
        status.extend_from_slice(b"; columns=");
        status.extend_from_slice(itoa::Buffer::new().format(id.0.get()).as_bytes());
        if id == self {
            *result = result.slice(rows);
        }
    }
}

/// The arguments of `GCACHE.QUERY`.
pub(super) struct Query<'a> {
    sql: &'a [u8],
    pub(super) after: Option<&'a [u8]>,
    pub(super) has_status: bool,
    pub(super) is_cached_only: bool,
    pub(super) wait_ms: Option<NonZeroU16>,
    pub(super) known_columns: Option<ColumnsId>,
    /// The oldest view that may answer.
    pub(super) epoch: Epoch,
    zone: Option<&'a [u8]>,
    interval_style: Option<IntervalStyle>,
    /// The zero-based positions of the arguments that are NULL, in ascending order.
    nulls: Vec<usize>,
    arguments: Args<'a>,
}

impl<'a> Query<'a> {
    pub(super) fn parse(args: Args<'a>) -> Result<Self, ErrorReply> {
        let is_at = |index: usize, word: &str| {
            index < args.len() && args.at(index).eq_ignore_ascii_case(word.as_bytes())
        };
        let has_after = is_at(2, "after") && args.len() > 3;
        let mut next = if has_after { 4 } else { 2 };
        let has_status = is_at(next, "status");
        next += usize::from(has_status);
        let is_cached_only = is_at(next, "cached");
        next += usize::from(is_cached_only);
        let has_wait = is_at(next, "wait") && next + 1 < args.len();
        let wait_ms = has_wait
            .then(|| parse_wait(args.at(next + 1)))
            .transpose()?;
        next += 2 * usize::from(has_wait);
        let mut option = |word| {
            let value = (is_at(next, word) && next + 1 < args.len()).then(|| args.at(next + 1));
            next += 2 * usize::from(value.is_some());
            value
        };
        let columns = has_status.then(|| option("columns")).flatten();
        let epoch = option("epoch");
        let (zone, intervals, nulls) = (option("zone"), option("intervals"), option("nulls"));
        if is_at(next, "args") {
            next += 1;
        } else if next != args.len() {
            let usage = "syntax error; expected GCACHE.QUERY group sql [AFTER token|now] [STATUS] [CACHED] [WAIT ms] [COLUMNS id] [EPOCH n] [ZONE name] [INTERVALS style] [NULLS n,...] [ARGS value ...]";
            return Err(ErrorReply::generic(usage));
        }
        Ok(Self {
            sql: args.at(1),
            after: has_after.then(|| if is_at(3, "now") { b"now" } else { args.at(3) }),
            has_status,
            is_cached_only,
            wait_ms,
            known_columns: columns.map(ColumnsId::parse).transpose()?,
            epoch: epoch.map_or(Ok(Epoch(0)), parse_epoch)?,
            zone,
            interval_style: intervals.map_or(Ok(None), parse_interval_style)?,
            nulls: nulls.map_or(Ok(Vec::new()), |it| parse_nulls(it, args.len() - next))?,
            arguments: args.slice(next..args.len()),
        })
    }

    /// Passes the read to `use_read`, or `None` if it is not UTF-8.
    pub(super) fn with_read<T>(&self, use_read: impl FnOnce(Option<TextRead<'_>>) -> T) -> T {
        let arguments = self.arguments.iter().enumerate().map(|(index, text)| {
            let is_null = self.nulls.binary_search(&index).is_ok();
            (!is_null).then(|| str::from_utf8(text)).transpose()
        });
        let arguments: Result<Vec<_>, _> = arguments.collect();
        let (sql, zone) = (
            str::from_utf8(self.sql),
            self.zone.map(str::from_utf8).transpose(),
        );
        use_read(match (sql, &arguments, zone) {
            (Ok(sql), Ok(arguments), Ok(zone)) => Some(TextRead {
                sql,
                arguments,
                zone: zone.filter(|it| *it != "UTC"),
                interval_style: self.interval_style,
            }),
            _ => None,
        })
    }
}

fn parse_nulls(text: &[u8], count: usize) -> Result<Vec<usize>, ErrorReply> {
    let position = |text| {
        str::from_utf8(text)
            .ok()?
            .parse::<usize>()
            .ok()?
            .checked_sub(1)
    };
    let positions: Option<Vec<usize>> = text.split(|it| *it == b',').map(position).collect();
    let is_valid =
        |it: &Vec<usize>| it.is_sorted_by(|a, b| a < b) && it.last().is_some_and(|it| *it < count);
    let error = || ErrorReply::generic("NULLS must be ascending positions in ARGS, such as 1,3");
    positions.filter(is_valid).ok_or_else(error)
}

fn parse_interval_style(text: &[u8]) -> Result<Option<IntervalStyle>, ErrorReply> {
    match str::from_utf8(text).ok().and_then(IntervalStyle::named) {
        None if text != b"postgres" => Err(ErrorReply::generic(
            "INTERVALS must be postgres, postgres_verbose, sql_standard or iso_8601",
        )),
        style => Ok(style),
    }
}

fn parse_epoch(text: &[u8]) -> Result<Epoch, ErrorReply> {
    let number = str::from_utf8(text).ok().and_then(|it| it.parse().ok());
    (number.map(Epoch)).ok_or_else(|| ErrorReply::generic("EPOCH must be that of a GCACHE.SYNC"))
}

fn parse_wait(text: &[u8]) -> Result<NonZeroU16, ErrorReply> {
    let ms = str::from_utf8(text)
        .ok()
        .and_then(|it| it.parse::<u64>().ok());
    ms.and_then(|ms| NonZeroU16::new(ms.min(MAX_WAIT_MS.into()) as u16))
        .ok_or_else(|| ErrorReply::generic("WAIT must be a positive number of milliseconds"))
}

/// Adds the parameters that the `Cache-Status` of a query with `WAIT` has.
pub(super) fn append_advice(advice: Advice, status: &mut BytesMut) {
    if let Some(ms) = advice.load_ms {
        status.extend_from_slice(b"; load=");
        status.extend_from_slice(itoa::Buffer::new().format(ms).as_bytes());
    }
    if advice.is_reload {
        status.extend_from_slice(b"; reload");
    }
    status.extend_from_slice(match advice.skip {
        Some(Skip::Arguments) => b"; skip=arguments",
        Some(Skip::Statement) => b"; skip=statement",
        Some(Skip::Briefly) => b"; skip=briefly",
        None => b"",
    });
}

pub(super) fn require_statements(group: &CacheGroup) -> Result<(), ErrorReply> {
    let error = || ErrorReply::generic(&format!("group {} is not a statement group", group.name));
    group.definition.statements().map(drop).ok_or_else(error)
}

/// Describes the session in which the group's statements run. `None` until the group has started.
pub(super) fn describe_session(core: &Core, group: &CacheGroup) -> Option<String> {
    let routing = core.router.routing();
    let database = routing.view.database.as_ref()?;
    let derivation = group.derivation.as_ref()?;
    let configured = derivation.settings.iter();
    let settings = OUTPUT_SETTINGS
        .into_iter()
        .filter(|(name, _)| !matches!(*name, "DateStyle" | "quote_all_identifiers"))
        .chain(
            SESSION_SETTINGS
                .into_iter()
                .zip(configured.map(String::as_str)),
        );
    // JavaScript cannot parse 64-bit numbers.
    let session = json!({
        "system_id": (database.system_id != 0).then(|| database.system_id.to_string()),
        "database_oid": database.oid,
        "server_started_us": database.server.map(|server| server.started_at_unix_us.to_string()),
        "schemas": &*database.schemas,
        "max_staleness_ms": as_millis(group.definition.follow.as_ref()?.max_staleness),
        "max_wait_ms": MAX_WAIT_MS,
        "ttl_ms": as_millis(group.definition.ttl),
        "settings": settings.collect::<Value>(),
        "comparison": derivation.comparison.as_deref().map(describe_comparison),
        "max_argument_bytes": MAX_LONG_REQUEST_BYTES,
        "features": ["columns", "nulls", "report", "sync", "zone", "intervals"],
    });
    Some(session.to_string())
}

fn describe_comparison(comparison: &Comparison) -> Value {
    let digests = comparison.digests.iter().map(|(name, digests)| {
        (
            name,
            Value::from_iter(digests.iter().map(|it| format!("{it:016x}"))),
        )
    });
    json!({
        "role": comparison.role,
        "digests": digests.collect::<Value>(),
        "ignored_prefixes": IGNORED_PREFIXES,
    })
}
