//! Finds the recorded tables after renames, moves and restores.
//!
//! A rename keeps a table's OID, and a restore keeps its name. After both, only its structure identifies it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::record::Record;
use super::server::Server;
use crate::error::{PgError, unavailable};
use crate::schema::relations::{IdentityKind, Kind, QualifiedName, Relation, Relations};
use crate::schema::session::Session;
use gcache_types::sql_names::TableName;

const DATABASE: &str = "SELECT pg_catalog.current_database()::text, \
    ARRAY(SELECT oid FROM pg_catalog.pg_class WHERE relreplident IN ('f', 'i') AND relkind = 'r'), \
    pg_catalog.has_function_privilege('pg_catalog.pg_control_system()', 'EXECUTE')";

const SYSTEM: &str = "SELECT system_identifier::text FROM pg_catalog.pg_control_system()";

/// What identifies a recorded table.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Locator {
    pub(crate) table: QualifiedName,
    /// 0 if unknown.
    oid: u32,
    /// The name of its primary key.
    key: Option<String>,
    /// The number of its columns, and a hash of their names. Columns that are added later do not count.
    columns: Option<(usize, u32)>,
}

fn hash_columns(table: &Relation, count: usize) -> Option<(usize, u32)> {
    let names: Vec<&str> = table
        .columns
        .get(..count)?
        .iter()
        .map(|it| &*it.name)
        .collect();
    Some((count, xxh3_64(names.join("\0").as_bytes()) as u32))
}

impl Locator {
    fn of(table: &Relation) -> Self {
        Self {
            table: table.table.clone(),
            oid: table.oid,
            key: table.primary_key().map(|it| it.name.clone()),
            columns: hash_columns(table, table.columns.len()),
        }
    }

    fn has_key_of(&self, table: &Relation) -> bool {
        table
            .primary_key()
            .is_some_and(|it| self.key.as_ref() == Some(&it.name))
    }

    fn has_columns_of(&self, table: &Relation) -> bool {
        self.columns
            .is_some_and(|(count, _)| hash_columns(table, count) == self.columns)
    }
}

/// What a table has in common with a locator. It counts only if no other table or locator has that too.
#[derive(Clone, Copy)]
enum Evidence {
    Oid,
    NameAndKey,
    KeyAndColumns,
    PublishedName,
    KeyOrUnqualifiedName,
    Columns,
    Name,
}

impl Evidence {
    const STRONGEST_FIRST: [Self; 7] = [
        Self::Oid,
        Self::NameAndKey,
        Self::KeyAndColumns,
        Self::PublishedName,
        Self::KeyOrUnqualifiedName,
        Self::Columns,
        Self::Name,
    ];
}

/// What earlier setups have left in a database.
pub(crate) struct Inventory {
    pub(crate) database: String,
    /// The published and recorded tables, and all with a changed replica identity.
    pub(crate) relations: Relations,
    /// The recorded name and the OID of each table that has another name now.
    pub(crate) renamed: Vec<(TableName, u32)>,
    /// The server's system identifier.
    system: Option<String>,
}

impl Inventory {
    /// Also updates the record in `server` to the current names of its tables.
    pub(crate) async fn read(session: Session<'_>, server: &mut Server) -> Result<Self, PgError> {
        let row = session.rows(DATABASE, &[]).await?.pop();
        let row = row.ok_or_else(|| unavailable("the server described no database"))?;
        let mut inventory = Self {
            database: row.get(0),
            relations: Relations::default(),
            system: None,
            renamed: Vec::new(),
        };
        if row.get(2) {
            // Some managed services refuse the function, which the setup reports with its remedy.
            let rows = session.rows(SYSTEM, &[]).await.unwrap_or_default();
            inventory.system = rows.first().map(|it| it.get(0));
        }
        let mut record = Record::from_server(server);
        let locators = locators(&record);
        let mut oids: Vec<u32> = row.get(1);
        oids.extend(locators.iter().map(|it| it.oid).filter(|oid| *oid != 0));
        oids.extend(server.publication.iter().flat_map(|it| &it.tables));
        let names: Vec<_> = locators
            .iter()
            .map(|it| TableName::from(&it.table))
            .collect();
        inventory.relations = Relations::read(session, &oids, &names).await?;
        inventory.relocate(&mut record, locators, &server.publication_name);
        if let Some(publication) = &mut server.publication {
            publication.comment = record.comment();
        }
        Ok(inventory)
    }

    /// Stores what identifies each recorded table now.
    pub(crate) fn stamp(&self, record: &mut Record, relations: &Relations) {
        let tables = self.relations.all().chain(relations.all());
        let by_name: BTreeMap<_, _> = tables.map(|it| (&it.table, it)).collect();
        let current = |old: Locator| {
            by_name
                .get(&old.table)
                .map_or(Locator { oid: 0, ..old }, |it| Locator::of(it))
        };
        record.locators = locators(record).into_iter().map(current).collect();
        record.system = self.system.clone().filter(|_| !record.locators.is_empty());
    }

