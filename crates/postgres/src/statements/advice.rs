//! Warnings of `group plan` that are based on derived dependencies.

use std::collections::BTreeSet;

use postgres_types::Type;

use super::DerivedGroup;
use super::catalog::Catalog;
use crate::analysis::keys::array_types;
use crate::error::PgError;
use crate::pool::one_shot::Parameter;
use crate::publication::selectivity::Statistics;
use crate::schema::relations::Relations;
use crate::schema::session::{OnLock, Session};
use gcache_core::topology::model::follow::{FollowAction, FollowedTable};
use gcache_sql::Derivation;
use gcache_sql::dependencies::derive::Narrowed;
use gcache_sql::dependencies::sharing::Budget;
use gcache_types::keys::KeyType;
use gcache_types::sql_names::spelling;

/// The row changes per minute of each dependency in `$1`, whose tables are in `$2`, if that is at least 10. Statistics
/// that were never reset are taken to start with the server.
const WRITE_RATES: &str = "SELECT t.place, (sum(s.n_tup_ins + s.n_tup_upd + s.n_tup_del) / d.minutes)::int8 \
    FROM unnest($1, $2) AS t (place, oid) JOIN pg_catalog.pg_stat_all_tables s ON s.relid = t.oid, \
      (SELECT greatest(10, extract(epoch FROM now() - coalesce(stats_reset, pg_catalog.pg_postmaster_start_time())) / 60) \
       FROM pg_catalog.pg_stat_database WHERE datname = pg_catalog.current_database()) AS d (minutes) \
    GROUP BY t.place, d.minutes HAVING sum(s.n_tup_ins + s.n_tup_upd + s.n_tup_del) / d.minutes >= 10 ORDER BY 1";

/// The number of statements that one warning names.
const MAX_NAMES: usize = 5;

/// Lists the first names, and counts the others.
pub(crate) fn name_list(mut names: Vec<String>) -> String {
    if names.len() > MAX_NAMES {
        let more = format!("and {} more", names.len() - MAX_NAMES);
        names.splice(MAX_NAMES.., [more]);
    }
    names.join(", ")
}

/// Points out the tables on which the reader will widen some dependencies.
pub(crate) fn exceeded_limits(group: &DerivedGroup) -> Option<String> {
    let (mut budget, mut tables) = (Budget::default(), BTreeSet::new());
    for (dependency, need) in group.derivation.dependencies.iter().zip(&group.needs) {
        let selectivity = Statistics::default().selectivity(&group.relations, need);
        if budget.fit(dependency, &selectivity) != dependency.columns {
            tables.insert(dependency.table.clone());
        }
    }
    (!tables.is_empty()).then(|| {
        format!(
            "the statements exceed the limit of dependencies on {}, so some will share wider ones than this plan \
             shows, and a write invalidates more of their results",
            name_list(Vec::from_iter(tables))
        )
    })
}

/// Points out table-wide dependencies on frequently written tables. `relations` is named by the dependencies.
pub(crate) async fn busy_tables(
    session: Session<'_>,
    derivation: &Derivation,
    relations: &Relations,
) -> Result<Vec<String>, PgError> {
    let (mut places, mut oids) = (Vec::new(), Vec::new());
    for (place, dependency) in derivation.dependencies.iter().enumerate() {
        let table = relations
            .named(place)
            .filter(|_| dependency.columns.is_empty());
        for leaf in table.map(|it| relations.leaves(it.oid)).unwrap_or_default() {
            places.push(place as i64);
            oids.push(leaf.oid);
        }
    }
    let parameters: [Parameter<'_>; 2] = [(&places, Type::INT8_ARRAY), (&oids, Type::OID_ARRAY)];
    let rows = session.rows(WRITE_RATES, &parameters).await?;
    let warnings = rows.iter().map(|row| {
        let (place, rate) = (row.get::<_, i64>(0) as usize, row.get::<_, i64>(1));
        let users = derivation.statements.iter().filter(|(_, derived)| {
            derived.iter().flat_map(|it| &it.bindings).any(|binding| binding.dependency == place)
        });
        format!(
            "{} averages {rate} row changes per minute, and each invalidates all results of {}; compare one of its \
             columns with a parameter, or use a query group",
            derivation.dependencies[place].table,
            name_list(users.map(|(name, _)| name.clone()).collect())
        )
    });
    Ok(warnings.collect())
}

/// Compares a query group's `follow` list with the rows that its query reads. `relations` is named by the entries.
/// Says nothing about a query in which the key's use is not recognized.
pub(crate) async fn follow_list(
    session: Session<'_>,
    (query, key_type): (&str, KeyType),
    entries: &[FollowedTable],
    relations: &Relations,
) -> Result<BTreeSet<String>, PgError> {
    let catalog = Catalog::read(session, relations, OnLock::Wait).await?;
    let keys = [super::describe::parameter_type(
        array_types(&[key_type.into()])[0].oid(),
    )];
    let mut warnings = BTreeSet::new();
    let reads = catalog
        .derive(query, &keys)
        .await
        .map(|it| it.reads)
        .unwrap_or_default();
    if reads.iter().all(|read| read.conditions.is_empty()) {
        return Ok(warnings);
    }
    for read in &reads {
        let table = &catalog.relations[read.relation];
        let is_table = |position: &usize| {
            relations
                .named(*position)
                .is_some_and(|it| it.oid == catalog.oids[read.relation])
        };
        let listed: Vec<&FollowedTable> = (0..entries.len())
            .filter(is_table)
            .map(|it| &entries[it])
            .collect();
        let is_listed = |(column, _): &(usize, usize)| {
            listed
                .iter()
                .any(|entry| entry.action.columns().contains(&table.columns[*column].0))
        };
        if let Some(FollowedTable { table: name, .. }) = listed.first()
            && listed
                .iter()
                .all(|entry| matches!(entry.action, FollowAction::Keys { .. }))
            && !read
                .conditions
                .iter()
                .any(|condition| condition.iter().all(is_listed))
        {
            let remedy = match read.conditions.iter().flatten().find(|it| !is_listed(it)) {
                Some((column, _)) => format!(
                    "add an entry with columns = [{:?}]",
                    spelling(&table.columns[*column].0)
                ),
                None => "add an entry with a keys query, or use reset = true".to_owned(),
            };
            warnings.insert(format!(
                "follow may miss changes of {name}: the query reads rows whose listed columns need not equal the key; {remedy}"
            ));
        }
    }
    for entry in entries {
        if let Some(mapping) = entry.action.query()
            && let Some(mapping) = catalog.derive(mapping, &keys).await
            && let Some(output) = mapping.first_column
        {
            warnings.extend(mapping_warning(&catalog, &reads, &entry.table, output));
        }
    }
    Ok(warnings)
}

/// Warns if a mapping returns a column of a table that the group's query looks up by another column.
fn mapping_warning(
    catalog: &Catalog,
    reads: &[Narrowed],
    table: &str,
    (relation, column): (usize, usize),
) -> Option<String> {
    let conditions = reads
        .iter()
        .filter(|read| read.relation == relation)
        .flat_map(|read| &read.conditions);
    let compared: Vec<usize> = conditions.flatten().map(|(column, _)| *column).collect();
    let expected = *compared.first().filter(|_| !compared.contains(&column))?;
    let [found, expected] =
        [column, expected].map(|it| spelling(&catalog.relations[relation].columns[it].0));
    Some(format!(
        "follow may miss changes of {table}: its keys query returns {found}, but the group's query compares the key with \
         {expected}"
    ))
}
