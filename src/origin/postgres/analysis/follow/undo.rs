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

/// The script that reverses the setup.
#[derive(Default)]
pub(crate) struct UndoScript {
    /// Empty if there is nothing to reverse.
    pub(crate) sql: String,
    /// What the script leaves in place, and who else may depend on what it removes.
    pub(crate) warnings: Vec<String>,
    /// Whether a gcache cluster has a slot in the database.
    pub(crate) is_followed: bool,
    /// The roles that setup scripts have prepared.
    pub(crate) roles: Vec<String>,
}

impl Undo<'_> {
    /// Reverses only what is still as the setup scripts left it.
    pub(super) fn script(&self) -> UndoScript {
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
        let mut warnings = self.consumer_warnings();
        let unpublished = self.record.published.iter().filter(|table| !is_kept(table));
        let unpublished = unpublished.filter_map(|table| existing.get(table).copied());
        let unpublished = self.unrestricted(unpublished, &mut warnings);
        (remaining_record.published_oids).retain(|oid| !unpublished.contains(oid));
        let has_other_tables = self.has_other_tables(&unpublished);
        let is_last =
            !remaining_record.has_tables() && (self.selected_tables.is_none() || !has_other_tables);
        if is_last {
            remaining_record = remaining_record.cleared();
        }
        if remaining_record == *self.record {
            return UndoScript::default();
        }
        let drop = is_last.then(|| self.drop_statement(has_other_tables, &mut warnings));
        let ending = drop
            .flatten()
            .unwrap_or_else(|| remaining_record.statement(publication));
        // Ancestors first: a partition stays published as long as an ancestor is.
        let mut tables: Vec<_> = existing
            .values()
            .filter(|relation| !is_kept(&relation.table))
            .collect();
        tables.sort_by_key(|table| table.ancestors.len());
        let steps: Vec<_> = (tables.into_iter())
            .map(|table| self.restore(table, &unpublished, &mut warnings))
            .collect();
        let mut script = Script::default();
        script.section(
            "Reverses `gcache changes sql`. It is valid only for the current state of this database. Remove `follow` \
             from the groups first, then run it with psql as the owner of the tables.",
        );
        for warning in &warnings {
            script.section(&format!("Warning: {warning}"));
        }
        let recorded = self.record.tables();
        for table in recorded.filter(|table| !existing.contains_key(table)) {
            script.section(&skipped(table));
        }
        script.limit_lock_waits();
        for statements in steps.iter().filter(|statements| !statements.is_empty()) {
            script.atomic(statements);
        }
        script.line("RESET lock_timeout;");
        script.line(&ending);
        if is_last {
            self.revoke_grants(&mut script);
        }
        UndoScript {
            sql: script.finish(),
            is_followed: self.server.own_slot.is_some(),
            roles: self.record.roles.to_vec(),
            warnings,
        }
    }

    /// The statement that drops the publication, if a script created it and nobody has extended it.
    fn drop_statement(&self, has_other_tables: bool, warnings: &mut Vec<String>) -> Option<String> {
        let name = identifier(&self.server.publication_name);
        let drop = (self.record.created_publication)
            .then(|| format!("DROP PUBLICATION IF EXISTS {name};"))?;
        if has_other_tables {
            warnings.push(format!(
                "the publication {name} is kept, because it has tables that no script added; if nothing else uses \
                 it, run: {drop}"
            ));
            return None;
        }
        Some(drop)
    }

    /// PostgreSQL does not record which publications or columns the consumer of a slot reads.
    fn consumer_warnings(&self) -> Vec<String> {
        let others = &self.server.other_slots;
        let name = identifier(&self.server.publication_name);
        let mut warnings = Vec::new();
        if let Some(slot) = &self.server.own_slot {
            warnings.push(format!(
                "a gcache cluster still follows this database, through the slot {slot}; if it uses the publication \
                 {name}, its groups on these tables will stay behind"
            ));
        }
        if !others.is_empty() {
            warnings.push(format!(
                "other consumers read this database's changes, through the slots {}; check that they need neither \
                 the publication {name} nor the replica identities that the script reverts",
                others.join(", ")
            ));
        }
        warnings
    }

    /// The OIDs of those `tables` that have not been given a row filter or a column list in the publication.
    fn unrestricted<'r>(
        &self,
        tables: impl Iterator<Item = &'r Relation>,
        warnings: &mut Vec<String>,
    ) -> BTreeSet<u32> {
        let publication = &self.server.publication_name;
        let (restricted, whole): (Vec<_>, Vec<_>) = tables.partition(|table| {
            table.memberships.iter().any(|membership| {
                membership.publication == *publication
                    && (membership.is_filtered || membership.has_column_list)
            })
        });
        warnings.extend(restricted.iter().map(|table| {
            format!(
                "{} stays in the publication {}, where it has since been given a row filter or a column list",
                table.table,
                identifier(publication)
            )
        }));
        whole.iter().map(|table| table.oid).collect()
    }

    /// Whether the publication has anything besides the `unpublished` tables and recorded ones that were renamed.
    fn has_other_tables(&self, unpublished: &BTreeSet<u32>) -> bool {
        let is_renamed = |oid: u32| {
            self.record.published_oids.contains(&oid) && self.relations.get(oid).is_none()
        };
        self.server.publication.as_ref().is_some_and(|publication| {
            let mut listed = publication.tables.iter();
            publication.has_schemas
                || !listed.all(|oid| unpublished.contains(oid) || is_renamed(*oid))
        })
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

    /// The statements that unpublish `table` and restore its identity, which must run in one transaction.
    fn restore(
        &self,
        table: &Relation,
        unpublished: &BTreeSet<u32>,
        warnings: &mut Vec<String>,
    ) -> Vec<String> {
        let publication = &self.server.publication_name;
        let mut statements = Vec::new();
        if unpublished.contains(&table.oid) {
            let (name, table) = (identifier(publication), table.table.sql());
            let statement = format!("ALTER PUBLICATION {name} DROP TABLE ONLY {table};");
            statements.push(ignoring("undefined_object", &statement));
        }
        let Some(recorded) = self.record.identity(&table.table) else {
            return statements;
        };
        let (original, current) = (original(table, recorded), Identity::for_table(table));
        let is_usable = original.columns(table).is_some();
        let dependent = table.memberships.iter().find(|membership| {
            let may_depend = if membership.publication == *publication {
                let is_removed = (membership.through).is_some_and(|oid| unpublished.contains(&oid));
                // A row filter may rely on a column that the original identity lacks.
                !is_removed && (!is_usable || membership.is_filtered)
            } else {
                true
            };
            membership.needs_identity && may_depend
        });
        let name = &table.table;
        let drop_index =
            |index: &String| format!("DROP INDEX IF EXISTS {};", name.sibling(index).sql());
        let mut restoring = vec![original.statement(name)];
        restoring.extend(recorded.indexes.iter().map(drop_index));
        // Nobody can depend on an identity whose index was dropped.
        let is_repair = is_usable && current.columns(table).is_none();
        let reason = if current == original {
            None
        } else if recorded.is_applied(table) {
            let other = dependent.filter(|_| !is_repair);
            other.map(|other| {
                format!(
                    "the publication {} may need it",
                    identifier(&other.publication)
                )
            })
        } else {
            Some("it is not the one that gcache's setup recorded".to_owned())
        };
        if let Some(reason) = reason {
            warnings.push(format!(
                "{name} keeps its replica identity, because {reason}; this restores the earlier one: {}",
                restoring.join(" ")
            ));
            let unused = (recorded.indexes.iter())
                .filter(|index| current != Identity::Index((*index).clone()));
            statements.extend(unused.map(drop_index));
        } else {
            statements.extend(restoring);
        }
        statements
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

fn skipped(table: &QualifiedName) -> String {
    format!(
        "Skipped {table}, which no longer exists. If it was renamed, check its publications and replica identity."
    )
}

/// The recorded identity, or the default if its index has been dropped since.
fn original(table: &Relation, recorded: &RecordedIdentity) -> Identity {
    match &recorded.original {
        index @ Identity::Index(_) if index.columns(table).is_none() => Identity::Default,
        other => other.clone(),
    }
}
