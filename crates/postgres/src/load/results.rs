//! Loads the results of a statement group, each with its own statement on a connection of its own.
//!
//! They always come from the primary, because a new result key has no fence that a replica could be checked against.
//! Dropping a load closes its connection, which stops the statement.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::batch::{KeySet, RowSink};
use super::listed::{Columns, Listed, Output};
use super::prepare::{self, Trial};
use super::profiles::{Profile, StatementCache};
use super::scheduler::ExecutionSlot;
use super::send::MAX_RETAINED_ROW_BYTES;
use super::settings::SettingsCheck;
use super::{GroupState, OriginState, Route};
use crate::analysis::describe::{Untyped, describe_columns};
use crate::error::{Failure, PgError, bad_statement, is_lock_timeout};
use crate::pool::connections::Connection;
use crate::pool::server::Lane;
use crate::request::{RowCallback, ValueLimit};
use gcache_core::cache::LoadErrorKind;
use gcache_core::topology::model::group::CacheGroup;
use gcache_runtime::task::boxed;
use gcache_sql::dependencies::row_filter::RowTest;
use gcache_sql::matching::request::{Request, RequestError};
use gcache_sql::model::keys::{Format, ResultKey};
use gcache_sql::model::versions::RESULT_HEADER_BYTES;
use gcache_sql::usage::costs::Load;
use gcache_types::hash::KeyHash;
use gcache_types::overload::slots::{SLOW, Speed};

/// The statements that one call runs at a time, and the slots for each of `origin.max_concurrent_loads`.
const CONCURRENCY: usize = 4;

/// How long a read by text waits for a slot. It outlasts a statement that turns out slow, but not a hook's timeout.
const MAX_SLOT_WAIT: Duration = Duration::from_millis(400);

/// A slow read by text waits for at most one part in this many of its statement's time.
const SLOW_WAIT_DIVISOR: u32 = 8;

/// Once a table has been locked for this long, loads that cannot retry fail. They would fill the loader, and so delay
/// the misses of other tables.
const MAX_LOCK_BACKLOG: Duration = Duration::from_secs(2);

/// The load of one result.
struct ResultLoad<'a> {
    shared: &'a OriginState,
    group: &'a CacheGroup,
    state: Arc<GroupState>,
    key: ResultKey<'a>,
    hash: KeyHash,
    read: Request<'a>,
    profile: Arc<Mutex<Profile>>,
    /// The size above which the result is an error.
    max_bytes: u64,
    /// When to stop waiting for a slot or a lock.
    deadline: Instant,
}

impl OriginState {
    /// Loads result keys, with `rewritten` in place of their statement if it is set. An error affects only its own key,
    /// unless the server is unavailable.
    pub(crate) async fn load_results(
        &self,
        group: &CacheGroup,
        keys: &[Bytes],
        rewritten: Option<&str>,
        on_row: &mut RowCallback<'_>,
    ) -> Result<(), PgError> {
        let sink = &RowSink::new(keys, on_row);
        let key_set = &KeySet::of_valid(sink, |_| Ok(()));
        let numbers = key_set.all();
        self.count_requested(Route::Primary, numbers.len());
        let load = |number| async move {
            let key = key_set.keys(&[number]).remove(0);
            let result = async {
                let mut load = ResultLoad::new(self, group, &key)?;
                load.read.sql = rewritten.unwrap_or(load.read.sql);
                load.run(&key, rewritten.is_some()).await
            };
            (number, result.await)
        };
        let concurrency = CONCURRENCY.min(Speed::Slow.limit(self.execution_slots()));
        let mut loads = stream::iter(numbers)
            .map(load)
            .buffer_unordered(concurrency);
        let mut outcome = Ok(());
        while let Some((number, result)) = loads.next().await {
            match result {
                Err(error) if error.kind == LoadErrorKind::Unavailable => outcome = Err(error),
                result => key_set.deliver(sink, number, result.map(Some).map_err(Into::into)),
            }
        }
        outcome
    }

    /// Implements `Loading::execution_time`.
    pub fn execution_time(&self, group: &CacheGroup, key: &[u8]) -> Option<Duration> {
        ResultLoad::new(self, group, key).ok()?.profile.lock().peak
    }

    fn execution_slots(&self) -> usize {
        let configured = CONCURRENCY * self.section.max_concurrent_loads;
        self.primary.exclusive_lanes().min(configured)
    }
}

