//! Writes the script of `gcache changes sql --undo`. Pure.

use std::collections::{BTreeMap, BTreeSet};

use super::guard::Guard;
use super::privileges::{Grants, Privileges, RoleAccess};
use super::script::{Script, Transaction, merge};
use crate::publication::identity::Identity;
use crate::publication::locate::Inventory;
use crate::publication::record::{Record, RecordedIdentity};
use crate::publication::server::Server;
use crate::publication::unwritable::unpublish;
use crate::schema::quote::{identifier, ignoring};
use crate::schema::relations::{IdentityKind, QualifiedName, Relation, Relations};
use crate::statements::advice::name_list;

/// The inputs of the undo script.
pub(crate) struct Undo<'a> {
    pub(crate) server: &'a Server,
    pub(crate) inventory: &'a Inventory,
    pub(crate) record: &'a Record,
    /// Whether the database has a guard, or will have one once the setup script has run.
    pub(crate) has_guard: bool,
    /// The recorded roles and the server's.
    pub(crate) roles: &'a [Privileges],
    /// Set if the script also revokes the grants of `gcache setup`.
    pub(crate) access: Option<&'a RoleAccess>,
    /// The recorded tables that still exist.
    pub(crate) relations: &'a Relations,
    /// Restricts the script to these tables. The publication and the role's grant are removed with the last table.
    pub(crate) selected_tables: Option<&'a BTreeSet<QualifiedName>>,
}

/// The script that reverses the setup.
#[derive(Default)]
pub struct UndoScript {
    /// Empty if there is nothing to reverse.
    pub sql: String,
    /// What the script leaves in place, and who else may depend on what it removes.
    pub warnings: Vec<String>,
    /// Whether a gcache cluster has a slot in the database.
    pub is_followed: bool,
    /// The server's other databases that use the role.
    pub other_databases: Vec<String>,
    /// The OIDs of the tables that it changes.
    pub tables: Vec<u32>,
    pub exclusive_locks: usize,
    /// Why the session cannot run the script of `gcache setup`.
    pub error: Option<String>,
}

/// The changes to the publication and its tables.
#[derive(Default)]
struct Removal {
    transactions: Vec<Transaction>,
    /// The statement that drops the publication or updates its record.
    ending: Option<String>,
    /// Whether nothing of gcache remains.
    is_last: bool,
    warnings: Vec<String>,
}

