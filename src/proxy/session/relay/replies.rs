//! Forwards the server's replies, except for those to the proxy's own requests, and notes what they reveal. Pure.

use std::time::Duration;

use super::{Action, Context, Destination, MAX_INSPECTED_BYTES, Relay, consume};
use crate::proxy::policy::presumed;
use crate::proxy::prepared::texts;
use crate::proxy::protocol::startup::write_authentication;
use crate::proxy::protocol::statement::Statement;
use crate::proxy::protocol::wire::{self, HEADER_BYTES, Reader};
use crate::proxy::session::tracker::{IDLE, Purpose, Request};
use crate::sql_lexer::{Kind, tokenize};
use crate::statements::usage::Outcome;

/// The limit of a reply to one of the proxy's own requests. An error can quote a whole statement.
const MAX_OWN_REPLY_BYTES: usize = 4 * MAX_INSPECTED_BYTES;

const PROGRAM_LIMIT_EXCEEDED: &str = "54000";

/// A slower execution gets its exact shape, so that a similar but cheap statement cannot hide it.
const CONFIRMED_TIME: Duration = Duration::from_millis(5);

/// A prepared statement keeps the meaning that its literals had under these settings.
const PARSER_SETTINGS: [&[u8]; 5] = [
    b"DateStyle",
    b"IntervalStyle",
    b"TimeZone",
    b"client_encoding",
    b"standard_conforming_strings",
];

fn depends_on_settings(statement: &Statement) -> bool {
    let has_literal = |sql| tokenize(sql).iter().any(|it| it.kind == Kind::Literal);
    matches!(statement, Statement::Read(read) if !read.sql.is_ascii() || has_literal(&read.sql))
}

impl Relay {
    pub(crate) fn receive_from_server(&mut self, data: &[u8], context: Context<'_>) {
        if self.server.buffer.is_empty() {
            let count = self.forward_replies(data, context);
            self.server.buffer.extend_from_slice(&data[count..]);
        } else {
            let mut buffer = std::mem::take(&mut self.server.buffer);
            buffer.extend_from_slice(data);
            let count = self.forward_replies(&buffer, context);
            consume(&mut buffer, count);
            self.server.buffer = buffer;
        }
        self.advance(context);
    }

    /// Returns how many bytes it has consumed.
    fn forward_replies(&mut self, input: &[u8], context: Context<'_>) -> usize {
        let mut rest = input;
        while !self.is_broken {
            let (part, after) = rest.split_at(self.server.remaining.min(rest.len()));
            if self.destination != Destination::Nowhere {
                self.to_client.extend_from_slice(part);
            }
            let is_row = self.destination == Destination::ClientAndComparison;
            if let Some(comparison) = self.comparison.as_mut().filter(|_| is_row) {
                comparison.add(part);
            }
            (self.server.remaining, rest) = (self.server.remaining - part.len(), after);
            if self.server.remaining == 0 && !self.deferred.is_empty() {
                self.to_client.extend(std::mem::take(&mut self.deferred));
            }
            let Some((kind, length)) = wire::header(rest) else {
                break;
            };
            let purpose = self.tracker.purpose_of(kind);
            let is_inspected =
                purpose.is_some() || b"CKRSZ".contains(&kind) || self.is_substituted(kind);
            if !is_inspected || length > MAX_OWN_REPLY_BYTES {
                self.destination = match (purpose, kind) {
                    (Some(_), _) => Destination::Nowhere,
                    (None, b'D') => Destination::ClientAndComparison,
                    (None, _) => Destination::Client,
                };
                if let Some(purpose) = purpose {
                    self.discard(purpose, kind);
                } else {
                    // The settings whose names matter have short values.
                    if is_inspected && kind != b'S' {
                        self.lose_track();
                    }
                    self.observe(kind, &[], context);
                }
                self.server.remaining = length;
            } else if let Some(message) = wire::take_message(&mut rest) {
                match purpose {
                    Some(purpose) => self.keep(purpose, kind, message.body),
                    None => self.pass(kind, message.body, context),
                }
            } else {
                break;
            }
        }
        input.len() - rest.len()
    }

    fn is_substituted(&self, kind: u8) -> bool {
        let is_portal = matches!(
            self.tracker.current(),
            Some(Request::Describe {
                is_unnamed_portal: true
            })
        );
        kind == b'T' && is_portal && self.portal_description.is_some()
    }

    fn lose_track(&mut self) {
        self.is_broken |= self.held.is_some() && !self.is_looking_up();
        self.tracker.lose();
    }

