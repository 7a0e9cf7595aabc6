//! The embedded origin: in-memory rows with configurable latency and fault injection, for use without PostgreSQL.

pub mod rows;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::Shared;
use parking_lot::Mutex;

use self::rows::{Index, Projection, Table, Tables};
use super::keys::check_declared;
use super::{Administration, BoxFuture, Finding, Loading, RowCallback};
use gcache_core::cache::{LoadError, LoadErrorKind};
use gcache_core::topology::model::group::{CacheGroup, GroupSource, GroupValue};
use gcache_runtime::task::spawn_blocking;
use gcache_types::sql_names::TableName;

/// A table with more rows is indexed on a blocking thread.
const MAX_INLINE_ROWS: usize = 10_000;

const DUPLICATE_KEYS: &str =
    "several rows have the same key, which returns 502 unless their values are equal";

/// Injected latency and faults. The default injects none.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Faults {
    /// The base latency of every call.
    pub latency: Duration,
    /// The maximum random latency added to each call.
    pub jitter: Duration,
    /// The fraction of calls that fail as if the database were down, from 0 to 1.
    pub failure_ratio: f64,
    /// The fraction of calls that hang until they are cancelled, from 0 to 1.
    pub hang_ratio: f64,
}

/// An index that is built once, even if the loads that wait for it time out.
type SharedIndex = Shared<BoxFuture<'static, Result<Arc<Index>, LoadError>>>;

/// A group's source, resolved against the file.
struct Lookup<'a> {
    name: &'a str,
    table: &'a Arc<Table>,
    key_columns: Vec<usize>,
    projection: Projection,
}

/// An origin that serves rows from memory.
pub(crate) struct Memory {
    tables: BTreeMap<String, Arc<Table>>,
    faults: Faults,
    /// The indexes, by table name and key columns. Each is built on first use.
    indexes: Mutex<HashMap<(String, Vec<usize>), SharedIndex>>,
}

impl std::fmt::Debug for Memory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.describe())
    }
}

impl Memory {
    /// Creates an origin that serves `tables`.
    #[must_use]
    pub(crate) fn new(tables: Tables, faults: Faults) -> Self {
        for (name, table) in &tables {
            for warning in &table.warnings {
                tracing::warn!(table = ?name, %warning, "origin file may be misread");
            }
        }
        let tables = tables.into_iter();
        Self {
            tables: tables
                .map(|(name, table)| (name, Arc::new(table)))
                .collect(),
            faults,
            indexes: Mutex::default(),
        }
    }

    fn resolve(&self, source: &GroupSource) -> Result<Lookup<'_>, LoadError> {
        let GroupSource::Table {
            table,
            key_columns,
            value,
            ..
        } = source
        else {
            return Err(bad_statement(
                "the embedded origin does not support queries; specify a table from its data file"
                    .into(),
            ));
        };
        let (name, table) = self.table(table)?;
        let position = |column: &str| position(name, table, column);
        let text = |column: &str| check_utf8(name, table, position(column)?);
        let key_columns = key_columns.iter().map(|column| text(column));
        let key_columns = key_columns.collect::<Result<_, _>>()?;
        let projection = match value {
            GroupValue::Column(column) => Projection::Column(position(column)?),
            GroupValue::Columns(columns) => Projection::Object(
                columns
                    .iter()
                    .map(|name| text(name))
                    .collect::<Result<_, _>>()?,
            ),
            GroupValue::Row => {
                let names = table.columns.iter().map(|column| &column.name);
                let sorted: BTreeMap<_, usize> = names.zip(0..).collect();
                let columns = sorted
                    .into_values()
                    .map(|index| check_utf8(name, table, index));
                Projection::Object(columns.collect::<Result<_, _>>()?)
            }
        };
        Ok(Lookup {
            name,
            table,
            key_columns,
            projection,
        })
    }

    /// Finds a table by its exact name, or else by [`only_similar`].
    fn table(&self, requested: &str) -> Result<(&str, &Arc<Table>), LoadError> {
        let plain = TableName::parse_or_literal(requested).name;
        let similar = || only_similar(self.tables.iter(), &plain);
        let entry = self.tables.get_key_value(requested);
        let entry = entry.or_else(|| self.tables.get_key_value(&plain));
        let (name, table) = entry.or_else(similar).ok_or_else(|| {
            let available: Vec<_> = self.tables.keys().map(String::as_str).collect();
            let cause = if available.is_empty() {
                "the file is empty".to_owned()
            } else {
                format!("available tables: {}", available.join(", "))
            };
            bad_statement(format!("table {plain:?} does not exist; {cause}"))
        })?;
        Ok((name, table))
    }

    fn index(&self, lookup: &Lookup<'_>) -> SharedIndex {
        let id = (lookup.name.to_owned(), lookup.key_columns.clone());
        let mut indexes = self.indexes.lock();
        let index = indexes.entry(id).or_insert_with_key(|(name, key_columns)| {
            let future = build_index(name.clone(), Arc::clone(lookup.table), key_columns.clone());
            future.boxed().shared()
        });
        index.clone()
    }

    async fn inject_faults(&self) -> Result<(), LoadError> {
        let Faults {
            latency,
            jitter,
            failure_ratio,
            hang_ratio,
        } = self.faults;
        let wait = latency + jitter.mul_f64(fastrand::f64());
        if !wait.is_zero() {
            tokio::time::sleep(wait).await;
        }
        if fastrand::f64() < hang_ratio {
            std::future::pending::<()>().await;
        }
        if fastrand::f64() < failure_ratio {
            return Err(LoadError::new(
                LoadErrorKind::Unavailable,
                "simulated failure of the embedded origin, as configured",
            ));
        }
        Ok(())
    }
}

