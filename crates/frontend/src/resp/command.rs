//! The supported commands and their syntax. Pure.

use super::errors::{ErrorReply, excerpt};
use super::output::Version;
use super::parser::Args;
use super::query::Query;
use gcache_types::token_proof::Challenge;

/// Upper bound of the length of a known command name.
const NAME_MAX_BYTES: usize = 16;

/// The maximum length of a connection name.
const CLIENT_NAME_MAX_BYTES: usize = 1_024;

const READ_THROUGH: &str = "gcache is read-through: change the row, commit, then DEL the key";

const NO_TRACKING: &str = "CLIENT TRACKING is not supported, because a client's copy could outlive an \
                           acknowledged DEL; disable client-side caching";

/// A command that operates on keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verb {
    Get,
    GetWithStatus,
    MultiGet,
    Exists,
    Ttl,
    PreciseTtl,
    Delete,
    Unlink,
    Expire,
    Query,
    QueryWithStatus,
    /// `GCACHE.SYNC`. Its only key is the cursor.
    Sync,
    /// `GCACHE.FEED`, which has the same arguments.
    Feed,
}

impl Verb {
    /// The command's name, for logs and traces.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::GetWithStatus => "GCACHE.GET",
            Self::MultiGet => "MGET",
            Self::Exists => "EXISTS",
            Self::Ttl => "TTL",
            Self::PreciseTtl => "PTTL",
            Self::Delete => "DEL",
            Self::Unlink => "UNLINK",
            Self::Expire => "GCACHE.EXPIRE",
            Self::Query | Self::QueryWithStatus => "GCACHE.QUERY",
            Self::Sync => "GCACHE.SYNC",
            Self::Feed => "GCACHE.FEED",
        }
    }

    pub(super) fn is_invalidation(self) -> bool {
        matches!(self, Self::Delete | Self::Unlink | Self::Expire)
    }

    pub(super) fn is_query(self) -> bool {
        matches!(self, Self::Query | Self::QueryWithStatus)
    }

    pub(super) fn has_cursor(self) -> bool {
        matches!(self, Self::Sync | Self::Feed)
    }

    pub(super) fn is_ttl(self) -> bool {
        matches!(self, Self::Ttl | Self::PreciseTtl)
    }

    /// Whether the reply contains the values that are read.
    pub(super) fn returns_values(self) -> bool {
        matches!(self, Self::Get | Self::GetWithStatus | Self::MultiGet) || self.is_query()
    }
}

/// A [`Verb`] with its arguments.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyCommand<'a> {
    pub(super) verb: Verb,
    /// At least one, each as `group:key`. For a query: all its arguments, which [`Query`] parses. For a sync: the
    /// group and the cursor.
    pub(super) keys: Args<'a>,
    /// The argument of `AFTER`.
    pub(super) after: Option<&'a [u8]>,
}

/// The arguments of `AUTH`.
#[derive(Clone, Copy)]
pub(super) struct Login<'a> {
    pub(super) user: Option<&'a [u8]>,
    pub(super) password: &'a [u8],
}

/// The arguments of `HELLO`.
#[derive(Clone, Copy, Default)]
pub(super) struct Hello<'a> {
    pub(super) version: Option<Version>,
    pub(super) login: Option<Login<'a>>,
    pub(super) name: Option<&'a [u8]>,
}

