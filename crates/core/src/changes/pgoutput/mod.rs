//! Turns PostgreSQL's logical replication stream (`pgoutput`, protocol 2 with streaming) into events. Pure.
//!
//! `decoder` splits the bytes into messages, `relations` matches tables with the groups' rules, and `keys` builds the
//! keys of a row. `logged` writes its values for the logs of rows and of keys.

mod decoder;
mod encoding;
#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
mod keys;
mod logged;
mod message;
mod relations;
mod row;
#[cfg(test)]
mod tests;
#[cfg(any(test, feature = "testing"))]
mod writer;

use std::borrow::Cow;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;

use self::decoder::Decoder;
pub use self::encoding::Encoding;
use self::logged::Change;
pub(crate) use self::message::Migration;
pub use self::message::{ALL_OBJECTS, DecodeError, MAX_ANNOUNCED_OBJECTS, MIGRATION_PREFIX};
use self::message::{Message, Relation};
use self::relations::{Plan, Relations, ResetScope, Target};
use self::row::Tuple;
use super::feed::{Changes, Commit, Tag};
use super::row_log::{KeyLogs, RowLogs};
use super::rules::TableRule;
use super::{Event, Lsn, Work};
use crate::topology::model::follow::ResetReason;
use gcache_sql::model::keys::{DependencyId, version_key};
use gcache_types::ids::GroupId;

/// Extracts events from the bytes that the server sends after `START_REPLICATION`. Each stream needs its own extractor,
/// because the server describes each table only once.
///
/// Memory use does not depend on the size of rows or transactions: only the short columns of one row are buffered,
/// apart from the limited logs.
#[derive(Default)]
pub struct Extractor {
    decoder: Decoder,
    encoding: Encoding,
    relations: Relations,
    row_logs: RowLogs,
    key_logs: KeyLogs,
    /// The top-level transaction whose changes are arriving.
    xid: Option<u32>,
    /// Whether it has had only logical decoding messages that gcache ignores, such as a flush.
    is_empty: bool,
    /// The plan for the row that is being read, if a group follows its table.
    plan: Option<Arc<Plan>>,
    /// What the current transaction, or streamed block of one, has already reset.
    reset: HashSet<ResetScope>,
    /// The narrowed dependencies whose table-wide version it has already invalidated.
    widened: HashSet<ResetScope>,
    /// The highest position of a commit or keepalive.
    position: Lsn,
    ignored_updates: u64,
    migrations: Vec<(u32, Migration)>,
    /// Those of each open transaction.
    changes: BTreeMap<u32, Changes>,
    /// The table of the row that is being read, unless the feed needs no more of it.
    fed_table: Option<u32>,
    commits: Vec<Commit>,
    is_started: bool,
    is_reply_requested: bool,
}

impl Extractor {
    /// An extractor without groups.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the encoding of the stream, which is UTF-8 by default.
    pub fn with_encoding(self, encoding: Encoding) -> Self {
        Self { encoding, ..self }
    }

    /// Sets the rules of a group. They apply from the next row that starts.
    pub fn set_group(&mut self, group: GroupId, rules: &[TableRule]) {
        self.relations.set_group(group, rules);
        let actions = rules.iter().map(|rule| &rule.action);
        let logged = (actions.clone()).filter_map(|it| it.admitted().zip(it.logged_columns()));
        (self.row_logs).set_group(group, &logged.collect(), self.position);
        let keys = actions.filter_map(|it| it.admitted().zip(it.logged_keys()));
        (self.key_logs).set_group(group, &keys.collect(), self.position);
        self.reset.retain(|scope| scope.group != group);
        self.widened.retain(|scope| scope.group != group);
    }

    /// Ignores a group's tables from the next row that starts.
    pub fn remove_group(&mut self, group: GroupId) {
        self.set_group(group, &[]);
    }

    /// Has the rows of every commit whose event was returned.
    pub fn row_logs(&self) -> &RowLogs {
        &self.row_logs
    }

    /// Has the keys of every commit whose event was returned.
    pub fn key_logs(&self) -> &KeyLogs {
        &self.key_logs
    }

    /// The position up to which the events of all commits were returned.
    pub fn position(&self) -> Lsn {
        self.position
    }

    /// Whether the server has accepted `START_REPLICATION`.
    pub fn is_started(&self) -> bool {
        self.is_started
    }

    /// Whether the server has requested a status update since the last call.
    pub fn take_reply_request(&mut self) -> bool {
        std::mem::take(&mut self.is_reply_requested)
    }

