//! One call to the origin, for a batch of loads.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::revalidate::ResultLoad;
use super::{LoaderState, PendingLoad, Settings};
use gcache_core::cache::{Fallback, LoadError, LoadErrorKind};
use gcache_core::topology::model::group::{CacheGroup, OnPrimaryDown};
use gcache_postgres::{FallbackRequest, Row, ValueLimit, incomplete_load};
use gcache_runtime::task::boxed;
use gcache_runtime::trace::{Span, SpanKind};
use gcache_types::entry_key::EntryKind;
use gcache_types::ids::GroupId;
use gcache_types::overload::queues::{Class, QueueId};
use gcache_types::overload::slots::MAX_EXECUTION;

/// Minimum time without a response before the primary counts as unreachable, regardless of deadlines.
const MIN_SILENCE: Duration = Duration::from_millis(100);

/// How often a load that has outlasted `origin.timeout` checks that it is still needed.
const EXTENSION: Duration = Duration::from_millis(100);

/// Completes a batch, by revalidation or with a call to the origin.
pub(super) async fn run(
    shared: Arc<LoaderState>,
    (group, class): QueueId,
    mut batch: Vec<PendingLoad>,
) {
    let view = Arc::clone(&shared.view.borrow());
    let Some(group) = view.cache_group(group).cloned() else {
        return fail_removed(&shared, batch);
    };
    let keys: Vec<Bytes> = batch
        .iter()
        .map(|pending| Bytes::copy_from_slice(pending.lead.key()))
        .collect();
    // A statement's result is alone in its batch.
    let mut result = (batch.first()).and_then(|it| ResultLoad::of(&shared, &group, it, &keys[0]));
    if let Some(result) = &mut result {
        result.find_plan().await;
        if class == Class::Miss
            && let Some((entry, record)) = result.predecessor(&batch[0].lead)
            && boxed(result.revalidate(&keys[0], entry.value(), record)).await
        {
            return shared.finish_revalidated(batch.remove(0).lead, &entry);
        }
    }
    call_origin(&shared, (&group, class), &keys, batch, result).await;
}

/// Each load completes as soon as its row arrives.
async fn call_origin(
    shared: &LoaderState,
    (group, class): (&CacheGroup, Class),
    keys: &[Bytes],
    batch: Vec<PendingLoad>,
    result: Option<ResultLoad<'_>>,
) {
    let (started, call_start) = (shared.clock.now(), Instant::now());
    // The kinds differ only if the group has just been redefined for rows.
    let kind = batch
        .iter()
        .map(|it| it.kind)
        .find(|it| *it == EntryKind::Row);
    let kind = kind.unwrap_or(EntryKind::Result);
    let leads = batch.iter().map(|pending| &pending.lead);
    let needs = (kind == EntryKind::Row)
        .then(|| shared.fencing.needs(leads))
        .flatten();
    let span = query(group, &batch);
    let max_silence = (group.definition.on_primary_down == OnPrimaryDown::Replica)
        .then(|| max_silence(&shared.settings, &batch));
    let is_needed = needs_extension(class, &batch);
    let mut batch: Vec<Option<PendingLoad>> = batch.into_iter().map(Some).collect();
    let mut failed = None;
    let limit = ValueLimit::for_group(&group.definition, shared.settings.transport_bytes);
    let mut complete = |index: usize, row: Row, fallback: Fallback| {
        let Some(pending) = batch.get_mut(index).and_then(Option::take) else {
            return;
        };
        let row = check_size(row, limit);
        failed = failed.or(row.as_ref().err().map(|error| error.kind));
        shared.complete((group, class), pending, &row, started, fallback);
    };
    let origin = &shared.origin;
    let load = async {
        if let (Some(needs), Some(max_silence)) = (&needs, max_silence) {
            let load = FallbackRequest {
                group,
                keys,
                needs,
                max_silence,
            };
            return origin.load_with_fallback(load, &mut complete).await;
        }
        let mut complete = |index: usize, row: Row| complete(index, row, Fallback::None);
        if let Some(result) = &result {
            return result.load(keys, &mut complete).await;
        }
        let load = match &needs {
            Some(needs) => origin.load_fenced(group, keys, needs, &mut complete),
            None => origin.load_entries(kind, group, keys, &mut complete),
        };
        load.await
    };
    let loaded = with_timeout(shared, pin!(load), is_needed).await;
    drop(span);
    let remaining: Vec<PendingLoad> = batch.into_iter().flatten().collect();
    let error = match loaded {
        Ok(Ok(())) => incomplete_load(keys.len() - remaining.len(), keys.len()),
        Ok(Err(error)) => error,
        Err(timeout) => shared.explain(group, timed_out(timeout)),
    };
    if !remaining.is_empty() {
        // A batch-level error takes precedence over a row's error.
        failed = Some(error.kind);
    }
    record_health(shared, group.id, remaining.is_empty());
    let load = (keys.len(), call_start.elapsed());
    shared.metrics.record_call((group, class), failed, load);
    let error = Err(error);
    for pending in remaining {
        shared.complete((group, class), pending, &error, started, Fallback::None);
    }
}

