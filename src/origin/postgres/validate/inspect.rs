//! What an operator should know of a group before it is applied: whether its statement can be planned, finds
//! its rows by an index, and whether the role could write.
//!
//! Nothing is executed but look-ups in the catalog: the statement is planned and no more. Nothing is left behind at the
//! server.

use postgres_types::Type;

use super::scans::{Scan, is_limited, scans};
use super::spellings;
use crate::cache::LoadError;
use crate::ids::GroupId;
use crate::origin::Finding;
use crate::origin::postgres::error::{bad_statement, of_catalog};
use crate::origin::postgres::pool::connections::Connection;
use crate::origin::postgres::query::one_shot::Parameter;
use crate::origin::postgres::query::plan::{Plan, quoted};
use crate::origin::postgres::{Shared, to_the_end};
use crate::topology::model::group::{Group, Source};

/// The group whose lane inspections are on. No group is ever given this id, so that no load waits for them.
const INSPECTIONS: GroupId = GroupId(0);

/// A table that each load may read whole without a word: it is a page or two.
const MAX_SCANNED_ROWS: f64 = 1_000.0;

/// Tables that one warning names; of more the number is given.
const MAX_NAMED_TABLES: usize = 3;

/// What the catalog says of a table that the statement reads.
struct Table {
    name: String,
    /// As the planner estimates them.
    rows: f64,
    is_writable: bool,
    /// It has rows of its own, or partitions that have.
    has_rows: bool,
    /// Each load reads all of it.
    is_whole: bool,
}

/// Columns as a statement names them.
fn names(columns: &[String]) -> String {
    let names: Vec<_> = columns.iter().map(|name| format!("\"{name}\"")).collect();
    names.join(", ")
}

/// Whether the rows are in a table, and not in a view or in another server.
fn is_table(tables: &[Table]) -> bool {
    matches!(tables, [table] if table.has_rows)
}

impl Shared {
    /// Returns what is to be said of `group`. One inspection at a time, so that all of them together hold one
    /// connection.
    pub(in crate::origin::postgres) async fn inspect(
        &self,
        group: &Group,
    ) -> Result<Vec<Finding>, LoadError> {
        let _alone = self.inspecting.lock().await;
        let seat = self.seat(INSPECTIONS).await?;
        let source = &group.spec.source;
        match to_the_end(&seat, findings(&seat, source, self.is_read_only)).await {
            Ok(findings) => Ok(findings),
            Err(error) => Finding::of(Err(error)),
        }
    }
}

/// Fails with what makes the group unusable; what is found is only worth a warning.
async fn findings(
    connection: &Connection,
    source: &Source,
    is_read_only: bool,
) -> Result<Vec<Finding>, LoadError> {
    let plan = Plan::make(connection, source).await?;
    let explained = plan.explain(connection).await?;
    if is_limited(&explained) {
        return Err(bad_statement(
            "the query has a LIMIT or OFFSET that applies across all keys, so a load of several keys would \
             miss rows; to limit rows per key, use DISTINCT ON or a LIMIT in a LATERAL subquery",
        ));
    }
    let scans = scans(&explained);
    let tables = tables(connection, source, &scans).await?;
    let is_slow = |table: &&Table| table.is_whole && table.rows > MAX_SCANNED_ROWS;
    let whole: Vec<&Table> = tables.iter().filter(is_slow).collect();
    let mut findings = Vec::new();
    findings.extend(no_index(&whole, source));
    if let Source::Table { key_columns, .. } = source
        && !plan.is_unique
        && is_table(&tables)
        && whole.is_empty()
    {
        findings.push(Finding::warning(format!(
            "no unique index covers {}, so a key that matches more than one row returns 502; add a unique index",
            names(key_columns)
        )));
    }
    findings.extend(spellings::warning(connection, source, &plan, &explained).await?);
    if !is_read_only {
        findings.extend(may_write(connection, &tables).await?);
    }
    Ok(findings)
}