impl<'a> ResultLoad<'a> {
    fn new(shared: &'a OriginState, group: &'a CacheGroup, key: &'a [u8]) -> Result<Self, PgError> {
        let bad_key = |message: &str| PgError::new(LoadErrorKind::BadKey, message);
        let hash = KeyHash::of(group.id, key);
        let parsed = ResultKey::parse(key).zip(group.statements());
        let (key, statements) = parsed.ok_or_else(|| bad_key("not the key of a result"))?;
        let read = Request::of_result(statements, group.derivation.as_deref(), key);
        let read = read.map_err(|error| match error {
            RequestError::BadKey(message) => bad_key(&message),
            RequestError::Refused(message) => bad_statement(message),
        })?;
        if key.stamp.is_some_and(|it| Some(it.derivation) != read.id()) {
            return Err(bad_key("the statement has been analyzed again"));
        }
        // Only an analysis of the current schema shows that it reads nothing forbidden.
        if read.id().is_none() && statements.is_learned(read.name) {
            return Err(bad_key("the learned statement is being analyzed"));
        }
        let state = shared.group_state(group.id);
        let profile = state.statements.lock().of(group.generation).profile(&read);
        let mut deadline = shared.primary.deadline();
        if key.format == Format::Table {
            let (now, profile) = (Instant::now(), profile.lock());
            let slow = profile.peak.filter(|_| profile.speed(now) == Speed::Slow);
            let wait = slow.map_or(MAX_SLOT_WAIT, |it| {
                MAX_SLOT_WAIT.min(it / SLOW_WAIT_DIVISOR)
            });
            deadline = deadline.min(now + wait);
        }
        Ok(Self {
            shared,
            group,
            state,
            key,
            hash,
            read,
            profile,
            max_bytes: ValueLimit::for_group(&group.definition, shared.transport_bytes).bytes,
            deadline,
        })
    }

    async fn run(&self, key: &[u8], is_rewritten: bool) -> Result<Bytes, PgError> {
        let failed = |kind, message: String| {
            PgError::new(kind, format!("statement {}: {message}", self.read.name))
        };
        let too_large = |limit| {
            let message = format!("the result is larger than the limit of {limit} bytes");
            failed(LoadErrorKind::TooLarge, message)
        };
        // A client that reads by text gets an uncacheable result more cheaply from the database.
        let limit = match self.key.format {
            Format::Objects => self.max_bytes,
            Format::Table => self.max_bytes.min(self.group.definition.max_value_bytes),
        };
        if self.with_cache(|cache| cache.exceeds(key, limit, Instant::now())) {
            return Err(too_large(limit));
        }
        let zone = self.read.zone.as_deref();
        if zone.is_some_and(|zone| !self.with_cache(|cache| cache.admits_zone(zone))) {
            return Err(failed(
                LoadErrorKind::BadKey,
                "the group is read in too many time zones".into(),
            ));
        }
        let output = self
            .execute_unlocked()
            .await
            .map_err(|Failure { error, .. }| {
                if let Some(settings) = self.settings_check() {
                    settings.handle_error(&error, &self.group.name, &self.shared.primary);
                }
                failed(error.kind, error.message)
            })?;
        if let Some(zone) = zone {
            self.with_cache(|cache| cache.record_zone(zone));
        }
        if output.size() > limit && self.key.stamp.is_some() && !is_rewritten {
            self.with_cache(|cache| cache.record_oversize(key, output.size(), Instant::now()));
        }
        output.value.map_err(|_| too_large(self.max_bytes))
    }

    /// Only a read by name waits for a locked table, because its client cannot query the database itself.
    async fn execute_unlocked(&self) -> Result<Output, Failure> {
        let result = self.execute(None).await;
        let is_locked = result.as_ref().is_err_and(|it| is_lock_timeout(&it.error));
        if !is_locked || self.key.format == Format::Table {
            return result;
        }
        let locked_since = *self
            .profile
            .lock()
            .locked_since
            .get_or_insert_with(Instant::now);
        let until = self.deadline.min(locked_since + MAX_LOCK_BACKLOG);
        let Ok(_permit) = timeout_at(until, self.shared.scheduler.lock_waiter()).await else {
            return result;
        };
        let attempt = |lane: Lane| self.execute(lane.lock_wait());
        let primary = &self.shared.primary;
        boxed(primary.retry_locked(self.group.id, self.deadline, attempt)).await
    }

    /// Retries once after a connection failure, because an idle connection may have died undetected. A statement that
    /// has lost its slot waits for another until the deadline.
    async fn execute(&self, lock_wait: Option<Duration>) -> Result<Output, Failure> {
        let (mut may_reconnect, mut may_prepare, mut at_best) = (true, true, Speed::Fast);
        loop {
            let slot = timeout_at(self.deadline, self.acquire(at_best)).await;
            let slot = slot.map_err(|_| no_slot())?;
            let failure = match boxed(self.attempt(slot, lock_wait, may_prepare)).await {
                Ok(Some(output)) => return Ok(output),
                Ok(None) => {
                    may_prepare = false;
                    continue;
                }
                Err(failure) => failure,
            };
            match failure.error.kind {
                LoadErrorKind::Unavailable if failure.is_sent && may_reconnect => {
                    may_reconnect = false;
                }
                LoadErrorKind::Overloaded if Instant::now() < self.deadline => {
                    at_best = Speed::Slow
                }
                _ => return Err(failure),
            }
        }
    }

