//! The table of cases. Each row says what every read and what every invalidation returns for one kind of key.

/// The state of the cluster. A test goes through these in order.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Stage {
    Healthy,
    /// The key's owner is dead and has not been replaced.
    OwnerDead,
    /// The key's owner is the only node left.
    NoQuorum,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Client {
    /// Uses the frontend that needs no token.
    Open,
    /// The others use the frontend with `access = "all"`.
    Anonymous,
    Reader,
    Writer,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Key {
    /// Its row is `old`, and it was never read.
    Uncached,
    /// Cached as `old`, and its row is `newer`.
    Outdated,
    /// The same, and expired.
    Expired,
    /// It has no row.
    Missing,
    Literal(&'static str),
    TooLong,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Expected {
    pub(super) status: u16,
    /// The value, or the problem's type.
    pub(super) content: &'static str,
    /// A part of the problem's `detail`.
    pub(super) message: &'static str,
    pub(super) detail: Option<&'static str>,
    pub(super) is_stale: bool,
    /// The `outcome` label of a single-key request.
    pub(super) outcome: &'static str,
    /// The most seconds for which HTTP caches may reuse the value of a single-key read.
    pub(super) reuse_seconds: u64,
    /// A multi-key request fails as a whole.
    pub(super) fails_request: bool,
}

/// The groups' `max_age`.
pub(super) const MAX_AGE_SECONDS: u64 = 60;

const DONE: Expected = Expected {
    status: 204,
    content: "",
    message: "",
    detail: None,
    is_stale: false,
    outcome: "ok",
    reuse_seconds: 0,
    fails_request: false,
};

const fn value(content: &'static str, outcome: &'static str) -> Expected {
    Expected {
        status: 200,
        content,
        outcome,
        reuse_seconds: MAX_AGE_SECONDS,
        ..DONE
    }
}

const fn problem(status: u16, content: &'static str, outcome: &'static str) -> Expected {
    Expected {
        status,
        content,
        outcome,
        ..DONE
    }
}

const fn rejected(status: u16, content: &'static str) -> Expected {
    Expected {
        fails_request: true,
        ..problem(status, content, "refused")
    }
}

impl Expected {
    const fn degraded(self, detail: &'static str, reuse_seconds: u64) -> Self {
        Self {
            detail: Some(detail),
            reuse_seconds,
            ..self
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Case {
    pub(super) stage: Stage,
    pub(super) client: Client,
    pub(super) group: &'static str,
    pub(super) key: Key,
    pub(super) cache_control: Option<&'static str>,
    pub(super) read: Expected,
    pub(super) invalidation: Expected,
}

const fn case(key: Key, read: Expected, invalidation: Expected) -> Case {
    Case {
        stage: Stage::Healthy,
        client: Client::Open,
        group: "ints",
        key,
        cache_control: None,
        read,
        invalidation,
    }
}

/// A key that every operation refuses with this `message`.
const fn bad_key(key: Key, message: &'static str) -> Case {
    let refused = Expected {
        message,
        ..problem(400, "bad-key", "refused")
    };
    case(key, refused, refused)
}

impl Case {
    const fn at(self, stage: Stage) -> Self {
        Self { stage, ..self }
    }

    const fn by(self, client: Client) -> Self {
        Self { client, ..self }
    }

    const fn of(self, group: &'static str) -> Self {
        Self { group, ..self }
    }

    const fn with(self, directive: &'static str) -> Self {
        Self {
            cache_control: Some(directive),
            ..self
        }
    }
}

const UUID: &str = "01890a5d-ac96-774b-bcce-b302099a8057";
const UPPER_CASE_UUID: &str = "01890A5D-AC96-774B-BCCE-B302099A8057";

const LOADED: Expected = value("old", "miss");
const CACHED: Expected = value("old", "hit");
const RELOADED: Expected = value("newer", "miss");
const STALE: Expected = Expected {
    is_stale: true,
    reuse_seconds: 0,
    ..value("old", "stale")
};
const NO_SUCH_KEY: Expected = problem(404, "no-such-key", "miss");
const NOT_CACHED: Expected = problem(504, "not-cached", "refused");
const UNREACHABLE: Expected = problem(503, "owner-unreachable", "failed");
const ISOLATED: Expected = problem(503, "isolated", "failed");
const NO_SUCH_GROUP: Expected = rejected(404, "no-such-group");
const NO_TOKEN: Expected = rejected(401, "no-token");
const NOT_ALLOWED: Expected = rejected(403, "not-allowed");

#[rustfmt::skip]
pub(super) const CASES: &[Case] = {
    use Client::{Anonymous, Reader, Writer};
    use Key::{Expired, Literal, Missing, Outdated, TooLong, Uncached};
    use Stage::{NoQuorum, OwnerDead};
    &[
        // Validation
        bad_key(Literal(UPPER_CASE_UUID), UUID).of("uuids"),
        bad_key(Literal("07"), "7"),
        bad_key(Literal("07"), "7").with("no-cache"),
        bad_key(Literal("1/"), "integer"),
        bad_key(Literal("delete"), "integer"),
        bad_key(Literal(""), "empty"),
        bad_key(TooLong, "at most 512"),
        case(Literal("1"), NO_SUCH_GROUP, NO_SUCH_GROUP).of("unknown"),
        // Freshness and request directives
        case(Uncached, LOADED, DONE),
        case(Outdated, CACHED, DONE),
        case(Missing, NO_SUCH_KEY, DONE),
        case(Expired, STALE, DONE).of("lazy"),
        case(Uncached, NOT_CACHED, DONE).with("only-if-cached"),
        case(Outdated, CACHED, DONE).with("only-if-cached"),
        case(Outdated, CACHED, DONE).with("no-cache, only-if-cached"),
        case(Outdated, RELOADED, DONE).with("no-cache"),
        // Tokens
        case(Uncached, NO_TOKEN, NO_TOKEN).by(Anonymous),
        case(Uncached, LOADED, NOT_ALLOWED).by(Reader),
        case(Missing, NO_SUCH_KEY, DONE).by(Writer),
        case(Literal("1"), NO_SUCH_GROUP, NO_SUCH_GROUP).of("unknown").by(Writer),
        case(Outdated, CACHED, NOT_ALLOWED).with("no-cache").by(Reader),
        case(Outdated, RELOADED, DONE).with("no-cache").by(Writer),
        // Failures
        case(Uncached, LOADED.degraded("standby", 2), UNREACHABLE).at(OwnerDead),
        case(Missing, NO_SUCH_KEY.degraded("standby", 0), UNREACHABLE).at(OwnerDead),
        case(Outdated, RELOADED.degraded("last-resort", 0), UNREACHABLE).with("no-cache").at(OwnerDead),
        case(Uncached, LOADED.degraded("isolated", 2), ISOLATED).at(NoQuorum),
        case(Outdated, RELOADED.degraded("isolated", 0), ISOLATED).with("no-cache").at(NoQuorum),
    ]
};
