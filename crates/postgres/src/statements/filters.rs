//! The row filters with which a statement's results are revalidated, and the replica identities that they need.

use std::collections::{BTreeMap, BTreeSet};

use super::Batch;
use crate::error::PgError;
use crate::publication::identity::IdentityPreference;
use crate::publication::publish::RequiredTable;
use crate::publication::record::Record;
use crate::publication::safety::{full_hazard, required_change};
use crate::publication::server::Server;
use crate::publication::wal_cost;
use crate::schema::relations::{Generated, IdentityKind, Relations};
use crate::schema::session::Session;
use gcache_sql::dependencies::derive::{Analysis, Conjunct};
use gcache_sql::dependencies::row_filter::{FilterColumn, RowFilter};

/// A table with fewer rows is scanned too quickly for revalidation.
const MIN_ROWS: f64 = 10_000.0;

/// What one statement requires of the rows of one of its tables.
#[derive(Clone, Debug)]
pub(crate) struct TableFilter {
    pub(crate) table: u32,
    /// `None` if any row may matter.
    pub(crate) rows: Option<RowFilter>,
    /// Whether `rows` can reject a row that invalidates the statement's results.
    pub(crate) is_selective: bool,
}

impl Batch {
    /// The filter for a table, on which the statement has dependencies with these columns.
    pub(super) fn filter(
        &self,
        analysis: &Analysis,
        table: u32,
        narrowed_by: &BTreeSet<&String>,
    ) -> TableFilter {
        let rows = self.row_filter(analysis, table);
        let keys = self.catalog.relation(table).into_iter();
        let mut keys = keys.flat_map(|it| &it.unique_keys);
        let is_unique = keys.any(|key| key.iter().all(|it| narrowed_by.contains(it)));
        let mut columns = rows.iter().flat_map(|it| it.columns.keys());
        TableFilter {
            table,
            is_selective: !is_unique && columns.any(|it| !narrowed_by.contains(it)),
            rows,
        }
    }

    fn row_filter(&self, analysis: &Analysis, table: u32) -> Option<RowFilter> {
        // The planner may inline such a function, which can read the table in a way that the walk does not see.
        if analysis.functions.values().any(|returns_set| *returns_set) {
            return None;
        }
        let relation = self.relations.get(table)?;
        let lost = self.relations.unreliable_columns(table);
        let declared = |index: &usize| {
            // The stream may omit a generated column.
            let column = (relation.columns.get(*index))
                .filter(|it| it.generated == Generated::No && !lost.contains(&*it.name))?;
            let declared = FilterColumn {
                declaration: self.catalog.declaration(table, &column.name)?.to_owned(),
                is_json: column.base.schema == "pg_catalog"
                    && matches!(&*column.base.name, "json" | "jsonb"),
            };
            Some((column.name.clone(), declared))
        };
        let (mut columns, mut occurrences) = (BTreeMap::new(), Vec::new());
        let reads = analysis.reads.iter().enumerate();
        for (index, _) in reads.filter(|(_, it)| self.catalog.oids[it.relation] == table) {
            let (mut alias, mut conditions) = (None, Vec::new());
            for conjunct in analysis
                .conjuncts
                .iter()
                .filter(|it| it.occurrence == index)
            {
                let Conjunct { qualifier, sql, .. } = conjunct;
                if let Some(own) = conjunct
                    .columns
                    .iter()
                    .map(declared)
                    .collect::<Option<Vec<_>>>()
                {
                    columns.extend(own);
                    alias = alias.or_else(|| qualifier.clone());
                    conditions.push(format!("({sql})"));
                }
            }
            if conditions.is_empty() {
                return None;
            }
            occurrences.push((
                alias.unwrap_or_else(|| "t".into()),
                conditions.join(" AND "),
            ));
        }
        (!occurrences.is_empty()).then_some(RowFilter {
            columns,
            occurrences,
        })
    }
}

/// The filters' columns in large tables where `REPLICA IDENTITY FULL` is safe, has no high cost, and replaces no
/// index. A group works without them.
pub(crate) async fn optional_needs(
    session: Session<'_>,
    server: &Server,
    relations: &Relations,
    filters: &[TableFilter],
    preference: IdentityPreference,
) -> Result<Vec<RequiredTable>, PgError> {
    let record = Record::from_server(server);
    let selective = filters.iter().filter(|it| it.is_selective);
    let mut needs: Vec<_> = selective
        .map(|it| RequiredTable {
            table: it.table,
            columns: it
                .rows
                .iter()
                .flat_map(|it| it.columns.keys().cloned())
                .collect(),
        })
        .collect();
    needs.retain(|need| {
        let columns = need.columns.iter().map(String::as_str).collect();
        relations.leaves(need.table).into_iter().all(|leaf| {
            let keeps_index = match preference {
                IdentityPreference::Index => true,
                IdentityPreference::Full => false,
                IdentityPreference::Safe => {
                    leaf.identity == IdentityKind::Index || record.prefers_index(&leaf.table)
                }
            };
            !keeps_index
                && required_change(server, &record, leaf, &columns, IdentityPreference::Full)
                    .is_ok()
                && full_hazard(server, leaf).is_none()
        })
    });
    let leaves = |need: &RequiredTable| relations.leaves(need.table).into_iter().map(|it| it.oid);
    let costs = wal_cost::read(session, needs.iter().flat_map(leaves).collect()).await?;
    needs.retain(|need| {
        let own = || leaves(need).filter_map(|oid| costs.get(&oid));
        own().map(|it| it.rows).sum::<f64>() >= MIN_ROWS
            && (preference == IdentityPreference::Full || !own().any(wal_cost::WalCost::is_high))
    });
    Ok(needs)
}
