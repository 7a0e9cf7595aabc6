//! Recognizes the statements that are safe to prepare without checking their plans.
//!
//! PostgreSQL may run a prepared statement with a generic plan, which assumes average arguments and can read a whole
//! table for a rare one. Only a unique key matches the same number of rows for every argument.

use postgres_types::Type;

use crate::origin::postgres::pool::connections::Connection;
use crate::origin::postgres::pool::one_shot::Parameter;
use crate::sql_names::TableName;
use crate::statements::{Derivation, Derived};

/// Returns a row if the columns `$2` contain a unique key of the table `$1`. It locks no user table. A key does not
/// extend to inheritance children, and an expression has the column number 0.
const HAS_UNIQUE_KEY: &str = "SELECT 1 FROM pg_catalog.pg_index i \
    WHERE i.indrelid = pg_catalog.to_regclass($1) AND i.indisunique AND i.indisvalid AND i.indpred IS NULL \
      AND (SELECT c.relkind = 'p' OR NOT c.relhassubclass FROM pg_catalog.pg_class c WHERE c.oid = i.indrelid) \
      AND (i.indkey::int2[])[0:i.indnkeyatts - 1] OPERATOR(pg_catalog.<@) ARRAY(SELECT a.attnum \
        FROM pg_catalog.pg_attribute a WHERE a.attrelid = i.indrelid AND a.attname::text = ANY ($2))";

/// Whether single arguments narrow each of the statement's tables by a unique key. False if the catalog is unreadable.
pub(super) async fn is_unique_lookup(
    connection: &Connection,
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
        let table = TableName::parse_or_literal(&dependency.table).sql();
        let parameters: [Parameter<'_>; 2] = [
            (&table, Type::TEXT),
            (&dependency.columns, Type::TEXT_ARRAY),
        ];
        let keys = connection.rows(HAS_UNIQUE_KEY, &parameters).await;
        if keys.unwrap_or_default().is_empty() {
            return false;
        }
    }
    !derived.bindings.is_empty()
}