fn bad_statement(message: String) -> LoadError {
    LoadError::new(LoadErrorKind::BadStatement, message)
}

/// Returns the entry whose name matches `requested` ignoring case, punctuation and surrounding spaces, as `My-Rows`
/// matches `my_rows`. Returns `None` unless exactly one entry matches.
fn only_similar<'a, T>(
    entries: impl Iterator<Item = (&'a String, T)>,
    requested: &str,
) -> Option<(&'a String, T)> {
    let fold = |name: &str| {
        let name = name.trim().to_lowercase();
        name.replace(|c: char| !c.is_alphanumeric(), "_")
    };
    let requested = fold(requested);
    let mut similar = entries.filter(|(name, _)| fold(name) == requested);
    let first = similar.next();
    first.filter(|_| similar.next().is_none())
}

fn position(name: &str, table: &Table, column: &str) -> Result<usize, LoadError> {
    let names = || table.columns.iter().map(|column| &column.name);
    let exact = names().position(|name| name == column);
    let similar = || only_similar(names().zip(0..), column).map(|(_, position)| position);
    exact.or_else(similar).ok_or_else(|| {
        let available: Vec<_> = names().map(|name| format!("{name:?}")).collect();
        // The warnings come first, because a long message is truncated.
        let warnings: String = table
            .warnings
            .iter()
            .map(|warning| format!("{warning}; "))
            .collect();
        bad_statement(format!(
            "table {name:?} has no column {column:?}; {warnings}available columns: {}",
            available.join(", ")
        ))
    })
}

/// Returns `position` if that column can be a key or part of a JSON object.
fn check_utf8(name: &str, table: &Table, position: usize) -> Result<usize, LoadError> {
    let column = &table.columns[position];
    match column.invalid_line {
        None => Ok(position),
        Some(line) => Err(bad_statement(format!(
            "line {line} of table {name:?} is not valid UTF-8 in column {:?}; save the file as UTF-8 text",
            column.name
        ))),
    }
}

async fn build_index(
    name: String,
    table: Arc<Table>,
    key_columns: Vec<usize>,
) -> Result<Arc<Index>, LoadError> {
    let index = if table.row_count <= MAX_INLINE_ROWS {
        Index::build(&table, key_columns)?
    } else {
        let result = spawn_blocking(move || Index::build(&table, key_columns)).await;
        result.map_err(|error| LoadError::new(LoadErrorKind::Internal, error.to_string()))??
    };
    if index.has_duplicates {
        tracing::warn!(table = ?name, "origin file has repeated keys");
    }
    Ok(Arc::new(index))
}

impl Loading for Memory {
    fn load<'a>(
        &'a self,
        group: &'a CacheGroup,
        keys: &'a [Bytes],
        on_row: &'a mut RowCallback<'_>,
    ) -> BoxFuture<'a, Result<(), LoadError>> {
        Box::pin(async move {
            self.inject_faults().await?;
            let lookup = self.resolve(&group.definition.source)?;
            let index = self.index(&lookup).await?;
            let row = |key: &Bytes| {
                check_declared(&group.definition.source, key)?;
                index.get(lookup.table, key, &lookup.projection)
            };
            let rows = keys.iter().map(row).enumerate();
            rows.for_each(|(key_index, row)| on_row(key_index, row));
            Ok(())
        })
    }
}

impl Administration for Memory {
    fn check<'a>(&'a self, group: &'a CacheGroup) -> BoxFuture<'a, Result<(), LoadError>> {
        Box::pin(async move {
            let lookup = self.resolve(&group.definition.source)?;
            self.index(&lookup).await.map(|_| ())
        })
    }

    fn inspect<'a>(
        &'a self,
        group: &'a CacheGroup,
    ) -> BoxFuture<'a, Result<Vec<Finding>, LoadError>> {
        Box::pin(async move {
            let lookup = match self.resolve(&group.definition.source) {
                Ok(lookup) => lookup,
                Err(error) => return Finding::from_check(Err(error)),
            };
            let index = self.index(&lookup).await?;
            let warnings = lookup.table.warnings.iter().map(String::as_str);
            let warnings = warnings.chain(index.has_duplicates.then_some(DUPLICATE_KEYS));
            Ok(warnings.map(Finding::warning).collect())
        })
    }

    fn describe(&self) -> String {
        let rows: usize = self.tables.values().map(|table| table.row_count).sum();
        format!("the embedded origin with {rows} rows")
    }
}
