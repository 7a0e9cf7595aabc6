//! Reads a database's tables, keys and statistics, from which `gcache group init` generates groups.

mod follow;
mod table;

use std::collections::HashMap;
use std::time::Duration;

use postgres_types::Type;
use tokio::time::timeout;
use tokio_postgres::Row;

pub use self::table::{Column, Index, Kind, RowSecurity, Table};
use super::analysis::describe::column_names_query;
use super::database::Postgres;
use super::error::{OpenError, PgError, catalog_error, unavailable};
use super::pool::connections::Connection;
use super::pool::dial::login_error::unlogged;
use super::pool::one_shot::Parameter;
use super::schema::session::{OnLock, Session};
use crate::Administration;
use gcache_core::topology::model::group::{CacheGroup, GroupDefinition};
use gcache_runtime::config;
use gcache_types::ids::{Epoch, Generation, GroupId};
use gcache_types::keys::joined;

/// The time limit of a catalog query.
const CATALOG_TIMEOUT: Duration = Duration::from_secs(30);

/// The time limit of a query for sample keys.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(1);

/// Extra time beyond a statement's timeout, for connecting and for the server to report the timeout.
const GRACE_PERIOD: Duration = Duration::from_secs(10);

/// Access to a database's catalog, with the credentials, TLS and pooler settings of a node.
pub struct Catalog {
    origin: Postgres,
}

/// A view column that maps directly to a column of the view's only base table.
struct ViewColumn {
    number: i16,
    table: u32,
    table_column: i16,
}

impl Catalog {
    /// Creates a catalog client, which connects on first use.
    ///
    /// # Errors
    /// The URL is invalid, or so is a file that the URL or `config` refers to.
    pub fn open(
        url: &config::PostgresUrl,
        config: &config::RuntimeConfig,
    ) -> Result<Self, OpenError> {
        let origin = Postgres::open(url, config, "gcache/group-init", 0)?;
        Ok(Self { origin })
    }

    /// The database's URL without credentials.
    pub fn describe(&self) -> String {
        self.origin.describe()
    }

    /// Returns all tables and views outside the system schemas, in no particular order.
    ///
    /// # Errors
    /// The database is unreachable or the query failed.
    pub async fn tables(&self) -> Result<Vec<Table>, PgError> {
        let rows = self.rows(include_str!("tables.sql"), &[], CATALOG_TIMEOUT);
        let rows = rows.await?;
        let tables = rows.iter().map(|row| serde_json::from_str(row.get(0)));
        let mut tables: Vec<Table> = tables
            .collect::<Result<_, _>>()
            .map_err(|error| unavailable(format!("unexpected catalog contents: {error}")))?;
        let mut partition_scans = HashMap::<u32, u64>::new();
        for table in &tables {
            if let Some(root) = table.root {
                *partition_scans.entry(root).or_default() += table.scans;
            }
        }
        for table in &mut tables {
            table.scans += partition_scans.get(&table.oid).unwrap_or(&0);
        }
        Ok(tables)
    }

