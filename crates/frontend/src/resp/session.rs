//! A connection's state: protocol version, credential, name and transaction. It responds to every command that has no
//! keys.

use std::sync::Arc;
use std::time::Duration;

use super::command::{self, Command, Hello, KeyCommand, Login};
use super::errors::ErrorReply;
use super::output::{self, Version};
use super::parser::Args;
use super::query::Query;
use super::stats::{KeyCounts, REDIS_VERSION, Stats};
use super::{keys, query, store};
use crate::request::{ConnectionPermit, Core, Credential, Problem};
use crate::response_budget::Reservation;
use crate::route::RouteError;
use gcache_core::topology::model::group::CacheGroup;
use gcache_runtime::config::Scope;
use gcache_sql::usage::Usage;
use gcache_types::token_proof::Ends;

/// The maximum command size before authentication.
const UNAUTHENTICATED_MAX_BYTES: usize = 16 << 10;

const WRONG_USER_OR_TOKEN: &str =
    "unknown token or wrong user name; the user must be \"default\" or the token's name";

const OK: &[u8] = b"+OK\r\n";

/// The connection's next step for a request.
pub(super) enum Action<'a> {
    Reply(Vec<u8>),
    Keys(KeyCommand<'a>),
    /// Send the header, then handle these encoded commands as if they had just arrived.
    Execute {
        header: Vec<u8>,
        commands: Vec<u8>,
    },
    /// Send the reply and close.
    Quit(Vec<u8>),
}

/// The commands between `MULTI` and `EXEC`. They stay encoded, so that their limit in bytes also limits their memory.
struct Transaction {
    commands: Vec<u8>,
    /// The commands' reservation in `frontend.max_unread`; `None` once the transaction is aborted.
    reservation: Option<Reservation>,
    count: usize,
}

/// What is known about a connection before its first command.
#[derive(Clone, Copy)]
pub(super) struct ConnectionInfo {
    pub(super) id: u64,
    pub(super) ends: Option<Ends>,
    /// The client is root or the user of this process. False if that does not matter.
    pub(super) is_own_user: bool,
}

pub(super) struct Session<'a> {
    core: &'a Core,
    stats: &'a Stats,
    info: ConnectionInfo,
    pub(super) version: Version,
    pub(super) credential: Credential,
    /// Reads need a token, and no valid one has been sent.
    needs_login: bool,
    /// Counts the connection for the token of its login.
    permit: Option<ConnectionPermit>,
    /// The token of a login has reached its connection limit, so the connection must close.
    pub(super) is_refused: bool,
    name: Vec<u8>,
    transaction: Option<Transaction>,
}

impl<'a> Session<'a> {
    pub(super) fn new(core: &'a Core, stats: &'a Stats, info: ConnectionInfo) -> Self {
        let credential = core.guard.anonymous(info.is_own_user);
        Self {
            core,
            stats,
            info,
            version: Version::Resp2,
            credential,
            needs_login: core.guard.needs_token(&credential, Scope::Read),
            permit: None,
            is_refused: false,
            name: Vec::new(),
            transaction: None,
        }
    }

    /// Adds to the totals of the port and of the connection's token.
    #[inline]
    pub(super) fn count(&self, commands: u64, keys: &KeyCounts) {
        self.stats.add(commands, keys);
        if keys.misses > 0
            && let Some(permit) = &self.permit
        {
            permit.count_misses(keys.misses);
        }
    }

    pub(super) fn needs_login(&self) -> bool {
        self.needs_login
    }

    pub(super) fn is_in_transaction(&self) -> bool {
        self.transaction.is_some()
    }

    /// The size limit of the next command.
    pub(super) fn max_command_bytes(&self) -> usize {
        let configured = usize::try_from(self.core.limits.max_body_bytes).unwrap_or(usize::MAX);
        if self.needs_login {
            configured.min(UNAUTHENTICATED_MAX_BYTES)
        } else {
            configured
        }
    }

