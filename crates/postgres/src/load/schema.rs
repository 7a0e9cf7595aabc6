//! Detects schema changes by a fingerprint of the catalog rows that a group's plan depends on.
//!
//! One statement reads the fingerprints of all groups. It locks no user table, so a running migration cannot block it.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use postgres_types::Type;

use crate::error::{PgError, statement_error};
use crate::pool::connections::Connection;
use crate::pool::one_shot::Parameter;
use gcache_core::cache::LoadErrorKind;
use gcache_core::topology::model::group::GroupSource;
use gcache_types::sql_names::{TableName, is_quotable};

/// For each group number in `$1`, finds the relations that have one of its names in `$2`, in the search path or in a
/// schema with one of these names, and the relations behind views. Returns the number, the fingerprint, and the names
/// that matched. The fingerprint of a query, a view or a policy also covers all user-defined functions.
///
/// `to_regclass` would fail for all groups if one schema is inaccessible. `OFFSET 0` forces index lookups, so that the
/// cost does not grow with the catalog. A row's `xmin` changes with every update.
const FINGERPRINTS: &str = "WITH RECURSIVE used (place, oid, names) AS ( \
       SELECT w.place, c.oid, ARRAY[n.nspname, c.relname] \
       FROM (SELECT w.place, pg_catalog.array_agg(w.word::name) AS words \
         FROM unnest($1, $2) AS w (place, word) GROUP BY w.place) AS w, \
       LATERAL (SELECT n.oid, n.nspname FROM pg_catalog.pg_namespace n \
         WHERE n.nspname = ANY (w.words || pg_catalog.current_schemas(true)) OFFSET 0) AS n, \
       LATERAL (SELECT c.oid, c.relname FROM pg_catalog.pg_class c WHERE c.relname = ANY (w.words) \
         AND c.relnamespace = n.oid AND c.relkind IN ('r', 'p', 'v', 'm', 'f') OFFSET 0) AS c \
       UNION SELECT u.place, d.refobjid, u.names FROM used u, \
       LATERAL (SELECT d.refobjid FROM pg_catalog.pg_rewrite r JOIN pg_catalog.pg_depend d ON d.objid = r.oid \
         WHERE r.ev_class = u.oid AND d.classid = 'pg_catalog.pg_rewrite'::regclass \
         AND d.refclassid = 'pg_catalog.pg_class'::regclass OFFSET 0) AS d) \
     SELECT u.place, (sum(pg_catalog.hashtextextended(c.facts, 0)) + CASE WHEN bool_or(c.has_expressions) \
         OR u.place IN (SELECT place FROM unnest($1, $2) AS w (place, word) WHERE word = '') \
       THEN (SELECT coalesce(sum(xmin::text::int8), 0) FROM pg_catalog.pg_proc \
         WHERE oid >= 16384 AND NOT pg_catalog.pg_is_other_temp_schema(pronamespace)) ELSE 0 END)::text, \
       pg_catalog.array_agg(u.names[1]::text) || pg_catalog.array_agg(u.names[2]::text) \
     FROM used u, LATERAL (SELECT ROW(c.oid, c.relname, c.relnamespace, c.relkind, c.relhassubclass, \
         c.relispartition, c.relrowsecurity, c.relforcerowsecurity, c.relispopulated, c.relowner, c.relacl, \
         c.reloptions, pg_catalog.has_any_column_privilege(c.oid, 'SELECT'), \
         pg_catalog.has_schema_privilege(c.relnamespace, 'USAGE'), \
         (SELECT sum(p.xmin::text::int8) FROM pg_catalog.pg_policy p WHERE p.polrelid = c.oid), \
         (SELECT sum(a.xmin::text::int8) FROM pg_catalog.pg_attribute a WHERE a.attrelid = c.oid AND a.attnum > 0), \
         (SELECT sum(i.xmin::text::int8) FROM pg_catalog.pg_index i WHERE i.indrelid = c.oid), \
         (SELECT sum(r.xmin::text::int8) FROM pg_catalog.pg_rewrite r WHERE r.ev_class = c.oid))::text AS facts, \
         c.relhasrules OR c.relrowsecurity AS has_expressions \
       FROM pg_catalog.pg_class c WHERE c.oid = u.oid OFFSET 0) AS c \
     GROUP BY u.place";

/// The name that marks a group as a query in [`FINGERPRINTS`].
const QUERY_MARKER: &str = "";

const SNAPSHOT: &str = "SELECT pg_catalog.txid_current_snapshot()::pg_catalog.text";

/// A snapshot of the relations that a group reads, taken before its plan is built.
#[derive(Debug, Default)]
pub(crate) struct Schema {
    /// The names of the relations and their schemas. Empty if there is nothing to watch.
    names: BTreeSet<String>,
    fingerprint: String,
    has_changed: AtomicBool,
    /// The snapshots from before the last two comparisons. While both are current, the catalog is unchanged. One is not
    /// enough: a commit is visible to snapshots just before it reaches the catalog caches.
    compared_at: Mutex<[Option<String>; 2]>,
}

