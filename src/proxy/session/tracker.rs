//! Matches the server's replies with the requests of one connection, and remembers its prepared statements. Pure.
//!
//! Requests of the client and of the proxy share one queue. If a reply does not fit it, the tracker is *lost*, and the
//! connection is only relayed from then on.

use std::collections::{HashMap, VecDeque};

use crate::proxy::protocol::statement::Statement;

/// A longer pipeline is not tracked.
const MAX_PENDING: usize = 1 << 16;

/// The requests that may precede a read which is looked up.
const MAX_PREFIX: usize = 16;

/// The memory for one connection's prepared statements, and again for its pending ones. Further ones are only relayed.
const MAX_STATEMENT_BYTES: usize = 4 << 20;

/// The server ignores the rest of a statement's name.
const MAX_NAME_BYTES: usize = 63;

/// The status in `ReadyForQuery`.
pub(crate) const IDLE: u8 = b'I';
pub(crate) const FAILED: u8 = b'E';

/// A message that has replies, or that ends `COPY`.
#[derive(Debug)]
pub(crate) enum Request {
    Parse(Box<[u8]>, Statement),
    Bind {
        is_unnamed: bool,
    },
    Describe {
        is_unnamed_portal: bool,
    },
    Execute,
    /// With the name, if it closes a statement.
    Close(Option<Box<[u8]>>),
    Sync,
    Query,
    FunctionCall,
    CopyEnd,
}

/// The purpose of one of the proxy's own requests, whose replies the client does not get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Describes the client's read, so its error is the read's.
    Describe,
    /// Describes an earlier simple query of the read's shape.
    DescribeTwin,
    /// Describes the text of a prepared statement as if it were new.
    DescribeAgain,
    Savepoint,
    Identity,
    Resolve,
    Restricted,
    Prepared,
    Privileges,
    Check,
    ShortCheck,
    Control,
}

/// What a statement of the client's does to its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    Begin,
    /// Even a read can change a setting or write, through a view that another session has just replaced.
    Unknown,
}

/// A reply does not fit the requests.
#[derive(Debug)]
pub(crate) struct Lost;

pub(crate) struct Tracker {
    pending: VecDeque<(Request, Option<Purpose>)>,
    /// The prepared statements that matter to the proxy, as of the last reply.
    statements: HashMap<Box<[u8]>, Statement>,
    statement_bytes: usize,
    /// The size of the statements that were parsed since no reply was outstanding.
    pending_bytes: usize,
    /// As of the last `ReadyForQuery`.
    pub(crate) status: u8,
    /// Whether the last request awaits a `Sync`.
    is_batch_open: bool,
    /// After an error, the server ignores all requests up to a `Sync`.
    is_skipping: bool,
    is_copying_in: bool,
    /// Whether, since the server was last idle, the client has run `BEGIN`, or anything else.
    has_begun: bool,
    has_effects: bool,
    /// Whether the session's settings, role or statements may differ from those of its last full check.
    pub(crate) may_have_changed: bool,
    /// Whether a statement has exceeded the memory limit, until that is reported.
    pub(crate) is_full: bool,
    is_lost: bool,
}

/// The part of a statement's name that identifies it.
pub(crate) fn statement_name(name: &[u8]) -> &[u8] {
    &name[..name.len().min(MAX_NAME_BYTES)]
}

impl Tracker {
    /// Starts with the `ReadyForQuery` that follows authentication.
    pub(crate) fn new() -> Self {
        Self {
            pending: [(Request::Sync, None)].into(),
            statements: HashMap::new(),
            statement_bytes: 0,
            pending_bytes: 0,
            status: IDLE,
            is_batch_open: false,
            is_skipping: false,
            is_copying_in: false,
            has_begun: false,
            has_effects: true,
            may_have_changed: true,
            is_full: false,
            is_lost: false,
        }
    }

    pub(crate) fn lose(&mut self) {
        *self = Self {
            pending: VecDeque::new(),
            status: self.status,
            is_lost: true,
            ..Self::new()
        };
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.is_lost
    }

    /// Whether no reply is outstanding.
    pub(crate) fn is_answered(&self) -> bool {
        self.pending.is_empty()
    }

    pub(crate) fn is_batch_open(&self) -> bool {
        self.is_batch_open
    }

    pub(crate) fn is_skipping(&self) -> bool {
        self.is_skipping
    }

    /// Whether the proxy may insert its own requests and a `Sync` here: nothing but `BEGIN` has been executed.
    pub(crate) fn is_quiet(&self) -> bool {
        !self.has_effects && self.status != FAILED && self.pending.len() <= MAX_PREFIX
    }

    /// Whether a transaction block is open after the pending requests. Valid only if [quiet](Self::is_quiet).
    pub(crate) fn is_in_transaction(&self) -> bool {
        self.status != IDLE || self.has_begun
    }

    pub(crate) fn is_between_transactions(&self) -> bool {
        !self.is_lost && self.is_answered() && !self.is_batch_open && self.status == IDLE
    }