    /// Handles a request that has at least a name. The caller must authorize an [`Action::Keys`].
    ///
    /// # Errors
    /// The reply to a rejected command. A command that cannot be queued also aborts its transaction.
    pub(super) fn handle<'r>(&mut self, request: Args<'r>) -> Result<Action<'r>, ErrorReply> {
        let action = match self.validate(request) {
            Ok(command @ (Command::Multi | Command::Exec | Command::Discard | Command::Quit)) => {
                return self.run(command);
            }
            Ok(command) if self.is_in_transaction() => self.enqueue(command, request),
            Ok(command) => return self.run(command),
            // Clients assume that EXEC ends the transaction, and would interpret each later QUEUED as a value.
            Err(error)
                if self.is_in_transaction() && request.at(0).eq_ignore_ascii_case(b"exec") =>
            {
                self.transaction = None;
                return Err(error.aborting());
            }
            Err(error) => Err(error),
        };
        if let (Err(_), Some(transaction)) = (&action, &mut self.transaction) {
            transaction.commands = Vec::new();
            transaction.reservation = None;
        }
        action
    }

    fn validate<'r>(&self, request: Args<'r>) -> Result<Command<'r>, ErrorReply> {
        let command = command::parse(request);
        // The token of a command with keys is checked for each of its groups.
        let has_keys = matches!(command, Ok(Command::Keys(_)));
        // A client whose token was revoked must be able to leave its transaction.
        let is_leaving = matches!(command, Ok(Command::Discard)) && self.is_in_transaction();
        if !has_keys && !is_leaving && !command::needs_no_login(request.at(0)) {
            self.require_login()?;
        }
        command
    }

    /// Fails if reads need a token, and the connection's is missing or has been revoked.
    fn require_login(&self) -> Result<(), ErrorReply> {
        if !self.core.guard.needs_token(&self.credential, Scope::Read) {
            return Ok(());
        }
        let result = self.core.authenticate(&self.credential, None);
        result.map_err(|refusal| Problem::no_access(refusal).into())
    }

    fn run<'r>(&mut self, command: Command<'r>) -> Result<Action<'r>, ErrorReply> {
        let mut reply = Vec::new();
        match command {
            Command::Keys(command) => return Ok(Action::Keys(command)),
            Command::Quit => return Ok(Action::Quit(OK.into())),
            Command::Exec => return self.execute(),
            Command::Hello(hello) => self.hello(hello, &mut reply)?,
            Command::Ping(message) => {
                self.core.check_serving()?;
                match message {
                    Some(message) => output::bulk(&mut reply, message),
                    None => reply.extend_from_slice(b"+PONG\r\n"),
                }
            }
            Command::Echo(message) => output::bulk(&mut reply, message),
            Command::Info => {
                let info = self.stats.info(self.core.check_serving().is_ok());
                output::text(&mut reply, self.version, &info);
            }
            Command::Session(name) => {
                let group = self.statement_group(name)?;
                self.json(&mut reply, query::describe_session(self.core, &group));
            }
            Command::Recipe(args) => {
                let (group, query) = (self.statement_group(args.at(0))?, Query::parse(args)?);
                self.json(
                    &mut reply,
                    store::describe_recipe(self.core, &group, &query),
                );
            }
            Command::Report(args) => {
                let group = self.statement_group(args.at(0))?;
                let usage = Usage::parse(args.at(1)).map_err(ErrorReply::generic)?;
                self.core.reports.add(group.id, usage);
            }
            Command::ClientId => output::integer(&mut reply, self.info.id),
            Command::GetName if self.name.is_empty() => output::null(&mut reply, self.version),
            Command::GetName => output::bulk(&mut reply, &self.name),
            Command::SetName(name) => self.name = name.into(),
            Command::Auth(login) => self.log_in(login)?,
            Command::Prove(challenge) => {
                let fields = self.core.prove(challenge, self.info.ends)?;
                output::array(&mut reply, fields.len());
                for field in fields {
                    output::bulk(&mut reply, field.as_bytes());
                }
            }
            Command::Ignored => {}
            Command::Multi if self.is_in_transaction() => {
                return Err(ErrorReply::generic("MULTI calls can not be nested"));
            }
            Command::Multi => {
                self.transaction = Some(Transaction {
                    commands: Vec::new(),
                    reservation: Some(self.core.router.gate().reserve()),
                    count: 0,
                });
            }
            Command::Discard => drop(self.end_transaction("DISCARD")?),
        }
        if reply.is_empty() {
            reply.extend_from_slice(OK);
        }
        Ok(Action::Reply(reply))
    }

    fn json(&self, reply: &mut Vec<u8>, text: Option<String>) {
        match text {
            Some(text) => output::bulk(reply, text.as_bytes()),
            None => output::null(reply, self.version),
        }
    }

    fn statement_group(&self, name: &[u8]) -> Result<Arc<CacheGroup>, ErrorReply> {
        let name = String::from_utf8_lossy(name);
        let group = self.core.admit(&self.credential, Scope::Read, &name)?.group;
        query::require_statements(&group).map(|()| group)
    }

    /// Authenticates the connection. A failed attempt keeps the previous credential.
    fn log_in(&mut self, login: Login<'_>) -> Result<(), ErrorReply> {
        let guard = &self.core.guard;
        // redis-cli sends an empty name for a URL that has only a password.
        let user = login.user.filter(|user| !matches!(*user, b"default" | b""));
        let credential = self.credential.with_token(login.password);
        if !guard.has_tokens() && !guard.needs_token(&credential, Scope::Read) && user.is_none() {
            if login.user.is_some() {
                // Any password is accepted, and it may be or become a group's token.
                self.credential = credential;
                return Ok(());
            } else if !self.core.has_group_tokens() {
                // redis-py recognizes this exact text.
                let message = "AUTH <password> called without any password configured for the default user. \
                               Are you sure your configuration is correct?";
                return Err(ErrorReply::generic(message));
            }
        }
        let result = self.core.authenticate(&credential, user);
        result.map_err(|refusal| match user {
            Some(_) => Problem::no_access(refusal).with_detail(WRONG_USER_OR_TOKEN),
            None => self.core.no_access(refusal),
        })?;
        let assigned = guard.assign_connection(&credential, user, &mut self.permit);
        self.is_refused = assigned.is_err();
        assigned?;
        (self.credential, self.needs_login) = (credential, false);
        Ok(())
    }

    fn hello(&mut self, hello: Hello<'_>, reply: &mut Vec<u8>) -> Result<(), ErrorReply> {
        match hello.login {
            Some(login) => self.log_in(login)?,
            None => self.require_login()?,
        }
        self.version = hello.version.unwrap_or(self.version);
        if let Some(name) = hello.name {
            self.name = name.into();
        }
        let strings = |reply: &mut Vec<u8>, strings: &[&str]| {
            for string in strings {
                output::bulk(reply, string.as_bytes());
            }
        };
        output::map(reply, self.version, 7);
        strings(reply, &["server", "gcache", "version", REDIS_VERSION]);
        strings(reply, &["proto"]);
        output::integer(reply, self.version as u8);
        strings(reply, &["id"]);
        output::integer(reply, self.info.id);
        strings(reply, &["mode", "standalone", "role", "master", "modules"]);
        output::array(reply, 0);
        Ok(())
    }

    /// Adds a command to the open transaction, unless it would be rejected.
    fn enqueue(
        &mut self,
        command: Command<'_>,
        request: Args<'_>,
    ) -> Result<Action<'static>, ErrorReply> {
        if let Command::Keys(command) = command {
            keys::check(self.core, &self.credential, command)?;
        }
        let max_bytes = self.core.limits.max_body_bytes;
        if let Some(transaction) = &mut self.transaction
            && let Some(reservation) = &mut transaction.reservation
        {
            let before = transaction.commands.len();
            output::array(&mut transaction.commands, request.len());
            for arg in request.iter() {
                output::bulk(&mut transaction.commands, arg);
            }
            transaction.count += 1;
            if transaction.commands.len() as u64 > max_bytes {
                return Err(Problem::body_too_large(max_bytes).into());
            }
            if !reservation.grow(transaction.commands.len() - before) {
                let reason = RouteError::Overloaded("frontend.max_unread");
                return Err(Problem::from_route(reason, Duration::default).into());
            }
        }
        Ok(Action::Reply(b"+QUEUED\r\n".into()))
    }

    fn end_transaction(&mut self, command: &str) -> Result<Transaction, ErrorReply> {
        let transaction = self.transaction.take();
        transaction.ok_or_else(|| ErrorReply::generic(&format!("{command} without MULTI")))
    }

    fn execute(&mut self) -> Result<Action<'static>, ErrorReply> {
        let transaction = self.end_transaction("EXEC")?;
        if transaction.reservation.is_none() {
            let message = "Transaction discarded because of previous errors.";
            return Err(ErrorReply::new("EXECABORT", message));
        }
        let (mut header, commands) = (Vec::new(), transaction.commands);
        output::array(&mut header, transaction.count);
        Ok(Action::Execute { header, commands })
    }
}
