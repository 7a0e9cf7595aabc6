//! Follows the relayed messages: times their statements, and notes what they may change in the session. Pure.

use std::sync::Arc;
use std::time::Duration;

use super::Machine;
use super::ddl::Change;
use super::verify::Comparison;
use crate::policy::Context;
use crate::prepared::TOO_MANY;
use crate::protocol::state::RelayState;
use crate::protocol::statement::{Read, Statement};
use crate::protocol::wire::{IDLE, Reader};
use crate::store::Store;
use gcache_sql::usage::Outcome;

/// A slower execution gets its exact shape, so that a similar but cheap statement cannot hide it.
const CONFIRMED_TIME: Duration = Duration::from_millis(5);

/// A statement that the database is running.
pub(super) struct Timer {
    read: Option<Arc<Read>>,
    pub(super) outcome: Outcome,
    started_at: Duration,
    /// Whether the time is that of one successful execution.
    is_sample: bool,
}

impl Machine {
    /// Classifies the text of a `Query`, or of a `Parse` with this name.
    pub(crate) fn classify(
        name: &[u8],
        sql: &[u8],
        types: Vec<u32>,
        cx: &mut Context<'_>,
    ) -> Statement {
        if cx.shared.is_alone {
            return Statement::Other;
        } else if name.is_empty() {
            return cx.local.presumed.classify(sql, types, cx.now);
        }
        (cx.shared.texts.classify(sql, &types, cx.now)).unwrap_or_else(|| {
            cx.local.count_bypass(&[(TOO_MANY, Vec::new())]);
            Statement::Other
        })
    }

    /// Takes a statement that the client parses or describes. The input of a literal can run a domain's constraint.
    pub(crate) fn note_analysis(&mut self, statement: &Statement, cx: &Context<'_>) {
        self.session.has_executed = self.session.has_executed
            || !matches!(statement, Statement::Read(read) if cx.shared.shapes.is_matched(&read.shape));
    }

    /// Notes that the client runs a statement, or creates a portal for one.
    pub(crate) fn note_execution(&mut self) {
        self.session.has_executed = true;
    }

    /// Takes a read that runs as a prepared statement, instead of [`Self::start`].
    pub(crate) fn note_prepared(
        &mut self,
        statement: Statement,
        relay: RelayState,
        cx: &mut Context<'_>,
    ) {
        let read = match statement {
            Statement::Read(read) => Some(read),
            _ => None,
        };
        self.start_timer(read, Outcome::Direct, relay, cx);
    }

    /// Takes the next bytes of the database's rows.
    pub(crate) fn note_rows(&mut self, bytes: &[u8]) {
        if let Some(comparison) = &mut self.comparison {
            comparison.add(bytes);
        }
    }

    /// Takes a reply for the client, other than `ReadyForQuery`.
    pub(crate) fn note_reply(&mut self, kind: u8, body: &[u8], cx: &Context<'_>) {
        let text = || Reader(body).string().unwrap_or_default();
        match kind {
            b'C' => self.note_command(text(), cx),
            b'E' => {
                self.comparison = None;
                self.ddl.forget_temporary_tables();
                self.timer.iter_mut().for_each(|it| it.is_sample = false);
            }
            b'K' => self.session.key = body.into(),
            b'S' => self.names.note_setting(text()),
            _ => {}
        }
    }

    fn note_command(&mut self, tag: &[u8], cx: &Context<'_>) {
        let verb = tag.split(|it| *it == b' ').next().unwrap_or_default();
        // This only saves a check, which would find the transaction's ID.
        self.session.is_transaction_relayed |=
            matches!(verb, b"INSERT" | b"UPDATE" | b"DELETE" | b"MERGE");
        self.names.note_command(tag);
        let change = self.ddl.complete(tag);
        self.note_change(change, cx);
    }

    fn note_change(&self, change: Option<Change>, cx: &Context<'_>) {
        let is_guarded = || cx.shared.store.as_ref().is_some_and(Store::is_guarded);
        match change {
            Some(Change::Unannounced) => cx.shared.note_ddl(None, cx.now),
            Some(Change::Schema) if !is_guarded() => cx
                .shared
                .note_ddl(Some(&self.session.login.database), cx.now),
            _ => {}
        }
    }

    /// Takes a `ReadyForQuery` for the client. Returns the comparison whose rows are now complete.
    pub(crate) fn note_ready(
        &mut self,
        relay: RelayState,
        cx: &mut Context<'_>,
    ) -> Option<Box<Comparison>> {
        if std::mem::take(&mut self.names.is_full) {
            cx.local.count_bypass(&[(TOO_MANY, Vec::new())]);
        }
        let is_idle = relay.status == IDLE;
        self.session.is_transaction_relayed &= !is_idle;
        let change = self.ddl.end_batch(is_idle);
        self.note_change(change, cx);
        if let Some(timer) = self.timer.take_if(|_| relay.is_answered) {
            let elapsed = cx.now.saturating_sub(timer.started_at);
            let read = match timer.read {
                Some(read) if elapsed >= CONFIRMED_TIME => cx.local.presumed.confirm(&read),
                read => read,
            };
            let sampled = read.as_deref().filter(|_| timer.is_sample);
            let is_new = sampled.is_some_and(|it| cx.record_execution(it, elapsed));
            let outcome = match (timer.outcome, &read) {
                (Outcome::Direct, _) if is_new => Outcome::Unmatched,
                (Outcome::Direct, Some(read)) if elapsed >= CONFIRMED_TIME => {
                    cx.cause_of_relay(read, self.precedent, self.session_outcome(cx))
                }
                (outcome, _) => outcome,
            };
            cx.count(read.as_deref(), outcome, elapsed);
        }
        self.comparison.take()
    }

    /// The outcome of a slow read that only this session has kept from a lookup.
    fn session_outcome(&self, cx: &Context<'_>) -> Outcome {
        if self.session.is_transaction_relayed {
            Outcome::Transaction
        } else if self.session.is_bypassing(cx.now) {
            Outcome::Session
        } else {
            Outcome::Direct
        }
    }

    /// `relay` must not yet reflect the statement's first message.
    pub(super) fn start_timer(
        &mut self,
        read: Option<Arc<Read>>,
        outcome: Outcome,
        relay: RelayState,
        cx: &mut Context<'_>,
    ) {
        let earlier = self.timer.take();
        if let Some(earlier) = &earlier {
            cx.count(earlier.read.as_deref(), earlier.outcome, Duration::ZERO);
        }
        self.statements = self.statements.saturating_add(1);
        if let Some(read) = &read
            && self.precedent.is_some_and(|it| it.recurs)
        {
            cx.record_recurrence(read);
        }
        self.timer = Some(Timer {
            read,
            outcome: if std::mem::take(&mut self.is_verified) {
                Outcome::VerifiedHit
            } else {
                outcome
            },
            // The last statement of a pipeline gets the time of all.
            started_at: earlier.map_or(cx.now, |it| it.started_at),
            is_sample: relay.is_quiet,
        });
    }
}
