//! The part of the catalog that the derivation reads, and the thread on which it runs.

use std::collections::BTreeSet;
use std::sync::Arc;

use postgres_types::Type;
use tokio::sync::oneshot;

use crate::origin::postgres::analysis::follow::catalog::{Column, Generated, Relation, Relations};
use crate::origin::postgres::analysis::follow::session::Session;
use crate::origin::postgres::error::{PgError, bad_statement, unavailable};
use crate::origin::postgres::pool::one_shot::Parameter;
use crate::statements::derive::{self, Analysis, Refusal, STACK_BYTES, Symbols};
use crate::statements::{ParameterType, ValueType};

/// Built-in functions and operators that are stable only because of settings, which are fixed for loads, or of text search
/// configurations, which are watched.
const STABLE_BUILT_INS: &str = "array_to_json array_to_string concat concat_ws date date_part date_trunc extract format \
    generate_series json_agg json_build_array json_build_object json_object_agg jsonb_agg jsonb_build_array \
    jsonb_build_object jsonb_object_agg length overlaps row_to_json timezone to_char to_json to_jsonb \
    = <> < <= > >= + - || @@";

/// The fourth column is whether a user has defined `=` for domains or built-in types. It might replace the built-in one.
const DETAILS: &str = "SELECT c.oid, pg_catalog.pg_table_is_visible(c.oid), \
      CASE c.relkind WHEN 'v' THEN pg_catalog.pg_get_viewdef(c.oid) END, \
      EXISTS (SELECT FROM pg_catalog.pg_operator o WHERE o.oprname = '=' AND o.oid >= 16384 AND NOT EXISTS ( \
        SELECT FROM pg_catalog.pg_type t WHERE t.oid IN (o.oprleft, o.oprright) AND t.oid >= 16384 AND t.typtype <> 'd')), \
      coalesce(a.names, '{}'), coalesce(a.types, '{}') \
    FROM pg_catalog.pg_class c, LATERAL ( \
      SELECT pg_catalog.array_agg(attname::text ORDER BY attnum), pg_catalog.array_agg(atttypid ORDER BY attnum) \
      FROM pg_catalog.pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped) AS a (names, types) \
    WHERE c.oid = ANY($1) ORDER BY 1";

/// The relations that some statements read.
pub(super) struct Catalog {
    pub(super) relations: Arc<[derive::Relation]>,
    /// The OID of each.
    pub(super) oids: Vec<u32>,
    symbols: Arc<Symbols>,
}

impl Catalog {
    pub(super) async fn read(session: Session<'_>, relations: &Relations) -> Result<Self, PgError> {
        let oids: Vec<u32> = relations.all().map(|relation| relation.oid).collect();
        let parameters: [Parameter<'_>; 1] = [(&oids, Type::OID_ARRAY)];
        let rows = session.rows(DETAILS, &parameters).await?;
        let described = rows.iter().filter_map(|row| {
            let relation = relations.get(row.get(0))?;
            // A partition is described with its parent's columns, whose order can differ.
            let may_narrow = relation.ancestors.is_empty() && !row.get::<_, bool>(3);
            let column = |it: &Column| {
                (
                    it.name.clone(),
                    if may_narrow {
                        value_type(it)
                    } else {
                        ValueType::Other
                    },
                )
            };
            Some((
                relation.oid,
                derive::Relation {
                    schema: relation.table.schema.clone(),
                    name: relation.table.name.clone(),
                    is_visible: row.get::<_, Option<bool>>(1)?,
                    columns: relation.columns.iter().map(column).collect(),
                    types: std::iter::zip(row.get::<_, Vec<String>>(4), row.get::<_, Vec<u32>>(5))
                        .collect(),
                    unique_keys: unique_keys(relation),
                    definition: row.get(2),
                },
            ))
        });
        let (oids, relations): (Vec<_>, Vec<_>) = described.unzip();
        Ok(Self {
            relations: relations.into(),
            oids,
            symbols: Arc::default(),
        })
    }

    /// Reads the functions, operators and types with these names, which later analyses then check.
    pub(super) async fn read_symbols(
        &mut self,
        session: Session<'_>,
        names: BTreeSet<String>,
    ) -> Result<(), PgError> {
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
        let symbols = documents.await?.pop().map(Arc::new);
        self.symbols = symbols.ok_or_else(|| unavailable("the server described no types"))?;
        Ok(())
    }

    /// Analyzes a statement. A refusal is an error of the kind `BadStatement`.
    pub(super) async fn derive(
        &self,
        sql: &str,
        parameters: &[ParameterType],
    ) -> Result<Analysis, PgError> {
        let (sql, parameters, relations) = (
            sql.to_owned(),
            parameters.to_vec(),
            Arc::clone(&self.relations),
        );
        let symbols = Arc::clone(&self.symbols);
        with_large_stack(move || derive::derive(&sql, &parameters, &relations, &symbols)).await
    }
}

/// The stream may omit a generated column.
fn value_type(column: &Column) -> ValueType {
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

/// Runs parser code on its own thread. If the future is dropped, the thread finishes its bounded work.
pub(super) async fn with_large_stack<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Refusal> + Send + 'static,
) -> Result<T, PgError> {
    let (sender, result) = oneshot::channel();
    let thread = std::thread::Builder::new()
        .name("sql-parser".into())
        .stack_size(STACK_BYTES);
    let spawned = thread.spawn(move || drop(sender.send(work())));
    spawned.map_err(|error| {
        unavailable(format!("failed to start the SQL parser's thread: {error}"))
    })?;
    result
        .await
        .unwrap_or_else(|_| Err("the SQL parser failed".into()))
        .map_err(bad_statement)
}
