//! Takes a read from its check by PostgreSQL to its hit, or back to the database. Pure.
//!
//! Each hit costs the server one round trip. In it, the server analyzes the read and takes its locks, and then reports
//! the session's state, the role's privileges and the WAL position. gcache's result must reflect that position.

use std::sync::Arc;
use std::time::Duration;

use crate::proxy::check::exchange::{Replies, Sender};
use crate::proxy::check::expected::{Cause, Expected, Settings};
use crate::proxy::check::queries::{self, Objects};
use crate::proxy::client::commands::{Lookup, Skip};
use crate::proxy::policy::shared::Shared;
use crate::proxy::prepared::reserved::Slots;
use crate::proxy::prepared::texts;
use crate::proxy::protocol::batch::{Batch, Encoding};
use crate::proxy::protocol::startup::Login;
use crate::proxy::protocol::statement::Read;
use crate::proxy::protocol::wire;
use crate::proxy::session::relay::{Context, Relay};
use crate::proxy::session::tracker::{Effect, FAILED, Purpose};
use crate::statements::usage::Outcome;

/// After the database has denied a check, checks take no WAL token for this long.
const TOKEN_RETRY: Duration = Duration::from_mins(10);

const QUERY_CANCELED: &str = "57014";

/// A lock timeout and a deadlock.
const LOCK_ERRORS: [&[u8]; 2] = [b"55P03", b"40P01"];

/// What the checks of one connection have found.
#[derive(Default)]
pub(crate) struct Session {
    pub(crate) user: Box<[u8]>,
    pub(crate) database: Box<[u8]>,
    /// The body of its `BackendKeyData`.
    pub(crate) key: Box<[u8]>,
    /// The ID of the [`Expected`] whose server and database this is.
    pub(crate) identified: Option<u64>,
    /// That ID for the prepared check, and whether it takes a token.
    pub(crate) check: Option<(u64, bool)>,
    pub(crate) slots: Slots,
    pub(crate) lookups: u32,
    /// The time, role, WAL timeline and [state](queries::state) of the last full check that it has passed.
    pub(crate) checked_at: Duration,
    pub(crate) state: Option<u64>,
    pub(crate) role: String,
    pub(crate) timeline: Option<String>,
    /// With the hash of their values.
    pub(crate) settings: Option<(u64, Settings)>,
    pub(crate) is_transaction_relayed: bool,
    pub(crate) failed_checks: u32,
    pub(crate) bypass_until: Duration,
    pub(crate) causes: Vec<Cause>,
}

impl Session {
    pub(crate) fn new(login: Login) -> Self {
        Self {
            user: login.user,
            database: login.database,
            ..Self::default()
        }
    }

    pub(crate) fn has_check(&self) -> bool {
        self.check.is_some()
    }

    pub(crate) fn forget_check(&mut self) {
        (self.check, self.slots) = (None, Slots::default());
    }

    /// The outcome of a read whose check would probably fail.
    pub(crate) fn bypass(
        &self,
        shared: &mut Shared,
        read: &Read,
        now: Duration,
    ) -> Option<Outcome> {
        if self.is_transaction_relayed {
            return Some(Outcome::Transaction);
        }
        if now < self.bypass_until {
            shared.count_bypass(&self.causes);
            return Some(Outcome::Session);
        }
        let permission = shared.shape(read).permission(&self.user);
        if permission
            .objects
            .as_ref()
            .is_some_and(|it| it.may_read_others && now < it.expires_at)
        {
            return Some(Outcome::Function);
        }
        let role = (now < permission.denied_until).then(|| permission.role.clone())?;
        shared.count_bypass(&[("privileges", vec![role])]);
        Some(Outcome::Session)
    }
}

/// What a held read waits for.
pub(crate) enum Phase {
    /// The server: whether it is gcache's. Once for each connection.
    Identity,
    /// The server: the read's description and the session's state.
    Check,
    /// The server: the objects of a new shape.
    Objects,
    /// The server: the rollback of a request of the proxy's that has failed.
    Recovery,
    /// The server: the error that stands for a cancellation.
    Abort,
    /// gcache.
    Result {
        encoding: Encoding,
        lookup: Option<Box<Lookup>>,
    },
}

pub(crate) struct HeldRead {
    pub(crate) read: Arc<Read>,
    pub(crate) batch: Batch,
    /// The hash of its arguments.
    pub(crate) key: u64,
    pub(crate) expected: Arc<Expected>,
    pub(crate) phase: Phase,
    pub(crate) replies: Replies,
    pub(crate) objects: Option<Arc<Objects>>,
    /// When the last round of requests was sent, and when it was answered.
    pub(crate) sent_at: Duration,
    pub(crate) answered_at: Duration,
    /// Whether its time is that of a usual hit.
    pub(crate) is_sample: bool,
    pub(crate) is_cancelled: bool,
}

