//! The grants with which gcache's role reads a group's tables, and their removal.

use std::collections::{BTreeMap, BTreeSet};

use postgres_types::Type;
use serde::Deserialize;

// A cycle: the script includes the grants, which are transactions of it.
use super::script::Transaction;
use crate::error::PgError;
use crate::pool::one_shot::Parameter;
use crate::publication::record::{Granted, Record};
use crate::schema::quote::identifier;
use crate::schema::relations::{Kind, QualifiedName, Relation, Relations};
use crate::schema::session::Session;

/// How `gcache setup` manages the role's privileges.
#[derive(Clone, Debug, Default)]
pub struct RoleAccess {
    /// Whether the role predates the setup, so that only the setup's own grants are revoked.
    pub is_existing: bool,
    /// Whether an earlier setup has finished.
    pub is_repeated: bool,
    /// The schemas that it must be able to use.
    pub schemas: BTreeSet<String>,
    /// The OIDs of the relations that it must not read. Older releases granted whole schemas.
    pub denied: BTreeSet<u32>,
    /// Those of them that leave the group.
    pub withdrawn: Vec<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Held {
    Direct,
    /// Through PUBLIC or another role.
    Inherited,
    Missing,
}

/// A row of `privileges.sql`.
#[derive(Debug, Deserialize)]
pub(crate) struct Privileges {
    pub(crate) name: String,
    pub(crate) exists: bool,
    /// The server's other databases that use the role.
    pub(crate) other_databases: Vec<String>,
    /// Whether this database is only a copy of the one for which the role was prepared.
    pub(crate) belongs_elsewhere: bool,
    connect: Held,
    schemas: BTreeMap<String, Held>,
    readable: BTreeSet<u32>,
    /// The relations with a grant to the role, and whether LOCK applies to each.
    tables: Vec<(u32, QualifiedName, bool)>,
    /// The administrator and schema of the default privileges that older releases set. They break an owner's restore.
    defaults: Vec<(String, String)>,
}

/// Changes of privileges.
#[derive(Default)]
pub(crate) struct Grants {
    /// Those that need no table lock.
    pub(crate) statements: Vec<String>,
    /// A GRANT takes no lock by itself, and would make a concurrent TRUNCATE or ALTER TABLE fail.
    pub(crate) tables: Vec<Transaction>,
    /// What may remain.
    pub(crate) warnings: Vec<String>,
}

/// The views that the role may read, and that read only these tables. A group learns their statements too.
pub(super) async fn views_over(
    session: Session<'_>,
    tables: &[u32],
    access: &RoleAccess,
) -> Result<Relations, PgError> {
    let rows = session
        .rows(include_str!("views.sql"), &[(&tables, Type::OID_ARRAY)])
        .await?;
    let views: Vec<u32> = rows
        .iter()
        .map(|row| row.get(0))
        .filter(|it| !access.denied.contains(it))
        .collect();
    Relations::read(session, &views, &[]).await
}

impl Privileges {
    pub(crate) async fn read(
        session: Session<'_>,
        record: &Record,
        roles: &[&str],
    ) -> Result<Vec<Self>, PgError> {
        let homes: Vec<_> = roles
            .iter()
            .map(|it| record.role_databases.get(*it))
            .collect();
        let parameters: [Parameter<'_>; 2] =
            [(&roles, Type::TEXT_ARRAY), (&homes, Type::TEXT_ARRAY)];
        session
            .documents(include_str!("privileges.sql"), &parameters)
            .await
    }

    /// What the role lacks to read `tables`. For an existing role, this is added to `record`.
    pub(crate) fn grant(
        &self,
        access: &RoleAccess,
        database: &str,
        tables: &[&Relation],
        record: &mut Record,
    ) -> Grants {
        let role = identifier(&self.name);
        let mut granted = record.grants.get(&self.name).cloned().unwrap_or_default();
        let mut grants = self.revoke_tables(access, &granted, |oid| access.denied.contains(&oid));
        // The direct grant on the database tells it from its copies.
        if self.connect == Held::Missing || !self.exists {
            granted.connect = true;
            grants.statements.push(format!(
                "GRANT CONNECT ON DATABASE {} TO {role};",
                identifier(database)
            ));
        }
        let schemas: BTreeSet<_> = tables
            .iter()
            .map(|it| &it.table.schema)
            .chain(&access.schemas)
            .collect();
        for schema in schemas
            .into_iter()
            .filter(|it| self.schemas.get(*it) == Some(&Held::Missing))
        {
            granted.schemas.insert(schema.clone());
            grants.statements.push(format!(
                "GRANT USAGE ON SCHEMA {} TO {role};",
                identifier(schema)
            ));
        }
        for table in tables.iter().filter(|it| !self.readable.contains(&it.oid)) {
            if !granted.tables.contains(&table.table) {
                granted.tables.push(table.table.clone());
            }
            let statement = format!("GRANT SELECT ON {} TO {role};", table.table.sql());
            if table.kind == Kind::View {
                grants.statements.push(statement);
            } else {
                grants.tables.push(Transaction::shared(
                    table.oid,
                    &table.table,
                    vec![statement],
                ));
            }
        }
        if access.is_existing {
            record.grants.insert(self.name.clone(), granted);
        }
        grants
    }

    /// Revokes what setups have granted in this database.
    pub(super) fn revoke(&self, access: &RoleAccess, database: &str, record: &Record) -> Grants {
        let role = identifier(&self.name);
        let granted = record.grants.get(&self.name).cloned().unwrap_or_default();
        let mut grants = self.revoke_tables(access, &granted, |_| true);
        for (schema, held) in &self.schemas {
            if *held == Held::Direct && (!access.is_existing || granted.schemas.contains(schema)) {
                grants.statements.push(format!(
                    "REVOKE USAGE ON SCHEMA {} FROM {role};",
                    identifier(schema)
                ));
            }
        }
        let lost = granted
            .schemas
            .iter()
            .filter(|it| !self.schemas.contains_key(*it));
        grants.warnings.extend(lost.map(|it| {
            format!(
                "if the schema {} was renamed, the role {role} keeps USAGE on it",
                identifier(it)
            )
        }));
        if self.connect == Held::Direct && (!access.is_existing || granted.connect) {
            grants.statements.push(format!(
                "REVOKE CONNECT ON DATABASE {} FROM {role};",
                identifier(database)
            ));
        }
        grants
    }

    /// Revokes the setups' grants on the selected tables, and on future ones.
    fn revoke_tables(
        &self,
        access: &RoleAccess,
        granted: &Granted,
        is_selected: impl Fn(u32) -> bool,
    ) -> Grants {
        let (role, mut grants) = (identifier(&self.name), Grants::default());
        for (oid, table, can_lock) in &self.tables {
            if !is_selected(*oid) || access.is_existing && !granted.tables.contains(table) {
                continue;
            }
            let statement = format!("REVOKE SELECT ON {} FROM {role};", table.sql());
            if *can_lock {
                grants
                    .tables
                    .push(Transaction::shared(*oid, table, vec![statement]));
            } else {
                grants.statements.push(statement);
            }
        }
        for (owner, schema) in self.defaults.iter().filter(|_| !access.is_existing) {
            grants.statements.push(format!(
                "ALTER DEFAULT PRIVILEGES FOR ROLE {} IN SCHEMA {} REVOKE SELECT ON TABLES FROM {role};",
                identifier(owner),
                identifier(schema)
            ));
        }
        grants
    }
}
