//! The transitions of a read that the store may answer or keep. Pure.
//!
//! ```text
//! start ─▶ Identity ─▶ Profile ─▶ Probe ─▶ hit
//!                                   └─▶ execution ─▶ Confirmation ─▶ entry
//! ```
//!
//! `Identity` occurs once for a connection, and `Profile` once for a subject. After an error, any phase lets the read go
//! on, through `Recovery` in a transaction. If the read would have failed too, it ends with `Abort`.

mod judgement;
mod rounds;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::Store;
use super::choice::{Candidate, Chooser, Path, Plan, Precedent, Question, Statements};
use super::freshness::{Moment, Sight};
use super::key::{Form, Request};
use super::outlook::Family;
use super::probe;
use super::profile::{self, Profile};
use super::reason::Reason;
use super::recording::{Entry, Recording};
use crate::check::exchange::{Purpose, Replies, Requests};
use crate::check::queries;
use crate::preparation::Scope;
use crate::prepared::Names;
use crate::prepared::reserved::is_reserved;
use crate::protocol::rows;
use crate::protocol::startup::Login;
use crate::protocol::state::RelayState;
use crate::protocol::statement::Read;
use crate::protocol::wire::{Description, IDLE};

/// These commands run SQL's `PREPARE` only through a function.
const ORDINARY_COMMANDS: &str = "SELECT INSERT UPDATE DELETE MERGE BEGIN START COMMIT ROLLBACK SAVEPOINT RELEASE SET \
    RESET SHOW DEALLOCATE";

/// What the relay must do next. The read stays in the client's input until it is passed on or answered.
pub(crate) enum Step {
    /// Hold the read, and send requests of the proxy's own.
    Request(Requests),
    /// Hold the read until the feed is past this moment, or for this long.
    Wait(Moment, Duration),
    /// Let the read take another path. With `--verify`, it may stand for a hit.
    Pass {
        is_verified: bool,
    },
    /// Remove this many bytes of input, and end the read with these messages and `ReadyForQuery`.
    Answer(usize, Vec<u8>),
    Hit(Hit),
    /// End a read that has executed. A first mismatch has its statement.
    Compared(rows::Verdict, Option<String>),
}

pub(crate) struct Hit {
    /// The length of the read's messages.
    pub(crate) count: usize,
    pub(crate) read: Option<Arc<Read>>,
    entry: Arc<Entry>,
    /// The `RowDescription` of the read's portal, if that outlasts the batch.
    pub(crate) portal_description: Option<Vec<u8>>,
    /// The body of the `Parse` that the server has not got.
    pub(crate) unnamed: Option<Box<[u8]>>,
}

impl Hit {
    pub(crate) fn replies(&self) -> &[u8] {
        &self.entry.reply
    }
}

/// The circumstances of a transition.
pub(crate) struct Event<'a> {
    pub(crate) store: &'a Store,
    pub(crate) scope: &'a mut Scope,
    pub(crate) names: &'a mut Names,
    pub(crate) relay: RelayState,
    pub(crate) threshold: Option<Duration>,
    pub(crate) is_verifying: bool,
    /// The shortest time of any statement.
    pub(crate) round_trip: Duration,
    pub(crate) now: Duration,
}

/// What a held read waits for.
enum Phase {
    Identity,
    Profile(Question),
    /// With whether its time is that of a usual probe.
    Probe(Box<Plan>, bool),
    /// The probe after an execution.
    Confirmation(Box<Fill>),
    /// The feed, until this time.
    Feed(Box<Probed>, Duration),
    /// The rollback to the proxy's savepoint.
    Recovery,
    /// The abort of the transaction, before the client gets this message.
    Abort(Vec<u8>),
}

/// A probe that has found its session as expected.
struct Probed {
    sight: Sight,
    purpose: Aim,
}

enum Aim {
    /// With the hash of the session's settings, and the description of a statement that the server has.
    Serve(Box<Plan>, u64, Option<Description>),
    Confirm(Box<Fill>),
}

