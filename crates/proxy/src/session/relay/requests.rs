//! Forwards the client's requests, registers them with the tracker, and passes each statement to the read machine. Pure.

use super::{BatchWait, MAX_INSPECTED_BYTES, Relay, consume};
use crate::policy::Context;
use crate::prepared::statement_name;
use crate::protocol::batch::{self, Extent};
use crate::protocol::request::Request;
use crate::protocol::statement::Statement;
use crate::protocol::wire::{self, HEADER_BYTES, Reader};
use crate::read::Machine;
use crate::session::tracker::Effect;

impl Relay {
    pub(crate) fn receive_from_client(&mut self, data: &[u8], cx: &mut Context<'_>) {
        if self.client.buffer.is_empty() {
            let count = self.forward_requests(data, cx);
            self.client.buffer.extend_from_slice(&data[count..]);
        } else {
            self.client.buffer.extend_from_slice(data);
        }
        self.resume(cx);
    }

    /// Whether it holds back the start of a batch, until the rest arrives or [`Self::end_batch_wait`] is called.
    pub(crate) fn awaits_batch(&self) -> bool {
        self.batch_wait == BatchWait::Waiting
    }

    pub(crate) fn end_batch_wait(&mut self, cx: &mut Context<'_>) {
        self.batch_wait = BatchWait::Expired;
        self.resume(cx);
        self.batch_wait = BatchWait::None;
    }

    /// Continues with the client's buffered input.
    pub(super) fn resume(&mut self, cx: &mut Context<'_>) {
        if self.is_looking_up() && batch::has_statement(&self.client.buffer) {
            // This forwards the held read, and then resumes.
            return self.complete_lookup(None, cx);
        }
        if !self.is_holding() && !self.client.buffer.is_empty() {
            let mut buffer = std::mem::take(&mut self.client.buffer);
            let count = self.forward_requests(&buffer, cx);
            consume(&mut buffer, count);
            self.client.buffer = buffer;
        }
    }

    /// Returns how many bytes it has forwarded or holds.
    fn forward_requests(&mut self, input: &[u8], cx: &mut Context<'_>) -> usize {
        let mut rest = input;
        if self.awaits_batch() {
            self.batch_wait = BatchWait::None;
        }
        while !self.is_holding() {
            let (part, after) = rest.split_at(self.client.remaining.min(rest.len()));
            self.to_server.extend_from_slice(part);
            (self.client.remaining, rest) = (self.client.remaining - part.len(), after);
            if self.quits(rest) {
                return input.len();
            }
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
            if is_inspected && !self.restore_unnamed(kind, body) {
                self.is_stalled = true;
                break;
            }
            let is_whole = end == length;
            let statement = match kind {
                b'B' | b'P' | b'Q' if is_inspected => self.statement_of(kind, body, is_whole, cx),
                _ => None,
            };
            let statement = statement.unwrap_or(Statement::Other);
            let mut extent = Extent::Other;
            if is_inspected && is_whole && matches!(kind, b'B' | b'P' | b'Q') {
                extent = self.offer_to_store((kind, body), &statement, rest, cx);
            }
            if self.store.is_holding() {
                break;
            }
            if is_inspected && is_whole && extent == Extent::Other && matches!(kind, b'P' | b'Q') {
                extent = self.prepare(kind, body, &statement, rest, cx);
            }
            if is_inspected && extent == Extent::Other && matches!(kind, b'B' | b'Q') {
                extent = self.start(statement.clone(), rest, cx);
            }
            if extent != Extent::Incomplete {
                self.trace_request(kind, body);
            }
            match extent {
                Extent::Lone(count) => rest = &rest[count..],
                Extent::Incomplete => {
                    self.batch_wait = BatchWait::Waiting;
                    break;
                }
                Extent::Other => {
                    self.track(kind, body, statement, cx);
                    self.client.remaining = length;
                }
            }
        }
        input.len() - rest.len()
    }