fn fail_removed(shared: &LoaderState, batch: Vec<PendingLoad>) {
    let message = "the group no longer exists";
    let error = Err(LoadError::new(LoadErrorKind::Internal, message));
    for pending in batch {
        shared.finish(pending, &error, shared.clock.now());
    }
}

/// Returns the condition under which a load may outlast `origin.timeout`: it is a statement's, and a caller waits for
/// it. A refresh needs no caller, or that of a slow statement could never succeed.
fn needs_extension(class: Class, batch: &[PendingLoad]) -> impl Fn() -> bool + use<> {
    let statement = batch.first().filter(|it| it.kind == EntryKind::Result);
    let is_awaited = statement.map(|pending| pending.lead.watch_waiters());
    move || {
        is_awaited
            .as_ref()
            .is_some_and(|is_awaited| class == Class::Refresh || is_awaited())
    }
}

/// Runs `load` for `origin.timeout`, and then while it `is_needed`. The error is the time that it was given.
async fn with_timeout<T>(
    shared: &LoaderState,
    mut load: Pin<&mut impl Future<Output = T>>,
    is_needed: impl Fn() -> bool,
) -> Result<T, Duration> {
    let (mut step, mut total) = (shared.settings.timeout, Duration::ZERO);
    loop {
        if let Ok(loaded) = shared.unsent.paced(step, load.as_mut()).await {
            return Ok(loaded);
        }
        total += std::mem::replace(&mut step, EXTENSION);
        if total >= MAX_EXECUTION || !is_needed() {
            return Err(total);
        }
    }
}

fn record_health(shared: &LoaderState, group: GroupId, is_ok: bool) {
    let mut failing = shared.failing.lock();
    if is_ok {
        failing.remove(&group);
    } else if failing.insert(group) {
        let view = shared.view.borrow();
        failing.retain(|group| view.cache_group(*group).is_some());
    }
}

fn timed_out(timeout: Duration) -> LoadError {
    let message = format!("the origin did not respond within {timeout:?}");
    LoadError::new(LoadErrorKind::Timeout, message)
}

/// Returns the row, or an error if its value exceeds the limit.
fn check_size(row: Row, limit: ValueLimit) -> Row {
    if let Ok(Some(value)) = &row {
        limit.check(value.len() as u64)?;
    }
    row
}

/// How long to wait for the primary before reading from a replica. Half of the shortest timeout is reserved for that
/// read, and for the misses queued behind it.
fn max_silence(settings: &Settings, batch: &[PendingLoad]) -> Duration {
    let time_budget = batch.iter().map(|pending| pending.time_budget);
    let limit = time_budget.fold(
        settings.timeout.min(settings.miss_queue_timeout),
        Duration::min,
    );
    MIN_SILENCE.max(limit / 2)
}

/// Creates the span of a batch query: a child of the first traced load, linked to the others.
fn query(group: &CacheGroup, batch: &[PendingLoad]) -> Span {
    let mut traced = batch.iter().filter(|pending| pending.span.is_traced());
    let Some(first) = traced.next() else {
        return Span::default();
    };
    let mut span = first.span.part("SELECT", SpanKind::Client);
    span.set("db.system.name", "postgresql");
    span.set("db.operation.name", "SELECT");
    let keys = i64::try_from(batch.len()).unwrap_or(i64::MAX);
    span.set("db.operation.batch.size", keys);
    span.set("gcache.group", group.name.to_string());
    let others = traced.filter_map(|pending| pending.span.context());
    others.for_each(|other| span.link(other));
    span
}