/// An execution whose reply is to be stored.
struct Fill {
    plan: Box<Plan>,
    stamp: Moment,
    settings: u64,
    description: Option<Description>,
    recording: Recording,
    time: Duration,
    /// With `--verify`, what would have been served.
    compared: Option<Arc<Entry>>,
}

#[derive(Default)]
struct Held {
    /// Empty once the read has executed.
    bytes: Vec<u8>,
    read: Option<Arc<Read>>,
    hash: u128,
    rounds: u8,
    sent_at: Duration,
    replies: Replies,
    is_cancelled: bool,
}

impl Held {
    fn request(&self) -> Option<Request<'_>> {
        Request::new(&self.bytes, self.read.as_deref())
    }
}

/// A read that has gone on.
struct Execution {
    hash: u128,
    /// If its values are new.
    family: Option<Family>,
    started: (Moment, Duration),
    has_failed: bool,
    fill: Option<Box<Fill>>,
}

enum Next {
    Hold(Phase, Step),
    Pass(Option<Box<Fill>>),
    End(Step),
}

pub(crate) struct Machine {
    chooser: Chooser,
    /// The session's `BackendKeyData`.
    key: Box<[u8]>,
    held: Option<Box<(Phase, Held)>>,
    execution: Option<Execution>,
    /// The last migration before the session's statements were last listed, unless a command may have prepared one.
    listed: Option<Moment>,
    /// Whether the client has sent the server anything since then.
    has_executed: bool,
    /// Whether the role or the `search_path` may differ from that of a new session.
    has_changed_context: bool,
}

impl Machine {
    pub(crate) fn new(login: &Login) -> Self {
        Self {
            chooser: Chooser {
                login: login.user.clone(),
                ..Chooser::default()
            },
            key: Box::default(),
            held: None,
            execution: None,
            listed: None,
            has_executed: false,
            has_changed_context: false,
        }
    }

    /// Takes the next client of a pooled connection. The reset has kept the proxy's statements.
    pub(crate) fn restart(&mut self) {
        let chooser = &mut self.chooser;
        (chooser.skips_transaction, self.execution) = (false, None);
        if std::mem::take(&mut self.has_changed_context) {
            chooser.identity = None;
        }
    }

    pub(crate) fn is_holding(&self) -> bool {
        self.held.is_some()
    }

    pub(crate) fn is_waiting(&self) -> bool {
        (self.held.as_ref()).is_some_and(|it| matches!(it.0, Phase::Feed(..)))
    }

    /// Whether it waits for the end of a read that has gone on.
    pub(crate) fn is_observing(&self) -> bool {
        self.execution.is_some()
    }

    /// Whether [`Self::start`] can be of use.
    pub(crate) fn is_ready(&self, store: &Store) -> bool {
        !(self.is_observing() || self.chooser.is_refused || self.chooser.skips_transaction)
            && store.is_following()
    }

    /// That of the read that it holds or observes, if the session can use the store.
    pub(crate) fn precedent(&self) -> Option<Precedent> {
        let has_read = self.is_holding() || self.is_observing();
        (has_read && !self.chooser.is_refused).then_some(self.chooser.precedent)
    }

    /// Drops the held read, because the connection is ending. Returns whether it only lacks its `ReadyForQuery`.
    pub(crate) fn abandon(&mut self) -> bool {
        self.execution = None;
        self.held.take().is_some_and(|it| it.1.bytes.is_empty())
    }

    /// Takes a cancel request, which comes too late for a read that has executed.
    pub(crate) fn cancel(&mut self) {
        if let Some((_, held)) = self.held.as_deref_mut() {
            held.is_cancelled = !held.bytes.is_empty();
        }
    }

    /// Takes a request of the client's that goes to the server, with the name in a `Parse`.
    pub(crate) fn note_request(&mut self, name: &[u8]) {
        self.has_executed = true;
        self.chooser.is_refused |= is_reserved(name);
    }