    /// Notes that the client runs a statement, or creates a portal for one.
    pub(crate) fn execute(&mut self, effect: Effect) {
        self.has_begun |= effect == Effect::Begin;
        self.has_effects |= effect != Effect::Begin;
        self.may_have_changed = true;
    }

    pub(crate) fn has_named_statements(&self) -> bool {
        self.statements.keys().any(|it| !it.is_empty())
    }

    /// The statement with this name, if the open batch succeeds. Certain only if [quiet](Self::is_quiet).
    pub(crate) fn statement(&self, name: &[u8]) -> Option<&Statement> {
        let name = statement_name(name);
        let mut is_same_batch = true;
        for (request, _) in self.pending.iter().rev().take(MAX_PREFIX) {
            match request {
                // If a `Parse` of an earlier batch fails, the name keeps its previous statement.
                Request::Parse(it, statement) if **it == *name => {
                    return is_same_batch.then_some(statement);
                }
                Request::Close(Some(it)) if **it == *name => return None,
                Request::Query if name.is_empty() => return None,
                Request::Sync | Request::Query | Request::FunctionCall => is_same_batch = false,
                _ => {}
            }
        }
        // An earlier pending request may have replaced it.
        self.statements
            .get(name)
            .filter(|_| self.pending.len() <= MAX_PREFIX)
    }

    pub(crate) fn forget(&mut self, name: &[u8]) {
        let removed = self.statements.remove(statement_name(name));
        self.statement_bytes -= removed.map_or(0, |it| it.size());
    }

    pub(crate) fn forget_if(&mut self, condition: impl Fn(&Statement) -> bool) {
        self.statements.retain(|_, it| !condition(it));
        self.statement_bytes = self.statements.values().map(Statement::size).sum();
    }

    /// Registers a request as it is sent. `purpose` is `None` for the client's.
    pub(crate) fn send(&mut self, mut request: Request, purpose: Option<Purpose>) {
        // The reply to a request of the proxy's must not reach the client.
        if self.pending.len() >= MAX_PENDING && self.pending[0].1.is_none() {
            self.lose();
        }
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
    pub(crate) fn purpose_of(&self, kind: u8) -> Option<Purpose> {
        // Notifications and changed parameters are always the client's.
        self.pending
            .front()
            .filter(|_| !matches!(kind, b'A' | b'S'))?
            .1
    }

    /// The request whose reply is due.
    pub(crate) fn current(&self) -> Option<&Request> {
        self.pending.front().map(|(request, _)| request)
    }

    /// Takes a reply. Only `ReadyForQuery` needs its body.
    pub(crate) fn receive(&mut self, kind: u8, body: &[u8]) -> Result<(), Lost> {
        use Request as R;
        if let (b'Z', [status]) = (kind, body) {
            self.status = *status;
        }
        if self.is_lost {
            return Ok(());
        }
        match (kind, self.current()) {
            (b'1', Some(R::Parse(..)))
            | (b'2', Some(R::Bind { .. }))
            | (b'3', Some(R::Close(_)))
            | (b'T' | b'n', Some(R::Describe { .. }))
            | (b'I' | b's', Some(R::Execute)) => self.complete(),
            (b'C', Some(R::Execute)) => self.end_copy().map(|()| self.complete())?,
            (b'C', Some(R::Query)) => self.end_copy()?,
            (b'G', Some(R::Execute | R::Query)) => self.is_copying_in = true,
            (b'Z', Some(R::Sync | R::Query | R::FunctionCall)) => {
                self.complete();
                if self.pending.is_empty() && !self.is_batch_open {
                    (self.has_begun, self.has_effects) = (false, false);
                    self.pending.shrink_to(MAX_PREFIX);
                }
            }
            (b'E', Some(_)) => self.fail()?,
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
    fn complete(&mut self) {
        match self.pending.pop_front() {
            Some((Request::Parse(name, statement), _)) => {
                self.forget(&name);
                let bytes = self.statement_bytes + statement.size();
                // In another client encoding, other bytes could be the same name.
                let is_kept = name.is_ascii() && !matches!(statement, Statement::Other);
                if is_kept && bytes <= MAX_STATEMENT_BYTES {
                    self.statements.insert(name, statement);
                    self.statement_bytes = bytes;
                } else {
                    self.is_full |= is_kept;
                }
            }
            Some((Request::Close(Some(name)), _)) => self.forget(&name),
            Some((Request::Query, _)) => self.forget(b""),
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

    fn fail(&mut self) -> Result<(), Lost> {
        self.has_effects = true;
        let next = self.pending.get(1).map(|(request, _)| request);
        // The reply does not show how many of the later messages `COPY` has consumed.
        if std::mem::take(&mut self.is_copying_in) && !matches!(next, None | Some(Request::CopyEnd))
        {
            return Err(Lost);
        }
        match self.current() {
            Some(Request::Sync | Request::Query | Request::FunctionCall) => return Ok(()),
            Some(Request::Parse(name, _)) if name.is_empty() => self.forget(b""),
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