    /// The tables with a changed replica identity that the record does not explain.
    pub(crate) fn unrecorded_identities(&self, record: &Record) -> Vec<String> {
        let published = record.published.iter().filter(|_| !record.is_incomplete);
        let recorded: BTreeSet<_> = record
            .identities
            .iter()
            .map(|it| &it.table)
            .chain(published)
            .collect();
        let changed = self
            .relations
            .all()
            .filter(|it| matches!(it.identity, IdentityKind::Full | IdentityKind::Index));
        changed
            .filter(|it| !recorded.contains(&it.table))
            .map(|it| it.table.to_string())
            .collect()
    }

    fn relocate(&mut self, record: &mut Record, mut lost: Vec<Locator>, publication: &str) {
        let mut free: Vec<&Relation> = self
            .relations
            .all()
            .filter(|it| matches!(it.kind, Kind::Table | Kind::Partitioned))
            .collect();
        let published = free.iter().filter(|it| it.is_in(publication));
        let published: BTreeMap<_, _> = published.map(|it| (&it.table, it.oid)).collect();
        // Another server can give a recorded OID to any table, unless pg_upgrade has kept them all.
        let trusts_oids = self.system.is_some() && self.system == record.system
            || lost
                .iter()
                .all(|it| it.oid == 0 || published.get(&it.table).is_none_or(|oid| *oid == it.oid));
        // If the OIDs are still current, a table that lacks its own was dropped.
        let is_restored =
            !trusts_oids || lost.iter().all(|it| self.relations.get(it.oid).is_none());
        let is_match = |evidence, locator: &Locator, table: &Relation| match evidence {
            Evidence::Oid => trusts_oids && locator.oid == table.oid,
            Evidence::NameAndKey => {
                locator.table == table.table
                    && locator.has_key_of(table)
                    && table.is_in(publication)
            }
            Evidence::PublishedName => locator.table == table.table && table.is_in(publication),
            Evidence::Name => locator.table == table.table,
            _ if !is_restored && locator.oid != 0 => false,
            Evidence::KeyAndColumns => {
                locator.has_key_of(table)
                    && locator.has_columns_of(table)
                    && (table.is_in(publication) || locator.table.schema == table.table.schema)
            }
            Evidence::KeyOrUnqualifiedName => {
                table.is_in(publication)
                    && (locator.has_key_of(table) || locator.table.name == table.table.name)
            }
            Evidence::Columns => table.is_in(publication) && locator.has_columns_of(table),
        };
        let mut found = BTreeMap::new();
        for tier in Evidence::STRONGEST_FIRST {
            let mut taken = BTreeSet::new();
            for locator in &lost {
                let mut tables = free.iter().filter(|it| is_match(tier, locator, it));
                if let (Some(table), None) = (tables.next(), tables.next())
                    && lost.iter().filter(|it| is_match(tier, it, table)).count() == 1
                {
                    found.insert(locator.table.clone(), table.table.clone());
                    taken.insert(table.oid);
                    self.renamed.extend(
                        (locator.table != table.table)
                            .then(|| ((&locator.table).into(), table.oid)),
                    );
                }
            }
            lost.retain(|it| !found.contains_key(&it.table));
            free.retain(|it| !taken.contains(&it.oid));
        }
        // A migration that replaces a table publishes the new one for gcache.
        let replacements = free
            .iter()
            .filter(|it| it.is_in(publication) && record.published.contains(&it.table));
        let replacements: Vec<_> = replacements.map(|it| it.table.clone()).collect();
        record.rename(&found);
        record.published.extend(replacements);
        self.stamp(record, &Relations::default());
    }
}

/// A locator for each recorded table. The record of an older release has at most the OIDs of published tables.
fn locators(record: &Record) -> Vec<Locator> {
    let stored: BTreeMap<_, _> = record.locators.iter().map(|it| (&it.table, it)).collect();
    let is_parallel = stored.is_empty() && record.published.len() == record.published_oids.len();
    let oids: BTreeMap<_, _> = record
        .published
        .iter()
        .zip(&record.published_oids)
        .filter(|_| is_parallel)
        .collect();
    let granted = record.grants.values().flat_map(|it| &it.tables);
    let tables: BTreeSet<_> = record.tables().chain(granted).collect();
    let locator = |table: &QualifiedName| match stored.get(table) {
        Some(&locator) => locator.clone(),
        None => Locator {
            table: table.clone(),
            oid: oids.get(table).map_or(0, |it| **it),
            key: None,
            columns: None,
        },
    };
    tables.into_iter().map(locator).collect()
}
