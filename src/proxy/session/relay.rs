//! The state machine of one connection: it forwards messages in both directions, and holds back a read that pays. Pure.
//!
//! Only the messages that it interprets are buffered, up to a limit. All others pass as their bytes arrive.

mod replies;
mod requests;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use super::tracker::{Effect, Tracker};
use crate::proxy::client::commands::Lookup;
use crate::proxy::policy::presumed;
use crate::proxy::policy::shared::{Decision, Shared};
use crate::proxy::protocol::batch::{self, Batch, Extent};
use crate::proxy::protocol::startup::Login;
use crate::proxy::protocol::statement::{Read, Statement};
use crate::proxy::protocol::wire::{self, HEADER_BYTES, Reader};
use crate::proxy::read::ddl::Ddl;
use crate::proxy::read::machine::{HeldRead, Session};
use crate::proxy::read::verify::Comparison;
use crate::statements::usage::Outcome;

/// Of a longer message, only this much is interpreted. gcache serves no larger text or arguments.
const MAX_INSPECTED_BYTES: usize = 128 << 10;

/// No more is read for a peer that has this much waiting.
const MAX_OUTPUT_BYTES: usize = 64 << 10;

/// The capacity that an empty buffer keeps.
const RETAINED_BYTES: usize = 4 << 10;

/// After this many statements, a connection is expected to last long enough to pay for its first lookup.
const LASTING_STATEMENTS: u32 = 64;

/// What a connection's events happen in.
#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    pub(crate) shared: &'a Mutex<Shared>,
    pub(crate) now: Duration,
    /// Whether results are only compared with the database's.
    pub(crate) is_verifying: bool,
}

/// Work for the connection's task.
#[derive(Debug)]
pub(crate) enum Action {
    /// Cancel requests with this key are for this connection.
    SetKey(Box<[u8]>),
    /// Pass the reply to [`Relay::complete_lookup`], for as long as [`Relay::is_looking_up`].
    LookUp(Lookup),
    /// See [`Decision::Offer`].
    Offer {
        read: Arc<Read>,
        lookup: Lookup,
        is_first: bool,
    },
    /// The database has sent its rows.
    Compare(Box<Comparison>),
}

