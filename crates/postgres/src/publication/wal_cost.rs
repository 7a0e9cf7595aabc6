//! Estimates the WAL that `REPLICA IDENTITY FULL` adds: each UPDATE and DELETE logs the old row with its TOAST values.

use std::collections::BTreeMap;
use std::fmt;

use bytesize::ByteSize;
use postgres_types::Type;
use serde::Deserialize;

use crate::error::PgError;
use crate::pool::one_shot::Parameter;
use crate::schema::session::Session;

/// The WAL of a single-row UPDATE and its commit, apart from the new row. From `bench/wal-volume`.
const UPDATE_OVERHEAD_BYTES: f64 = 170.0;

/// The cost is high if the WAL of an UPDATE grows by a larger factor. Only TOAST values can cause that.
const MAX_FACTOR: f64 = 2.2;

/// It is also high for a wider row, whose small updates `wal_level = logical` has already made several times larger.
const MAX_ROW_BYTES: f64 = 500.0;

/// Unless the table has this many scans for each update or delete. Narrow dependencies then save more than the WAL costs.
const READ_MOSTLY_SCANS: u64 = 20;

/// Joins and foreign keys can scan even a table that is written all the time, so its added WAL is limited too.
const READ_MOSTLY_BYTES_PER_SECOND: f64 = 100_000.0;

/// Counters that were just reset prove nothing, so this many changes are assumed in addition.
const ASSUMED_CHANGES: u64 = 10;

/// A table with this many inserts for each update or delete counts as append-only.
const APPEND_ONLY_INSERTS: u64 = 100;

/// The number of automatic ANALYZE runs that suggests steady inserts. A bulk load causes one.
const STEADY_AUTOANALYZE_COUNT: u64 = 3;

/// Above this factor, mistaking a long import for an append-only table would be too costly.
const MAX_APPEND_ONLY_FACTOR: f64 = 10.0;

const PAGE_BYTES: f64 = 8192.0;

/// A tuple's header and line pointer.
const TUPLE_OVERHEAD_BYTES: f64 = 28.0;

/// The size of a TOAST chunk, and the row size above which PostgreSQL moves values out of line.
const TOAST_CHUNK_BYTES: f64 = 2000.0;

/// The costs by table OID.
pub(crate) type WalCosts = BTreeMap<u32, WalCost>;

/// A row of `wal_cost.sql`.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
pub(crate) struct WalCost {
    oid: u32,
    heap_bytes: f64,
    toast_bytes: f64,
    /// `None` before the first VACUUM.
    toast_chunks: Option<f64>,
    /// 0 if unknown.
    pub(crate) rows: f64,
    dead_rows: f64,
    /// The average inline size of a row. `None` before the first ANALYZE.
    analyzed_width: Option<f64>,
    /// The size of a row with short values.
    declared_width: f64,
    inserts: u64,
    /// The number of updated and deleted rows.
    changes: u64,
    /// Of the table and its indexes.
    scans: u64,
    /// The period that the counters cover.
    counted_seconds: f64,
    autoanalyze_count: u64,
}

