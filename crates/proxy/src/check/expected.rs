//! The session in which gcache loads a group's results, and how a client's settings compare with it. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Deserialize;

use gcache_sql::model::comparison::is_compared;
use gcache_sql::model::keys::sha256_hex;

/// The settings that are judged individually. The others follow them in [`Expected::names`].
const OWN_SETTINGS: [&str; 8] = [
    "transaction_isolation",
    "TimeZone",
    "IntervalStyle",
    "extra_float_digits",
    "statement_timeout",
    "transaction_timeout",
    "idle_session_timeout",
    "idle_in_transaction_session_timeout",
];

/// gcache and the proxy read SQL and text in this way.
const REQUIRED: [(&str, &str); 2] = [
    ("client_encoding", "UTF8"),
    ("standard_conforming_strings", "on"),
];

const DEFAULT_INTERVAL_STYLE: &str = "postgres";

/// The name of a cause in `crates/sql/src/usage/bypasses.txt`, and its arguments.
pub(crate) type Cause = (&'static str, Vec<String>);

/// A reply to `GCACHE.SESSION`.
#[derive(Debug)]
pub(crate) struct Expected {
    /// Changes with the reply.
    pub(crate) id: u64,
    pub(crate) database_oid: u32,
    /// In microseconds since 1970. It identifies the server, even among copies of one cluster.
    pub(crate) server_started_us: i64,
    /// The text of `current_schemas(false)`.
    pub(crate) schemas: String,
    pub(crate) max_staleness: Duration,
    pub(crate) max_wait: Duration,
    pub(crate) max_argument_bytes: usize,
    has_interval_styles: bool,
    fixed: BTreeMap<String, String>,
    comparison: Comparison,
}

#[derive(Deserialize)]
struct Reply {
    database_oid: u32,
    server_started_us: Option<String>,
    schemas: String,
    max_staleness_ms: u64,
    max_wait_ms: u64,
    max_argument_bytes: Option<usize>,
    #[serde(default)]
    features: Vec<String>,
    settings: BTreeMap<String, String>,
    comparison: Option<Comparison>,
}

#[derive(Debug, Deserialize)]
struct Comparison {
    role: String,
    digests: BTreeMap<String, Vec<String>>,
}

/// What the settings of a client's session mean for a lookup.
#[derive(Clone, Debug, Default)]
pub(crate) struct Settings {
    pub(crate) is_read_committed: bool,
    /// `None` for UTC.
    pub(crate) zone: Option<String>,
    /// `None` for the default.
    pub(crate) interval_style: Option<String>,
    pub(crate) statement_timeout: Option<Duration>,
    pub(crate) transaction_timeout: Option<Duration>,
    /// The name and value of the timeout outside a transaction, and inside one.
    pub(crate) idle_timeouts: [Option<(&'static str, Duration)>; 2],
    pub(crate) differences: Vec<Cause>,
}

impl Expected {
    /// # Errors
    /// Why the proxy cannot use this gcache.
    pub(crate) fn parse(json: &[u8]) -> Result<Self, &'static str> {
        const OLD: &str = "gcache is too old; upgrade it, and run `gcache cluster finalize`";
        let reply: Reply = serde_json::from_slice(json).map_err(|_| OLD)?;
        let comparison = (reply.comparison).ok_or("gcache's role may not read pg_settings")?;
        let mut fixed = reply.settings;
        fixed.retain(|name, _| !OWN_SETTINGS.contains(&&**name));
        fixed.extend(REQUIRED.map(|(name, value)| (name.to_owned(), value.to_owned())));
        // The names become part of an SQL literal.
        let is_plain = |name: &String| {
            name.bytes()
                .all(|it| it.is_ascii_alphabetic() || it == b'_')
        };
        if !(fixed.keys().all(is_plain) && comparison.digests.keys().all(|it| is_compared(it))) {
            return Err("gcache has sent an invalid name of a setting");
        }
        let started = reply.server_started_us.and_then(|it| it.parse().ok());
        Ok(Self {
            id: xxhash_rust::xxh3::xxh3_64(json),
            database_oid: reply.database_oid,
            server_started_us: started.ok_or("gcache has not identified its server")?,
            schemas: reply.schemas,
            max_staleness: Duration::from_millis(reply.max_staleness_ms),
            max_wait: Duration::from_millis(reply.max_wait_ms),
            max_argument_bytes: reply.max_argument_bytes.ok_or(OLD)?,
            has_interval_styles: reply.features.iter().any(|it| it == "intervals"),
            fixed,
            comparison,
        })
    }

    /// The settings that a check reads.
    pub(crate) fn names(&self) -> Vec<&str> {
        let others = self.fixed.keys().chain(self.comparison.digests.keys());
        OWN_SETTINGS
            .into_iter()
            .chain(others.map(String::as_str))
            .collect()
    }

    /// Takes the values of [`Self::names`], with an empty one for a setting that the session lacks.
    pub(crate) fn compare(&self, values: &[&str]) -> Option<Settings> {
        let (
            [
                isolation,
                zone,
                style,
                float_digits,
                statement,
                transaction,
                idle,
                in_transaction,
            ],
            rest,
        ) = values.split_first_chunk()?;
        let (fixed, digested) = rest.split_at_checked(self.fixed.len())?;
        (digested.len() == self.comparison.digests.len()).then_some(())?;
        let must_be = |name: &str, value: &str| ("fixed-setting", vec![name.into(), value.into()]);
        let mut differences: Vec<Cause> = (self.fixed.iter().zip(fixed))
            .filter(|((_, expected), value)| expected != *value)
            .map(|((name, expected), _)| must_be(name, expected))
            .collect();
        // Every positive value selects the shortest exact output.
        if !matches!(*float_digits, "1" | "2" | "3") {
            differences.push(must_be("extra_float_digits", "1"));
        }
        if *style != DEFAULT_INTERVAL_STYLE && !self.has_interval_styles {
            differences.push(must_be("IntervalStyle", DEFAULT_INTERVAL_STYLE));
        }
        for ((name, digests), value) in self.comparison.digests.iter().zip(digested) {
            let digest = sha256_hex(value.as_bytes());
            if !digests.iter().any(|it| *it == digest[..16]) {
                differences.push(("setting", vec![name.clone(), self.comparison.role.clone()]));
            }
        }
        let [.., idle_name, in_transaction_name] = OWN_SETTINGS;
        Some(Settings {
            is_read_committed: matches!(*isolation, "read committed" | "read uncommitted"),
            zone: (!matches!(*zone, "UTC" | "Etc/UTC")).then(|| (*zone).to_owned()),
            interval_style: (*style != DEFAULT_INTERVAL_STYLE).then(|| (*style).to_owned()),
            statement_timeout: timeout(statement),
            transaction_timeout: timeout(transaction),
            idle_timeouts: [
                timeout(idle).map(|it| (idle_name, it)),
                timeout(in_transaction).map(|it| (in_transaction_name, it)),
            ],
            differences,
        })
    }
}

#[cfg(test)]
impl Expected {
    /// A session with default settings, on a server that started at the epoch of binary timestamps.
    pub(crate) fn example() -> Self {
        let json = br#"{"database_oid": 5, "server_started_us": "946684800000000", "schemas": "{public}",
            "max_staleness_ms": 10000, "max_wait_ms": 1000, "max_argument_bytes": 1000, "settings": {},
            "comparison": {"role": "gcache", "digests": {}}}"#;
        Self::parse(json).expect("it is valid")
    }
}

/// Parses a value such as `1500ms`. `None` if the timeout is disabled.
fn timeout(text: &str) -> Option<Duration> {
    let (number, unit) = text.split_at(text.find(|it: char| !it.is_ascii_digit())?);
    let unit_ms = match unit {
        "s" => 1_000,
        "min" => 60_000,
        "h" => 3_600_000,
        "d" => 86_400_000,
        _ => 1,
    };
    Some(Duration::from_millis(
        u64::from(number.parse::<u32>().ok()?) * unit_ms,
    ))
}