    /// For each of `views` that selects from a single table, copies the table's unique indexes whose columns the view
    /// exposes.
    ///
    /// # Errors
    /// The database is unreachable, or one of the views or their tables is locked.
    pub async fn add_view_keys(&self, tables: &mut [Table], views: &[u32]) -> Result<(), PgError> {
        let parameters: [Parameter<'_>; 1] = [(&views, Type::OID_ARRAY)];
        let rows = self.rows(include_str!("views.sql"), &parameters, CATALOG_TIMEOUT);
        let mut outputs = HashMap::<u32, Vec<ViewColumn>>::new();
        for row in rows.await?.iter().filter(|row| row.get::<_, i16>(3) > 0) {
            outputs.entry(row.get(0)).or_default().push(ViewColumn {
                number: row.get(1),
                table: row.get(2),
                table_column: row.get(3),
            });
        }
        let positions: HashMap<u32, usize> =
            tables.iter().map(|table| table.oid).zip(0..).collect();
        for (view, columns) in outputs {
            if let (Some(&view), Some(&table)) =
                (positions.get(&view), positions.get(&columns[0].table))
                && tables[table].kind == Kind::Table
            {
                tables[view].indexes = exposed_indexes(&tables[table], &columns);
                tables[view].is_inherited = tables[table].is_inherited;
                if tables[table].row_security != RowSecurity::Off {
                    tables[view].row_security = RowSecurity::On;
                }
            }
        }
        Ok(())
    }

    /// Returns the first error that `gcache group plan` reports for `definition`, if any.
    ///
    /// # Errors
    /// The check could not be completed.
    pub async fn first_error(
        &self,
        definition: &GroupDefinition,
    ) -> Result<Option<String>, PgError> {
        let group = CacheGroup {
            id: GroupId(0),
            name: "init".into(),
            generation: Generation(0),
            copies_since: Epoch(0),
            derivation: None,
            learned: None,
            definition: definition.clone(),
        };
        let findings = timeout(GRACE_PERIOD, self.origin.inspect(&group)).await;
        let findings = findings.map_err(|_| no_response(GRACE_PERIOD))??;
        let error = findings.into_iter().find(|finding| finding.is_error);
        Ok(error.map(|finding| finding.text))
    }

    /// For each statement, the names of its result columns or why it is invalid.
    ///
    /// # Errors
    /// The database is unreachable, or a table is locked.
    pub async fn result_columns(
        &self,
        statements: &[&str],
    ) -> Result<Vec<Result<Vec<String>, PgError>>, PgError> {
        let queries: Vec<String> = statements.iter().copied().map(column_names_query).collect();
        let connection = self.connection().await?;
        let results = Session::Command(&connection).rows_of_each(&queries, OnLock::Wait);
        let names = |rows: Vec<Row>| {
            rows.iter()
                .flat_map(|row| row.get::<_, Vec<String>>(0))
                .collect()
        };
        Ok(results
            .await?
            .into_iter()
            .map(|rows| rows.map(names))
            .collect())
    }

    /// Runs a [`Table::sample_statement`] and returns its keys.
    ///
    /// # Errors
    /// The database is unreachable, or the statement failed or took more than a second.
    pub async fn sample_keys(&self, statement: &str) -> Result<Vec<String>, PgError> {
        let rows = self.rows(statement, &[], SAMPLE_TIMEOUT).await?;
        let keys = rows.iter().filter_map(|row| {
            let parts: Vec<&str> = row.try_get(0).ok()?;
            Some(match parts[..] {
                [only] => only.to_owned(),
                _ => joined(parts),
            })
        });
        Ok(keys.collect())
    }

    /// Returns the user name in `url`, if the URL is valid and has one.
    pub fn url_user(url: &config::PostgresUrl) -> Option<String> {
        let address = super::url::resolve(url.expose()).ok()?;
        address.own_user().map(str::to_owned)
    }

    /// The `--upstream` of a proxy for the server of `url`, and the database that `url` reaches.
    pub fn proxy_upstream(url: &config::PostgresUrl) -> Option<(String, String)> {
        let address = super::url::resolve(url.expose()).ok()?;
        let database = address.config.get_dbname().or(address.config.get_user());
        let database = database.unwrap_or("DATABASE").to_owned();
        Some((super::url::upstream::for_server(&address), database))
    }

    /// Connects to the primary.
    async fn connection(&self) -> Result<Connection, PgError> {
        let connecting = unlogged(self.origin.shared.primary.connections.connection());
        let connection = timeout(GRACE_PERIOD, connecting).await;
        let connection = connection.map_err(|_| no_response(GRACE_PERIOD))?;
        connection.map_err(|failure| failure.error)
    }

    /// Runs a statement in a read-only transaction that does not queue behind a migration's locks.
    async fn rows(
        &self,
        text: &str,
        parameters: &[Parameter<'_>],
        limit: Duration,
    ) -> Result<Vec<Row>, PgError> {
        let query = async {
            let connection = self.connection().await?;
            // JIT compilation would take longer than the catalog query itself.
            let begin = format!(
                "{}; SET LOCAL statement_timeout = {}; SET LOCAL lock_timeout = '1s'; SET LOCAL jit = off",
                connection.begin.as_deref().unwrap_or("BEGIN READ ONLY"),
                limit.as_millis()
            );
            let rows = connection
                .catalog_rows_after(&begin, text, parameters)
                .await;
            rows.map_err(|error| catalog_error(&error))
        };
        let rows = timeout(limit + GRACE_PERIOD, query).await;
        rows.map_err(|_| no_response(limit + GRACE_PERIOD))?
    }
}

fn no_response(limit: Duration) -> PgError {
    unavailable(format!("the database did not respond within {limit:?}"))
}

/// The unique indexes of `table` whose columns are all in a view, in the view's column numbers.
fn exposed_indexes(table: &Table, view: &[ViewColumn]) -> Vec<Index> {
    let renumber = |number: &i16| {
        let column = view.iter().find(|column| column.table_column == *number)?;
        Some(column.number)
    };
    let unique = table.indexes.iter().filter(|index| index.is_unique);
    let exposed = unique.filter_map(|index| {
        Some(Index {
            columns: index.columns.iter().map(renumber).collect::<Option<_>>()?,
            ..*index
        })
    });
    exposed.collect()
}
