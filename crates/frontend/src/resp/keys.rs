//! Resolves a command's `group:key` names: the request core authorizes and validates all of them before any starts.
//!
//! An invalid key rejects a read. An invalidation skips it, because the other keys would otherwise stay stale.

use std::num::NonZeroU16;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use http::StatusCode;

use super::command::{KeyCommand, Verb, split_key};
use super::errors::{ErrorReply, excerpt};
use super::query::{ColumnsId, Query, require_statements};
use super::store::check_cursor;
use crate::request::{Admitted, Core, Credential, Problem};
use crate::route::ReadMode;
use gcache_core::topology::model::group::CacheGroup;
use gcache_core::topology::view::View;
use gcache_runtime::config::Scope;

/// The size of the allocations that a connection's keys share.
const KEY_BUFFER_BYTES: usize = 1_024;

/// An arena for keys in flight. A slice of the input would keep the whole input buffer alive, and copying each key
/// separately would cost an allocation per key.
#[derive(Default)]
pub(super) struct KeyBuffer(BytesMut);

impl KeyBuffer {
    pub(super) fn copy(&mut self, key: &[u8]) -> Bytes {
        if !self.0.try_reclaim(key.len()) {
            self.0 = BytesMut::with_capacity(KEY_BUFFER_BYTES.max(key.len()));
        }
        self.0.extend_from_slice(key);
        self.0.split().freeze()
    }
}

/// The properties that all keys of a command share.
pub(super) struct ResolvedCommand<'a> {
    pub(super) mode: ReadMode,
    /// A query's `WAIT`.
    pub(super) wait_ms: Option<NonZeroU16>,
    /// A query's `COLUMNS`.
    pub(super) known_columns: Option<ColumnsId>,
    /// The name of the token, if one was needed.
    pub(super) token: Option<&'a str>,
    /// The error of the first key that an invalidation has skipped.
    pub(super) skipped: Option<ErrorReply>,
}

/// Passes each valid key of `command` to `on_key`, with its group, and counts the use of the token.
///
/// # Errors
/// The command is rejected. The caller must discard the keys that it was given.
pub(super) fn resolve<'a>(
    core: &'a Core,
    credential: &Credential,
    command: KeyCommand<'_>,
    buffer: &mut KeyBuffer,
    on_key: impl FnMut(&Arc<CacheGroup>, Bytes),
) -> Result<ResolvedCommand<'a>, ErrorReply> {
    visit(core, credential, command, true, buffer, on_key)
}

/// Checks a command that will be resolved later.
///
/// # Errors
/// As [`resolve`].
pub(super) fn check(
    core: &Core,
    credential: &Credential,
    command: KeyCommand<'_>,
) -> Result<(), ErrorReply> {
    let mut buffer = KeyBuffer::default();
    visit(core, credential, command, false, &mut buffer, |_, _| ()).map(drop)
}

