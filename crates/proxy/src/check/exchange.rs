//! Writes the proxy's own requests for a client's session, and collects their replies. Pure.
//!
//! They leave the client's unnamed statement alone. In a transaction they run under a savepoint, so that their failure
//! does not abort it.

use crate::prepared::reserved::NAME;
use crate::protocol::request::Request;
use crate::protocol::statement::{Read, Statement};
use crate::protocol::wire::{self, BINARY, Description, FAILED, IDLE};

/// A portal that does not exist. The server logs its name.
const CANCELLED_PORTAL: &[u8] = b"gcache proxy: the read was cancelled";

/// Parsing a table's name makes a backend take in other sessions' changes of the catalog. Within a transaction, a
/// prepared statement does that only for a lock that is new.
const CATCH_UP: &str = "SELECT FROM pg_catalog.pg_am";

pub(crate) const RELEASE: &str = "RELEASE _gcache_proxy";

const STATEMENT: u8 = b'S';
const PORTAL: u8 = b'P';

/// The purpose of one of the proxy's own requests, whose replies the client does not get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Describes the client's read, so its error is the read's.
    Describe,
    /// Describes the text of a prepared statement as if it were new.
    DescribeAgain,
    Savepoint,
    Identity,
    Resolve,
    Restricted,
    Prepared,
    Privileges,
    Check,
    Probe,
    Admission,
    Guard,
    /// Parses or binds the client's read as a prepared statement.
    Rewritten,
    /// Parses the client's unnamed statement again, so its error is the client's.
    Restore,
    Control,
}

/// One round of the proxy's requests.
#[derive(Default)]
pub(crate) struct Requests {
    pub(crate) bytes: Vec<u8>,
    /// The messages that have replies, in order.
    pub(crate) pending: Vec<(Request, Purpose)>,
}

impl Requests {
    pub(crate) fn with_capacity(requests: usize) -> Self {
        Self {
            bytes: Vec::with_capacity(32 * requests),
            pending: Vec::with_capacity(requests),
        }
    }

    pub(crate) fn parse(&mut self, purpose: Purpose, name: &[u8], sql: &str, types: &[u32]) {
        let start = wire::begin(&mut self.bytes, b'P');
        for text in [name, sql.as_bytes()] {
            self.bytes.extend_from_slice(text);
            self.bytes.push(0);
        }
        wire::write_types(&mut self.bytes, types);
        wire::end(&mut self.bytes, start);
        self.pending
            .push((Request::Parse(name.into(), Statement::Other), purpose));
    }

    /// Runs a statement with text arguments and binary results.
    pub(crate) fn execute(
        &mut self,
        purpose: Purpose,
        portal: &[u8],
        statement: &[u8],
        arguments: &[&str],
    ) {
        let (start, out) = (wire::begin(&mut self.bytes, b'B'), &mut self.bytes);
        for part in [
            portal,
            b"\0",
            statement,
            b"\0\0\0",
            &(arguments.len() as u16).to_be_bytes(),
        ] {
            out.extend_from_slice(part);
        }
        for argument in arguments {
            wire::write_value(out, |out| out.extend_from_slice(argument.as_bytes()));
        }
        out.extend([1, BINARY].into_iter().flat_map(u16::to_be_bytes));
        wire::end(out, start);
        wire::write(out, b'E', &[portal, &[0; 5]]);
        let is_unnamed = portal.is_empty();
        self.pending.push((Request::Bind { is_unnamed }, purpose));
        self.pending.push((Request::Execute, purpose));
    }

    /// Binds a statement to the unnamed portal. `write` appends the formats and values.
    pub(crate) fn bind(
        &mut self,
        purpose: Purpose,
        statement: &str,
        write: impl FnOnce(&mut Vec<u8>),
    ) {
        let (start, out) = (wire::begin(&mut self.bytes, b'B'), &mut self.bytes);
        for part in [b"\0", statement.as_bytes(), b"\0"] {
            out.extend_from_slice(part);
        }
        write(out);
        wire::end(out, start);
        self.pending
            .push((Request::Bind { is_unnamed: true }, purpose));
    }

