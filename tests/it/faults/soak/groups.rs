//! The cache groups, the traffic that each gets, and the format of their values. Pure.
//!
//! A value is `GROUP:KEY:VERSION:LOADED:REPLICA:PADDING`. The group's query adds the database's clock and role, so a
//! response shows which load it came from.

use std::time::Duration;

/// Keys from this one up have no row, and a statement that contains one takes [`SLOW_QUERY`].
pub(super) const FIRST_SLOW_KEY: u32 = 1_000_000;

const SLOW_QUERY: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug)]
pub(super) struct Group {
    /// Also the name of its table.
    pub(super) name: &'static str,
    /// The keys below this one have a row.
    pub(super) rows: u32,
    pub(super) ttl: Duration,
    pub(super) stale: Duration,
    pub(super) stale_if_error: Duration,
    pub(super) admission: &'static str,
    /// With `refuse`, a plain RESP read has a staleness bound after an invalidation.
    pub(super) on_isolated: &'static str,
    /// The group option. Without it, only frontends with `hot.max_age` serve the group locally.
    pub(super) near_cache: bool,
    /// A key's padding is `max_bytes >> (key % size_classes)` bytes long.
    pub(super) max_bytes: usize,
    pub(super) size_classes: u32,
    /// The duration of every statement.
    pub(super) query_time: Duration,
    pub(super) traffic: Traffic,
}

/// Intervals are the mean pause of one client between two operations.
#[derive(Clone, Copy, Debug)]
pub(super) struct Traffic {
    pub(super) readers: usize,
    pub(super) read_interval: Duration,
    /// How many times in a row a reader sends the same request.
    pub(super) repeats: u32,
    /// The most keys in a multi-key request.
    pub(super) batch: usize,
    pub(super) write_interval: Duration,
    pub(super) reset_interval: Option<Duration>,
    /// The pause between bursts of concurrent multi-gets for all rows and one slow key.
    pub(super) burst_interval: Option<Duration>,
}

const fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

const fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Keys that are read rarely, so that old and expired entries are still cached when their partition moves.
pub(super) const COLD: Group = Group {
    name: "cold",
    rows: 1200,
    ttl: seconds(15),
    stale: Duration::ZERO,
    stale_if_error: seconds(30),
    admission: "auto",
    on_isolated: "refuse",
    near_cache: true,
    max_bytes: 128,
    size_classes: 4,
    query_time: Duration::ZERO,
    traffic: Traffic {
        readers: 6,
        read_interval: millis(80),
        repeats: 1,
        batch: 8,
        write_interval: millis(80),
        reset_interval: None,
        burst_interval: None,
    },
};

/// Keys that are read often enough for the near cache, with stale-while-revalidate.
const HOT: Group = Group {
    name: "hot",
    rows: 4,
    ttl: seconds(1),
    stale: seconds(2),
    stale_if_error: Duration::ZERO,
    on_isolated: "serve",
    traffic: Traffic {
        readers: 3,
        read_interval: millis(15),
        repeats: 30,
        batch: 3,
        write_interval: millis(300),
        reset_interval: Some(seconds(15)),
        burst_interval: None,
    },
    ..COLD
};

/// A slow query that keeps the load slots busy, so that misses from before and after an invalidation share a batch.
/// Resets are far enough apart for the replicas to pass the fence of the previous one.
const SLOW: Group = Group {
    name: "slow",
    rows: 100,
    ttl: millis(1500),
    stale_if_error: Duration::ZERO,
    on_isolated: "serve",
    query_time: millis(600),
    traffic: Traffic {
        readers: 48,
        read_interval: millis(200),
        repeats: 1,
        batch: 12,
        write_interval: millis(500),
        reset_interval: Some(seconds(5)),
        burst_interval: None,
    },
    ..COLD
};

/// Large values that bursts of multi-gets hold in a frontend while they wait for a slow key.
const BULK: Group = Group {
    name: "bulk",
    rows: 64,
    ttl: seconds(30),
    admission: "lru",
    near_cache: false,
    max_bytes: 60_000,
    size_classes: 1,
    traffic: Traffic {
        readers: 1,
        read_interval: millis(200),
        repeats: 1,
        batch: 4,
        write_interval: seconds(1),
        reset_interval: None,
        burst_interval: Some(seconds(7)),
    },
    ..COLD
};