impl Undo<'_> {
    /// Reverses only what is still as the setup scripts left it.
    pub(crate) fn script(&self) -> UndoScript {
        let role = self
            .roles
            .iter()
            .find(|it| it.name == self.server.role().name);
        let mut removal = self.shared_removal().unwrap_or_else(|| self.removal());
        let mut grants = match (role, self.access) {
            (Some(role), Some(access)) => {
                role.revoke(access, &self.inventory.database, self.record)
            }
            _ => Grants::default(),
        };
        merge(&mut removal.transactions, grants.tables);
        removal.warnings.append(&mut grants.warnings);
        let mut replication = self.revoke_replication(&mut removal);
        if self.access.is_some() {
            // The record goes last, so that an interrupted undo can be repeated.
            grants.statements.append(&mut replication);
        }
        removal
            .warnings
            .extend(self.unrecorded_publication_warning());
        let drops_guard = removal.is_last && self.has_guard;
        let mut script = Script::default();
        if removal.ending.is_some()
            || drops_guard
            || !removal.transactions.is_empty()
            || !grants.statements.is_empty()
        {
            script.section(
                "Reverses `gcache changes sql`. It is valid only for the current state of this database. Remove \
                 `follow` from the groups first, then run it with psql as the owner of the tables, without a pooler.",
            );
            for warning in &removal.warnings {
                script.section(&format!("Warning: {warning}"));
            }
            if drops_guard {
                script
                    .section("Only the role that created the guard, or a superuser, can drop it.");
                script.atomic(&Guard(&self.server.publication_name).remove());
            }
            script.transactions(&removal.transactions);
            script.line("");
            let statements = grants
                .statements
                .iter()
                .chain(&removal.ending)
                .chain(&replication);
            statements.for_each(|it| script.line(it));
            if removal.is_last && self.access.is_none() {
                self.mention_unrecorded_grant(&mut script);
            }
        }
        UndoScript {
            sql: script.finish(),
            is_followed: self.server.own_slot.is_some(),
            other_databases: role
                .map(|it| it.other_databases.clone())
                .unwrap_or_default(),
            tables: removal.transactions.iter().map(|it| it.oid).collect(),
            exclusive_locks: removal
                .transactions
                .iter()
                .filter(|it| it.is_exclusive)
                .count(),
            warnings: removal.warnings,
            error: None,
        }
    }

    /// What `gcache setup --undo` removes if another of gcache's roles uses the publication.
    fn shared_removal(&self) -> Option<Removal> {
        let own = &self.server.role().name;
        let mut others = self
            .roles
            .iter()
            .filter(|it| self.access.is_some() && it.name != *own);
        let other = others.find(|it| it.exists && !it.belongs_elsewhere)?;
        let mut record = self.record.clone();
        record.remove_reader(own);
        Some(Removal {
            ending: Some(record.statement(&self.server.publication_name)),
            warnings: vec![format!(
                "the tables stay published, because the role {} may follow them; `gcache changes sql --undo` prints \
                 the rest",
                other.name
            )],
            ..Removal::default()
        })
    }

    fn removal(&self) -> Removal {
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
        let mut remaining = self.record.clone();
        remaining.published.retain(is_kept);
        remaining.identities.retain(|it| is_kept(&it.table));
        let mut warnings = self.consumer_warnings();
        let unpublished = self.record.published.iter().filter(|table| !is_kept(table));
        let unpublished = unpublished.filter_map(|table| existing.get(table).copied());
        let unpublished = self.unrestricted(unpublished, &mut warnings);
        (remaining.published_oids).retain(|oid| !unpublished.contains(oid));
        let has_other_tables = self.has_other_tables(&unpublished);
        let is_last =
            !remaining.has_tables() && (self.selected_tables.is_none() || !has_other_tables);
        if is_last {
            remaining = remaining.cleared();
        }
        if remaining == *self.record {
            return Removal {
                is_last,
                warnings: Vec::from_iter(self.lost_warning(&existing)),
                ..Removal::default()
            };
        }
        warnings.extend(self.lost_warning(&existing));
        let drop = is_last.then(|| self.drop_statement(has_other_tables, &mut warnings));
        let ending = drop
            .flatten()
            .or_else(|| Some(remaining.statement(publication)));
        // Ancestors first: a partition stays published as long as an ancestor is.
        let mut tables: Vec<_> = existing.values().filter(|it| !is_kept(&it.table)).collect();
        tables.sort_by_key(|table| table.ancestors.len());
        let transactions = tables
            .into_iter()
            .flat_map(|it| self.transaction(it, &unpublished, &mut warnings))
            .collect();
        Removal {
            transactions,
            ending,
            is_last,
            warnings,
        }
    }

    fn unrecorded_publication_warning(&self) -> Option<String> {
        let name = identifier(&self.server.publication_name);
        (self.has_lost_record() && self.server.publication.is_some() && !self.record.created_publication).then(|| {
            format!(
                "the publication {name} is kept, because its record was lost; if nothing else uses it, first run: \
                 DROP PUBLICATION {name};"
            )
        })
    }

    fn has_lost_record(&self) -> bool {
        self.record.is_incomplete
            || self.record.is_empty() && self.access.is_some_and(|it| it.is_repeated)
    }

    /// Names the tables whose identity a setup may have changed, although the record does not lead to them.
    fn lost_warning(&self, existing: &BTreeMap<&QualifiedName, &Relation>) -> Option<String> {
        let lost = self
            .record
            .identities
            .iter()
            .filter(|it| !existing.contains_key(&it.table));
        let lost = name_list(lost.map(|it| it.table.to_string()).collect());
        let cause = match &*lost {
            _ if self.has_lost_record() => "the record of a setup was lost".to_owned(),
            "" => return None,
            _ => format!("the setup changed tables that were since dropped or renamed ({lost})"),
        };
        let kept = name_list(self.inventory.unrecorded_identities(self.record));
        (!kept.is_empty()).then(|| {
            format!(
                "{cause}, so these tables keep a replica identity that it may have set: {kept}; to reset one, run: \
                 ALTER TABLE name REPLICA IDENTITY DEFAULT;"
            )
        })
    }

    /// The statement that drops the publication, if a script created it and nobody has extended it.
    fn drop_statement(&self, has_other_tables: bool, warnings: &mut Vec<String>) -> Option<String> {
        let name = identifier(&self.server.publication_name);
        let drop = (self.record.created_publication)
            .then(|| format!("DROP PUBLICATION IF EXISTS {name};"))?;
        if has_other_tables {
            warnings.push(format!(
                "the publication {name} is kept, because it has tables that its record lacks; if nothing else uses \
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

    /// Revokes the recorded replication grants. They apply to the whole server, so another database may need one.
    fn revoke_replication(&self, removal: &mut Removal) -> Vec<String> {
        let mut statements = Vec::new();
        for role in self
            .roles
            .iter()
            .filter(|it| it.exists && self.record.roles.contains(&it.name))
        {
            let is_own = role.name == self.server.role().name;
            // `gcache setup` drops the role that it has created.
            let is_due = match self.access {
                Some(access) if is_own => access.is_existing,
                _ => removal.is_last,
            };
            if is_due && role.other_databases.is_empty() {
                let block = ignoring("undefined_object", &self.revoke(&role.name));
                statements.push(format!("DO $$ {} $$;", block.trim_end_matches(';')));
            } else if is_due {
                removal.warnings.push(format!(
                    "the role {} keeps its privileges, including replication, because other databases use it: {}",
                    identifier(&role.name),
                    name_list(role.other_databases.clone())
                ));
            }
        }
        statements
    }

    fn mention_unrecorded_grant(&self, script: &mut Script) {
        let role = self.server.role();
        if role.can_replicate && !role.is_superuser && !self.record.roles.contains(&role.name) {
            script.section(&format!(
                "The role keeps its replication privilege, which no script granted. To revoke it, run: {}",
                self.revoke(&role.name)
            ));
        }
    }

    /// Whether the script is printed for a groups file, possibly before its setup script has run.
    fn is_early(&self) -> bool {
        self.selected_tables.is_some()
    }

    /// Unpublishes `table` and restores its identity, in one transaction or none.
    fn transaction(
        &self,
        table: &Relation,
        unpublished: &BTreeSet<u32>,
        warnings: &mut Vec<String>,
    ) -> Vec<Transaction> {
        let (publication, name) = (&self.server.publication_name, &table.table);
        let mut transactions = Vec::new();
        if unpublished.contains(&table.oid) && (self.is_early() || table.is_in(publication)) {
            let statement = ignoring("undefined_object", &unpublish(publication, name));
            transactions.push(Transaction::shared(table.oid, name, vec![statement]));
        }
        let restoring = self.restore(table, unpublished, warnings);
        merge(
            &mut transactions,
            vec![Transaction::exclusive(table.oid, name, restoring)],
        );
        transactions
    }

    /// The statements that restore the identity of `table`.
    fn restore(
        &self,
        table: &Relation,
        unpublished: &BTreeSet<u32>,
        warnings: &mut Vec<String>,
    ) -> Vec<String> {
        let publication = &self.server.publication_name;
        let mut statements = Vec::new();
        let Some(recorded) = self.record.identity(&table.table) else {
            return statements;
        };
        let (original, current) = (original(table, recorded), Identity::for_table(table));
        let has_index = table
            .indexes
            .iter()
            .any(|it| recorded.indexes.contains(&it.name));
        if current == original
            && table.identity != IdentityKind::Index
            && !has_index
            && !self.is_early()
        {
            return statements;
        }
        if original != recorded.original {
            warnings.push(format!(
                "the index that was the replica identity of {} was dropped or renamed",
                table.table
            ));
        }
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

/// The recorded identity, or the default if its index has been dropped since.
fn original(table: &Relation, recorded: &RecordedIdentity) -> Identity {
    match &recorded.original {
        index @ Identity::Index(_) if index.columns(table).is_none() => Identity::Default,
        other => other.clone(),
    }
}