/// Asks the catalog about the tables of `scans`, in their order, and of the one that the group names
/// if that is another: a view's rights are its own.
async fn tables(
    connection: &Connection,
    source: &Source,
    scans: &[Scan],
) -> Result<Vec<Table>, LoadError> {
    // The planner's own estimate: rows per page when they were last counted, times the pages now. Not
    // counted yet, a row is taken for 100 bytes.
    const TEXT: &str = "SELECT pg_catalog.format('%I.%I', n.nspname, c.relname), \
         coalesce(CASE WHEN c.relpages > 0 AND c.reltuples >= 0 \
           THEN c.reltuples::float8 * pg_catalog.pg_relation_size(c.oid) \
             / pg_catalog.current_setting('block_size')::float8 / c.relpages \
           ELSE pg_catalog.pg_relation_size(c.oid)::float8 / 100 END, 0), \
         pg_catalog.has_table_privilege(c.oid, 'INSERT, UPDATE, DELETE, TRUNCATE') \
           OR pg_catalog.has_any_column_privilege(c.oid, 'INSERT, UPDATE'), t.place, c.relkind IN ('r', 'p', 'm') \
         FROM unnest($1::text[], $2::text[]) WITH ORDINALITY AS t (s, r, place) \
         JOIN pg_catalog.pg_namespace n ON n.nspname = t.s \
         JOIN pg_catalog.pg_class c ON c.relnamespace = n.oid AND c.relname = t.r \
         ORDER BY t.place";
    let named = match source {
        Source::Table { table, .. } => named(connection, table).await?,
        Source::Query { .. } => None,
    };
    let mut places: Vec<(&str, &str)> = scans
        .iter()
        .map(|scan| (scan.schema.as_str(), scan.table.as_str()))
        .collect();
    if let Some((schema, table)) = &named
        && !places.contains(&(schema, table))
    {
        places.push((schema, table));
    }
    let (schemas, relations): (Vec<&str>, Vec<&str>) = places.into_iter().unzip();
    let parameters: [Parameter<'_>; 2] =
        [(&schemas, Type::TEXT_ARRAY), (&relations, Type::TEXT_ARRAY)];
    let rows = connection.rows(TEXT, &parameters).await;
    let rows = rows.map_err(|error| of_catalog(&error))?;
    let table = |row: &tokio_postgres::Row| Table {
        name: row.get(0),
        rows: row.get(1),
        is_writable: row.get(2),
        has_rows: row.get(4),
        is_whole: scan_at(scans, row.get(3)).is_some_and(|scan| scan.is_whole),
    };
    Ok(rows.iter().map(table).collect())
}

/// The scan at a place that PostgreSQL counted from 1; none for the table that is named besides.
fn scan_at(scans: &[Scan], place: i64) -> Option<&Scan> {
    scans.get(usize::try_from(place).ok()?.checked_sub(1)?)
}

/// The schema and the name of the group's own table.
async fn named(
    connection: &Connection,
    table: &str,
) -> Result<Option<(String, String)>, LoadError> {
    const TEXT: &str = "SELECT n.nspname::text, c.relname::text FROM pg_catalog.pg_class c \
         JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace \
         WHERE c.oid = pg_catalog.to_regclass($1)";
    let found = connection.rows(TEXT, &[(&quoted(table), Type::TEXT)]).await;
    let found = found.map_err(|error| of_catalog(&error))?;
    Ok(found.first().map(|row| (row.get(0), row.get(1))))
}

fn no_index(whole: &[&Table], source: &Source) -> Option<Finding> {
    let (first, _) = whole.split_first()?;
    let each = |table: &&Table| format!("{} (about {:.0} rows)", table.name, table.rows);
    let read = listed(whole.iter().map(each).collect());
    let right = match source {
        Source::Table { key_columns, .. } => {
            format!(
                "run CREATE INDEX ON {} ({})",
                first.name,
                names(key_columns)
            )
        }
        Source::Query { .. } => {
            "create an index whose first column is the one compared with $1".into()
        }
    };
    Some(Finding::warning(format!(
        "no usable index, so every load does a full scan of {read}; {right}"
    )))
}

async fn may_write(
    connection: &Connection,
    tables: &[Table],
) -> Result<Option<Finding>, LoadError> {
    const TEXT: &str = "SELECT rolsuper FROM pg_catalog.pg_roles WHERE rolname = current_user";
    const RIGHT: &str = "gcache only reads, but a read-only role limits the damage from misuse: grant only \
        SELECT, or set origin.read_only = true to suppress this warning";
    let found = connection.rows(TEXT, &[]).await;
    let found = found.map_err(|error| of_catalog(&error))?;
    if found.first().is_some_and(|row| row.get(0)) {
        let text = format!("the database role is a superuser and can write to any table; {RIGHT}");
        return Ok(Some(Finding::warning(text)));
    }
    let writable = tables.iter().filter(|table| table.is_writable);
    let writable: Vec<String> = writable.map(|table| table.name.clone()).collect();
    Ok((!writable.is_empty()).then(|| {
        let text = format!(
            "the database role has write privileges on {}; {RIGHT}",
            listed(writable)
        );
        Finding::warning(text)
    }))
}

/// The first few, and how many more there are.
fn listed(mut names: Vec<String>) -> String {
    let more = names.len().saturating_sub(MAX_NAMED_TABLES);
    names.truncate(MAX_NAMED_TABLES);
    let text = names.join(", ");
    match more {
        0 => text,
        more => format!("{text} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tables(count: usize) -> Vec<Table> {
        let table = |number| Table {
            name: format!("public.t{number}"),
            rows: 20_000.4,
            is_writable: false,
            has_rows: true,
            is_whole: true,
        };
        (0..count).map(table).collect()
    }

    #[test]
    fn a_place_is_counted_from_one() {
        let scan = |table: &str| Scan {
            schema: "public".into(),
            table: table.into(),
            is_whole: true,
        };
        let scans = [scan("a"), scan("b")];
        let named = |place| scan_at(&scans, place).map(|scan| scan.table.as_str());
        assert_eq!([0, 1, 2, 3].map(named), [None, Some("a"), Some("b"), None]);
    }

    #[test]
    fn a_warning_names_a_few_tables_and_counts_the_rest() {
        let tables = tables(5);
        let whole: Vec<&Table> = tables.iter().collect();
        let source = Source::table("t0", "id", "v");
        let found = no_index(&whole, &source).unwrap();
        assert!(!found.is_error);
        for words in [
            "public.t0 (about 20000 rows), public.t1",
            "and 2 more",
            "CREATE INDEX ON public.t0 (\"id\")",
        ] {
            assert!(found.text.contains(words), "{words} in {}", found.text);
        }
        assert!(!found.text.contains("t3"), "{}", found.text);
        assert_eq!(no_index(&[], &source), None);
    }
}