    /// The number of row updates since the last call that kept all compared columns of at least one dependency.
    pub fn take_ignored_updates(&mut self) -> u64 {
        std::mem::take(&mut self.ignored_updates)
    }

    /// The transactions in which the guard has announced a migration since the last call. They may be among the events
    /// since then, or still open.
    pub fn take_migrations(&mut self) -> Vec<(u32, Migration)> {
        std::mem::take(&mut self.migrations)
    }

    /// The commits among the events since the last call, including those of transactions without changes.
    pub fn take_commits(&mut self) -> Vec<Commit> {
        std::mem::take(&mut self.commits)
    }

    /// Consumes the next bytes of the stream, which may be split anywhere, and appends their events.
    ///
    /// # Errors
    /// The stream has ended or is malformed. Earlier events are still appended, and the extractor must be discarded.
    pub fn feed(&mut self, mut input: &[u8], events: &mut Vec<Event>) -> Result<(), DecodeError> {
        while let Some(message) = self.decoder.next(&mut input)? {
            self.handle(message, events)?;
        }
        Ok(())
    }

    fn handle(&mut self, message: Message, events: &mut Vec<Event>) -> Result<(), DecodeError> {
        const NO_TRANSACTION: DecodeError =
            DecodeError::Malformed("a change or commit outside a transaction");
        self.is_empty &= !matches!(
            message,
            Message::RowEnd | Message::Truncate { .. } | Message::Migration(_)
        );
        match message {
            Message::Started => self.is_started = true,
            Message::Keepalive {
                position,
                is_reply_requested,
            } => {
                // A server that resumes from a slot first reports the earlier WAL that it rereads.
                let position = self.advance(position);
                self.is_reply_requested |= is_reply_requested;
                events.push(Event::Keepalive { position });
            }
            Message::Begin { xid } | Message::StreamStart { xid } => {
                self.expect_no_transaction()?;
                (self.xid, self.is_empty) = (Some(xid), true);
                self.row_logs.begin(xid);
                self.key_logs.begin(xid);
                self.reset.clear();
                self.widened.clear();
            }
            Message::Commit { end } => {
                let xid = self.xid.take().ok_or(NO_TRANSACTION)?;
                events.push(self.commit_unless_empty(xid, end));
            }
            Message::StreamStop => self.xid = None,
            Message::StreamCommit { xid, end } => {
                self.expect_no_transaction()?;
                events.push(self.commit(xid, end));
            }
            // The keys of an aborted subtransaction stay with their transaction: extra invalidations are harmless.
            Message::StreamAbort { xid, subxid } if xid != subxid => {}
            Message::StreamAbort { xid, .. } => {
                self.expect_no_transaction()?;
                self.changes.remove(&xid);
                self.row_logs.abort(xid);
                self.key_logs.abort(xid);
                events.push(Event::Abort { xid });
            }
            Message::Relation(relation) => self.describe(relation)?,
            Message::RowStart { relation } => {
                self.start_row(relation);
                self.plan = self.relations.plan(relation)?;
                if let Some(plan) = &self.plan {
                    self.decoder.capture(&plan.captured);
                }
            }
            Message::RowEnd => {
                let xid = self.xid.ok_or(NO_TRANSACTION)?;
                self.feed_row(xid);
                if let Some(plan) = self.plan.take() {
                    self.extract_row(xid, &plan, events);
                }
            }
            Message::Truncate { relation } => {
                let xid = self.xid.ok_or(NO_TRANSACTION)?;
                (self.changes.entry(xid).or_default()).add(Tag::rows(relation));
                for scope in self.relations.scopes(relation) {
                    events.extend(self.reset_once(xid, scope, ResetReason::Truncate));
                }
            }
            Message::Migration(it) => self.migrations.push((self.xid.ok_or(NO_TRANSACTION)?, it)),
        }
        Ok(())
    }

    fn describe(&mut self, mut relation: Relation) -> Result<(), DecodeError> {
        for column in &mut relation.columns {
            if let Some(Cow::Owned(name)) = self.encoding.decode(&column.name) {
                column.name = name.into_bytes().into();
            }
        }
        self.relations.describe(relation)
    }

    fn start_row(&mut self, table: u32) {
        let changes = self.xid.and_then(|it| self.changes.get(&it));
        self.fed_table = (changes.is_none_or(|it| !it.has_rows(table))).then_some(table);
        if self.fed_table.is_some() {
            self.decoder.compare();
        }
    }

