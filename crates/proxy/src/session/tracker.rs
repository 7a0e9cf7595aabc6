//! Matches the server's replies with the requests of one connection. Pure.
//!
//! Requests of the client and of the proxy share one queue. If a reply does not fit it, the tracker is *lost*, and the
//! connection is only relayed from then on.

use std::collections::VecDeque;

use crate::check::exchange::Purpose;
use crate::prepared::{MAX_STATEMENT_BYTES, Names, statement_name};
use crate::protocol::request::Request;
use crate::protocol::statement::Statement;
use crate::protocol::wire::{FAILED, IDLE};

/// A longer pipeline is not tracked.
const MAX_PENDING: usize = 1 << 16;

/// The requests that may precede a read which is looked up.
const MAX_PREFIX: usize = 16;

/// What a statement of the client's does to its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    Begin,
    /// Even a read can change a setting or write, through a view that another session has just replaced.
    Unknown,
}

/// A reply does not fit the requests.
#[derive(Debug)]
pub(super) struct Lost;

pub(super) struct Tracker {
    pending: VecDeque<(Request, Option<Purpose>)>,
    /// The size of the statements that were parsed since no reply was outstanding. It has the limit of [`Names`].
    pending_bytes: usize,
    /// As of the last `ReadyForQuery`.
    pub(super) status: u8,
    /// Whether the last request awaits a `Sync`.
    is_batch_open: bool,
    /// After an error, the server ignores all requests up to a `Sync`.
    is_skipping: bool,
    is_copying_in: bool,
    /// Whether, since the server was last idle, the client has run `BEGIN`, or anything else.
    has_begun: bool,
    has_effects: bool,
    /// Whether a request of the open batch replaces or closes the unnamed statement.
    has_replaced_unnamed: bool,
    is_lost: bool,
}

impl Tracker {
    /// Starts with the `ReadyForQuery` that follows authentication.
    pub(super) fn new() -> Self {
        Self {
            pending: [(Request::Sync, None)].into(),
            pending_bytes: 0,
            status: IDLE,
            is_batch_open: false,
            is_skipping: false,
            is_copying_in: false,
            has_begun: false,
            has_effects: true,
            has_replaced_unnamed: false,
            is_lost: false,
        }
    }

    pub(super) fn lose(&mut self) {
        *self = Self {
            pending: VecDeque::new(),
            status: self.status,
            is_lost: true,
            ..Self::new()
        };
    }

    pub(super) fn is_lost(&self) -> bool {
        self.is_lost
    }

    /// Whether no reply is outstanding.
    pub(super) fn is_answered(&self) -> bool {
        self.pending.is_empty()
    }

    pub(super) fn is_batch_open(&self) -> bool {
        self.is_batch_open
    }

    /// Whether the server could skip the next request, even a simple query. Only a `Sync` ends that, or the success of
    /// the extended requests before it.
    pub(super) fn may_skip(&self) -> bool {
        use Request as R;
        let mut requests = self.pending.iter().rev().map(|(it, _)| it);
        let last = requests.find(|it| !matches!(it, R::Query | R::FunctionCall | R::CopyEnd));
        self.is_batch_open || last.is_some_and(|it| !matches!(it, R::Sync))
    }

    pub(super) fn is_skipping(&self) -> bool {
        self.is_skipping
    }

    /// Whether the proxy may insert its own requests and a `Sync` here: nothing but `BEGIN` has been executed.
    pub(super) fn is_quiet(&self) -> bool {
        !self.has_effects && self.status != FAILED && self.pending.len() <= MAX_PREFIX
    }

    /// Whether a transaction block is open after the pending requests. Valid only if [quiet](Self::is_quiet).
    pub(super) fn is_in_transaction(&self) -> bool {
        self.status != IDLE || self.has_begun
    }

    pub(super) fn is_between_transactions(&self) -> bool {
        !self.is_lost && self.is_answered() && !self.is_batch_open && self.status == IDLE
    }

    /// Notes that the client runs a statement, or creates a portal for one.
    pub(super) fn execute(&mut self, effect: Effect) {
        self.has_begun |= effect == Effect::Begin;
        self.has_effects |= effect != Effect::Begin;
    }

    /// The statement with this name, if the open batch succeeds. Certain only if [quiet](Self::is_quiet).
    pub(super) fn statement(&self, name: &[u8], names: &Names) -> Option<Statement> {
        let name = statement_name(name);
        let mut is_same_batch = true;
        for (request, _) in self.pending.iter().rev().take(MAX_PREFIX) {
            match request {
                // If a `Parse` of an earlier batch fails, the name keeps its previous statement.
                Request::Parse(it, statement) if **it == *name => {
                    return is_same_batch.then(|| statement.clone());
                }
                Request::Close(Some(it)) if **it == *name => return None,
                Request::Query if name.is_empty() => return None,
                Request::Sync | Request::Query | Request::FunctionCall => is_same_batch = false,
                _ => {}
            }
        }
        // An earlier pending request may have replaced it.
        (names.get(name).filter(|_| self.pending.len() <= MAX_PREFIX)).cloned()
    }

    pub(super) fn has_replaced_unnamed(&self) -> bool {
        self.has_replaced_unnamed
    }

    /// Whether a request that has no reply yet replaces or closes the unnamed statement, unless the server skips it.
    pub(super) fn may_replace_unnamed(&self) -> bool {
        self.pending.iter().any(|(it, _)| it.replaces_unnamed())
    }

    /// Makes the `Sync` that follows an error the proxy's own.
    pub(super) fn claim_sync(&mut self) {
        if let Some((Request::Sync, purpose)) = self.pending.front_mut() {
            *purpose = Some(Purpose::Control);
        }
    }