/// A syntactically valid command.
#[derive(Clone, Copy)]
pub(super) enum Command<'a> {
    Keys(KeyCommand<'a>),
    Hello(Hello<'a>),
    Auth(Login<'a>),
    /// `GCACHE.PROVE`.
    Prove(Challenge<'a>),
    Ping(Option<&'a [u8]>),
    Echo(&'a [u8]),
    Info,
    /// `GCACHE.SESSION` for this group.
    Session(&'a [u8]),
    /// `GCACHE.RECIPE`, with the arguments of a query.
    Recipe(Args<'a>),
    /// `GCACHE.REPORT`, with the group and the report.
    Report(Args<'a>),
    /// `SELECT 0` and `CLIENT SETINFO`, which have no effect.
    Ignored,
    SetName(&'a [u8]),
    GetName,
    ClientId,
    Multi,
    Exec,
    Discard,
    Quit,
}

/// Whether a command with this name is accepted without a valid token.
pub(super) fn needs_no_login(name: &[u8]) -> bool {
    let names: [&[u8]; 4] = [b"auth", b"hello", b"quit", b"gcache.prove"];
    names
        .iter()
        .any(|candidate| name.eq_ignore_ascii_case(candidate))
}

/// Recognizes a valid `GET` or `MGET`, more cheaply than [`parse`].
#[inline]
pub(super) fn parse_read(request: Args<'_>) -> Option<KeyCommand<'_>> {
    let verb = match (request.at(0), request.len()) {
        (b"GET" | b"get", 2) => Verb::Get,
        (b"MGET" | b"mget", 2..) => Verb::MultiGet,
        _ => return None,
    };
    let (keys, after) = (request.rest(), None);
    Some(KeyCommand { verb, keys, after })
}

/// Parses a request that has at least a name.
///
/// # Errors
/// The reply to an unknown, refused or invalid command.
pub(super) fn parse(request: Args<'_>) -> Result<Command<'_>, ErrorReply> {
    let mut buffer = [0; NAME_MAX_BYTES];
    let name = lowercase(request.at(0), &mut buffer);
    let args = request.rest();
    let keys = |verb| {
        let (keys, after) = (args, None);
        Command::Keys(KeyCommand { verb, keys, after })
    };
    let (command, is_valid) = match name {
        b"get" => (keys(Verb::Get), args.len() == 1),
        b"mget" => (keys(Verb::MultiGet), !args.is_empty()),
        b"exists" => (keys(Verb::Exists), !args.is_empty()),
        b"ttl" => (keys(Verb::Ttl), args.len() == 1),
        b"pttl" => (keys(Verb::PreciseTtl), args.len() == 1),
        b"del" => (keys(Verb::Delete), !args.is_empty()),
        b"unlink" => (keys(Verb::Unlink), !args.is_empty()),
        b"gcache.expire" => (keys(Verb::Expire), !args.is_empty()),
        b"gcache.get" if !args.is_empty() => return get_with_status(args),
        b"gcache.query" if Query::parse(args)?.has_status => (keys(Verb::QueryWithStatus), true),
        b"gcache.query" => (keys(Verb::Query), true),
        b"gcache.sync" => (keys(Verb::Sync), args.len() == 2),
        b"gcache.feed" => (keys(Verb::Feed), args.len() == 2),
        b"gcache.recipe" => (Command::Recipe(args), args.len() >= 2),
        b"gcache.session" => (Command::Session(args.at(0)), args.len() == 1),
        b"gcache.report" => (Command::Report(args), args.len() == 2),
        b"gcache.prove" if args.len() == 2 => return prove(args),
        b"hello" => return hello(args).map(Command::Hello),
        b"auth" if !args.is_empty() => return auth(args),
        b"client" if !args.is_empty() => return client(args),
        b"select" if args.len() == 1 => return select(args.at(0)),
        b"gcache.get" | b"gcache.prove" | b"auth" | b"client" | b"select" => {
            (Command::Ignored, false)
        }
        b"ping" if args.is_empty() => (Command::Ping(None), true),
        b"ping" => (Command::Ping(Some(args.at(0))), args.len() == 1),
        b"echo" => (Command::Echo(args.at(0)), args.len() == 1),
        b"info" => (Command::Info, true),
        b"multi" => (Command::Multi, args.is_empty()),
        b"exec" => (Command::Exec, args.is_empty()),
        b"discard" => (Command::Discard, args.is_empty()),
        b"quit" => (Command::Quit, true),
        _ if is_write(name) => return Err(ErrorReply::generic(READ_THROUGH)),
        _ => return Err(unknown(&excerpt(request.at(0)))),
    };
    if is_valid {
        Ok(command)
    } else {
        Err(arity(&excerpt(name)))
    }
}

/// Returns `name` in lowercase, or an empty slice if it is too long to be a known command.
fn lowercase<'a>(name: &[u8], buffer: &'a mut [u8; NAME_MAX_BYTES]) -> &'a [u8] {
    let Some(buffer) = buffer.get_mut(..name.len()) else {
        return &[];
    };
    buffer.copy_from_slice(name);
    buffer.make_ascii_lowercase();
    buffer
}

/// Whether the command would change a string or its lifetime.
///
/// Ignoring one would leave write-through code with stale values, and treating it as a delete would grant every `SET NX`
/// lock.
fn is_write(name: &[u8]) -> bool {
    const WRITES: &str = "set setex psetex setnx setrange setbit mset msetnx msetex getset getdel getex append \
                          incr incrby incrbyfloat decr decrby expire pexpire expireat pexpireat persist \
                          flushdb flushall";
    WRITES.split(' ').any(|write| write.as_bytes() == name)
}

// Arguments are not echoed, because they may be secrets.
fn unknown(name: &str) -> ErrorReply {
    ErrorReply::generic(&format!("unknown command '{name}'"))
}

fn arity(name: &str) -> ErrorReply {
    ErrorReply::generic(&format!("wrong number of arguments for '{name}' command"))
}

fn get_with_status(args: Args<'_>) -> Result<Command<'_>, ErrorReply> {
    let arg_is = |index, word: &[u8]| args.at(index).eq_ignore_ascii_case(word);
    let after = match args.len() {
        1 => None,
        3 if arg_is(1, b"after") && arg_is(2, b"now") => Some(&b"now"[..]),
        3 if arg_is(1, b"after") => Some(args.at(2)),
        _ => {
            let usage = "syntax error; expected GCACHE.GET key [AFTER token|now]";
            return Err(ErrorReply::generic(usage));
        }
    };
    let (verb, keys) = (Verb::GetWithStatus, args.slice(0..1));
    Ok(Command::Keys(KeyCommand { verb, keys, after }))
}

fn auth(args: Args<'_>) -> Result<Command<'_>, ErrorReply> {
    let (user, password) = match args.len() {
        1 => (None, args.at(0)),
        2 => (Some(args.at(0)), args.at(1)),
        _ => return Err(ErrorReply::generic("syntax error")),
    };
    Ok(Command::Auth(Login { user, password }))
}

fn prove(args: Args<'_>) -> Result<Command<'_>, ErrorReply> {
    let challenge = Challenge::parse(args.at(0), args.at(1));
    challenge
        .map(Command::Prove)
        .map_err(|error| ErrorReply::generic(&format!("syntax error; {error}")))
}

fn integer(text: &[u8]) -> Option<i64> {
    str::from_utf8(text).ok()?.parse().ok()
}

fn hello(args: Args<'_>) -> Result<Hello<'_>, ErrorReply> {
    let mut hello = Hello::default();
    if args.is_empty() {
        return Ok(hello);
    }
    hello.version = Some(match integer(args.at(0)) {
        Some(2) => Version::Resp2,
        Some(3) => Version::Resp3,
        Some(_) => return Err(ErrorReply::new("NOPROTO", "unsupported protocol version")),
        None => {
            let message = "Protocol version is not an integer or out of range";
            return Err(ErrorReply::generic(message));
        }
    });
    let mut options = args.rest();
    while !options.is_empty() {
        let used = if options.at(0).eq_ignore_ascii_case(b"auth") && options.len() >= 3 {
            let (user, password) = (Some(options.at(1)), options.at(2));
            hello.login = Some(Login { user, password });
            3
        } else if options.at(0).eq_ignore_ascii_case(b"setname") && options.len() >= 2 {
            hello.name = Some(client_name(options.at(1))?);
            2
        } else {
            let message =
                "Syntax error in HELLO option; expected AUTH user password or SETNAME name";
            return Err(ErrorReply::generic(message));
        };
        options = options.slice(used..options.len());
    }
    Ok(hello)
}

fn select(database: &[u8]) -> Result<Command<'static>, ErrorReply> {
    match integer(database) {
        Some(0) => Ok(Command::Ignored),
        Some(_) => Err(ErrorReply::generic("DB index is out of range")),
        None => Err(ErrorReply::generic(
            "value is not an integer or out of range",
        )),
    }
}

fn client(args: Args<'_>) -> Result<Command<'_>, ErrorReply> {
    let mut buffer = [0; NAME_MAX_BYTES];
    match (lowercase(args.at(0), &mut buffer), args.len() - 1) {
        (b"id", 0) => Ok(Command::ClientId),
        (b"getname", 0) => Ok(Command::GetName),
        (b"setname", 1) => client_name(args.at(1)).map(Command::SetName),
        (b"setinfo", 2) => set_info(args.at(1), args.at(2)),
        (name @ (b"id" | b"getname" | b"setname" | b"setinfo"), _) => {
            Err(arity(&format!("client|{}", excerpt(name))))
        }
        (b"tracking", _) => Err(ErrorReply::generic(NO_TRACKING)),
        _ => Err(unknown(&format!("CLIENT {}", excerpt(args.at(0))))),
    }
}

fn set_info(attribute: &[u8], value: &[u8]) -> Result<Command<'static>, ErrorReply> {
    let is_known =
        attribute.eq_ignore_ascii_case(b"lib-name") || attribute.eq_ignore_ascii_case(b"lib-ver");
    let attribute = excerpt(attribute);
    let message = if !is_known {
        format!("Unrecognized option '{attribute}'")
    } else if !value.iter().all(u8::is_ascii_graphic) {
        format!("{attribute} cannot contain spaces, newlines or special characters.")
    } else {
        return Ok(Command::Ignored);
    };
    Err(ErrorReply::generic(&message))
}

fn client_name(name: &[u8]) -> Result<&[u8], ErrorReply> {
    if name.len() > CLIENT_NAME_MAX_BYTES {
        let message = format!("Client names cannot be longer than {CLIENT_NAME_MAX_BYTES} bytes.");
        return Err(ErrorReply::generic(&message));
    }
    if !name.iter().all(u8::is_ascii_graphic) {
        let message = "Client names cannot contain spaces, newlines or special characters.";
        return Err(ErrorReply::generic(message));
    }
    Ok(name)
}

/// Splits `group:key` at the first colon, which no group name contains.
#[inline]
pub(super) fn split_key(name: &[u8]) -> Option<(&[u8], &[u8])> {
    let colon = name.iter().position(|&byte| byte == b':')?;
    Some((&name[..colon], &name[colon + 1..]))
}