    /// Takes the start of too long a reply to one of the proxy's own requests.
    fn discard(&mut self, purpose: Purpose, kind: u8) {
        if let Some(held) = &mut self.held {
            held.replies.oversized = Some(purpose);
        }
        let mut error = Vec::new();
        let message = "PostgreSQL's error message is too long for gcache proxy";
        wire::write_error(&mut error, "ERROR", PROGRAM_LIMIT_EXCEEDED, message);
        let body = if kind == b'E' {
            &error[HEADER_BYTES..]
        } else {
            &[]
        };
        self.keep(purpose, kind, body);
    }

    /// Takes a reply to one of the proxy's own requests.
    fn keep(&mut self, purpose: Purpose, kind: u8, body: &[u8]) {
        if kind == b'E' && wire::error_field(body, b'V') != Some(b"ERROR") {
            // The server is closing the connection.
            return wire::write(&mut self.to_client, kind, &[body]);
        }
        if let Some(held) = &mut self.held {
            held.replies.add(purpose, kind, body);
        }
        self.is_broken |= self.tracker.receive(kind, body).is_err();
    }

    /// Forwards a complete message.
    fn pass(&mut self, kind: u8, body: &[u8], context: Context<'_>) {
        match (kind, &self.portal_description) {
            (b'R', _) => write_authentication(&mut self.to_client, body),
            (b'T', Some(description)) => self.to_client.extend_from_slice(description),
            _ => {
                self.to_client.reserve(HEADER_BYTES + body.len());
                wire::write(&mut self.to_client, kind, &[body]);
            }
        }
        self.observe(kind, body, context);
    }

    /// Takes a message for the client. Its body is empty unless its type is one that is inspected.
    fn observe(&mut self, kind: u8, body: &[u8], context: Context<'_>) {
        if kind == b'2'
            && matches!(
                self.tracker.current(),
                Some(Request::Bind { is_unnamed: true })
            )
        {
            self.portal_description = None;
        }
        if self.tracker.receive(kind, body).is_err() {
            self.lose_track();
        }
        match kind {
            b'C' => self.observe_command(Reader(body).string().unwrap_or_default(), context),
            b'E' => {
                self.comparison = None;
                self.ddl.forget_temporary_tables();
                self.timer.iter_mut().for_each(|it| it.is_sample = false);
            }
            b'K' => {
                self.session.key = body.into();
                self.actions.push(Action::SetKey(body.into()));
            }
            b'S' => {
                self.tracker.may_have_changed = true;
                self.held
                    .iter_mut()
                    .for_each(|it| it.replies.has_new_parameter = true);
                if Reader(body)
                    .string()
                    .is_some_and(|it| PARSER_SETTINGS.contains(&it))
                {
                    self.tracker.forget_if(depends_on_settings);
                }
            }
            b'Z' => self.observe_ready(context),
            _ => {}
        }
    }

    fn observe_command(&mut self, tag: &[u8], context: Context<'_>) {
        let verb = tag.split(|it| *it == b' ').next().unwrap_or_default();
        match (verb, tag) {
            // This only saves a check, which would find the transaction's ID.
            (b"INSERT" | b"UPDATE" | b"DELETE" | b"MERGE", _) => {
                self.session.is_transaction_relayed = true
            }
            // It can reuse the name of a statement that the proxy believes to know.
            (b"PREPARE", b"PREPARE") => self.tracker.forget_if(|_| true),
            (_, b"DISCARD ALL" | b"DEALLOCATE ALL") => {
                self.tracker.forget_if(|_| true);
                self.session.forget_check();
            }
            _ => {}
        }
        if self.ddl.complete(tag) {
            (context.shared.lock()).note_ddl(&self.session.database, context.now);
        }
    }

    fn observe_ready(&mut self, context: Context<'_>) {
        self.is_logged_in = true;
        if std::mem::take(&mut self.tracker.is_full) {
            (context.shared.lock()).count_bypass(&[(texts::TOO_MANY, Vec::new())]);
        }
        let is_idle = self.tracker.status == IDLE;
        if is_idle {
            (self.session.is_transaction_relayed, self.portal_description) = (false, None);
        }
        if self.ddl.end_batch(is_idle) {
            (context.shared.lock()).note_ddl(&self.session.database, context.now);
        }
        self.actions
            .extend(self.comparison.take().map(Action::Compare));
        if let Some(timer) = self.timer.take_if(|_| self.tracker.is_answered()) {
            let elapsed = context.now.saturating_sub(timer.started_at);
            let read = match timer.read {
                Some(read) if elapsed >= CONFIRMED_TIME => presumed::confirm(&read, context.shared),
                read => read,
            };
            let mut shared = context.shared.lock();
            let sampled = read.as_deref().filter(|_| timer.is_sample);
            let is_new = sampled.is_some_and(|it| shared.shape(it).route.record_execution(elapsed));
            let outcome = match timer.outcome {
                Outcome::Direct if is_new => Outcome::Unmatched,
                outcome => outcome,
            };
            shared.count(read.as_deref(), outcome, elapsed);
        }
    }
}
