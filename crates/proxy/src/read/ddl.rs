//! Detects by command tags when a connection has committed a change of the schema. Pure.

use crate::protocol::statement::Statement;

/// The `DROP` of a further temporary table counts as a change.
const MAX_TEMPORARY_TABLES: usize = 64;

#[derive(Default)]
pub(super) struct Ddl {
    /// Whether any has run since the last `ReadyForQuery`.
    is_recent: bool,
    /// Whether any has run earlier in the open transaction block.
    is_uncommitted: bool,
    /// Whether the next command is expected to create or drop a temporary object.
    is_next_temporary: bool,
    temporary_tables: Vec<Box<str>>,
}

impl Ddl {
    /// Takes a statement as it is sent. `is_next` is false behind other statements of a pipeline.
    pub(super) fn send(&mut self, statement: &Statement, is_next: bool) {
        let tables = &mut self.temporary_tables;
        let is_temporary = match statement {
            Statement::CreateTemporary(name) => {
                let is_new = |it: &_| tables.len() < MAX_TEMPORARY_TABLES && !tables.contains(it);
                let name = name.clone().filter(is_new);
                tables.extend(name);
                true
            }
            Statement::DropTable(name) => tables.extract_if(.., |it| it == name).count() > 0,
            _ => false,
        };
        self.is_next_temporary = is_temporary && is_next;
    }

    /// Takes the tag of a completed command. Returns whether a change has been committed.
    pub(super) fn complete(&mut self, tag: &[u8]) -> bool {
        let verb = tag.split(|it| *it == b' ').next().unwrap_or_default();
        if matches!(verb, b"DISCARD" | b"ROLLBACK") {
            self.forget_temporary_tables();
        }
        let is_temporary =
            !matches!(verb, b"BEGIN" | b"START") && std::mem::take(&mut self.is_next_temporary);
        self.is_recent |= matches!(verb, b"ALTER" | b"CREATE" | b"DO" | b"DROP")
            && !is_temporary
            && !tag.ends_with(b"INDEX");
        matches!(tag, b"COMMIT" | b"PREPARE TRANSACTION") && (self.is_recent || self.is_uncommitted)
    }

    /// They may no longer exist, so their names can be those of shared tables.
    pub(super) fn forget_temporary_tables(&mut self) {
        self.temporary_tables.clear();
    }

    /// Takes a `ReadyForQuery`. Returns whether a change may have been committed.
    pub(super) fn end_batch(&mut self, is_idle: bool) -> bool {
        let is_recent = std::mem::take(&mut self.is_recent);
        self.is_uncommitted = !is_idle && (self.is_uncommitted || is_recent);
        is_idle && is_recent
    }
}