impl HeldRead {
    pub(crate) fn new(
        read: Arc<Read>,
        batch: Batch,
        key: u64,
        expected: Arc<Expected>,
        now: Duration,
    ) -> Self {
        Self {
            read,
            batch,
            key,
            expected,
            phase: Phase::Identity,
            replies: Replies::default(),
            objects: None,
            sent_at: now,
            answered_at: now,
            is_sample: true,
            is_cancelled: false,
        }
    }
}

/// How a held read goes on.
pub(crate) enum Next {
    Wait(Phase),
    /// To the database.
    Release(Outcome),
    /// With these replies, and `ReadyForQuery`.
    Answer(Vec<u8>),
}

impl Relay {
    pub(crate) fn is_looking_up(&self) -> bool {
        self.held
            .as_ref()
            .is_some_and(|it| matches!(it.phase, Phase::Result { .. }))
    }

    pub(crate) fn sender(&mut self) -> Sender<'_> {
        Sender {
            out: &mut self.to_server,
            tracker: &mut self.tracker,
        }
    }

    pub(crate) fn hold(&mut self, mut held: HeldRead, context: Context<'_>) {
        if held.batch.statement.is_none() {
            self.sender().close_unnamed();
        }
        let next = if self.session.identified == Some(held.expected.id) {
            self.send_check(&mut held, context)
        } else {
            // Behind a transaction pooler, a `Sync` would separate the client's `Parse` from its `Bind`.
            let is_open = self.tracker.is_batch_open() && !self.tracker.is_in_transaction();
            let mut sender = self.sender();
            sender.protected(|it| it.run(Purpose::Identity, queries::IDENTITY, &[]));
            if is_open {
                sender.flush();
            } else {
                sender.sync();
            }
            Next::Wait(Phase::Identity)
        };
        self.apply(Box::new(held), next, context);
    }

    pub(crate) fn apply(&mut self, mut held: Box<HeldRead>, next: Next, context: Context<'_>) {
        match next {
            Next::Wait(phase) => {
                if !matches!(phase, Phase::Result { .. }) {
                    held.sent_at = context.now;
                }
                held.phase = phase;
                self.held = Some(held);
            }
            Next::Release(outcome) => {
                self.start_timer(Some(Arc::clone(&held.read)), outcome, context);
                self.bound = Effect::Unknown;
                self.tracker.execute(self.bound);
                for message in wire::messages(&held.batch.bytes) {
                    self.track(message.kind, message.body, true, context);
                }
                self.to_server.extend_from_slice(&held.batch.bytes);
            }
            Next::Answer(replies) => {
                let (status, output) = (self.tracker.status, self.own_output());
                output.extend_from_slice(&replies);
                wire::write(output, b'Z', &[&[status]]);
            }
        }
    }

    /// Sends the held read to the database.
    pub(crate) fn release(&mut self, outcome: Outcome, context: Context<'_>) {
        if let Some(held) = self.held.take() {
            self.apply(held, Next::Release(outcome), context);
        }
    }

    /// Takes a cancel request for this session. Returns whether a held read is to end with it.
    pub(crate) fn cancel(&mut self, context: Context<'_>) -> bool {
        let is_idle = self.is_looking_up();
        let Some(mut held) = self.held.take() else {
            return false;
        };
        held.is_cancelled = true;
        if is_idle {
            let next = self.send_abort();
            self.apply(held, next, context);
        } else {
            self.held = Some(held);
        }
        true
    }

    fn send_abort(&mut self) -> Next {
        let mut sender = self.sender();
        sender.abort();
        sender.sync();
        Next::Wait(Phase::Abort)
    }

    /// Continues a held read whose requests the server has answered, and then the client's further input.
    pub(crate) fn advance(&mut self, context: Context<'_>) {
        let is_due = self.tracker.is_answered() && !self.is_looking_up() && !self.is_broken;
        if is_due && self.held.is_some() && self.tracker.is_skipping() {
            self.sender().sync();
        } else if let Some(mut held) = self.held.take_if(|_| is_due) {
            let replies = std::mem::take(&mut held.replies);
            held.answered_at = context.now;
            (context.shared.lock()).count(
                None,
                Outcome::Token,
                context.now.saturating_sub(held.sent_at),
            );
            let next = self.continue_with(&mut held, replies, context);
            self.apply(held, next, context);
            self.resume(context);
        }
    }

    fn continue_with(
        &mut self,
        held: &mut HeldRead,
        mut replies: Replies,
        context: Context<'_>,
    ) -> Next {
        if let Phase::Abort = held.phase {
            let mut error = Vec::new();
            wire::write_error(
                &mut error,
                "ERROR",
                QUERY_CANCELED,
                "canceling statement due to user request",
            );
            return Next::Answer(error);
        }
        let has_check = [Purpose::Check, Purpose::ShortCheck]
            .iter()
            .any(|it| replies.row(*it).is_some());
        if matches!(held.phase, Phase::Check) && (!has_check || replies.has_notice) {
            // The server may have skipped a `Parse`, and a twin would not repeat its notice.
            self.session.slots = Slots::default();
            self.session
                .check
                .take_if(|_| self.session.settings.is_none());
        }
        if let Some((purpose, error)) = replies.error.take() {
            return self.handle_error(purpose, &error, replies.has_savepoint, context);
        }
        if !replies.has_any {
            return Next::Answer(Vec::new());
        }
        if held.is_cancelled {
            return self.send_abort();
        }
        if let Some(purpose) = replies.oversized {
            let cause = match purpose {
                Purpose::Prepared => texts::TOO_MANY,
                _ => "denied-check",
            };
            return self.fail_check(vec![(cause, Vec::new())], context);
        }
        let row = |purpose| replies.row(purpose).unwrap_or_default();
        match held.phase {
            Phase::Identity => match queries::check_identity(
                row(Purpose::Identity),
                &self.session.key,
                &held.expected,
            ) {
                Ok(()) => {
                    self.session.identified = Some(held.expected.id);
                    context.shared.lock().database = Some(self.session.database.clone());
                    self.send_check(held, context)
                }
                Err(cause) => self.fail_check(vec![(cause, Vec::new())], context),
            },
            Phase::Objects => self.resolve(held, row(Purpose::Resolve), context),
            Phase::Check => self.judge(held, &replies, context),
            _ => Next::Release(Outcome::Session),
        }
    }

    /// Takes the row with the objects of a new shape.
    fn resolve(&mut self, held: &mut HeldRead, row: &[u8], context: Context<'_>) -> Next {
        let mut shared = context.shared.lock();
        let Some(objects) = Objects::parse(row, &held.expected, &shared.restricted, held.sent_at)
        else {
            drop(shared);
            return decline(held, Outcome::Unmatched, context);
        };
        let permission = shared.shape(&held.read).permission(&self.session.user);
        (permission.objects, permission.verified_until) = (Some(Arc::new(objects)), Duration::ZERO);
        held.objects.clone_from(&permission.objects);
        drop(shared);
        self.send_check(held, context)
    }

    fn handle_error(
        &mut self,
        purpose: Purpose,
        error: &[u8],
        has_savepoint: bool,
        context: Context<'_>,
    ) -> Next {
        let (code, is_aborted) = (
            wire::error_field(error, b'C').unwrap_or_default(),
            self.tracker.status == FAILED,
        );
        if purpose == Purpose::Describe
            || purpose == Purpose::DescribeTwin && LOCK_ERRORS.contains(&code)
            || code == QUERY_CANCELED.as_bytes()
            || is_aborted && !has_savepoint
        {
            let mut replies = Vec::new();
            wire::write(&mut replies, b'E', &[error]);
            return Next::Answer(replies);
        }
        self.session.forget_check();
        // A function is denied, missing or unsupported.
        let is_denied = [&b"42501"[..], b"42883", b"0A000", b"55000"].contains(&code);
        if purpose == Purpose::Check && is_denied {
            context.shared.lock().lacks_tokens_until = context.now + TOKEN_RETRY;
        }
        let next = match purpose {
            // A migration has changed the twin's result.
            Purpose::DescribeTwin => Next::Release(Outcome::Unavailable),
            _ => self.fail_check(vec![("denied-check", Vec::new())], context),
        };
        if !is_aborted {
            return next;
        }
        let mut sender = self.sender();
        sender.recover();
        sender.sync();
        Next::Wait(Phase::Recovery)
    }
}

/// Releases a read for a cause that its arguments or its statement will probably have again.
pub(crate) fn decline(held: &HeldRead, outcome: Outcome, context: Context<'_>) -> Next {
    (context.shared.lock()).record_lookup(
        &held.read,
        held.key,
        outcome,
        Some(Skip::Arguments),
        context.now,
    );
    Next::Release(outcome)
}
