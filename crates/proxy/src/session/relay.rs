//! Forwards one connection's messages in both directions, and performs the steps of its machines. Pure.
//!
//! Only the messages that it interprets are buffered, up to a limit. All others pass as their bytes arrive.

mod pooling;
mod preparing;
mod replies;
mod requests;
mod storing;
#[cfg(test)]
mod tests;

use std::time::Duration;

use super::tracker::{Effect, Tracker};
use crate::check::exchange::Requests;
use crate::client::commands::Reply;
use crate::policy::Context;
use crate::pool::traces::Traces;
use crate::preparation::Preparer;
use crate::protocol::rows::Verdict;
use crate::protocol::startup::Login;
use crate::protocol::state::RelayState;
use crate::protocol::wire;
use crate::read::verify::Comparison;
use crate::read::{Fetch, Machine, Offer, Step, To};
use crate::store::{self, freshness::Moment};

/// Of a longer message, only this much is interpreted. gcache serves no larger text or arguments.
const MAX_INSPECTED_BYTES: usize = 128 << 10;

/// No more is read for a peer that has this much waiting.
const MAX_OUTPUT_BYTES: usize = 64 << 10;

/// The capacity that an empty buffer keeps.
const RETAINED_BYTES: usize = 4 << 10;

/// Work for the connection's task.
pub(crate) enum Action {
    /// Cancel requests with this key are for this connection.
    SetKey(Box<[u8]>),
    /// Pass the reply to [`Relay::complete_lookup`], for as long as [`Relay::is_looking_up`].
    LookUp(Fetch),
    Offer(Offer),
    /// Call [`Relay::complete_wait`] once the feed is past this moment, or after this time.
    AwaitFeed(Moment, Duration),
    /// The client's command needs a database without other sessions.
    RetirePool,
    /// The database has sent its rows.
    Compare(Box<Comparison>),
    /// The store has compared a reply. The statement of a mismatch is to be logged.
    CountComparison(Verdict, Option<String>),
}

/// The part of one direction's input that is not yet forwarded.
#[derive(Default)]
struct Input {
    buffer: Vec<u8>,
    /// The remaining bytes of a message that is being forwarded.
    remaining: usize,
}

/// Whether the client's input ends within the batch of a read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BatchWait {
    None,
    Waiting,
    Expired,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Destination {
    Client,
    /// It is a row, which also goes to any comparison.
    ClientAndComparison,
    /// It is too long a reply to one of the proxy's own requests.
    Nowhere,
}

pub(crate) struct Relay {
    tracker: Tracker,
    reads: Machine,
    preparer: Preparer,
    store: store::Machine,
    client: Input,
    server: Input,
    to_server: Vec<u8>,
    to_client: Vec<u8>,
    /// How much of that the store has seen, or must not see.
    recorded: usize,
    /// The errors that the server has sent to the client.
    pub(crate) errors: u64,
    /// The proxy's own messages to the client, until the end of the server's message that is being forwarded.
    deferred: Vec<u8>,
    /// A `CommandComplete` that the client gets only if no error follows.
    withheld: Vec<u8>,
    /// Whether the client's next message waits for the replies that decide which unnamed statement it means.
    is_stalled: bool,
    pub(crate) actions: Vec<Action>,
    /// Where the rest of the server's current message goes.
    destination: Destination,
    /// The `RowDescription` of the last hit, for as long as the check's portal stands in for its own.
    portal_description: Option<Vec<u8>>,
    /// The effect of the client's unnamed portal, from its `Bind` to the next `Execute`.
    bound: Effect,
    batch_wait: BatchWait,
    /// `None` unless the connection is pooled.
    traces: Option<Box<Traces>>,
    /// Whether the client of a pooled connection has sent `Terminate`.
    pub(crate) has_quit: bool,
    pub(crate) is_logged_in: bool,
    /// Whether the proxy's own replies can no longer be told from the client's.
    pub(crate) is_broken: bool,
}

/// Removes the first `count` bytes, and returns the memory of a large buffer once it is empty.
fn consume(buffer: &mut Vec<u8>, count: usize) {
    buffer.drain(..count);
    if buffer.is_empty() && buffer.capacity() > RETAINED_BYTES {
        *buffer = Vec::new();
    }
}

impl Relay {
    /// Starts once the server has the startup message.
    pub(crate) fn new(login: Login) -> Self {
        let mut tracker = Tracker::new();
        if !login.is_cacheable {
            tracker.lose();
        }
        Self {
            tracker,
            preparer: Preparer::new(&login),
            store: store::Machine::new(&login),
            reads: Machine::new(login),
            client: Input::default(),
            server: Input::default(),
            to_server: Vec::new(),
            to_client: Vec::new(),
            recorded: 0,
            errors: 0,
            deferred: Vec::new(),
            withheld: Vec::new(),
            is_stalled: false,
            actions: Vec::new(),
            destination: Destination::Client,
            portal_description: None,
            bound: Effect::Unknown,
            batch_wait: BatchWait::None,
            traces: None,
            has_quit: false,
            is_logged_in: false,
            is_broken: false,
        }
    }

    pub(crate) fn server_output(&self) -> &[u8] {
        &self.to_server
    }

    /// While a read is held, the replies to the start of its batch wait for the rest, as they would in the server.
    pub(crate) fn client_output(&self) -> &[u8] {
        if self.is_holding() && self.to_client.len() < RETAINED_BYTES {
            &[]
        } else {
            &self.to_client
        }
    }