impl Schema {
    /// Reads the current state of the relations that `source` names.
    ///
    /// # Errors
    /// The server is unavailable or too slow.
    pub(super) async fn read(
        connection: &Connection,
        source: &GroupSource,
    ) -> Result<Self, PgError> {
        let mut names = candidate_names(source);
        let fingerprint = match fingerprints(connection, &[&names]).await {
            Ok(mut by_position) => by_position.remove(&0).unwrap_or_default(),
            Err(error)
                if matches!(
                    error.kind,
                    LoadErrorKind::BadStatement | LoadErrorKind::BadValue
                ) =>
            {
                // A role that may not read these catalogs can still load rows.
                tracing::debug!(%error, "cannot watch the group's tables for schema changes");
                Fingerprint::default()
            }
            Err(error) => return Err(error),
        };
        let is_watched = !fingerprint.names.is_empty();
        names.retain(|name| {
            fingerprint.names.contains(name) || (is_watched && name == QUERY_MARKER)
        });
        Ok(Self {
            names,
            fingerprint: fingerprint.hash,
            has_changed: AtomicBool::new(false),
            compared_at: Mutex::default(),
        })
    }

    /// A decimal hash of the relations' catalog rows; empty if there is nothing to watch.
    pub(super) fn fingerprint(&self) -> &str {
        &self.fingerprint
    }

    /// Whether [`compare`] has found a change.
    pub(crate) fn has_changed(&self) -> bool {
        self.has_changed.load(Ordering::Relaxed)
    }

    /// Whether [`compare`] can still find a change.
    pub(super) fn is_watched(&self) -> bool {
        !self.names.is_empty() && !self.has_changed()
    }
}

/// Marks each of `schemas` that differs from the catalog as changed.
///
/// # Errors
/// The catalog cannot be read.
pub(super) async fn compare(connection: &Connection, schemas: &[&Schema]) -> Result<(), PgError> {
    let rows = match &connection.begin {
        Some(begin) => connection.rows_after(begin, SNAPSHOT, &[]).await,
        None => connection.client().query_typed(SNAPSHOT, &[]).await,
    };
    // A role that may not call the function compares every time.
    let snapshot: Option<String> = rows.ok().and_then(|rows| rows.first()?.get(0));
    let is_due = |schema: &&&Schema| {
        snapshot.is_none() || schema.compared_at.lock().iter().any(|at| *at != snapshot)
    };
    let schemas: Vec<&Schema> = schemas.iter().filter(is_due).copied().collect();
    if schemas.is_empty() {
        return Ok(());
    }
    let names: Vec<_> = schemas.iter().map(|schema| &schema.names).collect();
    let current = fingerprints(connection, &names).await?;
    for (position, schema) in (0..).zip(schemas) {
        if current.get(&position).map(|current| &current.hash) != Some(&schema.fingerprint) {
            schema.has_changed.store(true, Ordering::Relaxed);
        }
        let mut compared_at = schema.compared_at.lock();
        *compared_at = [compared_at[1].take(), snapshot.clone()];
    }
    Ok(())
}

#[derive(Default)]
struct Fingerprint {
    hash: String,
    names: Vec<String>,
}

/// Returns the fingerprints by position in `groups`. A group whose names match no relation has none.
async fn fingerprints(
    connection: &Connection,
    groups: &[&BTreeSet<String>],
) -> Result<HashMap<i32, Fingerprint>, PgError> {
    let numbered = (0_i32..).zip(groups);
    let pairs =
        numbered.flat_map(|(position, names)| names.iter().map(move |name| (position, &**name)));
    let (positions, names): (Vec<i32>, Vec<&str>) = pairs.unzip();
    let parameters: [Parameter<'_>; 2] =
        [(&positions, Type::INT4_ARRAY), (&names, Type::TEXT_ARRAY)];
    // The planner overestimates the recursion, and compiling the statement would take far longer than running it.
    let begin = connection.begin.as_deref().unwrap_or("BEGIN READ ONLY");
    let begin = format!("{begin}; SET LOCAL jit = off");
    let rows = connection
        .catalog_rows_after(&begin, FINGERPRINTS, &parameters)
        .await;
    let rows = rows.map_err(|error| statement_error(&error))?;
    let entries = rows.iter().map(|row| {
        let (hash, names) = (row.get(1), row.get(2));
        (row.get(0), Fingerprint { hash, names })
    });
    Ok(entries.collect())
}

/// Returns every text in `source` that can be the name of a relation or a schema. Surplus names are harmless, so a
/// query is not parsed.
fn candidate_names(source: &GroupSource) -> BTreeSet<String> {
    match source {
        GroupSource::Table { table, .. } => {
            let TableName { schema, name } = TableName::parse_or_literal(table);
            schema.into_iter().chain([name]).collect()
        }
        GroupSource::Statements(_) => BTreeSet::new(),
        GroupSource::Query { statement, .. } => {
            let is_separator = |c: char| c.is_ascii() && !c.is_alphanumeric() && !"_$".contains(c);
            let unquoted = statement.split(is_separator).map(str::to_ascii_lowercase);
            // NUL stands for a doubled quote, since no statement contains it.
            let escaped = statement.replace("\"\"", "\0");
            let quoted = escaped.split('"').map(|name| name.replace('\0', "\""));
            let names = unquoted.chain(quoted);
            let names = names.filter(|name| is_quotable(name));
            names.chain([QUERY_MARKER.to_owned()]).collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use gcache_types::keys::KeyType;

    #[test]
    fn every_relation_of_a_query_is_a_candidate() {
        let statement =
            "SELECT k, v -- a stray \"\nFROM App.Größe$1,\"Order \"\"Items\" WHERE k = ANY($1)";
        let names = candidate_names(&GroupSource::Query {
            statement: statement.to_owned(),
            key_type: KeyType::Text,
        });
        for name in ["app", "größe$1", "Order \"Items"] {
            assert!(names.contains(name), "{name} in {names:?}");
        }
    }
}