/// Reads the statistics of these tables with at most one query.
pub(crate) async fn read(session: Session<'_>, tables: Vec<u32>) -> Result<WalCosts, PgError> {
    if tables.is_empty() {
        return Ok(WalCosts::new());
    }
    let parameters: [Parameter<'_>; 1] = [(&tables, Type::OID_ARRAY)];
    let costs: Vec<WalCost> = session
        .documents(include_str!("wal_cost.sql"), &parameters)
        .await?;
    Ok(costs.into_iter().map(|cost| (cost.oid, cost)).collect())
}

/// The cost that matters most among these tables, such as the partitions of one.
pub(crate) fn highest(costs: &WalCosts, tables: impl Iterator<Item = u32>) -> Option<&WalCost> {
    tables
        .filter_map(|oid| costs.get(&oid))
        .max_by_key(|cost| (cost.is_high(), cost.added_bytes() as u64))
}

/// Describes the WAL that all these tables add. `None` if there are none.
pub(crate) fn total(costs: &WalCosts) -> Option<String> {
    let size = |bytes: f64| ByteSize(bytes as u64).display().iec();
    let largest = size(costs.values().map(WalCost::added_bytes).reduce(f64::max)?);
    let rate = |it: &WalCost| it.changes as f64 * it.added_bytes() / it.counted_seconds.max(1.0);
    let daily = costs.values().map(rate).sum::<f64>() * 86_400.0;
    let total = if daily > 0.0 {
        format!(", about {} a day at the counted rate", size(daily))
    } else {
        String::new()
    };
    Some(format!(
        "an estimated {largest} or less to each UPDATE and DELETE{total}"
    ))
}

impl WalCost {
    /// Without counters, as on a replica or after a crash, a table counts as updated.
    pub(crate) fn is_high(&self) -> bool {
        let is_append_only = self.inserts > self.changes.saturating_mul(APPEND_ONLY_INSERTS)
            && self.autoanalyze_count >= STEADY_AUTOANALYZE_COUNT
            && self.factor() <= MAX_APPEND_ONLY_FACTOR;
        // This may be only an initial load, but without TOAST values a wrong guess at most doubles the WAL.
        let is_unchanged = self.inserts > 0 && self.changes == 0;
        let is_read_mostly = self.scans / READ_MOSTLY_SCANS
            >= self.changes.saturating_add(ASSUMED_CHANGES)
            && self.changes as f64 * self.added_bytes()
                <= READ_MOSTLY_BYTES_PER_SECOND * self.counted_seconds;
        let is_wide = self.added_bytes() > MAX_ROW_BYTES && !is_unchanged && !is_read_mostly;
        (self.factor() > MAX_FACTOR || is_wide) && !is_append_only
    }

    /// The additional WAL of one UPDATE or DELETE.
    pub(crate) fn added_bytes(&self) -> f64 {
        self.inline_bytes() + self.external_bytes()
    }

    /// The growth of an UPDATE that changes no TOAST value.
    fn factor(&self) -> f64 {
        1.0 + self.added_bytes() / (UPDATE_OVERHEAD_BYTES + self.inline_bytes())
    }

    fn inline_bytes(&self) -> f64 {
        match self.analyzed_width {
            Some(width) => width,
            None if self.rows > 0.0 => {
                // The last page may be almost empty.
                let stored = (self.heap_bytes - PAGE_BYTES) / (self.rows + self.dead_rows);
                (stored - TUPLE_OVERHEAD_BYTES)
                    .min(TOAST_CHUNK_BYTES)
                    .max(self.declared_width)
            }
            None => self.declared_width,
        }
    }

    fn external_bytes(&self) -> f64 {
        let rows = if self.rows > 0.0 {
            self.rows
        } else {
            self.heap_bytes / (self.inline_bytes() + TUPLE_OVERHEAD_BYTES)
        };
        // The number of chunks excludes free space.
        let live_bytes = self
            .toast_chunks
            .map_or(f64::MAX, |it| it * TOAST_CHUNK_BYTES);
        self.toast_bytes.min(live_bytes) / rows.max(1.0)
    }
}

impl fmt::Display for WalCost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let size = |bytes: f64| ByteSize(bytes as u64).display().iec();
        let added = self.added_bytes();
        write!(
            f,
            "REPLICA IDENTITY FULL adds about {} of WAL to each UPDATE and DELETE (",
            size(added)
        )?;
        if self.external_bytes() > self.inline_bytes() {
            f.write_str("mostly TOAST values, ")?;
        }
        write!(f, "{:.1}x for a small UPDATE", self.factor())?;
        if self.changes > 0 {
            let total = size(added * self.changes as f64);
            write!(f, ", {total} for the {} counted so far", self.changes)?;
        }
        if self.analyzed_width.is_none() {
            f.write_str(", uncertain until the table has rows and is analyzed")?;
        }
        f.write_str(")")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An analyzed table with 1,000 rows, each of which was inserted.
    fn table(inline_bytes: f64, external_bytes: f64, changes: u64) -> WalCost {
        WalCost {
            heap_bytes: 1000.0 * (inline_bytes + TUPLE_OVERHEAD_BYTES),
            toast_bytes: 1000.0 * external_bytes,
            rows: 1000.0,
            analyzed_width: Some(inline_bytes),
            declared_width: 20.0,
            inserts: 1000,
            changes,
            counted_seconds: 10.0,
            ..WalCost::default()
        }
    }

    #[test]
    fn the_cost_is_high_for_large_rows_unless_they_are_known_not_to_change() {
        let (wide, toasted) = (table(1000.0, 0.0, 0), table(50.0, 5000.0, 0));
        let with = |mut cost: WalCost, edit: fn(&mut WalCost)| {
            edit(&mut cost);
            cost
        };
        for (cost, is_high) in [
            (WalCost::default(), false),
            (table(200.0, 0.0, 1 << 30), false),
            (table(50.0, 300.0, 500), true),
            (wide, false),
            (with(wide, |it| it.changes = 5), true),
            (with(wide, |it| (it.changes, it.scans) = (5, 299)), true),
            (with(wide, |it| (it.changes, it.scans) = (5, 300)), false),
            (
                with(wide, |it| (it.changes, it.scans) = (1001, 1 << 30)),
                true,
            ),
            (with(toasted, |it| it.scans = 1 << 30), true),
            (with(wide, |it| it.inserts = 0), true),
            (
                with(wide, |it| (it.changes, it.analyzed_width) = (500, None)),
                true,
            ),
            (toasted, true),
            (with(toasted, |it| it.autoanalyze_count = 9), true),
            (
                with(table(50.0, 1000.0, 0), |it| it.autoanalyze_count = 9),
                false,
            ),
            (with(toasted, |it| it.toast_chunks = Some(3.0)), false),
            (
                with(toasted, |it| (it.rows, it.analyzed_width) = (0.0, None)),
                true,
            ),
        ] {
            assert_eq!(cost.is_high(), is_high, "{cost:?}");
        }
    }
}