    async fn acquire(&self, at_best: Speed) -> ExecutionSlot<'a> {
        loop {
            let (speed, total) = (self.speed().max(at_best), self.shared.execution_slots());
            let slot = self.shared.scheduler.acquire(speed, total).await;
            // The statement may have proved slower during the wait.
            if self.speed() <= speed {
                return slot;
            }
        }
    }

    /// `None` if it was prepared and has reached its time limit, or if a forced plan has failed.
    async fn attempt(
        &self,
        mut slot: ExecutionSlot<'_>,
        lock_wait: Option<Duration>,
        may_prepare: bool,
    ) -> Result<Option<Output>, Failure> {
        let (shared, primary) = (self.shared, &self.shared.primary);
        let lane = shared
            .acquire_slot(primary, Lane::Exclusive(lock_wait))
            .await;
        let lane = lane.map_err(Failure::from_connect_error)?;
        let guard = primary.close_on_drop(&lane);
        let mut is_cancelled = false;
        let result = async {
            let listed = self.listed(&lane, may_prepare).await;
            let (listed, trial) = listed.map_err(Failure::for_server)?;
            let (started_at, limit) = (Instant::now(), trial.and_then(Trial::limit));
            let output = tokio::select! {
                biased;
                result = self.measure(&mut slot, &listed, &lane) => match result {
                    // A generic plan locks every partition, and can exceed the server's limits.
                    Err(it) if listed.is_forced && !it.is_lost && it.error.kind != LoadErrorKind::BadKey => None,
                    result => Some(result?),
                },
                () = sleep(limit.unwrap_or_default()), if limit.is_some() => {
                    is_cancelled = true;
                    None
                }
            };
            let elapsed = started_at.elapsed();
            if is_cancelled {
                shared.count_statement(elapsed);
            }
            if let Some(trial) = trial {
                let work = elapsed.saturating_sub(primary.timelines().meter().round_trip());
                trial.record(&mut self.profile.lock(), output.as_ref().map(|_| work));
            }
            Ok::<_, Failure>(output)
        };
        let result = result.await;
        let is_reusable = match &result {
            Ok(Some(it)) => it.is_complete && it.max_row_bytes <= MAX_RETAINED_ROW_BYTES,
            Ok(None) => !is_cancelled,
            Err(failure) => !failure.is_lost,
        };
        if is_reusable {
            guard.keep_open();
        }
        // The limit grows during slow start.
        shared.scheduler.resize(shared.execution_slots());
        result
    }

    /// Runs the statement for as long as it keeps its slot, and records its speed.
    async fn measure(
        &self,
        slot: &mut ExecutionSlot<'_>,
        listed: &Listed<'_>,
        connection: &Connection,
    ) -> Result<Output, Failure> {
        let (shared, started_at) = (self.shared, Instant::now());
        let is_recorded = AtomicBool::new(false);
        // One execution counts once, and as early as possible.
        let record_speed = || {
            if !is_recorded.swap(true, Ordering::Relaxed) {
                let mut profile = self.profile.lock();
                profile.record_speed(started_at.elapsed(), Instant::now());
            }
        };
        let result = tokio::select! {
            biased;
            result = listed.run(connection) => result,
            () = slot.revoked(&record_speed) => Err(no_slot().lost()),
        };
        let elapsed = started_at.elapsed();
        if result.is_ok() {
            record_speed();
            self.profile.lock().record_success(elapsed);
            shared.primary.record_success();
            let load = Load {
                group: self.group.id,
                name: self.read.name,
                id: self.read.id(),
                is_prepared: listed.prepared_id.is_some(),
            };
            shared.primary.timelines().meter().add_load(&load, elapsed);
        }
        // Slow start would take a report for a struggling server.
        if elapsed < SLOW {
            shared.primary.lanes.record_latency(elapsed);
        }
        shared.count_statement(elapsed);
        let bytes = result.as_ref().map_or(0, Output::size);
        shared.count_slow(self.group, (1, result.is_ok().into(), bytes), elapsed);
        result
    }

    async fn listed(
        &self,
        connection: &Connection,
        may_prepare: bool,
    ) -> Result<(Listed<'_>, Option<Trial>), PgError> {
        let columns = match self.key.format {
            Format::Objects => None,
            Format::Table => Some(self.columns(connection).await?),
        };
        // A prepared statement keeps the constants that were parsed under its first settings.
        let may_prepare =
            may_prepare && connection.begin.is_none() && !self.read.has_own_settings();
        let (mut listed, mut trial) = (self.unprepared(columns), None);
        if may_prepare {
            let keys = self.with_cache(|it| Arc::clone(&it.unique_keys));
            trial =
                prepare::choose(connection, &self.read, &self.profile, &keys, &mut listed).await;
        }
        Ok((listed, trial))
    }

    fn unprepared(&self, columns: Option<Arc<Columns>>) -> Listed<'_> {
        let arguments = self.read.arguments();
        Listed {
            group: self.group,
            sql: self.read.sql.into(),
            zone: self.read.zone.as_deref(),
            interval_style: self.read.interval_style,
            arguments: arguments
                .map(|text| Untyped(text.map(str::to_owned)))
                .collect(),
            columns,
            prepared_id: None,
            is_forced: false,
            settings: self.settings_check(),
            is_fast: self.speed() == Speed::Fast,
            max_value_bytes: self.max_bytes,
            hash: self.hash,
            shared: self.shared,
            share: &self.state.share,
        }
    }

    fn speed(&self) -> Speed {
        self.profile.lock().speed(Instant::now())
    }

    /// A result without a stamp is never stored, so any session may load it.
    fn settings_check(&self) -> Option<Arc<SettingsCheck>> {
        let derivation = self.key.stamp.and(self.group.derivation.as_ref())?;
        let comparison = derivation.comparison.as_ref()?;
        let new = || Arc::new(SettingsCheck::new(comparison, &self.shared.primary));
        Some(self.with_cache(|cache| {
            cache.settings.take_if(|check| !check.is_for(comparison));
            Arc::clone(cache.settings.get_or_insert_with(new))
        }))
    }

    fn with_cache<T>(&self, access: impl FnOnce(&mut StatementCache) -> T) -> T {
        access(self.state.statements.lock().of(self.group.generation))
    }

    async fn columns(&self, connection: &Connection) -> Result<Arc<Columns>, PgError> {
        if let Some(columns) = &self.profile.lock().columns {
            return Ok(Arc::clone(columns));
        }
        let sql = self.read.sql;
        let columns = Arc::new(Columns::new(
            boxed(describe_columns(connection, sql)).await?,
        ));
        // Repeated names are matched by position, which a migration can change for `*` before the ID changes.
        if self.read.id().is_some() && (columns.has_distinct_names || !sql.contains('*')) {
            self.profile.lock().columns = Some(Arc::clone(&columns));
        }
        Ok(columns)
    }
}

