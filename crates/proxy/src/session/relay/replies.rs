//! Forwards the server's replies, except for those to the proxy's own requests. Pure.

use super::{Action, Destination, MAX_INSPECTED_BYTES, Relay, consume};
use crate::check::exchange::Purpose;
use crate::policy::Context;
use crate::protocol::request::Request;
use crate::protocol::startup::write_authentication;
use crate::protocol::wire::{self, HEADER_BYTES, IDLE};

/// The limit of a reply to one of the proxy's own requests. An error can quote a whole statement.
const MAX_OWN_REPLY_BYTES: usize = 4 * MAX_INSPECTED_BYTES;

const PROGRAM_LIMIT_EXCEEDED: &str = "54000";

impl Relay {
    pub(crate) fn receive_from_server(&mut self, data: &[u8], cx: &mut Context<'_>) {
        let was_holding = self.is_holding();
        if self.server.buffer.is_empty() {
            let count = self.forward_replies(data, cx);
            self.server.buffer.extend_from_slice(&data[count..]);
        } else {
            let mut buffer = std::mem::take(&mut self.server.buffer);
            buffer.extend_from_slice(data);
            let count = self.forward_replies(&buffer, cx);
            consume(&mut buffer, count);
            self.server.buffer = buffer;
        }
        if !self.is_broken && (was_holding || self.store.is_observing()) {
            if let Some(step) = self.reads.advance(self.state(), cx) {
                self.apply(step, cx);
            }
            self.advance_preparer(cx);
            self.is_stalled = false;
            self.advance_store(cx);
            self.resume(cx);
        }
    }

    /// Returns how many bytes it has consumed.
    fn forward_replies(&mut self, input: &[u8], cx: &mut Context<'_>) -> usize {
        let mut rest = input;
        while !self.is_broken {
            let (part, after) = rest.split_at(self.server.remaining.min(rest.len()));
            if self.destination != Destination::Nowhere {
                self.to_client.extend_from_slice(part);
            }
            if self.destination == Destination::ClientAndComparison {
                self.reads.note_rows(part);
            }
            (self.server.remaining, rest) = (self.server.remaining - part.len(), after);
            if self.server.remaining == 0 && !self.deferred.is_empty() {
                self.to_client.extend(std::mem::take(&mut self.deferred));
            }
            let Some((kind, length)) = wire::header(rest) else {
                break;
            };
            let purpose = self.tracker.purpose_of(kind);
            if !self.withheld.is_empty() {
                let withheld = std::mem::take(&mut self.withheld);
                self.to_client
                    .extend(withheld.iter().filter(|_| kind != b'E'));
            }
            let is_inspected =
                purpose.is_some() || b"CKRSZ".contains(&kind) || self.is_substituted(kind);
            if !is_inspected || length > MAX_OWN_REPLY_BYTES {
                self.destination = match (purpose, kind) {
                    (Some(_), _) => Destination::Nowhere,
                    (None, b'D') => Destination::ClientAndComparison,
                    (None, _) => Destination::Client,
                };
                if let Some(purpose) = purpose {
                    self.discard(purpose, kind, cx);
                } else {
                    // The settings whose names matter have short values.
                    if is_inspected && kind != b'S' {
                        self.lose_track();
                    }
                    self.observe(kind, &[], cx);
                }
                self.server.remaining = length;
            } else if let Some(message) = wire::take_message(&mut rest) {
                match purpose {
                    Some(purpose) => self.keep(purpose, kind, message.body, cx),
                    None => self.pass(kind, message.body, cx),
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
        self.is_broken |= self.reads.is_holding() && !self.is_looking_up()
            || self.preparer.is_holding()
            || self.store.is_holding() && !self.awaits_feed();
        self.tracker.lose();
    }

    /// Takes the start of too long a reply to one of the proxy's own requests.
    fn discard(&mut self, purpose: Purpose, kind: u8, cx: &Context<'_>) {
        if let Some(replies) = self.reads.replies().filter(|_| purpose != Purpose::Restore) {
            replies.oversized = Some(purpose);
        }
        let mut error = Vec::new();
        let message = "PostgreSQL's error message is too long for gcache proxy";
        wire::write_error(&mut error, "ERROR", PROGRAM_LIMIT_EXCEEDED, message);
        let body = if kind == b'E' {
            &error[HEADER_BYTES..]
        } else {
            &[]
        };
        self.keep(purpose, kind, body, cx);
    }

    /// Takes a reply to one of the proxy's own requests.
    fn keep(&mut self, purpose: Purpose, kind: u8, body: &[u8], cx: &Context<'_>) {
        if kind == b'E' && wire::error_field(body, b'V') != Some(b"ERROR") {
            // The server is closing the connection.
            return wire::write(&mut self.to_client, kind, &[body]);
        }
        // A restoration precedes the round of a held read, which the server may still skip.
        if purpose != Purpose::Restore {
            if let Some(replies) = self.reads.replies() {
                replies.add(purpose, kind, body);
            }
            self.preparer.keep(purpose, kind, body);
            self.store.keep(purpose, kind, body);
        }
        // The client's unnamed statement outlasts an error, so it is restored only with its description.
        let lent = self
            .reads
            .names
            .lent_unnamed
            .take_if(|_| purpose == Purpose::Restore);
        self.is_broken |= (self.tracker)
            .receive(kind, body, &mut self.reads.names)
            .is_err();
        if purpose == Purpose::Restore {
            self.reads.names.lent_unnamed = lent.filter(|_| kind != b'T');
            if matches!(kind, b'E' | b'N') {
                wire::write(&mut self.to_client, kind, &[body]);
            }
        } else if self.preparer.is_binding() {
            self.continue_binding(kind, cx);
        }
    }

    /// Forwards a complete message.
    fn pass(&mut self, kind: u8, body: &[u8], cx: &mut Context<'_>) {
        match (kind, &self.portal_description) {
            (b'R', _) => write_authentication(&mut self.to_client, body),
            (b'T', Some(description)) => self.to_client.extend_from_slice(description),
            (b'C', _) if self.preparer.withholds_completion() => {
                wire::write(&mut self.withheld, kind, &[body])
            }
            _ => {
                self.to_client.reserve(HEADER_BYTES + body.len());
                wire::write(&mut self.to_client, kind, &[body]);
            }
        }
        self.observe(kind, body, cx);
    }

    /// Takes a message for the client. Its body is empty unless its type is one that is inspected.
    fn observe(&mut self, kind: u8, body: &[u8], cx: &mut Context<'_>) {
        if kind == b'2'
            && matches!(
                self.tracker.current(),
                Some(Request::Bind { is_unnamed: true })
            )
        {
            self.portal_description = None;
        }
        if (self.tracker)
            .receive(kind, body, &mut self.reads.names)
            .is_err()
        {
            self.lose_track();
        }
        self.reads.note_reply(kind, body, cx);
        self.errors += u64::from(kind == b'E');
        if let Some(traces) = self.traces() {
            traces.note_reply(kind, body);
        }
        (self.preparer).note_reply(kind, body, cx.shared.preparation.as_ref(), cx.now);
        if cx.shared.store.is_some() {
            self.store.note_reply(kind, body);
        }
        if kind == b'K' {
            self.actions.push(Action::SetKey(body.into()));
        } else if kind == b'Z' {
            self.is_logged_in = true;
            if self.tracker.status == IDLE {
                self.portal_description = None;
            }
            let comparison = self.reads.note_ready(self.state(), cx);
            self.actions.extend(comparison.map(Action::Compare));
        }
    }
}
