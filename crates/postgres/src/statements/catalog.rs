//! The part of the catalog that the derivation reads, and the thread on which it runs.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use postgres_types::Type;
use tokio::sync::oneshot;

use super::ByName;
use crate::error::{PgError, unavailable};
use crate::pool::one_shot::Parameter;
use crate::schema::relations::{Column, Generated, Index, Kind, Relation, Relations};
use crate::schema::session::{OnLock, Session};
use gcache_sql::dependencies::derive::{self, Analysis, Refusal, STACK_BYTES, Symbols};
use gcache_sql::{ParameterType, ValueType};

/// Built-in functions and operators that are stable only because of settings, which clients must share with loads, or
/// of text search configurations, which are watched.
pub const STABLE_BUILT_INS: &str = "array_to_json array_to_string concat concat_ws date date_part date_trunc extract format \
    generate_series json_agg json_build_array json_build_object json_object_agg jsonb_agg jsonb_build_array \
    jsonb_build_object jsonb_object_agg length overlaps row_to_json timezone to_char to_json to_jsonb \
    date_add date_subtract make_timestamptz quote_literal quote_nullable to_date to_number to_timestamp \
    json_to_tsvector jsonb_to_tsvector phraseto_tsquery plainto_tsquery to_tsquery to_tsvector ts_headline \
    websearch_to_tsquery = <> < <= > >= + - || @@";

/// The third column is whether a user has defined `=` for domains or built-in types. It might replace the built-in one.
/// The last has the foreign keys that allow no NULL, as JSON.
const DETAILS: &str = "SELECT c.oid, pg_catalog.pg_table_is_visible(c.oid), \
      EXISTS (SELECT FROM pg_catalog.pg_operator o WHERE o.oprname = '=' AND o.oid >= 16384 AND NOT EXISTS ( \
        SELECT FROM pg_catalog.pg_type t WHERE t.oid IN (o.oprleft, o.oprright) AND t.oid >= 16384 AND t.typtype <> 'd')), \
      coalesce(a.names, '{}'), coalesce(a.types, '{}'), coalesce(a.declarations, '{}'), \
      pg_catalog.to_json(ARRAY(SELECT pg_catalog.json_build_array(r.names, \
          (SELECT relname FROM pg_catalog.pg_class WHERE oid = k.confrelid)) \
        FROM pg_catalog.pg_constraint k, LATERAL (SELECT pg_catalog.array_agg(attname), pg_catalog.bool_and(attnotnull) \
          FROM pg_catalog.pg_attribute WHERE attrelid = c.oid AND attnum = ANY(k.conkey)) AS r (names, is_required) \
        WHERE k.conrelid = c.oid AND k.contype = 'f' AND k.convalidated AND r.is_required))::text \
    FROM pg_catalog.pg_class c, LATERAL ( \
      SELECT pg_catalog.array_agg(attname::text ORDER BY attnum), pg_catalog.array_agg(atttypid ORDER BY attnum), \
        pg_catalog.array_agg(pg_catalog.concat_ws(' COLLATE ', pg_catalog.format_type(atttypid, atttypmod), \
          NULLIF(attcollation, 0)::pg_catalog.regcollation) ORDER BY attnum) \
      FROM pg_catalog.pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped) AS a (names, types, declarations) \
    WHERE c.oid = ANY($1) ORDER BY 1";

/// The relations that some statements read.
#[derive(Clone)]
pub(super) struct Catalog {
    pub(super) relations: Arc<[derive::Relation]>,
    /// The OID of each, in ascending order.
    pub(super) oids: Vec<u32>,
    /// The views whose definitions could not be read.
    pub(super) skipped: BTreeSet<u32>,
    /// The SQL for the type and collation of each column, by OID and in the order of `types`.
    declarations: Arc<BTreeMap<u32, Vec<String>>>,
}