    fn feed_row(&mut self, xid: u32) {
        let Some(table) = self.fed_table else {
            return;
        };
        let (row, columns) = (self.decoder.row(), self.relations.columns(table));
        let changes = self.changes.entry(xid).or_default();
        let is_whole = |it: &Tuple| it.column_count.map(usize::from) == Some(columns.len());
        if !(row.is_compared && is_whole(&row.old) && is_whole(&row.new)) {
            return changes.add(Tag::rows(table));
        }
        if row.changed.is_empty() {
            changes.add(Tag::any(table));
        }
        for index in &row.changed {
            changes.add(Tag::column(table, &columns[usize::from(*index)].name));
        }
    }

    fn expect_no_transaction(&self) -> Result<(), DecodeError> {
        match self.xid {
            Some(_) => Err(DecodeError::Malformed("interleaved transactions")),
            None => Ok(()),
        }
    }

    fn commit(&mut self, xid: u32, end: Lsn) -> Event {
        self.advance(end);
        let changes = self.changes.remove(&xid).unwrap_or_default();
        self.commits.push(changes.commit(xid));
        self.row_logs.commit(xid, end);
        self.key_logs.commit(xid, end);
        Event::Commit { xid, end }
    }

    fn commit_unless_empty(&mut self, xid: u32, end: Lsn) -> Event {
        let (commit, position) = (self.commit(xid, end), self.position);
        if self.is_empty {
            Event::Keepalive { position }
        } else {
            commit
        }
    }

    fn advance(&mut self, position: Lsn) -> Lsn {
        self.position = self.position.max(position);
        self.position
    }

    fn extract_row(&mut self, xid: u32, plan: &Plan, events: &mut Vec<Event>) {
        let mut is_ignored = false;
        for (scope, target) in &plan.targets {
            let (scope, group) = (*scope, scope.group);
            let keys = match target {
                Target::Columns(columns)
                    if keys::is_unaffected(
                        self.decoder.row(),
                        plan,
                        columns.compared.as_deref(),
                    ) =>
                {
                    is_ignored = true;
                    continue;
                }
                Target::Columns(columns) => {
                    if let Some(id) = scope.dependency {
                        let change = Change {
                            row: self.decoder.row(),
                            plan,
                            encoding: &self.encoding,
                        };
                        let versions = || change.versions(columns.logged.as_ref()?);
                        self.row_logs.record(xid, (group, id), versions);
                        let hashes = || Some(change.key_hashes(&columns.logged_keys));
                        self.key_logs.record(xid, (group, id), hashes);
                    }
                    keys::from_row(self.decoder.row(), plan, columns, &self.encoding)
                        .map(|keys| (keys, columns.mapping))
                        .map_err(|keys::Undecodable| ResetReason::UndecodableKey)
                }
                Target::Reset(reason) => Err(*reason),
            };
            match keys {
                Ok((keys, mapping)) => {
                    let change = |key| Event::Change {
                        xid,
                        work: work(group, mapping, key),
                    };
                    // A read with too many values depends on this key instead.
                    let is_narrowed = matches!(target, Target::Columns(it) if !it.parts.is_empty());
                    let wide = scope
                        .dependency
                        .filter(|_| is_narrowed && self.widened.insert(scope));
                    let wide = wide
                        .map(|id| version_key(DependencyId::Admitted(id), [].into_iter()).into());
                    events.extend(keys.into_iter().chain([wide]).flatten().map(change));
                }
                Err(reason) => events.extend(self.reset_once(xid, scope, reason)),
            }
        }
        self.ignored_updates += u64::from(is_ignored);
    }

    fn reset_once(&mut self, xid: u32, scope: ResetScope, reason: ResetReason) -> Option<Event> {
        let group = scope.group;
        if let Some(id) = scope.dependency {
            self.row_logs.record(xid, (group, id), || None);
            self.key_logs.record(xid, (group, id), || None);
        }
        let work = match scope.dependency {
            Some(id) => work(
                group,
                Some(0),
                version_key(DependencyId::Admitted(id), [].into_iter()).into(),
            ),
            None => Work::Reset { group, reason },
        };
        self.reset
            .insert(scope)
            .then_some(Event::Change { xid, work })
    }
}

fn work(group: GroupId, mapping: Option<u16>, key: Bytes) -> Work {
    match mapping {
        None => Work::Key { group, key },
        Some(mapping) => Work::Map {
            group,
            mapping,
            input: key,
        },
    }
}
