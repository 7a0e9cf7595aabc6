//! The part of the catalog that the derivation reads, and the thread on which it runs.

use std::sync::Arc;

use postgres_types::Type;
use tokio::sync::oneshot;

use crate::origin::postgres::changes::schema::catalog::{Column, Generated, Relation, Relations};
use crate::origin::postgres::changes::schema::session::Session;
use crate::origin::postgres::error::{PgError, bad_statement, unavailable};
use crate::origin::postgres::query::one_shot::Parameter;
use crate::statements::derive::{self, Analysis, Refusal, STACK_BYTES};
use crate::statements::{ParameterType, ValueType};

/// The last column is whether a user has defined `=` for domains or built-in types. It might replace the built-in one.
const DETAILS: &str = "SELECT c.oid, pg_catalog.pg_table_is_visible(c.oid), \
      CASE c.relkind WHEN 'v' THEN pg_catalog.pg_get_viewdef(c.oid) END, \
      EXISTS (SELECT FROM pg_catalog.pg_operator o WHERE o.oprname = '=' AND o.oid >= 16384 AND NOT EXISTS ( \
        SELECT FROM pg_catalog.pg_type t WHERE t.oid IN (o.oprleft, o.oprright) AND t.oid >= 16384 AND t.typtype <> 'd')) \
    FROM pg_catalog.pg_class c WHERE c.oid = ANY($1) ORDER BY 1";

/// The relations that some statements read.
pub(super) struct Catalog {
    pub(super) relations: Arc<[derive::Relation]>,
    /// The OID of each.
    pub(super) oids: Vec<u32>,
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
                    unique_keys: unique_keys(relation),
                    definition: row.get(2),
                },
            ))
        });
        let (oids, relations): (Vec<_>, Vec<_>) = described.unzip();
        Ok(Self {
            relations: relations.into(),
            oids,
        })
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
        with_large_stack(move || derive::derive(&sql, &parameters, &relations)).await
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
