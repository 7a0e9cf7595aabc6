//! Writes the script of `gcache changes sql`. Pure.
//!
//! The script can be run twice. If a statement fails and psql continues, no table is left published without a replica
//! identity.

use std::collections::BTreeMap;

use super::guard::{Guard, GuardChoice};
use super::privileges::Grants;
use super::repair::Repairs;
use crate::publication::identity::{Identity, IdentityChange};
use crate::publication::publish::{Missing, Step};
use crate::publication::record::Record;
use crate::publication::server::{GuardState, Server};
use crate::publication::unwritable::{publish_generated, unpublish};
use crate::schema::quote::{identifier, ignoring, literal};
use crate::schema::relations::QualifiedName;
use gcache_types::escape;
use gcache_types::sql_names::TableName;

/// The width at which comments are wrapped.
const COMMENT_WIDTH: usize = 100;

/// Calls `lock.sql`. A setting holds that routine, because even a temporary function needs a privilege.
pub(super) const LOCK_CALL: &str =
    "EXECUTE pg_catalog.format(pg_catalog.current_setting('gcache.lock_table')";

/// A transaction that changes one table. It waits for a single lock while it holds none, and so causes no deadlock.
pub(crate) struct Transaction {
    pub(crate) oid: u32,
    table: QualifiedName,
    /// Whether its lock blocks the table's queries.
    pub(crate) is_exclusive: bool,
    comment: Option<String>,
    statements: Vec<String>,
}

impl Transaction {
    pub(crate) fn shared(oid: u32, table: &QualifiedName, statements: Vec<String>) -> Self {
        Self {
            oid,
            table: table.clone(),
            is_exclusive: false,
            comment: None,
            statements,
        }
    }

    pub(crate) fn exclusive(oid: u32, table: &QualifiedName, statements: Vec<String>) -> Self {
        Self {
            is_exclusive: true,
            ..Self::shared(oid, table, statements)
        }
    }

    fn for_identity(change: &IdentityChange, missing: &Missing) -> Self {
        Self {
            comment: missing
                .costs
                .get(&change.oid)
                .map(|cost| format!("{cost}.")),
            ..Self::exclusive(change.oid, &change.table, statements(change))
        }
    }
}

/// Joins each of `added` to the last transaction on its table, or else appends it.
pub(crate) fn merge(transactions: &mut Vec<Transaction>, added: Vec<Transaction>) {
    let positions: BTreeMap<u32, usize> = transactions.iter().map(|it| it.oid).zip(0..).collect();
    for transaction in added.into_iter().filter(|it| !it.statements.is_empty()) {
        if let Some(&position) = positions.get(&transaction.oid) {
            transactions[position].is_exclusive |= transaction.is_exclusive;
            transactions[position]
                .statements
                .extend(transaction.statements);
        } else {
            transactions.push(transaction);
        }
    }
}

/// An SQL script under construction. It qualifies every name, but keeps the session's search path, on which the
/// database's own event triggers may rely.
#[derive(Default)]
pub(crate) struct Script(String);

impl Script {
    /// Starts a paragraph with a comment.
    pub(crate) fn section(&mut self, text: &str) {
        if !self.0.is_empty() {
            self.0.push('\n');
        }
        self.comment(text);
    }

    pub(crate) fn comment(&mut self, text: &str) {
        let mut line = "--".to_owned();
        for word in escape::line(text).split(' ') {
            if line.len() + word.len() >= COMMENT_WIDTH {
                self.line(&std::mem::replace(&mut line, "--".to_owned()));
            }
            line.extend([" ", word]);
        }
        self.line(&line);
    }

    pub(crate) fn line(&mut self, text: &str) {
        self.0.extend([text, "\n"]);
    }

    /// Adds statements that succeed or fail together. A `DO` block is atomic regardless of psql's error handling.
    pub(crate) fn atomic(&mut self, statements: &[String]) {
        if let [only] = statements
            && let Some(block) = only.strip_suffix("END;")
        {
            self.line(&format!("DO $$ {block}END $$;"));
            return;
        }
        self.line("DO $$ BEGIN");
        for statement in statements {
            self.line(&format!("  {statement}"));
        }
        self.line("END $$;");
    }

    pub(crate) fn transactions(&mut self, transactions: &[Transaction]) {
        if transactions.is_empty() {
            return;
        }
        self.section(
            "This routine locks one table. It delays queries by at most 0.75 s, and outlasts autovacuum. If the table \
             stays busy, it fails and names the blocker. Then run the script again.",
        );
        self.line(concat!(
            "SET gcache.lock_table = $lock$\n",
            include_str!("lock.sql"),
            "$lock$;\n"
        ));
        for (transaction, number) in transactions.iter().zip(1..) {
            if let Some(comment) = &transaction.comment {
                self.comment(comment);
            }
            let mode = if transaction.is_exclusive {
                "ACCESS EXCLUSIVE"
            } else {
                "SHARE UPDATE EXCLUSIVE"
            };
            let (table, count) = (
                literal(&TableName::from(&transaction.table).sql()),
                transactions.len(),
            );
            let lock = format!(
                "{LOCK_CALL},\n    {table}::pg_catalog.regclass::pg_catalog.oid, '{mode}', '{number} of {count}');"
            );
            // The original error's context would quote the whole routine.
            let handler = "EXCEPTION WHEN lock_not_available THEN RAISE lock_not_available USING MESSAGE = SQLERRM;";
            self.atomic(&[&[lock][..], &transaction.statements, &[handler.to_owned()]].concat());
        }
    }

