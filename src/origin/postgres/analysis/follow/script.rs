//! Writes the script of `gcache changes sql`. Pure.
//!
//! The script can be run twice. If a statement fails and psql continues, no table is left published without a replica
//! identity.

use super::identity::{Identity, IdentityChange};
use super::publish::Missing;
use super::quote::identifier;
use super::record::Record;
use super::server::Server;
use super::wal_cost;
use crate::escape;

/// The width at which comments are wrapped.
const COMMENT_WIDTH: usize = 100;

/// `ALTER TABLE` blocks the table's queries while it waits for its lock. This is below the default `deadlock_timeout`,
/// so that the script fails in a deadlock, and not the application.
const LOCK_TIMEOUT: &str = "900ms";

/// An SQL script under construction.
#[derive(Default)]
pub(super) struct Script(String);

impl Script {
    /// Starts a paragraph with a comment.
    pub(super) fn section(&mut self, text: &str) {
        if !self.0.is_empty() {
            self.0.push('\n');
        }
        self.comment(text);
    }

    pub(super) fn comment(&mut self, text: &str) {
        let mut line = "--".to_owned();
        for word in escape::line(text).split(' ') {
            if line.len() + word.len() >= COMMENT_WIDTH {
                self.line(&std::mem::replace(&mut line, "--".to_owned()));
            }
            line.extend([" ", word]);
        }
        self.line(&line);
    }

    pub(super) fn line(&mut self, text: &str) {
        self.0.extend([text, "\n"]);
    }

    /// Adds statements that succeed or fail together. A `DO` block is atomic regardless of psql's error handling.
    pub(super) fn atomic(&mut self, statements: &[String]) {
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

    pub(super) fn limit_lock_waits(&mut self) {
        self.section("A busy table makes its statement fail instead of blocking queries. Then run the script again.");
        self.line(&format!("SET lock_timeout = '{LOCK_TIMEOUT}';"));
    }

    pub(super) fn finish(self) -> String {
        if self.0.is_ascii() {
            self.0
        } else {
            format!("SET client_encoding = 'UTF8';\n{}", self.0)
        }
    }
}

/// A PL/pgSQL block that runs `statement` and ignores the error `condition`.
pub(super) fn ignoring(condition: &str, statement: &str) -> String {
    format!("BEGIN {statement} EXCEPTION WHEN {condition} THEN NULL; END;")
}

/// The script that makes the changes; empty if there are none.
pub(super) fn setup(server: &Server, missing: &Missing) -> String {
    let grant = server.grant();
    let alters_tables = !(missing.steps.is_empty() && missing.conversions.is_empty());
    let alters_publication =
        missing.create_publication.is_some() || !missing.kept_indexes.is_empty();
    if grant.is_none() && !alters_publication && !alters_tables {
        return String::new();
    }
    let mut script = Script::default();
    script.section(
        "Publishes the changes that gcache follows. It is valid only for this database and its current schema. \
         Run it with psql as the owner of the tables, outside a \
         transaction. `gcache changes sql --undo` prints the reverse.",
    );
    for note in migration_notes(server, missing) {
        let period = if note.ends_with(';') { "" } else { "." };
        script.section(&format!("Warning: {note}{period}"));
    }
    if let Some(grant) = grant {
        let admin = if server.is_rds {
            "rds_superuser"
        } else {
            "a superuser, or a managed service's administrator"
        };
        script.section(&format!(
            "This statement needs {admin}. If someone else runs it, delete it from the script. The role can then \
             read the changes of every table in the database."
        ));
        script.line(&grant);
    }
    script.section("The publication's comment records the earlier state for --undo.");
    if let Some(create) = &missing.create_publication {
        script.atomic(&[ignoring("duplicate_object", create)]);
    }
    let record = Record::from_server(server).after(server, missing);
    script.line(&record.statement(&server.publication_name));
    let changes = missing.identity_changes();
    let indexes: Vec<_> = changes.flat_map(IdentityChange::index_statements).collect();
    if !indexes.is_empty() {
        script.section("These indexes become replica identities, so that the WAL has the old key of a changed row.");
        indexes.iter().for_each(|index| script.line(index));
    }
    if alters_tables {
        script.limit_lock_waits();
        for step in &missing.steps {
            state_cost(&mut script, missing, &step.identities);
            let changes = step.identities.iter().flat_map(statements);
            let publish =
                (step.publish.iter()).map(|publish| ignoring("duplicate_object", publish));
            script.atomic(&changes.chain(publish).collect::<Vec<_>>());
        }
        if !missing.conversions.is_empty() {
            script.section(
                "These tables are followed through an identity index, which can make the application's writes fail. \
                 Converting them to FULL resets their groups once. --index-identity keeps the indexes.",
            );
        }
        for change in &missing.conversions {
            state_cost(&mut script, missing, std::slice::from_ref(change));
            script.atomic(&statements(change));
        }
        script.line("RESET lock_timeout;");
    }
    script.finish()
}

fn state_cost(script: &mut Script, missing: &Missing, changes: &[IdentityChange]) {
    if let Some(cost) = wal_cost::highest(&missing.costs, changes.iter().map(|it| it.oid)) {
        script.comment(&format!("{cost}."));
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
fn migration_notes(server: &Server, missing: &Missing) -> Vec<String> {
    let changes = || missing.identity_changes();
    let mut notes = Vec::new();
    if !missing.steps.is_empty() {
        notes.push(format!(
            "UPDATE and DELETE fail on a published table that has no replica identity. A later migration must not \
             drop its primary key or make it deferrable, unless it sets another identity in the same transaction. \
             A published table cannot become UNLOGGED, and a table that replaces it must be added to the \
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
    if changes().any(IdentityChange::is_full) {
        notes.push(
            "REPLICA IDENTITY FULL logs the whole old row, even its unchanged out-of-line values. UPDATE and DELETE \
             fail on such a table if a publication later lists its columns or, from PostgreSQL 18, if it gets a \
             generated column that is virtual or that a publication omits"
                .to_owned(),
        );
    }
    notes.extend(missing.warnings.iter().cloned());
    notes
}
