//! Recognizes the statements that are safe to prepare without checking their plans.
//!
//! PostgreSQL may run a prepared statement with a generic plan, which assumes average arguments and can read a whole
//! table for a rare one. Only a unique key matches the same number of rows for every argument.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use postgres_types::Type;
use tokio::time::Instant;

use crate::pool::connections::Connection;
use crate::pool::one_shot::Parameter;
use gcache_sql::{Dependency, Derivation, Derived};
use gcache_types::sql_names::TableName;

/// Findings about unique keys expire, because indexes come and go without a new analysis.
pub(super) const UNIQUE_KEY_LIFETIME: Duration = Duration::from_mins(1);

/// The columns of each unique key of the table `$1`. It locks no user table. A key does not extend to inheritance
/// children, and an expression has the column number 0.
const UNIQUE_KEYS: &str = "SELECT ARRAY(SELECT a.attname::text FROM pg_catalog.pg_attribute a \
      WHERE a.attrelid = i.indrelid AND a.attnum = ANY ((i.indkey::int2[])[0:i.indnkeyatts - 1])) \
    FROM pg_catalog.pg_index i \
    WHERE i.indrelid = pg_catalog.to_regclass($1) AND i.indisunique AND i.indisvalid AND i.indpred IS NULL \
      AND (SELECT c.relkind = 'p' OR NOT c.relhassubclass FROM pg_catalog.pg_class c WHERE c.oid = i.indrelid) \
      AND 0 <> ALL (i.indkey::int2[])";

struct TableKeys {
    keys: Vec<Vec<String>>,
    expires_at: Instant,
}

/// The recently read keys of a group's tables. They may be outdated, so they only rule a lookup out.
#[derive(Default)]
pub(super) struct UniqueKeys(Mutex<HashMap<String, TableKeys>>);

impl UniqueKeys {
    /// Whether the dependency's columns contain a unique key.
    async fn cover(&self, connection: &Connection, dependency: &Dependency) -> bool {
        let (Dependency { table, columns }, now) = (dependency, Instant::now());
        let has_key = |it: &TableKeys| {
            it.keys
                .iter()
                .any(|key| key.iter().all(|name| columns.contains(name)))
        };
        if (self.0.lock().get(table)).is_some_and(|it| now < it.expires_at && !has_key(it)) {
            return false;
        }
        let name = TableName::parse_or_literal(table).sql();
        let parameters: [Parameter<'_>; 1] = [(&name, Type::TEXT)];
        let Ok(rows) = connection.catalog_rows(UNIQUE_KEYS, &parameters).await else {
            return false;
        };
        let read = TableKeys {
            keys: rows.iter().map(|row| row.get(0)).collect(),
            expires_at: now + UNIQUE_KEY_LIFETIME,
        };
        let (is_covered, mut known) = (has_key(&read), self.0.lock());
        known.retain(|_, it| now < it.expires_at);
        known.insert(table.clone(), read);
        is_covered
    }
}

/// Whether single arguments narrow each of the statement's tables by a unique key. False if the catalog is unreadable.
pub(super) async fn is_unique_lookup(
    connection: &Connection,
    keys: &UniqueKeys,
    derivation: &Derivation,
    derived: &Derived,
) -> bool {
    if derived.parameters.iter().any(|it| it.is_array)
        || derived.bindings.iter().any(|it| it.parameters.is_empty())
    {
        return false;
    }
    for binding in &derived.bindings {
        let dependency = &derivation.dependencies[binding.dependency];
        if !keys.cover(connection, dependency).await {
            return false;
        }
    }
    !derived.bindings.is_empty()
}
