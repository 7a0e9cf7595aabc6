//! The transitions of a read that is prepared: from its first message until it executes, or is sent unchanged. Pure.
//!
//! ```text
//! start ─▶ Identity ─▶ Admission ─▶ Bind ─▶ execute
//! ```
//!
//! `Identity` occurs once for a connection, and `Admission` once for a shape. After an error, any phase sends the
//! original instead, through `Recovery` in a transaction. If the original would have failed too, it ends with `Abort`.

use std::sync::Arc;
use std::time::Duration;

use super::admission::{self, Admission, is_plain_type};
use super::choice::{Candidate, Chooser, Path, Plan};
use super::execution::Execution;
use super::failure::{self, Failure};
use super::reason::Reason;
use super::rewrite::Original;
use super::scope::Scope;
use super::shapes::{Shape, Shapes};
use crate::check::exchange::{Purpose, Replies, Requests};
use crate::prepared::Names;
use crate::prepared::reserved::is_reserved;
use crate::protocol::startup::Login;
use crate::protocol::wire::{self, FAILED, IDLE};

const IDENTITY: &str = "SELECT pg_catalog.pg_backend_pid()";
const ADMISSION: &str = "_gcache_proxy_admission";

/// Further notices of a read's `Parse` and `Bind` are dropped.
const MAX_NOTICE_BYTES: usize = 64 << 10;

/// What the relay must do next.
pub(crate) enum Step {
    /// Hold the read, and send requests of the proxy's own.
    Request(Requests),
    /// Hold the read, and send `before`, the client's `execution`, `after`, and the client's `Sync`.
    Rewrite {
        before: Requests,
        execution: Vec<u8>,
        after: Requests,
    },
    /// Send the read's own messages.
    Forward(Vec<u8>),
    /// End the read with these messages and `ReadyForQuery`.
    Answer(Vec<u8>),
}

/// The circumstances of a transition.
pub(crate) struct Event<'a> {
    pub(crate) shapes: &'a Shapes,
    pub(crate) names: &'a mut Names,
    /// As of the last `ReadyForQuery`.
    pub(crate) status: u8,
    pub(crate) now: Duration,
}

/// What a held read waits for.
enum Phase {
    Identity,
    Admission,
    /// Its guard and its `Bind`.
    Bind(Plan),
    /// The rollback to the proxy's savepoint.
    Recovery,
    /// The abort of the transaction, before the client gets this message.
    Abort(Vec<u8>),
}

struct Held {
    phase: Phase,
    bytes: Vec<u8>,
    shape: Arc<Shape>,
    sent_at: Duration,
    replies: Replies,
    /// The notices of its own `Parse` and `Bind`.
    notices: Vec<u8>,
    is_cancelled: bool,
}

pub(crate) struct Preparer {
    chooser: Chooser,
    /// The session's `BackendKeyData`.
    key: Box<[u8]>,
    held: Option<Box<Held>>,
    execution: Option<Execution>,
    /// The client's reads that are known to call no function of the user's.
    plain_reads: u64,
}

impl Preparer {
    pub(crate) fn new(login: &Login) -> Self {
        Self {
            chooser: Chooser::new(Scope::new(login)),
            key: Box::default(),
            held: None,
            execution: None,
            plain_reads: 0,
        }
    }

    /// Takes the next client of a pooled connection, whose session has been reset.
    pub(crate) fn restart(&mut self) {
        self.chooser.scope.reset();
    }

    pub(crate) fn scope(&mut self) -> &mut Scope {
        &mut self.chooser.scope
    }

    pub(crate) fn take_plain_reads(&mut self) -> u64 {
        std::mem::take(&mut self.plain_reads)
    }

    pub(crate) fn is_holding(&self) -> bool {
        self.held.is_some()
    }

    /// Whether the server has the held read, and may be executing it.
    pub(crate) fn is_binding(&self) -> bool {
        (self.held.as_ref()).is_some_and(|it| matches!(it.phase, Phase::Bind(_)))
    }

    /// Whether a `CommandComplete` must wait for the next reply. A simple query gets none if its commit fails.
    pub(crate) fn withholds_completion(&self) -> bool {
        self.execution.as_ref().is_some_and(|it| it.commits_later)
    }

    /// Drops the held read, because the connection is ending.
    pub(crate) fn abandon(&mut self) {
        self.held = None;
    }

    /// Takes the end of the connection.
    pub(crate) fn close(&mut self, shapes: &Shapes, now: Duration) {
        self.end_execution(now);
        self.chooser.end_session(shapes, now);
    }

    fn end_execution(&mut self, now: Duration) {
        if let Some(execution) = self.execution.take() {
            execution.finish(now);
        }
    }

    /// Takes a cancel request, which the server ignores if it arrives between two rounds.
    pub(crate) fn cancel(&mut self) {
        self.held.iter_mut().for_each(|it| it.is_cancelled = true);
    }

    /// Takes the name and the text of any statement that the client sends.
    pub(crate) fn note_statement(&mut self, name: &[u8], sql: &[u8]) {
        self.chooser.scope.note_text(sql);
        if is_reserved(name) {
            self.chooser.session = Some(Err(Reason::ReservedName));
        }
    }