impl Catalog {
    pub(super) async fn read(
        session: Session<'_>,
        relations: &Relations,
        on_lock: OnLock,
    ) -> Result<Self, PgError> {
        let definitions = view_definitions(session, relations, on_lock).await?;
        let oids: Vec<u32> = relations.all().map(|relation| relation.oid).collect();
        let parameters: [Parameter<'_>; 1] = [(&oids, Type::OID_ARRAY)];
        let rows = session.rows(DETAILS, &parameters).await?;
        let described = rows.iter().filter_map(|row| {
            let relation = relations.get(row.get(0))?;
            // A partition is described with its parent's columns, whose order can differ.
            let may_narrow = relation.ancestors.is_empty() && !row.get::<_, bool>(2);
            let lost = relations.unreliable_columns(relation.oid);
            let column = |it: &Column| {
                (
                    it.name.clone(),
                    if may_narrow && !lost.contains(&*it.name) {
                        value_type(it)
                    } else {
                        ValueType::Other
                    },
                )
            };
            let masked =
                (relation.columns.iter()).filter(|it| may_narrow && lost.contains(&*it.name));
            Some((
                relation.oid,
                derive::Relation {
                    schema: relation.table.schema.clone(),
                    name: relation.table.name.clone(),
                    is_visible: row.get::<_, Option<bool>>(1)?,
                    columns: relation.columns.iter().map(column).collect(),
                    masked_types: masked.map(|it| (it.name.clone(), value_type(it))).collect(),
                    types: std::iter::zip(row.get::<_, Vec<String>>(3), row.get::<_, Vec<u32>>(4))
                        .collect(),
                    unique_keys: unique_keys(relation),
                    primary_key: primary_key(relation)
                        .map(|it| it.columns.clone())
                        .unwrap_or_default(),
                    required_references: serde_json::from_str(row.get(6)).unwrap_or_default(),
                    definition: match definitions.get(&relation.oid) {
                        Some(text) => Some(text.clone()?),
                        None => None,
                    },
                },
            ))
        });
        let (oids, relations): (Vec<_>, Vec<_>) = described.unzip();
        Ok(Self {
            relations: relations.into(),
            oids,
            declarations: Arc::new(rows.iter().map(|row| (row.get(0), row.get(5))).collect()),
            skipped: definitions
                .iter()
                .filter(|(_, text)| text.is_none())
                .map(|(oid, _)| *oid)
                .collect(),
        })
    }

    pub(super) fn relation(&self, oid: u32) -> Option<&derive::Relation> {
        self.relations.get(self.oids.binary_search(&oid).ok()?)
    }

    /// The SQL for a column's type and collation.
    pub(super) fn declaration(&self, oid: u32, column: &str) -> Option<&str> {
        let mut types = self.relation(oid)?.types.iter();
        let index = types.position(|(name, _)| name == column)?;
        Some(self.declarations.get(&oid)?.get(index)?)
    }

    /// Reads the functions, operators and types with these names.
    pub(super) async fn read_symbols(
        &self,
        session: Session<'_>,
        names: BTreeSet<String>,
    ) -> Result<Symbols, PgError> {
        let columns = self.relations.iter().flat_map(|it| &it.types);
        let types: BTreeSet<u32> = columns.map(|(_, oid)| *oid).collect();
        let parameters: [Parameter<'_>; 3] = [
            (&Vec::from_iter(names), Type::TEXT_ARRAY),
            (&Vec::from_iter(types), Type::OID_ARRAY),
            (
                &STABLE_BUILT_INS.split(' ').collect::<Vec<_>>(),
                Type::TEXT_ARRAY,
            ),
        ];
        let documents = session.documents(include_str!("symbols.sql"), &parameters);
        let symbols = documents.await?.pop();
        symbols.ok_or_else(|| unavailable("the server described no types"))
    }

    /// The types of the columns of these relations.
    pub(super) fn column_types(&self, oids: &[u32]) -> Vec<u32> {
        let indexes = oids
            .iter()
            .filter_map(|oid| self.oids.binary_search(oid).ok());
        let columns = indexes.flat_map(|index| &self.relations[index].types);
        columns.map(|(_, oid)| *oid).collect()
    }

    /// Analyzes a query without checking its calls. `None` if that fails.
    pub(super) async fn derive(&self, sql: &str, parameters: &[ParameterType]) -> Option<Analysis> {
        let (parameters, relations) = (parameters.to_vec(), Arc::clone(&self.relations));
        let input = [(String::new(), Ok(sql.to_owned()))].into();
        let analyses = with_large_stack(input, move |sql: String| {
            derive::derive(&sql, &parameters, &relations, &Symbols::default())
        });
        analyses.await.ok()?.pop_first()?.1.ok()
    }
}

/// The query of each view, unless it is locked or gone. Printing it locks the view's tables.
async fn view_definitions(
    session: Session<'_>,
    relations: &Relations,
    on_lock: OnLock,
) -> Result<BTreeMap<u32, Option<String>>, PgError> {
    let (oids, queries): (Vec<_>, Vec<_>) = relations
        .all()
        .filter(|it| it.kind == Kind::View)
        .map(|view| (view.oid, view_query(view.oid)))
        .unzip();
    let results = session.rows_of_each(&queries, on_lock).await?.into_iter();
    let texts = results.map(|rows| rows.ok()?.first()?.get::<_, Option<String>>(0));
    Ok(oids.into_iter().zip(texts).collect())
}

/// `pg_get_viewdef` runs a query of its own, whose operators must be the catalog's. An empty path leaves a comma.
fn view_query(oid: u32) -> String {
    format!(
        "SELECT pg_catalog.pg_get_viewdef({oid}::pg_catalog.oid) WHERE pg_catalog.set_config('search_path', pg_catalog.rtrim(\
         pg_catalog.concat('pg_catalog, ', pg_catalog.current_setting('search_path')), ', '), true) IS NOT NULL"
    )
}

/// The stream may omit a generated column.
pub(crate) fn value_type(column: &Column) -> ValueType {
    if column.is_deterministic
        && column.generated == Generated::No
        && column.base.schema == "pg_catalog"
    {
        ValueType::named(&column.base.name)
    } else {
        ValueType::Other
    }
}

fn unique_keys(relation: &Relation) -> Vec<Vec<String>> {
    let mut indexes: Vec<_> = relation
        .indexes
        .iter()
        .filter(|index| index.is_usable)
        .collect();
    indexes.sort_by_key(|index| (!index.is_primary, &index.columns));
    indexes.iter().map(|index| index.columns.clone()).collect()
}

/// A key does not extend to inheritance children.
pub(super) fn primary_key(relation: &Relation) -> Option<&Index> {
    let is_inherited = relation.kind == Kind::Table && !relation.children.is_empty();
    let mut indexes = relation.indexes.iter();
    indexes.find(|it| it.is_primary && it.is_usable && !is_inherited)
}

/// Applies parser code to each statement that is not refused, on a thread of its own. If the future is dropped, the
/// thread ends after the current statement.
pub(super) async fn with_large_stack<I: Send + 'static, T: Send + 'static>(
    inputs: ByName<I>,
    work: impl Fn(I) -> Result<T, Refusal> + Send + 'static,
) -> Result<ByName<T>, PgError> {
    const FAILED: &str = "the SQL parser failed";
    let (sender, outputs) = oneshot::channel::<ByName<T>>();
    let thread = std::thread::Builder::new()
        .name("sql-parser".into())
        .stack_size(STACK_BYTES);
    let spawned = thread.spawn(move || {
        let attempt = |input| {
            catch_unwind(AssertUnwindSafe(|| work(input))).unwrap_or_else(|_| Err(FAILED.into()))
        };
        let wanted = inputs.into_iter().take_while(|_| !sender.is_closed());
        let outputs = wanted
            .map(|(name, input)| (name, input.and_then(attempt)))
            .collect();
        drop(sender.send(outputs));
    });
    spawned.map_err(|error| {
        unavailable(format!("failed to start the SQL parser's thread: {error}"))
    })?;
    outputs.await.map_err(|_| unavailable(FAILED))
}