/// A statement that the database is running.
struct Timer {
    read: Option<Arc<Read>>,
    outcome: Outcome,
    started_at: Duration,
    /// Whether the time is that of one successful execution.
    is_sample: bool,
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
    pub(crate) tracker: Tracker,
    pub(crate) session: Session,
    client: Input,
    server: Input,
    pub(crate) to_server: Vec<u8>,
    to_client: Vec<u8>,
    /// The proxy's own messages to the client, until the end of the server's message that is being forwarded.
    deferred: Vec<u8>,
    pub(crate) actions: Vec<Action>,
    pub(crate) held: Option<Box<HeldRead>>,
    timer: Option<Timer>,
    pub(crate) comparison: Option<Box<Comparison>>,
    /// Where the rest of the server's current message goes.
    destination: Destination,
    /// The `RowDescription` of the last hit, for as long as the check's portal stands in for its own.
    pub(crate) portal_description: Option<Vec<u8>>,
    /// The effect of the client's unnamed portal, from its `Bind` to the next `Execute`.
    pub(crate) bound: Effect,
    batch_wait: BatchWait,
    statements: u32,
    ddl: Ddl,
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
            session: Session::new(login),
            client: Input::default(),
            server: Input::default(),
            to_server: Vec::new(),
            to_client: Vec::new(),
            deferred: Vec::new(),
            actions: Vec::new(),
            held: None,
            timer: None,
            comparison: None,
            destination: Destination::Client,
            portal_description: None,
            bound: Effect::Unknown,
            batch_wait: BatchWait::None,
            statements: 0,
            ddl: Ddl::default(),
            is_logged_in: false,
            is_broken: false,
        }
    }

    pub(crate) fn server_output(&self) -> &[u8] {
        &self.to_server
    }

    /// While a read is held, the replies to the start of its batch wait for the rest, as they would in the server.
    pub(crate) fn client_output(&self) -> &[u8] {
        if self.held.is_some() && self.to_client.len() < RETAINED_BYTES {
            &[]
        } else {
            &self.to_client
        }
    }

    pub(crate) fn sent_to_server(&mut self, count: usize) {
        consume(&mut self.to_server, count);
    }

    pub(crate) fn sent_to_client(&mut self, count: usize) {
        consume(&mut self.to_client, count);
    }

    pub(crate) fn accepts_client_input(&self) -> bool {
        self.to_server.len() < MAX_OUTPUT_BYTES
            && (self.held.is_none() || self.client.buffer.len() < MAX_OUTPUT_BYTES)
    }

    pub(crate) fn accepts_server_input(&self) -> bool {
        self.to_client.len() < MAX_OUTPUT_BYTES
    }

    pub(crate) fn is_holding(&self) -> bool {
        self.held.is_some()
    }

    /// Whether the server is running a statement of the client's.
    pub(crate) fn is_running(&self) -> bool {
        !self.tracker.is_answered()
    }

    /// Whether closing the connection would interrupt nothing.
    pub(crate) fn is_between_transactions(&self) -> bool {
        let is_complete = |input: &Input| input.buffer.is_empty() && input.remaining == 0;
        self.tracker.is_between_transactions()
            && self.held.is_none()
            && is_complete(&self.client)
            && is_complete(&self.server)
    }

    /// The buffer for the proxy's own messages to the client. An idle server can be in the middle of a notification.
    pub(crate) fn own_output(&mut self) -> &mut Vec<u8> {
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
        wire::write(&mut self.to_server, b'X', &[]);
    }

    /// The server has closed the connection.
    pub(crate) fn end(&mut self) {
        self.held = None;
    }

    pub(crate) fn receive_from_client(&mut self, data: &[u8], context: Context<'_>) {
        if self.client.buffer.is_empty() {
            let count = self.forward_requests(data, context);
            self.client.buffer.extend_from_slice(&data[count..]);
        } else {
            self.client.buffer.extend_from_slice(data);
        }
        self.resume(context);
    }

    /// Whether it holds back the start of a batch, until the rest arrives or [`Self::end_batch_wait`] is called.
    pub(crate) fn awaits_batch(&self) -> bool {
        self.batch_wait == BatchWait::Waiting
    }

    pub(crate) fn end_batch_wait(&mut self, context: Context<'_>) {
        self.batch_wait = BatchWait::Expired;
        self.resume(context);
        self.batch_wait = BatchWait::None;
    }

    /// Continues with the client's buffered input.
    pub(crate) fn resume(&mut self, context: Context<'_>) {
        if self.is_looking_up() && batch::has_statement(&self.client.buffer) {
            self.release(Outcome::Unavailable, context);
        }
        if self.held.is_none() && !self.client.buffer.is_empty() {
            let mut buffer = std::mem::take(&mut self.client.buffer);
            let count = self.forward_requests(&buffer, context);
            consume(&mut buffer, count);
            self.client.buffer = buffer;
        }
    }

    /// Returns how many bytes it has forwarded or holds.
    fn forward_requests(&mut self, input: &[u8], context: Context<'_>) -> usize {
        let mut rest = input;
        if self.awaits_batch() {
            self.batch_wait = BatchWait::None;
        }
        while self.held.is_none() {
            let (part, after) = rest.split_at(self.client.remaining.min(rest.len()));
            self.to_server.extend_from_slice(part);
            (self.client.remaining, rest) = (self.client.remaining - part.len(), after);
            let Some((kind, length)) = wire::header(rest) else {
                break;
            };
            let is_inspected = b"BCDEPQ".contains(&kind) && !self.tracker.is_lost();
            let end = if is_inspected {
                length.min(MAX_INSPECTED_BYTES)
            } else {
                HEADER_BYTES
            };
            let Some(body) = rest.get(HEADER_BYTES..end) else {
                break;
            };
            if is_inspected && matches!(kind, b'B' | b'Q') {
                let statement = self.statement_of(kind, body, end == length, context);
                match self.route(statement, rest, context) {
                    Extent::Lone(count) => {
                        rest = &rest[count..];
                        continue;
                    }
                    Extent::Incomplete => {
                        self.batch_wait = BatchWait::Waiting;
                        break;
                    }
                    Extent::Other => {}
                }
            }
            self.track(kind, body, end == length, context);
            self.client.remaining = length;
        }
        input.len() - rest.len()
    }

    /// The statement of a `Query` or `Bind`.
    fn statement_of(
        &self,
        kind: u8,
        body: &[u8],
        is_whole: bool,
        context: Context<'_>,
    ) -> Statement {
        let mut reader = Reader(body);
        let statement = match (kind, reader.string()) {
            (b'Q', Some(sql)) if is_whole => reader
                .finish(sql)
                .map(|it| presumed::classify(it, Vec::new(), context.shared, context.now)),
            (b'B', _) => reader
                .string()
                .and_then(|it| self.tracker.statement(it))
                .cloned(),
            _ => None,
        };
        statement.unwrap_or(Statement::Other)
    }

    /// Holds the read that starts `input`, or prepares to forward its first message as [`Extent::Other`].
    fn route(&mut self, statement: Statement, input: &[u8], context: Context<'_>) -> Extent {
        let is_begin = matches!(statement, Statement::Begin);
        let (read, outcome) = match statement {
            Statement::Read(read) => {
                let may_hold =
                    self.tracker.is_quiet() && !(input[0] == b'Q' && self.tracker.is_batch_open());
                let extent = match may_hold.then(|| batch::extent(input)) {
                    Some(Extent::Incomplete) if self.batch_wait == BatchWait::Expired => {
                        Extent::Other
                    }
                    extent => extent.unwrap_or(Extent::Other),
                };
                let outcome = match extent {
                    Extent::Lone(count) => self.hold_if_it_pays(&read, &input[..count], context),
                    Extent::Incomplete => None,
                    Extent::Other => {
                        context
                            .shared
                            .lock()
                            .count_bypass(&[("pipeline", Vec::new())]);
                        Some(Outcome::Session)
                    }
                };
                let Some(outcome) = outcome else {
                    return extent;
                };
                (Some(read), outcome)
            }
            Statement::UnsupportedRead => (None, Outcome::Arguments),
            other => {
                if let Statement::Deallocate(name) = &other {
                    self.tracker.forget(name);
                }
                self.ddl.send(&other, self.tracker.is_quiet());
                (None, Outcome::Write)
            }
        };
        let effect = if is_begin {
            Effect::Begin
        } else {
            Effect::Unknown
        };
        self.start_timer(read, outcome, context);
        let is_query = input[0] == b'Q';
        let is_unnamed = !is_query && input.get(HEADER_BYTES) == Some(&0);
        self.bound = if is_unnamed { effect } else { Effect::Unknown };
        // A bound `BEGIN` takes effect only with its `Execute`.
        if self.bound != Effect::Begin {
            self.tracker
                .execute(if is_query { effect } else { self.bound });
        }
        Extent::Other
    }

    /// Returns the outcome of a read that is to be forwarded.
    fn hold_if_it_pays(
        &mut self,
        read: &Arc<Read>,
        bytes: &[u8],
        context: Context<'_>,
    ) -> Option<Outcome> {
        // Where comments differ, equal reads have other keys, so gcache is only asked more often.
        let key = || xxh3_64(bytes) ^ xxh3_64(read.sql.as_bytes());
        let is_new = !self.session.has_check() && self.statements < LASTING_STATEMENTS;
        if !context.shared.lock().pays(read, is_new) {
            return Some(Outcome::Direct);
        }
        let Some(read) = &presumed::confirm(read, context.shared) else {
            return Some(Outcome::Write);
        };
        let mut shared = context.shared.lock();
        let decision = shared.decide(read, key, context.now);
        if let Decision::Relay(outcome) = decision {
            return Some(outcome);
        }
        // The server rejects a wrong count before it replaces the unnamed portal, which a check would have done.
        let batch = Batch::new(bytes).filter(|it| it.argument_count() == read.parameter_count());
        let Some(batch) = batch.filter(|_| self.accepts_server_input()) else {
            return Some(Outcome::Arguments);
        };
        if let Decision::LookUp(expected) = decision {
            let bypass = self.session.bypass(&mut shared, read, context.now);
            drop(shared);
            if bypass.is_none() {
                self.hold(
                    HeldRead::new(Arc::clone(read), batch, key(), expected, context.now),
                    context,
                );
            }
            return bypass;
        }
        self.actions.push(Action::Offer {
            read: Arc::clone(read),
            lookup: Lookup::without_values(read.text(), batch.argument_count()),
            is_first: matches!(decision, Decision::Offer { is_first: true }),
        });
        Some(Outcome::Unmatched)
    }

    /// Must precede the statement's first message.
    pub(crate) fn start_timer(
        &mut self,
        read: Option<Arc<Read>>,
        outcome: Outcome,
        context: Context<'_>,
    ) {
        let (is_alone, earlier) = (self.tracker.is_quiet(), self.timer.take());
        if let Some(earlier) = &earlier {
            (context.shared.lock()).count(earlier.read.as_deref(), earlier.outcome, Duration::ZERO);
        }
        self.statements = self.statements.saturating_add(1);
        self.timer = Some(Timer {
            read,
            outcome,
            // The last statement of a pipeline gets the time of all.
            started_at: earlier.map_or(context.now, |it| it.started_at),
            is_sample: is_alone,
        });
    }
}