    /// Registers a request as it is sent. `purpose` is `None` for the client's.
    pub(super) fn send(&mut self, mut request: Request, purpose: Option<Purpose>) {
        // The reply to a request of the proxy's must not reach the client.
        if self.pending.len() >= MAX_PENDING && self.pending[0].1.is_none() {
            self.lose();
        }
        self.has_replaced_unnamed = (self.has_replaced_unnamed || request.replaces_unnamed())
            && !matches!(
                request,
                Request::Sync | Request::Query | Request::FunctionCall
            );
        self.is_skipping &= !matches!(request, Request::Sync);
        if self.is_lost || self.is_skipping {
            return;
        }
        if self.pending.is_empty() {
            self.pending_bytes = 0;
        }
        if let Request::Parse(_, statement) = &mut request {
            self.pending_bytes = self.pending_bytes.saturating_add(statement.size());
            if self.pending_bytes > MAX_STATEMENT_BYTES {
                *statement = Statement::Other;
            }
        }
        match request {
            // The server ignores one outside `COPY`.
            Request::CopyEnd if self.pending.is_empty() => return,
            Request::CopyEnd => {}
            Request::Sync | Request::Query | Request::FunctionCall => self.is_batch_open = false,
            _ => self.is_batch_open = true,
        }
        self.pending.push_back((request, purpose));
    }

    /// The purpose of the request that a reply of this type belongs to, if it is the proxy's.
    pub(super) fn purpose_of(&self, kind: u8) -> Option<Purpose> {
        // Notifications and changed parameters are always the client's.
        self.pending
            .front()
            .filter(|_| !matches!(kind, b'A' | b'S'))?
            .1
    }

    /// The request whose reply is due.
    pub(super) fn current(&self) -> Option<&Request> {
        self.pending.front().map(|(request, _)| request)
    }

    /// Takes a reply, and applies a completed request to `names`. Only `ReadyForQuery` needs its body.
    pub(super) fn receive(&mut self, kind: u8, body: &[u8], names: &mut Names) -> Result<(), Lost> {
        use Request as R;
        if let (b'Z', [status]) = (kind, body) {
            self.status = *status;
        }
        if self.is_lost {
            if kind == b'Z' {
                *names = Names::default();
            }
            return Ok(());
        }
        match (kind, self.current()) {
            (b'1', Some(R::Parse(..)))
            | (b'2', Some(R::Bind { .. }))
            | (b'3', Some(R::Close(_)))
            | (b'T' | b'n', Some(R::Describe { .. }))
            | (b'I' | b's', Some(R::Execute)) => self.complete(names),
            (b'C', Some(R::Execute)) => self.end_copy().map(|()| self.complete(names))?,
            (b'C', Some(R::Query)) => self.end_copy()?,
            (b'G', Some(R::Execute | R::Query)) => self.is_copying_in = true,
            (b'Z', Some(R::Sync | R::Query | R::FunctionCall)) => {
                self.complete(names);
                if self.pending.is_empty() && !self.is_batch_open {
                    (self.has_begun, self.has_effects) = (false, false);
                    self.pending.shrink_to(2 * MAX_PREFIX);
                }
            }
            (b'E', Some(_)) => self.fail(names)?,
            (b'A' | b'N' | b'S', _)
            | (b'D' | b'H' | b'd' | b'c', Some(R::Execute | R::Query))
            | (b'T' | b'I', Some(R::Query))
            | (b't', Some(R::Describe { .. }))
            | (b'V', Some(R::FunctionCall))
            | (b'R' | b'K' | b'v', Some(R::Sync)) => {}
            _ => return Err(Lost),
        }
        Ok(())
    }

    /// Applies the current request, which has succeeded.
    fn complete(&mut self, names: &mut Names) {
        match self.pending.pop_front() {
            Some((Request::Parse(name, statement), _)) => names.insert(name, statement),
            Some((Request::Close(Some(name)), _)) => names.forget(&name),
            Some((Request::Query, _)) => names.forget(b""),
            _ => {}
        }
        while matches!(self.current(), Some(Request::CopyEnd)) {
            self.pending.pop_front();
        }
    }

    /// Removes the `Sync` messages that the server has ignored during a successful `COPY FROM STDIN`.
    fn end_copy(&mut self) -> Result<(), Lost> {
        if std::mem::take(&mut self.is_copying_in) {
            while let (Request::Sync, _) = self.pending.get(1).ok_or(Lost)? {
                self.pending.remove(1);
            }
            let Some((Request::CopyEnd, _)) = self.pending.remove(1) else {
                return Err(Lost);
            };
            self.is_batch_open |=
                self.pending.len() == 1 && matches!(self.current(), Some(Request::Execute));
        }
        Ok(())
    }

    fn fail(&mut self, names: &mut Names) -> Result<(), Lost> {
        self.has_effects = true;
        let next = self.pending.get(1).map(|(request, _)| request);
        // The reply does not show how many of the later messages `COPY` has consumed.
        if std::mem::take(&mut self.is_copying_in) && !matches!(next, None | Some(Request::CopyEnd))
        {
            return Err(Lost);
        }
        match self.current() {
            Some(Request::Sync | Request::Query | Request::FunctionCall) => return Ok(()),
            Some(Request::Parse(name, _)) if name.is_empty() => names.forget(b""),
            _ => {}
        }
        while !matches!(self.current(), None | Some(Request::Sync)) {
            self.pending.pop_front();
        }
        self.is_skipping = self.pending.is_empty();
        self.is_batch_open |= self.is_skipping;
        Ok(())
    }
}