    pub(crate) fn close_statement(&mut self, name: &str) {
        self.close(STATEMENT, name.as_bytes());
    }

    pub(crate) fn close_portal(&mut self, name: &str) {
        self.close(PORTAL, name.as_bytes());
    }

    fn close(&mut self, kind: u8, name: &[u8]) {
        wire::write(&mut self.bytes, b'C', &[&[kind], name, b"\0"]);
        let statement = (kind == STATEMENT).then(|| name.into());
        self.pending
            .push((Request::Close(statement), Purpose::Control));
    }

    pub(crate) fn describe(&mut self, purpose: Purpose, name: &[u8]) {
        wire::write(&mut self.bytes, b'D', &[&[STATEMENT], name, b"\0"]);
        let is_unnamed_portal = false;
        self.pending
            .push((Request::Describe { is_unnamed_portal }, purpose));
    }

    /// Describes the client's prepared statement, or else the text of its simple query. Like an execution, this takes
    /// the table locks, and fails if the text or the statement is no longer valid.
    pub(super) fn describe_read(&mut self, read: &Read, name: Option<&[u8]>) {
        if name.is_none() {
            self.parse(Purpose::Describe, b"", &read.sql, &[]);
        }
        self.describe(Purpose::Describe, name.unwrap_or_default());
        if name.is_none() {
            self.close(STATEMENT, b"");
        }
    }

    /// A simple query does this even in an aborted transaction.
    pub(crate) fn close_unnamed(&mut self) {
        self.close(STATEMENT, b"");
    }

    /// Leaves the unnamed statement as it is.
    pub(crate) fn describe_text(&mut self, purpose: Purpose, sql: &str, types: &[u32]) {
        self.parse(purpose, NAME, sql, types);
        self.describe(purpose, NAME);
        self.close(STATEMENT, NAME);
    }

    /// Parses and runs a statement, and leaves nothing behind.
    pub(crate) fn run(&mut self, purpose: Purpose, sql: &str, arguments: &[&str]) {
        self.parse(purpose, NAME, sql, &[]);
        self.execute(purpose, NAME, NAME, arguments);
        self.close(PORTAL, NAME);
        self.close(STATEMENT, NAME);
    }

    /// Runs a prepared statement, and leaves the unnamed portal alone.
    pub(crate) fn run_prepared(&mut self, purpose: Purpose, name: &str, arguments: &[&str]) {
        self.execute(purpose, NAME, name.as_bytes(), arguments);
        self.close(PORTAL, NAME);
    }

    /// Sets the savepoint of [`Self::recover`] through the unnamed statement and portal. A prepared statement could be
    /// missing, which would abort the transaction.
    pub(crate) fn set_savepoint(&mut self) {
        self.parse(Purpose::Savepoint, b"", "SAVEPOINT _gcache_proxy", &[]);
        self.execute(Purpose::Savepoint, b"", b"", &[]);
    }

    pub(crate) fn prepare(&mut self, purpose: Purpose, name: &str, sql: &str) {
        self.close(STATEMENT, name.as_bytes());
        self.parse(purpose, name.as_bytes(), sql, &[]);
    }

    /// Runs a check in the unnamed portal, which the client's read replaces in any case. After a hit, it is an
    /// exhausted portal like the read's own.
    pub(crate) fn check(
        &mut self,
        purpose: Purpose,
        name: &str,
        arguments: &[&str],
        keeps_portal: bool,
    ) {
        self.execute(purpose, b"", name.as_bytes(), arguments);
        if !keeps_portal {
            self.close(PORTAL, b"");
        }
    }

    /// Lets a transaction recover from the errors of the next requests, which must end with [`RELEASE`] there.
    pub(crate) fn begin_guard(&mut self, is_in_transaction: bool) {
        // An error may have left it.
        self.close(STATEMENT, NAME);
        if is_in_transaction {
            self.run(Purpose::Savepoint, "SAVEPOINT _gcache_proxy", &[]);
        }
    }

