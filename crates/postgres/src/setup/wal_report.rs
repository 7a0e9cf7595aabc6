//! Warns about tables where `REPLICA IDENTITY FULL` has a high cost, with the remedy for each.

use std::collections::BTreeSet;

use crate::error::PgError;
use crate::follow::analyze::entries;
use crate::publication::identity::{Identity, IdentityChange};
use crate::publication::publish::{RequiredTable, columns_by_leaf};
use crate::publication::wal_cost::{self, WalCosts};
use crate::schema::quote::identifier;
use crate::schema::relations::{IdentityKind, Relation, Relations};
use crate::schema::session::Session;
use gcache_core::topology::model::group::GroupDefinition;
use gcache_types::sql_names::TableName;

/// The maximum number of tables that are reported.
const MAX_TABLES: usize = 16;

const FULL_TABLES: &str =
    "SELECT oid FROM pg_catalog.pg_class WHERE relreplident = 'f' AND relkind = 'r'";

/// Reports the tables of the publication. `groups` has the followed table and query groups.
pub(crate) async fn published(
    session: Session<'_>,
    groups: &[GroupDefinition],
    publication: &str,
) -> Result<Vec<String>, PgError> {
    let rows = session.rows(FULL_TABLES, &[]).await?;
    let oids = rows.iter().map(|row| row.get(0)).collect();
    let mut costs = wal_cost::read(session, oids).await?;
    costs.retain(|_, cost| cost.is_high());
    if costs.is_empty() {
        return Ok(Vec::new());
    }
    let entries: Vec<_> = groups.iter().flat_map(entries).collect();
    let names: Vec<_> = entries
        .iter()
        .map(|it| TableName::parse_or_literal(&it.table))
        .collect();
    let oids: Vec<u32> = costs.keys().copied().collect();
    let relations = Relations::read(session, &oids, &names).await?;
    costs.retain(|oid, _| relations.get(*oid).is_some_and(|it| it.is_in(publication)));
    let required = entries.iter().enumerate().filter_map(|(position, entry)| {
        Some(RequiredTable {
            table: relations.named(position)?.oid,
            columns: entry.action.columns().to_vec(),
        })
    });
    Ok(warnings(
        &costs,
        &relations,
        &Vec::from_iter(required),
        publication,
    ))
}

/// A warning for each high cost, the highest first. `required` has the needs of table and query groups.
pub(crate) fn warnings(
    costs: &WalCosts,
    relations: &Relations,
    required: &[RequiredTable],
    publication: &str,
) -> Vec<String> {
    let mut required = columns_by_leaf(relations, required);
    let mut high: Vec<_> = costs.iter().filter(|(_, cost)| cost.is_high()).collect();
    high.sort_by(|(_, left), (_, right)| right.added_bytes().total_cmp(&left.added_bytes()));
    let listed = high.iter().take(MAX_TABLES).filter_map(|(oid, cost)| {
        let table = relations.get(**oid)?;
        let remedy = remedy(
            table,
            &required.remove(*oid).unwrap_or_default(),
            publication,
        );
        Some(format!("on {}, {cost}; {remedy}", table.table))
    });
    let more = high.len().saturating_sub(MAX_TABLES);
    listed
        .chain(
            (more > 0)
                .then(|| format!("REPLICA IDENTITY FULL has a high cost on {more} more tables")),
        )
        .collect()
}

/// How `table`, which has `FULL` or is about to get it, can do without.
fn remedy(table: &Relation, required: &BTreeSet<&str>, publication: &str) -> String {
    const SPLIT: &str = "move the large columns to another table";
    let revert = Identity::Default.statement(&table.table);
    if table.primary_key().is_none() {
        return format!(
            "a published table needs it unless it has a primary key that is not deferrable; add one, and only then run: {revert}"
        );
    }
    let is_applied = table.identity == IdentityKind::Full;
    // Its row filter could make UPDATE fail under a narrower identity.
    let other = table
        .memberships
        .iter()
        .find(|it| it.needs_identity && it.publication != publication);
    if let Some(other) = other.filter(|_| is_applied) {
        let name = identifier(&other.publication);
        return format!(
            "the publication {name} may need it too; drop the table from that, or {SPLIT}"
        );
    }
    let mut reverted = table.clone();
    reverted.identity = IdentityKind::Default;
    match IdentityChange::choose(&reverted, required, false) {
        None if is_applied => format!(
            "statement groups can use wider dependencies instead, from cluster version 19; for that, run: {revert}"
        ),
        None => "statement groups can use wider dependencies instead".to_owned(),
        Some(change) if change.is_full() => {
            format!(
                "a group needs columns that no identity index can have; follow the table with reset = true, or {SPLIT}"
            )
        }
        Some(_) if is_applied => format!(
            "to use an index instead, run the script of `gcache changes sql --index-identity`, until which the \
             table's groups are behind, after you run: {revert}"
        ),
        Some(_) => {
            "`gcache changes sql --index-identity` avoids that, and lists its risks".to_owned()
        }
    }
}
