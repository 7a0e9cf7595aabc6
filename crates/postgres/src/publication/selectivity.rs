//! Estimates which columns of a dependency are worth keeping when it has to be widened.

use std::collections::{BTreeMap, BTreeSet};

use postgres_types::Type;

use super::publish::RequiredTable;
use crate::schema::relations::{Relation, Relations};
use crate::schema::session::Session;
use gcache_sql::dependencies::sharing::Selectivity;

/// The distinct values of the analyzed columns of the tables in `$1`. A negative estimate is a share of the rows.
/// Autovacuum does not analyze a partitioned table, so its largest child stands in.
const DISTINCT_VALUES: &str = "SELECT t.oid, s.attname::text, \
      greatest(s.n_distinct, -s.n_distinct * c.reltuples, 1)::int8 \
    FROM pg_catalog.unnest($1) AS t (oid), \
      LATERAL (SELECT * FROM pg_catalog.pg_class \
        WHERE oid = ANY (t.oid || ARRAY(SELECT inhrelid FROM pg_catalog.pg_inherits WHERE inhparent = t.oid)) \
        ORDER BY reltuples DESC LIMIT 1) AS c, \
      LATERAL (SELECT attname, n_distinct FROM pg_catalog.pg_stats WHERE tablename = c.relname \
        AND schemaname = (SELECT nspname FROM pg_catalog.pg_namespace WHERE oid = c.relnamespace) OFFSET 0) AS s";

/// The estimate without statistics, close to the planner's 200 values. An index adds one.
const DEFAULT_BITS: u32 = 7;

/// The [`Selectivity::bits`] of columns, by their table's OID and their name.
#[derive(Default)]
pub(crate) struct Statistics(BTreeMap<(u32, String), u32>);

impl Statistics {
    /// They only rank sound choices, so a role that may not read them gets none.
    pub(crate) async fn read(session: Session<'_>, tables: BTreeSet<u32>) -> Self {
        if tables.is_empty() {
            return Self::default();
        }
        let tables = Vec::from_iter(tables);
        let rows = session
            .rows(DISTINCT_VALUES, &[(&tables, Type::OID_ARRAY)])
            .await;
        let rows = rows.inspect_err(|it| {
            tracing::debug!(error = it.message, "failed to read column statistics")
        });
        let columns = rows
            .iter()
            .flatten()
            .map(|row| ((row.get(0), row.get(1)), row.get::<_, i64>(2).ilog2()));
        Self(columns.collect())
    }

    pub(crate) fn selectivity(&self, relations: &Relations, need: &RequiredTable) -> Selectivity {
        let table = relations.get(need.table);
        let has_key = |table: &Relation| {
            let mut indexes = table.indexes.iter().filter(|it| it.is_usable);
            indexes.any(|it| BTreeSet::from_iter(&it.columns) == BTreeSet::from_iter(&need.columns))
        };
        let bits = need.columns.iter().map(|name| {
            let is_indexed = table
                .and_then(|it| it.column(name))
                .is_some_and(|it| it.is_indexed);
            let known = self.0.get(&(need.table, name.clone())).copied();
            (
                name.clone(),
                known.unwrap_or(DEFAULT_BITS + u32::from(is_indexed)),
            )
        });
        Selectivity {
            is_unique: table.is_some_and(has_key),
            bits: bits.collect(),
        }
    }
}