    /// Takes a reply for the client.
    pub(crate) fn note_reply(&mut self, kind: u8, body: &[u8]) {
        match (kind, body) {
            (b'K', _) => self.key = body.into(),
            (b'C', b"DISCARD ALL\0" | b"DEALLOCATE ALL\0") => {
                self.chooser.statements = Statements::default()
            }
            (b'C', _) => {
                let verb = body
                    .split(|it| matches!(it, b' ' | 0))
                    .next()
                    .unwrap_or_default();
                // This only saves a probe, which would find the transaction's ID.
                self.chooser.skips_transaction |=
                    matches!(verb, b"INSERT" | b"UPDATE" | b"DELETE" | b"MERGE");
                if !ORDINARY_COMMANDS.split(' ').any(|it| it.as_bytes() == verb) {
                    self.listed = None;
                }
            }
            (b'E', _) => {
                self.listed = None;
                self.execution
                    .iter_mut()
                    .for_each(|it| it.has_failed = true);
            }
            (b'Z', [IDLE]) => self.chooser.skips_transaction = false,
            _ => {}
        }
    }

    /// Takes a reply to one of the proxy's own requests.
    pub(crate) fn keep(&mut self, purpose: Purpose, kind: u8, body: &[u8]) {
        if let Some((_, held)) = self.held.as_deref_mut() {
            held.replies.add(purpose, kind, body);
        }
    }

    /// Takes the next bytes that the client gets.
    pub(crate) fn record(&mut self, bytes: &[u8]) {
        if let Some(execution) = &mut self.execution
            && let Some(fill) = execution.fill.take_if(|it| !it.recording.add(bytes))
        {
            waste(&fill.plan, Reason::Reply);
        }
    }

    /// Must be called if the bytes that follow are not only the read's.
    pub(crate) fn stop_recording(&mut self) {
        self.execution.iter_mut().for_each(|it| it.fill = None);
    }

    /// Takes the messages of a lone read. `None` if it goes on at once.
    pub(crate) fn start(
        &mut self,
        bytes: &[u8],
        read: Option<&Arc<Read>>,
        mut event: Event<'_>,
    ) -> Option<Step> {
        let (hash, path) = self.choose(bytes, read.map(Arc::as_ref), &mut event)?;
        let Some(path) = path else {
            self.observe(hash, None, &event);
            return None;
        };
        let held = Held {
            bytes: bytes.into(),
            read: read.cloned(),
            hash,
            ..Held::default()
        };
        let next = self.take(path, &held, &event);
        Some(self.transition(held, next, &event))
    }

    fn choose(
        &mut self,
        bytes: &[u8],
        read: Option<&Read>,
        event: &mut Event<'_>,
    ) -> Option<(u128, Option<Path>)> {
        let read = Candidate::new(Request::new(bytes, read)?, read, &self.chooser.login, event);
        Some((read.hash, self.chooser.choose(read, event)))
    }

    fn observe(&mut self, hash: u128, fill: Option<Box<Fill>>, event: &Event<'_>) {
        self.execution = Some(Execution {
            hash,
            family: self.chooser.new_family.take(),
            started: (event.store.moment.load(Relaxed), event.now),
            has_failed: false,
            fill,
        });
    }

    /// Takes the end of the observed read. If it returns a step, the caller must withhold the `ReadyForQuery`, for which
    /// `may_hold` must be true.
    pub(crate) fn finish(&mut self, may_hold: bool, event: Event<'_>) -> Option<Step> {
        let execution = self.execution.take()?;
        if execution.has_failed {
            waste(&execution.fill?.plan, Reason::Reply);
            return None;
        }
        let (since, time) = (
            execution.started.0,
            event.now.saturating_sub(execution.started.1),
        );
        if let Some(family) = execution.family {
            event.store.outlooks.note_first(family, time);
        }
        let time = event.store.sightings.add(execution.hash, time, since);
        let mut fill = execution.fill?;
        if !may_hold || fill.recording.reply().is_none() {
            waste(&fill.plan, Reason::Reply);
            return None;
        }
        fill.time = time;
        // It takes no lock, for which it would wait behind a migration that the read has delayed.
        let (mut requests, is_in_transaction) =
            (Requests::default(), event.relay.is_in_transaction);
        (self.chooser.statements).guarded(&mut requests, is_in_transaction, |statements, it| {
            let form = &fill.plan.profile.probe.forms[usize::from(is_in_transaction)];
            let name = statements.prepare(form, it);
            it.run_prepared(Purpose::Probe, &name, &[]);
        });
        let next = Next::Hold(Phase::Confirmation(fill), Step::Request(requests));
        Some(self.transition(Held::default(), next, &event))
    }

