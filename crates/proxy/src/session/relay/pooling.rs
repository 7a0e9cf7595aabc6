//! Passes a server connection from one client to the next. Pure.

use super::{Action, Relay};
use crate::policy::Context;
use crate::pool::reset;
use crate::pool::traces::Traces;
use crate::protocol::wire::{IDLE, TERMINATE};
use crate::session::tracker::Tracker;

impl Relay {
    /// Makes it the relay of a pooled connection, which has completed its login.
    pub(crate) fn pooled(mut self, traces: Traces) -> Self {
        self.traces = Some(Box::new(traces));
        self
    }

    /// `None` unless it is pooled.
    pub(crate) fn traces(&mut self) -> Option<&mut Traces> {
        self.traces.as_deref_mut()
    }

    /// Greets the next client, whose `BackendKeyData` is `key`.
    pub(crate) fn start_session(&mut self, key: &[u8], cx: &mut Context<'_>) {
        let Some(greeting) = self.traces().map(|it| it.greeting(key)) else {
            return;
        };
        (self.tracker, self.client, self.has_quit) = (Tracker::new(), Default::default(), false);
        self.reads.restart();
        self.preparer.restart();
        self.store.restart();
        self.receive_from_server(&greeting, cx);
    }

    /// Whether the server waits for a new request, in a state that a reset can undo.
    pub(crate) fn is_reusable(&self) -> bool {
        self.traces.as_ref().is_some_and(|it| !it.is_spoiled)
            && !self.tracker.is_lost()
            && self.tracker.is_answered()
            && !self.tracker.is_batch_open()
            && !self.is_holding()
            && self.client.remaining + self.server.remaining + self.server.buffer.len() == 0
    }

    /// The requests that reset the session of a client that has left it [reusable](Self::is_reusable).
    pub(crate) fn end_session(&mut self) -> Option<Vec<u8>> {
        let traces = self.traces.as_deref_mut()?;
        let is_plain = std::mem::take(&mut traces.statements) == self.preparer.take_plain_reads();
        Some(reset::request(
            traces,
            self.tracker.status != IDLE,
            is_plain,
        ))
    }

    /// Takes the start of the client's input. Returns whether it ends the session, but not the server's connection.
    pub(super) fn quits(&mut self, input: &[u8]) -> bool {
        self.has_quit |= input.starts_with(TERMINATE) && self.is_reusable();
        self.has_quit
    }

    /// Takes each message of the client's once.
    pub(super) fn trace_request(&mut self, kind: u8, body: &[u8]) {
        if self.traces().is_some_and(|it| it.note_request(kind, body)) {
            self.actions.push(Action::RetirePool);
        }
    }
}