fn no_slot() -> Failure {
    let message =
        "all database connections for statements of this speed are in use (origin.max_connections)";
    Failure::for_server(PgError::new(LoadErrorKind::Overloaded, message))
}

/// Enough for the query's only row.
const MAX_RESULT_BYTES: u64 = 1_024;

impl OriginState {
    /// Implements `Loading::is_unaffected`. It leaves the statement's profile unchanged.
    pub async fn is_unaffected(
        &self,
        group: &CacheGroup,
        key: &[u8],
        test: &RowTest,
    ) -> Result<bool, PgError> {
        let load = ResultLoad::new(self, group, key)?;
        let slot = self.scheduler.acquire(Speed::Fast, self.execution_slots());
        let _slot = timeout_at(load.deadline, slot)
            .await
            .map_err(|_| no_slot().error)?;
        let lane = self
            .acquire_slot(&self.primary, Lane::Exclusive(None))
            .await?;
        let rows = test.rows.iter().map(|it| Some(&**it));
        let arguments = load.read.arguments().chain(rows);
        let listed = Listed {
            sql: test.query(load.read.sql).into(),
            arguments: arguments.map(|it| Untyped(it.map(str::to_owned))).collect(),
            is_fast: true,
            max_value_bytes: MAX_RESULT_BYTES,
            ..load.unprepared(None)
        };
        let (guard, started_at) = (self.primary.close_on_drop(&lane), Instant::now());
        // A login is not limited here, because a cancelled one counts as a failure of the server.
        let Ok(result) = timeout(SLOW, listed.run(&lane)).await else {
            return Ok(false);
        };
        if (result.as_ref()).map_or_else(|it| !it.is_lost, |it| it.is_complete) {
            guard.keep_open();
        }
        self.count_statement(started_at.elapsed());
        let output = result.map_err(|Failure { error, .. }| error)?;
        lane.count_own(&listed.sql, started_at);
        Ok((output.value).is_ok_and(|it| it.get(RESULT_HEADER_BYTES..) == Some(b"[]")))
    }
}