    /// Writes the requests of a path.
    fn take(&mut self, path: Path, held: &Held, event: &Event<'_>) -> Next {
        let (Some(request), mut requests) = (held.request(), Requests::with_capacity(8)) else {
            return Next::Pass(None);
        };
        let is_in_transaction = event.relay.is_in_transaction;
        if !matches!(request.form, Form::Parsed(_)) {
            requests.close_unnamed();
        }
        let phase = match path {
            Path::Identify => {
                let query = probe::identity_query();
                requests.undone(is_in_transaction, |it| {
                    it.run(Purpose::Identity, &query, &[])
                });
                Phase::Identity
            }
            Path::Inquire(question) => {
                let arguments = profile::arguments(&question.subject.syntax, &question.origin);
                requests.undone(is_in_transaction, |it| {
                    it.run(Purpose::Control, profile::SETTINGS, &[]);
                    let name = self.chooser.statements.prepare(&profile::QUERY, it);
                    it.run_prepared(
                        Purpose::Resolve,
                        &name,
                        &arguments.each_ref().map(String::as_str),
                    );
                });
                Phase::Profile(question)
            }
            Path::Probe(plan) => {
                let is_sample = self.write_probe(&request, &plan.profile, &mut requests, event);
                Phase::Probe(plan, is_sample)
            }
        };
        Next::Hold(phase, Step::Request(requests))
    }

    /// Returns whether the server has nothing to prepare for it.
    fn write_probe(
        &mut self,
        request: &Request<'_>,
        profile: &Profile,
        requests: &mut Requests,
        event: &Event<'_>,
    ) -> bool {
        let (statements, is_in_transaction) =
            (&mut self.chooser.statements, event.relay.is_in_transaction);
        let form = &profile.probe.forms[usize::from(is_in_transaction)];
        let is_sample = statements.has(form) && event.relay.is_answered;
        let needs_list =
            self.has_executed && (profile.may_prepare || self.listed < Some(profile.catalog));
        statements.guarded(requests, is_in_transaction, |statements, it| {
            if let Form::Parsed(name) = request.form {
                it.describe(Purpose::Describe, name);
            } else if is_in_transaction && request.is_undescribed() {
                it.describe_text(Purpose::Describe, request.sql, &request.types);
            } else {
                let name = statements.prepare(&profile.probe.locks, it);
                it.describe(Purpose::Control, name.as_bytes());
            }
            let name = statements.prepare(form, it);
            if needs_list {
                it.run(Purpose::Prepared, queries::PREPARED, &[]);
            }
            it.check(
                Purpose::Probe,
                &name,
                &[],
                request.keeps_portal() || !is_in_transaction,
            );
        });
        is_sample
    }

    fn transition(&mut self, mut held: Held, next: Next, event: &Event<'_>) -> Step {
        match next {
            Next::Hold(phase, step) => {
                (held.sent_at, held.rounds) = (event.now, held.rounds.saturating_add(1));
                self.held = Some(Box::new((phase, held)));
                step
            }
            Next::Pass(_) if held.bytes.is_empty() => Step::Answer(0, Vec::new()),
            Next::Pass(fill) => {
                let is_verified = fill.as_ref().is_some_and(|it| it.compared.is_some());
                self.observe(held.hash, fill, event);
                Step::Pass { is_verified }
            }
            Next::End(step) => step,
        }
    }
}

/// Lets a read go on whose probe was of no use.
fn waste(plan: &Plan, reason: Reason) -> Next {
    plan.shape.note_waste(plan.price.probe, reason);
    Next::Pass(None)
}