    pub(crate) fn sent_to_server(&mut self, count: usize) {
        consume(&mut self.to_server, count);
    }

    pub(crate) fn sent_to_client(&mut self, count: usize) {
        self.record_output();
        consume(&mut self.to_client, count);
        self.recorded -= count;
    }

    pub(crate) fn accepts_client_input(&self) -> bool {
        self.to_server.len() < MAX_OUTPUT_BYTES
            && (!self.is_holding() || self.client.buffer.len() < MAX_OUTPUT_BYTES)
    }

    pub(crate) fn accepts_server_input(&self) -> bool {
        self.to_client.len() < MAX_OUTPUT_BYTES
    }

    pub(crate) fn is_holding(&self) -> bool {
        self.reads.is_holding()
            || self.preparer.is_holding()
            || self.store.is_holding()
            || self.is_stalled
    }

    pub(crate) fn is_looking_up(&self) -> bool {
        self.reads.is_looking_up()
    }

    /// Whether the server is running a statement of the client's.
    pub(crate) fn is_running(&self) -> bool {
        !self.tracker.is_answered()
    }

    /// Whether closing the connection would interrupt nothing.
    pub(crate) fn is_between_transactions(&self) -> bool {
        let is_complete = |input: &Input| input.buffer.is_empty() && input.remaining == 0;
        self.tracker.is_between_transactions()
            && !self.is_holding()
            && is_complete(&self.client)
            && is_complete(&self.server)
    }

    /// The buffer for the proxy's own messages to the client. An idle server can be in the middle of a notification.
    fn own_output(&mut self) -> &mut Vec<u8> {
        if self.server.remaining > 0 && self.destination != Destination::Nowhere {
            &mut self.deferred
        } else {
            &mut self.to_client
        }
    }

    /// Ends the session with an error, which the client does not get in the middle of another message.
    pub(crate) fn fail(&mut self, code: &str, message: &str) {
        wire::write_error(self.own_output(), "FATAL", code, message);
        self.end();
    }

    /// Ends the session as the server does when it shuts down.
    pub(crate) fn terminate(&mut self) {
        let message = "terminating connection because gcache proxy is shutting down";
        self.fail("57P01", message);
        self.to_server.extend_from_slice(wire::TERMINATE);
    }

    /// The server has closed the connection.
    pub(crate) fn end(&mut self) {
        self.reads.abandon();
        self.preparer.abandon();
        if self.store.abandon() {
            self.answer(&[]);
        }
        self.is_stalled = false;
    }

    /// The connection is closed.
    pub(crate) fn close(&mut self, cx: &Context<'_>) {
        if let Some(shapes) = &cx.shared.preparation {
            self.preparer.close(shapes, cx.now);
        }
    }

    /// Takes gcache's reply, or `None` if there was none in time.
    pub(crate) fn complete_lookup(&mut self, reply: Option<&Reply>, cx: &mut Context<'_>) {
        if let Some(step) = self.reads.complete_lookup(reply, self.state(), cx) {
            self.apply(step, cx);
            self.advance_store(cx);
            self.resume(cx);
        }
    }

    /// Ends a lookup whose check has become too old.
    pub(crate) fn recheck(&mut self, cx: &mut Context<'_>) {
        if let Some(step) = self.reads.recheck(self.state(), cx) {
            self.apply(step, cx);
            self.resume(cx);
        }
    }

    /// Takes a cancel request for this session. Returns whether a held read is to end with it.
    pub(crate) fn cancel(&mut self, cx: &mut Context<'_>) -> bool {
        if let Some(step) = self.reads.cancel(self.state(), cx) {
            self.apply(step, cx);
        }
        self.preparer.cancel();
        self.store.cancel();
        let was_stored = self.store.is_holding();
        self.complete_wait(cx);
        was_stored
            || self.reads.is_holding()
            || self.preparer.is_holding() && !self.preparer.is_binding()
    }

    fn state(&self) -> RelayState {
        RelayState {
            status: self.tracker.status,
            is_in_transaction: self.tracker.is_in_transaction(),
            is_quiet: self.tracker.is_quiet(),
            is_answered: self.tracker.is_answered(),
            is_batch_open: self.tracker.is_batch_open(),
            is_skipping: self.tracker.is_skipping(),
            is_lost: self.tracker.is_lost(),
            is_congested: !self.accepts_server_input(),
        }
    }

    fn apply(&mut self, step: Step, cx: &mut Context<'_>) {
        match step {
            Step::Forward(forward) => {
                self.actions.extend(forward.offer.map(Action::Offer));
                if !forward.held.is_empty() {
                    self.release(&forward.held, cx);
                }
            }
            Step::Request(To::Server(requests)) => self.send(requests),
            Step::Request(To::Cache(fetch)) => self.actions.push(Action::LookUp(fetch)),
            Step::Answer(answer) => {
                self.send(answer.requests);
                if answer.portal_description.is_some() {
                    self.portal_description = answer.portal_description;
                }
                self.answer(&answer.replies);
            }
        }
    }

    /// Ends a held read with these messages and `ReadyForQuery`.
    fn answer(&mut self, replies: &[u8]) {
        let (status, output) = (self.tracker.status, self.own_output());
        output.extend_from_slice(replies);
        wire::write(output, b'Z', &[&[status]]);
    }

    fn send(&mut self, requests: Requests) {
        self.to_server.extend_from_slice(&requests.bytes);
        for (request, purpose) in requests.pending {
            self.tracker.send(request, Some(purpose));
        }
    }
}