    pub(crate) fn finish(self) -> String {
        if self.0.is_ascii() {
            self.0
        } else {
            format!("SET client_encoding = 'UTF8';\n{}", self.0)
        }
    }
}

/// The transactions of a setup, in their order.
pub(crate) fn transactions(
    server: &Server,
    record: &Record,
    repairs: &Repairs,
    missing: &Missing,
    grants: &mut Grants,
) -> Vec<Transaction> {
    let mut all = Vec::new();
    for (oid, table) in &repairs.unpublished {
        let statement = ignoring(
            "undefined_object",
            &unpublish(&server.publication_name, table),
        );
        all.push(Transaction::shared(*oid, table, vec![statement]));
    }
    for (oid, (table, identity)) in &repairs.restored {
        all.push(Transaction::exclusive(
            *oid,
            table,
            vec![identity.statement(table)],
        ));
    }
    if let Some(first) = all.first_mut() {
        first.comment = Some(
            "First, revert what breaks or endangers writes, or is no longer needed.".to_owned(),
        );
    }
    for step in &missing.steps {
        let mut own = step
            .identities
            .iter()
            .map(|it| Transaction::for_identity(it, missing))
            .collect();
        let check = guard_check(server, record).filter(|_| step.publish.is_some());
        let publishing = check.into_iter().chain(publishing(step)).collect();
        merge(
            &mut own,
            vec![Transaction::shared(step.oid, &step.table, publishing)],
        );
        all.extend(own);
    }
    all.extend(
        missing
            .conversions
            .iter()
            .map(|it| Transaction::for_identity(it, missing)),
    );
    merge(&mut all, std::mem::take(&mut grants.tables));
    all
}

/// If the script installs the guard, the statement that keeps a block from running without it.
fn guard_check(server: &Server, record: &Record) -> Option<String> {
    let is_due = record.guard == Some(true) && server.guard != GuardState::Current;
    is_due.then(|| Guard(&server.publication_name).check())
}

/// Publishes the step's table, unless a partition without an identity has failed to get one.
fn publishing(step: &Step) -> Vec<String> {
    let partitions = step
        .identities
        .iter()
        .filter(|it| it.oid != step.oid && it.previous == Identity::Nothing);
    let checks = partitions.map(|it| {
        format!(
            "IF relreplident OPERATOR(pg_catalog.<>) ALL ('{{d,f}}') AND NOT EXISTS (SELECT FROM pg_catalog.pg_index \
             WHERE indrelid OPERATOR(pg_catalog.=) c.oid AND indisreplident) FROM pg_catalog.pg_class c \
             WHERE oid OPERATOR(pg_catalog.=) {}::pg_catalog.regclass THEN \
             RAISE 'a partition has no replica identity: run the script again'; END IF;",
            literal(&TableName::from(&it.table).sql())
        )
    });
    checks
        .chain(
            step.publish
                .iter()
                .map(|it| ignoring("duplicate_object", it)),
        )
        .collect()
}

/// The contents of a setup script.
pub(crate) struct Contents<'a> {
    pub(crate) server: &'a Server,
    pub(crate) missing: &'a Missing,
    pub(crate) repairs: &'a Repairs,
    /// The record once the script has run.
    pub(crate) record: &'a Record,
    /// The grants that lock no table. They follow the record, so that an interrupted setup can be undone.
    pub(crate) grants: &'a [String],
    /// The statement that changes the publication's owner.
    pub(crate) transfer: Option<String>,
    pub(crate) transactions: &'a [Transaction],
    pub(crate) guard: GuardChoice,
}