    /// Takes a reply for the client.
    pub(crate) fn note_reply(
        &mut self,
        kind: u8,
        body: &[u8],
        shapes: Option<&Shapes>,
        now: Duration,
    ) {
        match (kind, body) {
            (b'K', _) => self.key = body.into(),
            (b'S', _) => self.chooser.scope.note_report(body),
            (b'C', b"DISCARD ALL\0" | b"DEALLOCATE ALL\0") if let Some(shapes) = shapes => {
                self.chooser.end_session(shapes, now)
            }
            (b'E', _) => self
                .execution
                .iter_mut()
                .for_each(|it| it.has_failed = true),
            (b'Z', _) => {
                if body == [IDLE] {
                    self.chooser.scope.end_transaction();
                }
                self.end_execution(now);
            }
            _ => {}
        }
    }

    /// Takes the messages of a lone read. `None` if they are to be forwarded at once.
    pub(crate) fn start(
        &mut self,
        bytes: &[u8],
        is_pipelined: bool,
        event: Event<'_>,
    ) -> Option<Step> {
        let original = Original::new(bytes)?;
        let read = self.chooser.candidate(&original, event.shapes, event.now)?;
        let mut state = read.shape.state.lock();
        state.executions += 1;
        if is_pipelined {
            state.reason = Some(Reason::Pipeline);
            return None;
        }
        drop(state);
        self.route(&read, event)
    }

    fn route(&mut self, read: &Candidate<'_>, event: Event<'_>) -> Option<Step> {
        let (automatic, is_in_transaction) = (&mut event.names.automatic, event.status != IDLE);
        let path =
            (self.chooser).choose(read, automatic, is_in_transaction, event.shapes, event.now);
        let ask = |write: &mut dyn FnMut(&mut Requests)| {
            let mut requests = Requests::default();
            requests.close_unnamed();
            requests.undone(is_in_transaction, write);
            Step::Request(requests)
        };
        let (phase, step) = match path {
            Ok(Path::Identify) => (
                Phase::Identity,
                ask(&mut |it| it.run(Purpose::Identity, IDENTITY, &[])),
            ),
            Ok(Path::Admit) => {
                let arguments = admission::arguments(read.analysis().ok()?);
                let step = ask(&mut |it| {
                    it.run(Purpose::Control, admission::WITHOUT_JIT, &[]);
                    if !std::mem::replace(&mut automatic.has_admission, true) {
                        it.prepare(Purpose::Admission, ADMISSION, &admission::QUERY);
                    }
                    it.run_prepared(
                        Purpose::Admission,
                        ADMISSION,
                        &arguments.each_ref().map(String::as_str),
                    );
                });
                (Phase::Admission, step)
            }
            Ok(Path::Prepared(plan)) => {
                let (original, mut after) = (read.original, Requests::default());
                if is_in_transaction && original.extended.is_none() {
                    after.close_portal("");
                }
                let step = Step::Rewrite {
                    before: original.bind(&read.text, &plan, automatic, is_in_transaction),
                    execution: original.execution().into(),
                    after,
                };
                self.execution = Some(Execution::start(&read.shape, Some(&plan), event.now));
                (Phase::Bind(plan), step)
            }
            Ok(Path::Sample) | Err(_) => {
                match path {
                    Err(reason) => read.shape.state.lock().reason = Some(reason),
                    Ok(_) => self.plain_reads += 1,
                }
                self.execution = Some(Execution::start(&read.shape, None, event.now));
                return None;
            }
        };
        self.held = Some(Box::new(Held {
            phase,
            bytes: read.original.bytes.into(),
            shape: Arc::clone(&read.shape),
            sent_at: event.now,
            replies: Replies::default(),
            notices: Vec::new(),
            is_cancelled: false,
        }));
        Some(step)
    }

    /// Takes a reply to one of the proxy's own requests.
    pub(crate) fn keep(&mut self, purpose: Purpose, kind: u8, body: &[u8]) {
        if let Some(held) = &mut self.held {
            held.replies.add(purpose, kind, body);
            if (purpose, kind) == (Purpose::Rewritten, b'N')
                && held.notices.len() < MAX_NOTICE_BYTES
            {
                wire::write(&mut held.notices, kind, &[body]);
            }
        }
    }