/// Returns the groups of a run.
pub(super) fn all(document_bytes: usize, near_cache: bool) -> Vec<Group> {
    // Values of many sizes. At the larger sizes, they cause evictions.
    let documents = Group {
        name: "documents",
        rows: 2000,
        ttl: seconds(40),
        stale: seconds(5),
        on_isolated: "serve",
        max_bytes: document_bytes,
        size_classes: 10,
        traffic: Traffic {
            readers: 3,
            read_interval: millis(250),
            write_interval: millis(500),
            reset_interval: Some(seconds(50)),
            ..COLD.traffic
        },
        ..COLD
    };
    let mut groups = vec![COLD, HOT, SLOW, BULK, documents];
    for group in &mut groups {
        group.near_cache &= near_cache;
    }
    groups
}

/// What a well-formed value says about its load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) version: u64,
    /// The database's wall clock during the load, since the Unix epoch.
    pub(super) loaded_unix: Duration,
    pub(super) is_from_replica: bool,
}

impl Group {
    /// The statements that create the group's table.
    pub(super) fn schema(&self) -> String {
        let Self { name, rows, .. } = self;
        format!(
            "CREATE TABLE {name} (id bigint PRIMARY KEY, version bigint NOT NULL); \
             INSERT INTO {name} SELECT id, 0 FROM generate_series(0, {rows} - 1) id;"
        )
    }

    /// The statement that raises rows to `version`. It can be retried.
    pub(super) fn update(&self, keys: &[u32], version: u64) -> String {
        let name = self.name;
        format!(
            "UPDATE {name} SET version = greatest(version, {version}) WHERE id = ANY(ARRAY{keys:?})"
        )
    }

    /// The group's section of the groups file.
    pub(super) fn definition(&self, copies: u8) -> String {
        let Self {
            name,
            admission,
            on_isolated,
            near_cache,
            max_bytes,
            size_classes,
            ..
        } = self;
        let [slow, usual] =
            [SLOW_QUERY - self.query_time, self.query_time].map(|time| time.as_secs_f64());
        let [ttl, stale, stale_if_error] =
            [self.ttl, self.stale, self.stale_if_error].map(|time| time.as_millis());
        format!(
            "[groups.{name}]\n\
             query = \"SELECT k, concat_ws(':', '{name}', id, version, \
               (extract(epoch FROM clock_timestamp()) * 1000000)::bigint, pg_is_in_recovery(), \
               repeat(chr(97 + (id % 26)::int), {max_bytes} >> (id % {size_classes})::int)) \
               FROM unnest($1) AS k JOIN {name} ON id = k WHERE (SELECT pg_sleep({usual})) IS NOT NULL \
               AND CASE WHEN k < {FIRST_SLOW_KEY} THEN true ELSE (SELECT pg_sleep({slow})) IS NULL END\"\n\
             key_type = 'bigint'\ncontent_type = 'text/plain'\nmax_value_bytes = '128KiB'\n\
             ttl = '{ttl}ms'\nstale = '{stale}ms'\nstale_if_error = '{stale_if_error}ms'\n\
             admission = '{admission}'\non_isolated = '{on_isolated}'\ncopies = {copies}\n\
             near_cache = {near_cache}\n"
        )
    }

    /// Returns `None` unless `value` is a complete value of this key.
    pub(super) fn parse(&self, key: u32, value: &str) -> Option<Row> {
        let rest = value.strip_prefix(&format!("{}:{key}:", self.name))?;
        let mut fields = rest.splitn(4, ':');
        let row = Row {
            version: fields.next()?.parse().ok()?,
            loaded_unix: Duration::from_micros(fields.next()?.parse().ok()?),
            is_from_replica: fields.next()? == "t",
        };
        let letter = char::from_u32(97 + key % 26)?.to_string();
        let padding = letter.repeat(self.max_bytes >> (key % self.size_classes));
        (fields.next()? == padding).then_some(row)
    }
}

#[test]
fn a_value_of_another_key_or_group_or_with_damaged_padding_is_rejected() {
    let value = format!("cold:3:17:2000000:t:{}", "d".repeat(16));
    let row = Row {
        version: 17,
        loaded_unix: seconds(2),
        is_from_replica: true,
    };
    assert_eq!(COLD.parse(3, &value), Some(row));
    assert_eq!(COLD.parse(55, &value), None);
    assert_eq!(HOT.parse(3, &value), None);
    assert_eq!(COLD.parse(3, &value[..value.len() - 1]), None);
    assert_eq!(COLD.parse(3, &value.replace("dd", "de")), None);
}
