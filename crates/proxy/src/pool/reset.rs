//! Writes the requests that make a used session like a new one, and judges their replies. Pure.
//!
//! `DISCARD ALL` would also drop the proxy's prepared statements and their plans, so this takes its other steps.

use std::sync::LazyLock;

use xxhash_rust::xxh3::xxh3_128;

use super::traces::Traces;
use crate::check::exchange::{Purpose, Requests};
use crate::check::queries::with_qualified_operators;
use crate::prepared::reserved::is_reserved;
use crate::protocol::wire::{self, Reader};

static IDENTITY: LazyLock<String> =
    LazyLock::new(|| with_qualified_operators(include_str!("identity.sql")));
static LEFTOVERS: LazyLock<String> =
    LazyLock::new(|| with_qualified_operators(include_str!("leftovers.sql")));

/// The seed comes from the server's strong source, so that no log shows it.
const STATE: &str = "SELECT current_user, pg_catalog.pg_my_temp_schema(), pg_catalog.pg_advisory_unlock_all(), \
    pg_catalog.setseed(pg_catalog.float8div(\
    pg_catalog.uuid_hash_extended(pg_catalog.gen_random_uuid(), 0), '9223372036854775808'))";

/// With the client's default, its transaction could wait for others.
const COMMANDS: &str = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SET SESSION AUTHORIZATION DEFAULT; \
    RESET ROLE; RESET ALL; CLOSE ALL; UNLISTEN *; DISCARD SEQUENCES; EXECUTE _gcache_proxy_state";

/// The listing is not prepared, because it must also find a statement that has replaced one of the proxy's.
const SEARCH: &str = "; EXECUTE _gcache_proxy_leftovers; SELECT 'statement', name \
    FROM pg_catalog.pg_prepared_statement() WHERE from_sql OR NOT pg_catalog.starts_with(name, '_gcache_proxy')";

/// A new session.
pub(crate) struct Identity {
    /// Sessions with the same hash have started in the same state.
    pub(crate) hash: u128,
    role: Box<[u8]>,
    /// Whether a function takes the type of a variable from a table, which no reset makes it do again.
    has_derived_types: bool,
}

fn write_query(out: &mut Vec<u8>, parts: &[&str]) {
    wire::write(out, b'Q', &[parts.concat().as_bytes(), b"\0"]);
}

/// `None` if there is an error.
fn rows(replies: &[u8]) -> Option<Vec<Vec<&[u8]>>> {
    let rows = wire::messages(replies).filter(|it| matches!(it.kind, b'D' | b'E'));
    rows.map(|it| (it.kind == b'D').then(|| Reader(it.body).list(|it| it.value()?))?)
        .collect()
}

impl Identity {
    pub(crate) fn request() -> Vec<u8> {
        let mut out = Vec::new();
        write_query(&mut out, &[&IDENTITY]);
        out
    }

    /// `None` if the connection cannot be reused, as with a login trigger, or another pooler behind the proxy.
    pub(crate) fn new(replies: &[u8], traces: &Traces) -> Option<Self> {
        let [process, role, b"f", derives, state] = rows(replies)?.first()?[..] else {
            return None;
        };
        let own = Reader(&traces.server_key).u32()?.to_string();
        (process == own.as_bytes()).then(|| Self {
            hash: xxh3_128(&[&traces.greeting(role), derives, state].concat()),
            role: role.into(),
            has_derived_types: derives == b"t",
        })
    }

    /// Takes the replies to [`request`]. Returns the requests that remain, or `None` if the connection must be closed.
    pub(crate) fn judge(&self, replies: &[u8]) -> Option<Vec<u8>> {
        let (rows, mut requests) = (rows(replies)?, Requests::default());
        let (state, leftovers) = rows.split_first()?;
        // A temporary schema stays in the search path, even if it is empty.
        (state.get(..2)? == [&*self.role, b"0"]).then_some(())?;
        let mut last = None;
        for row in leftovers {
            match row[..] {
                [b"statement", name] if !is_reserved(name) => {
                    wire::write(&mut requests.bytes, b'C', &[b"S", name, b"\0"]);
                    last.get_or_insert("");
                }
                [b"plpgsql", _] if self.has_derived_types => return None,
                [b"plpgsql" | b"plans", _] => last = Some("DISCARD PLANS"),
                _ => return None,
            }
        }
        if let Some(sql) = last {
            write_query(&mut requests.bytes, &[sql]);
        }
        Some(requests.bytes)
    }
}

/// `is_plain` means that the client has run only plain commands and plain reads.
pub(crate) fn request(traces: &mut Traces, is_in_transaction: bool, is_plain: bool) -> Vec<u8> {
    let mut requests = Requests::default();
    if is_in_transaction {
        write_query(&mut requests.bytes, &["ROLLBACK"]);
    }
    if !std::mem::replace(&mut traces.has_reset, true) {
        write_query(&mut requests.bytes, &["RESET ALL"]);
        requests.prepare(Purpose::Control, "_gcache_proxy_state", STATE);
        requests.prepare(Purpose::Control, "_gcache_proxy_leftovers", &LEFTOVERS);
    }
    let search = if is_plain { "" } else { SEARCH };
    write_query(&mut requests.bytes, &[COMMANDS, search]);
    requests.bytes
}