    /// Ends [`Phase::Bind`] once all of its requests have succeeded, and appends the client's replies so far.
    pub(crate) fn finish_binding(&mut self, event: Event<'_>, out: &mut Vec<u8>) {
        let Some(Held {
            phase: Phase::Bind(plan),
            bytes,
            shape,
            replies,
            notices,
            ..
        }) = self.held.take().map(|it| *it)
        else {
            return;
        };
        let (automatic, parse) = (&mut event.names.automatic, wire::messages(&bytes).next());
        self.plain_reads += 1;
        out.extend_from_slice(&notices);
        if let Some(parse) = parse.filter(|it| it.kind == b'P') {
            wire::write(out, b'1', &[]);
            wire::write(out, b'2', &[]);
            event.names.lent_unnamed = Some((parse.body.into(), plan.key));
        } else if let Some(execution) = &mut self.execution {
            execution.commits_later = event.status == IDLE;
        }
        if let Some(mut description) = replies.description {
            description.parameters.truncate(plan.parameters);
            automatic.set_types(plan.key, description.parameters);
        }
        // This execution is right, because the read has just been parsed. A later one might not be.
        let mut columns = replies.new_description.iter().flat_map(|it| &it.fields);
        let is_outdated =
            !plan.admission.lifts_strings && columns.any(|it| !is_plain_type(it.type_oid));
        if is_outdated {
            let (login, _) = self.chooser.scope.hashes();
            event.shapes.note_change(login, event.now);
        }
        if is_outdated || !notices.is_empty() {
            automatic.forget_guarded_by(Some(plan.guard().key));
        }
        let mut state = shape.state.lock();
        state.reason = None;
        if !notices.is_empty() {
            state.set_verdict(Err(Reason::Notice), event.now);
        }
    }

    /// Continues a held read whose requests the server has all answered.
    pub(crate) fn advance(&mut self, mut event: Event<'_>) -> Option<Step> {
        let mut held = self.held.take()?;
        let replies = std::mem::take(&mut held.replies);
        self.execution = None;
        if let Phase::Abort(message) = held.phase {
            return Some(Step::Answer(message));
        }
        let mut message = Vec::new();
        let is_lost = event.status == FAILED && !replies.has_savepoint;
        if let Some((_, error)) = &replies.error {
            let failure = Failure::of(
                error,
                held.is_cancelled || matches!(held.phase, Phase::Bind(_)),
            );
            self.note_failure(&held, failure, &mut event);
            if failure == Failure::Final || is_lost {
                let sql = Original::new(&held.bytes).map_or("", |it| it.sql);
                failure::write_as_read(&mut message, error, sql, held.shape.analysis());
            }
        } else {
            self.learn(&held, &replies, &event);
        }
        if held.is_cancelled && message.is_empty() {
            failure::write_cancellation(&mut message);
        }
        let requests =
            Requests::after_failure(event.status, replies.has_savepoint, !message.is_empty());
        Some(if !requests.bytes.is_empty() {
            held.phase = if message.is_empty() {
                Phase::Recovery
            } else {
                Phase::Abort(message)
            };
            self.held = Some(held);
            Step::Request(requests)
        } else if !message.is_empty() {
            Step::Answer(message)
        } else {
            let step = replies
                .error
                .is_none()
                .then(|| self.route_again(&held, event));
            step.flatten().unwrap_or(Step::Forward(held.bytes))
        })
    }

    /// Takes the replies of a phase that has succeeded.
    fn learn(&mut self, held: &Held, replies: &Replies, event: &Event<'_>) {
        match (&held.phase, held.shape.analysis()) {
            (Phase::Identity, _) => {
                let id = replies
                    .row(Purpose::Identity)
                    .and_then(|it| it.last_chunk::<4>());
                let is_direct = id.is_some_and(|it| self.key.starts_with(it));
                self.chooser.session = Some(is_direct.then_some(()).ok_or(Reason::Pooler));
            }
            (Phase::Admission, Some(analysis)) => {
                let row = replies.row(Purpose::Admission).unwrap_or_default();
                let (login, _) = self.chooser.scope.hashes();
                let verdict =
                    Admission::new(analysis, row, held.sent_at, event.shapes.last_change(login));
                held.shape
                    .state
                    .lock()
                    .set_verdict(verdict.map(Arc::new), event.now);
            }
            _ => {}
        }
    }

    /// `None` if the original is to be sent.
    fn route_again(&mut self, held: &Held, event: Event<'_>) -> Option<Step> {
        let (login, _) = self.chooser.scope.hashes();
        match held.phase {
            Phase::Identity => {}
            // An admission that is outdated at once must not be repeated without end.
            Phase::Admission if event.shapes.last_change(login) <= held.sent_at => {}
            _ => return None,
        }
        let original = Original::new(&held.bytes)?;
        let read = self.chooser.candidate(&original, event.shapes, event.now)?;
        self.route(&read, event)
    }

    fn note_failure(&mut self, held: &Held, failure: Failure, event: &mut Event<'_>) {
        let (automatic, (login, _)) = (&mut event.names.automatic, self.chooser.scope.hashes());
        match (&held.phase, failure) {
            (_, Failure::Deallocated) => automatic.forget_guarded_by(None),
            (Phase::Bind(plan), _) => {
                automatic.forget_guarded_by(Some(plan.guard().key));
                match failure {
                    Failure::Change => event.shapes.note_change(login, event.now),
                    Failure::Argument => return held.shape.state.lock().note_failure(event.now),
                    _ => return,
                }
            }
            (Phase::Identity, Failure::Change) => self.chooser.session = Some(Err(Reason::Failure)),
            _ => automatic.has_admission = false,
        }
        event.shapes.failures.spend(login, event.now);
        held.shape.state.lock().note_failure(event.now);
    }
}