    /// The statement of a `Query`, `Parse` or `Bind`.
    fn statement_of(
        &self,
        kind: u8,
        body: &[u8],
        is_whole: bool,
        cx: &mut Context<'_>,
    ) -> Option<Statement> {
        let mut reader = Reader(body);
        match (kind, reader.string()) {
            (b'Q', Some(sql)) if is_whole => {
                Some(Machine::classify(b"", reader.finish(sql)?, Vec::new(), cx))
            }
            (b'P', Some(name)) if is_whole => {
                let (sql, types) = (reader.string()?, reader.list(Reader::u32)?);
                Some(Machine::classify(statement_name(name), sql, types, cx))
            }
            (b'B', _) => self.tracker.statement(reader.string()?, &self.reads.names),
            _ => None,
        }
    }

    /// Starts the statement at the start of `input`. [`Extent::Other`] means that its first message is to be forwarded.
    fn start(&mut self, statement: Statement, input: &[u8], cx: &mut Context<'_>) -> Extent {
        let is_query = input[0] == b'Q';
        let may_hold = matches!(statement, Statement::Read(_))
            && self.tracker.is_quiet()
            && !(is_query && self.tracker.may_skip());
        let lone = match may_hold.then(|| batch::extent(input)) {
            Some(Extent::Lone(count)) => Some(&input[..count]),
            Some(Extent::Incomplete) if self.batch_wait != BatchWait::Expired => {
                return Extent::Incomplete;
            }
            _ => None,
        };
        let effect = match statement {
            Statement::Begin => Effect::Begin,
            _ => Effect::Unknown,
        };
        let step = self.reads.start(statement, lone, self.state(), cx);
        self.apply(step, cx);
        if let Some(held) = lone.filter(|_| self.is_holding()) {
            return Extent::Lone(held.len());
        }
        let is_unnamed = !is_query && input.get(HEADER_BYTES) == Some(&0);
        self.bound = if is_unnamed { effect } else { Effect::Unknown };
        // A bound `BEGIN` takes effect only with its `Execute`.
        if self.bound != Effect::Begin {
            self.execute(if is_query { effect } else { self.bound });
        }
        Extent::Other
    }

    /// Forwards the messages of a read that has been held.
    pub(super) fn release(&mut self, messages: &[u8], cx: &mut Context<'_>) {
        self.bound = Effect::Unknown;
        self.execute(self.bound);
        for message in wire::messages(messages) {
            self.track(message.kind, message.body, Statement::Other, cx);
        }
        self.to_server.extend_from_slice(messages);
    }

    fn execute(&mut self, effect: Effect) {
        self.tracker.execute(effect);
        self.reads.note_execution();
        self.store.note_request(b"");
    }

    /// Registers a message of the client's. `body` may be only its start. Only a `Parse` needs its `statement`.
    fn track(&mut self, kind: u8, body: &[u8], statement: Statement, cx: &mut Context<'_>) {
        let request = match (kind, body) {
            (b'P', _) => {
                let name = statement_name(Reader(body).string().unwrap_or(body));
                self.reads.names.note_parse(name);
                self.store.note_request(name);
                self.reads.note_analysis(&statement, cx);
                Request::Parse(name.into(), statement)
            }
            (b'B', _) => Request::Bind {
                is_unnamed: body.starts_with(&[0]),
            },
            (b'D', _) => {
                if let [b'S', name @ .., _] = body {
                    let statement = self.tracker.statement(name, &self.reads.names);
                    (self.reads).note_analysis(&statement.unwrap_or(Statement::Other), cx);
                }
                Request::Describe {
                    is_unnamed_portal: body == b"P\0",
                }
            }
            (b'E', _) => {
                let bound = std::mem::replace(&mut self.bound, Effect::Unknown);
                let is_unnamed = body.starts_with(&[0]);
                self.execute(if is_unnamed { bound } else { Effect::Unknown });
                Request::Execute
            }
            (b'C', [b'S', name @ .., _]) => Request::Close(Some(statement_name(name).into())),
            (b'C', _) => Request::Close(None),
            (b'S', _) => Request::Sync,
            (b'Q', _) => Request::Query,
            (b'F', _) => {
                self.execute(Effect::Unknown);
                Request::FunctionCall
            }
            (b'c' | b'f', _) => Request::CopyEnd,
            _ => return,
        };
        // The server never skips the first request of a batch.
        (self.reads.names.lent_unnamed)
            .take_if(|_| request.replaces_unnamed() && !self.tracker.may_skip());
        self.tracker.send(request, None);
    }
}
