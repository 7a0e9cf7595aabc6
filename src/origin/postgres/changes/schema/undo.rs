//! Writes the script of `gcache changes sql --undo`. Pure.

use std::collections::{BTreeMap, BTreeSet};

use super::catalog::{QualifiedName, Relation, Relations};
use super::identity::Identity;
use super::quote::identifier;
use super::record::{Record, RecordedIdentity};
use super::script::{Script, ignoring};
use super::server::Server;

/// The inputs of the undo script.
pub(super) struct Undo<'a> {
    pub(super) server: &'a Server,
    pub(super) record: &'a Record,
    /// The recorded tables that still exist.
    pub(super) relations: &'a Relations,
    /// Restricts the script to these tables. The publication and the role's grant are removed with the last table.
    pub(super) selected_tables: Option<&'a BTreeSet<QualifiedName>>,
}

impl Undo<'_> {
    /// The script; empty if there is nothing to reverse.
    pub(super) fn script(&self) -> String {
        let publication = &self.server.publication_name;
        let existing: BTreeMap<_, _> = self
            .relations
            .all()
            .map(|relation| (&relation.table, relation))
            .collect();
        let is_kept = |table: &QualifiedName| {
            existing.contains_key(table)
                && self
                    .selected_tables
                    .is_some_and(|tables| !tables.contains(table))
        };
        let mut remaining_record = self.record.clone();
        remaining_record.published.retain(is_kept);
        remaining_record
            .identities
            .retain(|identity| is_kept(&identity.table));
        let unpublished = self.record.published.iter().filter(|table| !is_kept(table));
        let unpublished = unpublished.filter_map(|table| existing.get(table));
        let mut unpublished: BTreeSet<u32> = unpublished.map(|relation| relation.oid).collect();
        let listed = self
            .server
            .publication
            .iter()
            .flat_map(|publication| &publication.tables);
        let is_last = !remaining_record.has_tables()
            && (self.selected_tables.is_none()
                || listed.clone().all(|oid| unpublished.contains(oid)));
        let drops_publication = is_last && self.record.created_publication;
        if drops_publication {
            unpublished.extend(listed);
        }
        if is_last {
            (remaining_record.created_publication, remaining_record.roles) = (false, Vec::new());
        }
        if remaining_record == *self.record {
            return String::new();
        }
        let mut script = Script::default();
        script.section(
            "Reverses `gcache changes sql`. Remove `follow` from the groups first, then run it with psql as the \
             owner of the tables.",
        );
        let recorded = self.record.tables();
        for table in recorded.filter(|table| !existing.contains_key(table)) {
            script.section(&format!(
                "Skipped {table}, which no longer exists. If it was renamed, check its publications and replica identity."
            ));
        }
        script.limit_lock_waits();
        // Ancestors first: a partition stays published as long as an ancestor is.
        let mut tables: Vec<_> = existing
            .values()
            .filter(|relation| !is_kept(&relation.table))
            .collect();
        tables.sort_by_key(|table| table.ancestors.len());
        for table in tables {
            self.restore(&mut script, table, &unpublished);
        }
        script.line("RESET lock_timeout;");
        if drops_publication {
            let name = identifier(publication);
            script.line(&format!("DROP PUBLICATION IF EXISTS {name};"));
        } else {
            script.line(&remaining_record.statement(publication));
        }
        if is_last {
            self.revoke_grants(&mut script);
        }
        script.finish()
    }

    /// Revokes the recorded replication grants, and mentions one that no script made.
    fn revoke_grants(&self, script: &mut Script) {
        for role in &self.record.roles {
            script.section("Skip this if the role still follows another database on this server.");
            script.atomic(&[ignoring("undefined_object", &self.revoke(role))]);
        }
        let role = self.server.role();
        if role.can_replicate && !role.is_superuser && !self.record.roles.contains(&role.name) {
            script.section(&format!(
                "The role keeps its replication privilege, which no script granted. To revoke it, run: {}",
                self.revoke(&role.name)
            ));
        }
    }

    /// Unpublishes `table` and restores its identity, in one transaction.
    fn restore(&self, script: &mut Script, table: &Relation, unpublished: &BTreeSet<u32>) {
        let publication = &self.server.publication_name;
        let mut statements = Vec::new();
        if unpublished.contains(&table.oid) {
            let (name, table) = (identifier(publication), table.table.sql());
            let statement = format!("ALTER PUBLICATION {name} DROP TABLE ONLY {table};");
            statements.push(ignoring("undefined_object", &statement));
        }
        if let Some(recorded) = self.record.identity(&table.table) {
            let original = original(table, recorded);
            let mut remaining = table.memberships.iter().filter(|membership| {
                let is_removed = membership.publication == *publication
                    && membership
                        .through
                        .is_some_and(|oid| unpublished.contains(&oid));
                membership.needs_identity && !is_removed
            });
            // A row filter may rely on a column that the original identity lacks.
            let is_usable = original.columns(table).is_some();
            if let Some(other) = remaining.find(|membership| !is_usable || membership.is_filtered) {
                script.comment(&format!(
                    "{} keeps its replica identity: the publication {} may need it for UPDATE and DELETE.",
                    table.table,
                    identifier(&other.publication)
                ));
            } else {
                statements.push(original.statement(&table.table));
                for index in &recorded.indexes {
                    let index = table.table.sibling(index).sql();
                    statements.push(format!("DROP INDEX IF EXISTS {index};"));
                }
            }
        }
        if !statements.is_empty() {
            script.atomic(&statements);
        }
    }

    fn revoke(&self, role: &str) -> String {
        let role = identifier(role);
        if self.server.is_rds {
            format!("REVOKE rds_replication FROM {role};")
        } else {
            format!("ALTER ROLE {role} NOREPLICATION;")
        }
    }
}

/// The recorded identity, or the default if its index has been dropped since.
fn original(table: &Relation, recorded: &RecordedIdentity) -> Identity {
    match &recorded.original {
        index @ Identity::Index(_) if index.columns(table).is_none() => Identity::Default,
        other => other.clone(),
    }
}