impl Contents<'_> {
    /// The statements that create or change the publication itself.
    fn publication(&self) -> Vec<String> {
        let (missing, name) = (self.missing, &self.server.publication_name);
        // With a first record, in case the script is interrupted before the whole one.
        let create = |it| {
            ignoring(
                "duplicate_object",
                &format!("{it} {}", Record::of_new_publication().statement(name)),
            )
        };
        let mut publication = Vec::from_iter(missing.create_publication.iter().map(create));
        publication.extend(self.transfer.clone());
        publication.extend(
            self.repairs
                .publishes_generated
                .then(|| publish_generated(name)),
        );
        publication
    }

    /// The script; empty if it would change nothing.
    pub(crate) fn script(&self) -> String {
        let (server, missing, name) = (self.server, self.missing, &self.server.publication_name);
        let publication = self.publication();
        let stored = Record::from_server(server);
        let check = guard_check(server, self.record);
        let removes_guard = self.record.guard == Some(false) && server.guard != GuardState::Absent;
        let is_recorded = missing.kept_indexes.is_empty()
            && (&self.record.applications, self.record.guard)
                == (&stored.applications, stored.guard);
        let is_granted = server.grant().is_none() && self.grants.is_empty();
        let is_published = publication.is_empty() && self.transactions.is_empty();
        if is_recorded && is_granted && is_published && check.is_none() && !removes_guard {
            return String::new();
        }
        let mut script = Script::default();
        script.section(
            "Publishes the changes that gcache follows. It is valid only for this database and its current schema. \
             Run it with psql as a superuser, or else each part as its comment says, without a pooler and outside a transaction. \
             `gcache changes sql --undo` prints the reverse.",
        );
        for note in migration_notes(server, missing, self.record.guard == Some(true)) {
            let period = if note.ends_with(';') { "" } else { "." };
            script.section(&format!("Warning: {note}{period}"));
        }
        let admin = if server.is_rds {
            "rds_superuser"
        } else {
            "a superuser, or a managed service's administrator"
        };
        if check.is_some() {
            script.section(&format!(
                "The guard announces migrations to gcache, and unpublishes a table that one would leave unwritable. \
                 Creating it needs {admin}. Once that is done, any role can repeat this block."
            ));
            script.atomic(&Guard(name).create(self.guard));
        }
        if let Some(grant) = server.grant().filter(|it| !self.grants.contains(it)) {
            script.section(&format!(
                "This statement needs {admin}. If someone else runs it, delete it from the script. The role can then \
                 read the changes of every table in the database."
            ));
            script.line(&grant);
        }
        script.section("The rest needs the owner of the tables. The publication's comment records the earlier state for --undo.");
        let record = self.record.statement(name);
        if let Some(check) = check {
            script.atomic(&[&[check][..], &publication, &[record]].concat());
        } else {
            if !publication.is_empty() {
                script.atomic(&publication);
            }
            script.line(&record);
        }
        self.grants.iter().for_each(|it| script.line(it));
        let changes = missing.identity_changes();
        let indexes = Vec::from_iter(changes.flat_map(IdentityChange::index_statements));
        if !indexes.is_empty() {
            script.section("These indexes become replica identities, so that the WAL has the old key of a changed row.");
            indexes.iter().for_each(|index| script.line(index));
        }
        script.transactions(self.transactions);
        if removes_guard {
            script.section(&format!("Removing the guard needs {admin}."));
            script.atomic(&Guard(name).remove());
        }
        script.finish()
    }
}

/// Sets the new identity, and only then drops an index that was generated for the previous one.
fn statements(change: &IdentityChange) -> Vec<String> {
    let mut statements = Vec::from_iter(change.index_check());
    statements.push(change.next.statement(&change.table));
    if let Some(name) = change.previous.generated_index() {
        let index = change.table.sibling(name).sql();
        statements.push(format!("DROP INDEX IF EXISTS {index};"));
    }
    statements
}

/// How the changes affect later migrations and the application.
fn migration_notes(server: &Server, missing: &Missing, has_guard: bool) -> Vec<String> {
    let changes = || missing.identity_changes();
    let mut notes = Vec::new();
    if !missing.steps.is_empty() {
        let identity = if has_guard {
            "the guard unpublishes a table if a later migration drops its primary key or makes it deferrable"
        } else {
            "UPDATE and DELETE fail on a published table that has no replica identity. A later migration must not \
             drop its primary key or make it deferrable, unless it sets another identity in the same transaction"
        };
        notes.push(format!(
            "{identity}. A published table cannot become UNLOGGED, and a table that replaces it must be added to the \
             publication {} again",
            identifier(&server.publication_name)
        ));
    }
    if changes().any(|change| matches!(change.next, Identity::Index(_))) {
        notes.push(
            "dropping an index named in USING INDEX below, or one of its columns, also removes the replica identity. \
             Migration tools such as Alembic drop indexes that the application's models lack. The index's columns \
             must stay NOT NULL"
                .to_owned(),
        );
    }
    if changes().any(|change| change.new_index.is_some()) {
        notes.push(
            "an additional unique index can make statements fail that work today. An UPDATE of one of its columns \
             conflicts with foreign key checks on the row, which can cause a deadlock. Concurrent INSERT ... ON \
             CONFLICT statements for the same new row can fail with a unique violation. REPLICA IDENTITY FULL, the \
             default, has neither risk"
                .to_owned(),
        );
    }
    if !has_guard && changes().any(IdentityChange::is_full) {
        notes.push(
            "REPLICA IDENTITY FULL logs the whole old row, even its unchanged out-of-line values. UPDATE and DELETE \
             fail on such a table if a publication later lists its columns or, from PostgreSQL 18, if it gets a \
             generated column that is virtual or that a publication omits"
                .to_owned(),
        );
    }
    if !missing.conversions.is_empty() {
        notes.push(
            "some tables are followed through an identity index, which can make the application's writes fail. \
             Converting them to FULL resets their groups once. --index-identity keeps the indexes"
                .to_owned(),
        );
    }
    notes.extend(missing.warnings.iter().cloned());
    notes
}