    /// Sends the requests of `body` with the current catalog. A transaction can recover from their errors.
    pub(super) fn protected(&mut self, is_in_transaction: bool, body: impl FnOnce(&mut Self)) {
        self.begin_guard(is_in_transaction);
        if is_in_transaction {
            self.parse(Purpose::Control, NAME, CATCH_UP, &[]);
            self.close(STATEMENT, NAME);
        }
        body(self);
        if is_in_transaction {
            self.run(Purpose::Control, RELEASE, &[]);
        }
    }

    /// Like [`Self::protected`], but the locks and local settings of `body` end with it. Adds a `Sync`.
    pub(crate) fn undone(&mut self, is_in_transaction: bool, body: impl FnOnce(&mut Self)) {
        self.protected(is_in_transaction, |it| {
            body(it);
            if is_in_transaction {
                it.run(Purpose::Control, "ROLLBACK TO _gcache_proxy", &[]);
            }
        });
        self.sync();
    }

    /// Returns a transaction to its state before a [protected](Self::protected) request that has failed.
    pub(crate) fn recover(&mut self) {
        self.close(PORTAL, NAME);
        self.close(STATEMENT, NAME);
        self.run(Purpose::Control, "ROLLBACK TO _gcache_proxy", &[]);
        self.run(Purpose::Control, RELEASE, &[]);
        self.sync();
    }

    /// What follows a round that has ended with this status, if the read is to go on or if it `fails`.
    pub(crate) fn after_failure(status: u8, has_savepoint: bool, fails: bool) -> Self {
        let mut requests = Self::default();
        if status == FAILED && has_savepoint {
            requests.recover();
        }
        // Only an error outside the savepoint releases the transaction's locks, as the read's would have.
        if fails && status != IDLE && (status != FAILED || has_savepoint) {
            requests.abort();
        }
        requests
    }

    /// Causes an error, which aborts the transaction as a cancelled read would.
    pub(crate) fn abort(&mut self) {
        wire::write(&mut self.bytes, b'E', &[CANCELLED_PORTAL, &[0; 5]]);
        self.pending.push((Request::Execute, Purpose::Control));
        self.sync();
    }

    pub(crate) fn sync(&mut self) {
        wire::write(&mut self.bytes, b'S', &[]);
        self.pending.push((Request::Sync, Purpose::Control));
    }

    pub(super) fn flush(&mut self) {
        wire::write(&mut self.bytes, b'H', &[]);
    }
}

/// The replies to one round of the proxy's requests.
#[derive(Debug, Default)]
pub(crate) struct Replies {
    parameters: Vec<u8>,
    pub(crate) description: Option<Description>,
    pub(crate) new_description: Option<Description>,
    /// The first row of each query.
    rows: Vec<(Purpose, Vec<u8>)>,
    pub(crate) error: Option<(Purpose, Vec<u8>)>,
    /// The request whose reply has been discarded for its size.
    pub(crate) oversized: Option<Purpose>,
    pub(crate) has_savepoint: bool,
    /// Whether the read's analysis has raised a notice, which a hit would omit.
    pub(crate) has_notice: bool,
    /// False if an earlier request of the client's has failed, so that the server has skipped these.
    pub(crate) has_any: bool,
}

impl Replies {
    pub(crate) fn add(&mut self, purpose: Purpose, kind: u8, body: &[u8]) {
        // The client's error can be followed by a notice.
        self.has_any |= !matches!(kind, b'Z' | b'N');
        match (kind, purpose) {
            (b't', _) => self.parameters = body.into(),
            (b'T', Purpose::Describe | Purpose::Rewritten) => {
                self.description = Description::parse(&self.parameters, body)
            }
            (b'T', _) => self.new_description = Description::parse(&self.parameters, body),
            (b'D', _) if self.row(purpose).is_none() => self.rows.push((purpose, body.into())),
            (b'E', _) if self.error.is_none() => self.error = Some((purpose, body.into())),
            (b'C', Purpose::Savepoint) => self.has_savepoint = true,
            (b'N', Purpose::Describe) => self.has_notice = true,
            _ => {}
        }
    }

    pub(crate) fn row(&self, purpose: Purpose) -> Option<&[u8]> {
        self.rows
            .iter()
            .find(|(it, _)| *it == purpose)
            .map(|(_, row)| &**row)
    }
}