fn visit<'a>(
    core: &'a Core,
    credential: &Credential,
    command: KeyCommand<'_>,
    mut counts_token: bool,
    buffer: &mut KeyBuffer,
    mut on_key: impl FnMut(&Arc<CacheGroup>, Bytes),
) -> Result<ResolvedCommand<'a>, ErrorReply> {
    if command.verb.is_query() || command.verb.has_cursor() {
        return visit_query(core, credential, command, counts_token, on_key);
    }
    let scope = if command.verb.is_invalidation() {
        Scope::Delete
    } else {
        Scope::Read
    };
    // Without a valid token, report only the authentication failure, so that other errors leak no information.
    let invalid = |error: ErrorReply| {
        if core.guard.needs_token(credential, scope)
            && let Err(refusal) = core.authenticate(credential, None)
        {
            return Problem::no_access(refusal).into();
        }
        error
    };
    let result = core.check_key_count(command.keys.len());
    result.map_err(|problem| invalid(problem.into()))?;
    let mut mode = read_mode(command.verb);
    let mut last: Option<Admitted> = None;
    let mut visit_key = |name: &[u8]| {
        let (group, key) = split_key(name).ok_or_else(|| invalid(without_group(name)))?;
        let admitted = match last {
            Some(ref last) if last.group.name.as_bytes() == group => last,
            _ => {
                let group = String::from_utf8_lossy(group);
                let admitted = if std::mem::take(&mut counts_token) {
                    core.admit(credential, scope, &group)
                } else {
                    core.check(credential, scope, &group)
                };
                last.insert(admitted.map_err(|problem| {
                    let is_forbidden = problem.status() == StatusCode::FORBIDDEN;
                    ErrorReply::from_problem(&problem, is_forbidden.then_some(name))
                })?)
            }
        };
        let group = &admitted.group;
        if let Some(after) = command.after {
            mode = mode.after(Some(core.parse_after(group, after)?));
        }
        let key = Core::key(group, buffer.copy(key));
        let failed_key = (command.keys.len() > 1).then_some(name);
        on_key(
            group,
            key.map_err(|problem| ErrorReply::from_problem(&problem, failed_key))?,
        );
        Ok::<(), ErrorReply>(())
    };
    let mut skipped = None;
    for name in command.keys.iter() {
        match visit_key(name) {
            Ok(()) => {}
            Err(error) if scope == Scope::Delete && error.is_invalid_input() => {
                skipped.get_or_insert(error);
            }
            Err(error) => return Err(error),
        }
    }
    let token = last.and_then(|admitted| core.guard.name(admitted.grant));
    Ok(ResolvedCommand {
        mode,
        wait_ms: None,
        known_columns: None,
        token,
        skipped,
    })
}

fn read_mode(verb: Verb) -> ReadMode {
    match verb {
        _ if verb.is_ttl() => ReadMode::CachedOnly,
        Verb::GetWithStatus | Verb::QueryWithStatus => ReadMode::Normal,
        _ => ReadMode::Unmarked,
    }
}

/// A query has the key of the statement that it matches, or no key. A sync has its cursor.
fn visit_query<'a>(
    core: &'a Core,
    credential: &Credential,
    command: KeyCommand<'_>,
    is_executed: bool,
    mut on_key: impl FnMut(&Arc<CacheGroup>, Bytes),
) -> Result<ResolvedCommand<'a>, ErrorReply> {
    // Before the group, which is then at least as new.
    let epoch = core.router.with_view(View::epoch);
    let authorize = if is_executed {
        Core::admit
    } else {
        Core::check
    };
    let Admitted { group, grant } = authorize(
        core,
        credential,
        Scope::Read,
        &String::from_utf8_lossy(command.keys.at(0)),
    )?;
    require_statements(&group)?;
    let mut resolved = ResolvedCommand {
        mode: ReadMode::Unmarked,
        wait_ms: None,
        known_columns: None,
        token: core.guard.name(grant),
        skipped: None,
    };
    if command.verb.has_cursor() {
        check_cursor(command.verb, command.keys.at(1))?;
        on_key(&group, Bytes::copy_from_slice(command.keys.at(1)));
        return Ok(resolved);
    }
    let query = Query::parse(command.keys)?;
    let after = query
        .after
        .map(|token| core.parse_after(&group, token))
        .transpose()?;
    if is_executed
        && let Some(key) = query.with_read(|read| core.router.match_statement(&group, read))
    {
        on_key(&group, key);
    }
    let mode = if query.is_cached_only {
        ReadMode::CachedOnly
    } else {
        read_mode(command.verb)
    };
    // A read by text that may not use the cache is declined.
    resolved.mode = if epoch < query.epoch {
        ReadMode::BYPASS
    } else {
        mode.after(after)
    };
    (resolved.wait_ms, resolved.known_columns) = (query.wait_ms, query.known_columns);
    Ok(resolved)
}

fn without_group(name: &[u8]) -> ErrorReply {
    let detail = format!("expected group:key, but got \"{}\"", excerpt(name));
    Problem::invalid_key(detail).into()
}
