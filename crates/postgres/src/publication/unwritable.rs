//! Finds the published tables on which UPDATE and DELETE fail.

use postgres_types::Type;
use serde::Deserialize;

use super::identity::Identity;
use crate::error::PgError;
use crate::schema::quote::identifier;
use crate::schema::relations::QualifiedName;
use crate::schema::session::Session;

pub(crate) const TABLES: &str = include_str!("unwritable.sql");

/// Describes a row `u` of [`TABLES`].
const DOCUMENT: &str = "pg_catalog.json_build_object('oid', u.oid::int8, 'cause', u.cause, 'publication', u.pubname, \
    'table', (SELECT pg_catalog.json_build_object('schema', nspname, 'name', u.relname) \
      FROM pg_catalog.pg_namespace WHERE oid = u.relnamespace), \
    'listed', (SELECT pg_catalog.json_build_array(c.oid::int8, pg_catalog.json_build_object('schema', nspname, 'name', relname)) \
      FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace WHERE c.oid = u.listed), \
    'has_optional_full', u.is_full AND EXISTS ( \
      SELECT FROM pg_catalog.pg_index WHERE indrelid = u.oid AND indisprimary AND indimmediate))::text";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Cause {
    NoIdentity,
    /// The publication's column list does not cover the identity.
    ColumnList,
    /// The identity has a virtual generated column.
    Virtual,
    /// The identity has a stored generated column, which the publication omits.
    Stored,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Unwritable {
    pub(crate) oid: u32,
    pub(crate) table: QualifiedName,
    pub(crate) cause: Cause,
    /// The publication that makes the writes fail, which need not be gcache's.
    pub(crate) publication: String,
    /// The table or ancestor that it lists. `None` for a whole schema or database.
    pub(crate) listed: Option<(u32, QualifiedName)>,
    /// Whether the table has `FULL` and a usable primary key.
    has_optional_full: bool,
}

pub(crate) async fn read(
    session: Session<'_>,
    publication: &str,
) -> Result<Vec<Unwritable>, PgError> {
    let query = format!("SELECT {DOCUMENT} FROM ({TABLES}) AS u ORDER BY u.oid, u.pubname");
    session
        .documents(&query, &[(&publication, Type::TEXT)])
        .await
}

/// A message for each unwritable table of the publication, which ends with the repair.
pub(crate) async fn problems(
    session: Session<'_>,
    publication: &str,
) -> Result<Vec<String>, PgError> {
    let tables = read(session, publication).await?;
    let tables = tables.chunk_by(|left, right| left.oid == right.oid);
    // Unpublishing does not help if another publication is a cause too.
    let tables =
        tables.filter_map(|causes| causes.iter().min_by_key(|it| it.publication == publication));
    Ok(tables.map(|it| it.message(publication)).collect())
}

pub(crate) fn unpublish(publication: &str, table: &QualifiedName) -> String {
    format!(
        "ALTER PUBLICATION {} DROP TABLE ONLY {};",
        identifier(publication),
        table.sql()
    )
}

pub(crate) fn publish_generated(publication: &str) -> String {
    format!(
        "ALTER PUBLICATION {} SET (publish_generated_columns = stored);",
        identifier(publication)
    )
}

impl Unwritable {
    pub(crate) fn message(&self, own_publication: &str) -> String {
        let (table, name) = (&self.table, identifier(&self.publication));
        let cause = match self.cause {
            Cause::NoIdentity => "it has no replica identity",
            Cause::ColumnList => "the column list does not cover its replica identity",
            Cause::Virtual => "its replica identity has a virtual generated column",
            Cause::Stored => "its replica identity has a generated column that is not published",
        };
        let is_own = self.publication == own_publication;
        let repair = match (self.cause, &self.listed) {
            (Cause::Stored, _) if is_own || !self.has_optional_full => {
                publish_generated(&self.publication)
            }
            _ if self.has_optional_full => Identity::Default.statement(table),
            (_, Some((_, listed))) if is_own => unpublish(own_publication, listed),
            (Cause::NoIdentity, _) => Identity::Full.statement(table),
            _ => format!(
                "ALTER TABLE {} ADD PRIMARY KEY (PUBLISHED_COLUMNS), REPLICA IDENTITY DEFAULT;",
                table.sql()
            ),
        };
        format!(
            "UPDATE and DELETE fail on {table}, because it is in the publication {name} and {cause}; to repair it, run: {repair}"
        )
    }
}
