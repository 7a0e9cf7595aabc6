//! `GCACHE.SYNC` and `GCACHE.RECIPE`, with which driver hooks keep results in their own process.

use bytes::Bytes;
use serde_json::{Value, json};

use super::command::Verb;
use super::errors::ErrorReply;
use super::query::Query;
use crate::request::Core;
use gcache_core::changes::tags::{Cursor, SyncPoint, bulk_tag, seed, slot};
use gcache_core::topology::model::group::CacheGroup;
use gcache_sql::TextRead;
use gcache_sql::matching::recipe::describe;
use gcache_sql::matching::request::Request;

/// The cursor of a client without results.
const FIRST_CURSOR: &[u8] = b"0";

/// The feed takes any shorter cursor that it does not know for a gap.
const MAX_FEED_CURSOR_BYTES: usize = 64;

pub(super) fn check_cursor(verb: Verb, text: &[u8]) -> Result<(), ErrorReply> {
    let is_valid = match verb {
        Verb::Feed => text.len() <= MAX_FEED_CURSOR_BYTES,
        _ => text == FIRST_CURSOR || Cursor::parse(text).is_some(),
    };
    let error = || {
        format!(
            "the cursor must be 0, or that of an earlier {}",
            verb.name()
        )
    };
    is_valid
        .then_some(())
        .ok_or_else(|| ErrorReply::generic(&error()))
}

/// The reply for the client that has sent `cursor`.
pub(super) fn describe_sync(point: &SyncPoint, cursor: Option<Cursor>) -> Bytes {
    // JavaScript cannot parse 64-bit numbers.
    let statements = (point.statements_for(cursor))
        .map(|ids| ids.iter().map(|id| format!("{id:016x}")).collect::<Value>());
    let reply = json!({
        "cursor": point.cursor().encode(),
        "position": point.position.to_string(),
        "epoch": point.epoch.to_string(),
        "tags": point.tags_for(cursor),
        "statements": statements,
    });
    reply.to_string().into()
}

/// `None` if no statement matches, and an empty object if these arguments or the present admissions give no recipe.
pub(super) fn describe_recipe(
    core: &Core,
    group: &CacheGroup,
    query: &Query<'_>,
) -> Option<String> {
    query.with_read(|read| {
        let key = core.router.match_statement(group, read)?;
        let recipe = recipe_of(core, group, read?, &key);
        Some(recipe.unwrap_or_else(|| json!({})).to_string())
    })
}

fn recipe_of(core: &Core, group: &CacheGroup, read: TextRead<'_>, key: &[u8]) -> Option<Value> {
    let (statements, derivation) = (group.statements()?, group.derivation.as_deref()?);
    let request = Request::parse(statements, Some(derivation), key).ok()?;
    // The hook's own hits are invisible, so this keeps a learned statement from expiring.
    core.router.record_use(group, request.name);
    // A literal can be a relative date.
    request.version_keys()?;
    let hashes = |prefix: &[u8]| (seed(prefix), slot(bulk_tag(seed(prefix))));
    let sources = statements.sources_of(derivation, read)?;
    describe(derivation, request.name, &sources, hashes)
}
