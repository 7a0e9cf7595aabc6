//! Executes one load: routes its keys to servers, sends the statements and handles failures.
//!
//! Rows are delivered as they arrive. Keys that have no row yet are retried where that can help: on another connection,
//! with a new plan, in a smaller batch, or with a higher row size limit.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::{Instant, timeout, timeout_at};

use super::batch::{KeySet, RowSink};
use super::bisect::{Batch, FailedKey, Work, uncastable};
use super::key_casts::key_casts;
use super::send::{Request, Target};
use super::{GroupState, OriginState, Route};
use crate::analysis::keys::array_types;
use crate::analysis::plan::Plan;
use crate::error::{Failure, PgError, Scope, blocked, is_lock_timeout};
use crate::pool::server::discard_on_cancel;
use crate::replica::Replica;
use crate::request::{RowCallback, ValueLimit};
use gcache_core::cache::LoadErrorKind;
use gcache_core::ownership::replica_fences::ServerRequirement;
use gcache_core::topology::model::group::{CacheGroup, GroupSource};

/// Which servers a load may use, and how long it waits for the primary.
#[derive(Clone, Copy)]
pub(crate) struct Routing<'a> {
    /// The freshness requirement of each key. If empty, all keys need the primary.
    pub(crate) needs: &'a [ServerRequirement],
    /// If set, keys fail as soon as the primary is unreachable or has been silent for this long.
    pub(crate) max_silence: Option<Duration>,
}

/// The state shared by the statements of one load.
struct Load<'a, 'keys, 'land> {
    shared: &'a Arc<OriginState>,
    group: &'a CacheGroup,
    plan: &'a Arc<Plan>,
    state: Arc<GroupState>,
    sink: &'a RowSink<'keys, 'land>,
    key_set: KeySet,
    /// The row length limit of the first statement on each server.
    max_row: u64,
    max_value: ValueLimit,
    /// The statement has just been validated, so its failures are attributed to rows.
    is_validated: bool,
    /// When the load stops retrying.
    deadline: Instant,
}

/// The error for keys that were not retried individually before the deadline. Its kind is never cached.
fn deadline_error() -> PgError {
    let message = "origin.timeout expired before this key's turn, because its batch had to be split into many \
        statements; retry";
    PgError::new(LoadErrorKind::Overloaded, message)
}

impl OriginState {
    /// Loads `keys`, each from a server that meets its freshness requirement.
    pub async fn load(
        self: &Arc<Self>,
        group: &CacheGroup,
        (keys, needs): (&[Bytes], &[ServerRequirement]),
        on_row: &mut RowCallback<'_>,
    ) -> Result<(), PgError> {
        let routing = Routing {
            needs,
            max_silence: None,
        };
        self.load_into(group, &RowSink::new(keys, on_row), routing)
            .await
    }

    /// Loads with the cached plan, and retries once with a new plan if the database rejects the statement.
    pub(super) async fn load_into(
        self: &Arc<Self>,
        group: &CacheGroup,
        sink: &RowSink<'_, '_>,
        routing: Routing<'_>,
    ) -> Result<(), PgError> {
        let deadline = self.primary.deadline();
        let build = || async {
            let build = pin!(self.build(&self.primary, group, deadline));
            self.unless_primary_down(routing.max_silence, build).await
        };
        let name_group = |error: PgError| {
            if is_lock_timeout(&error) {
                blocked(&group.name)
            } else {
                error
            }
        };
        let plan = self.plan(group, build).await.map_err(name_group)?;
        let load = Load::new(self, group, &plan, sink, deadline);
        match load.run_all(routing).await {
            Err(error) if error.kind == LoadErrorKind::BadStatement => {}
            first => return first.map_err(name_group),
        }
        self.invalidate_plan(group.id).await;
        let newer = self.plan(group, build).await.map_err(name_group)?;
        let mut load = Load::new(self, group, &newer, sink, deadline);
        // The statement has just been planned, so another failure must be caused by a row.
        load.is_validated = true;
        let routing = Routing {
            needs: &[],
            ..routing
        };
        load.run_all(routing).await.map_err(name_group)
    }

    /// Loads the keys that have no row yet from `replica`, regardless of their fences.
    pub(super) async fn load_unfenced(
        self: &Arc<Self>,
        group: &CacheGroup,
        sink: &RowSink<'_, '_>,
        replica: Arc<Replica>,
    ) -> Result<(), PgError> {
        let deadline = replica.server.deadline();
        let plan = self
            .plan(group, || self.build(&replica.server, group, deadline))
            .await?;
        let load = Load::new(self, group, &plan, sink, deadline);
        let keys = load.key_set.all();
        self.count_requested(Route::Unfenced, keys.len());
        load.run(&keys, &Target::Unfenced(replica)).await
    }
}

impl<'a, 'keys, 'land> Load<'a, 'keys, 'land> {
    fn new(
        shared: &'a Arc<OriginState>,
        group: &'a CacheGroup,
        plan: &'a Arc<Plan>,
        sink: &'a RowSink<'keys, 'land>,
        deadline: Instant,
    ) -> Self {
        let max_value = ValueLimit::for_group(&group.definition, shared.transport_bytes);
        let state = shared.group_state(group.id);
        // An oversize row is reloaded repeatedly. Only the follow-up statement for that row reserves memory for it.
        let max_cached = group.definition.max_value_bytes.min(max_value.bytes);
        Self {
            shared,
            group,
            plan,
            sink,
            key_set: KeySet::new(&plan.key_types, sink),
            max_row: state.share.expected().min(max_cached),
            max_value,
            is_validated: false,
            deadline,
            state,
        }
    }

    /// Runs until every key has a row or its server has failed.
    async fn run_all(&self, routing: Routing<'_>) -> Result<(), PgError> {
        // The parts run concurrently to completion, so that a server delays and fails only its own keys.
        let parts = self.route(routing.needs).into_iter();
        let parts = parts.map(|(keys, target)| self.part(keys, target, routing.max_silence));
        // Prefer the error of a rejected statement, because it triggers a retry with a new plan.
        let errors = join_all(parts).await.into_iter().filter_map(Result::err);
        let error = errors.min_by_key(|error| error.kind != LoadErrorKind::BadStatement);
        error.map_or(Ok(()), Err)
    }

    /// Assigns each key to a replica that meets its freshness requirement, or else to the primary.
    fn route(&self, needs: &[ServerRequirement]) -> Vec<(Vec<usize>, Target)> {
        let (shared, mut unrouted) = (self.shared, self.key_set.all());
        if needs.is_empty() || self.state.is_primary_only.load(Ordering::Relaxed) {
            shared.count_requested(Route::Primary, unrouted.len());
            return vec![(unrouted, Target::Primary)];
        }
        let need = |key: &usize| self.key_set.need(*key, needs);
        let needs_of = |keys: &[usize]| keys.iter().map(need).collect::<Vec<ServerRequirement>>();
        let mut parts = Vec::new();
        while let Some(replica) = shared.replicas.choose(&needs_of(&unrouted)) {
            if parts.is_empty() && !self.may_use_replicas() {
                shared.count_requested(Route::Fallback, unrouted.len());
                return vec![(unrouted, Target::Primary)];
            }
            let replayed = replica.replayed();
            let is_met = |key: &mut usize| need(key).is_met(replayed);
            let satisfied: Vec<usize> = unrouted.extract_if(.., is_met).collect();
            if satisfied.is_empty() {
                break;
            }
            shared.count_requested(Route::Replica, satisfied.len());
            let target = Target::Replica(replica, needs_of(&satisfied).into());
            parts.push((satisfied, target));
        }
        shared.count_requested(Route::Fenced, unrouted.len());
        shared.replicas.request_poll_for(unrouted.iter().map(need));
        parts.push((unrouted, Target::Primary));
        parts
    }

    fn may_use_replicas(&self) -> bool {
        let is_admitted = self.state.replica_pause.lock().admit(Instant::now());
        is_admitted || self.shared.primary.is_unavailable()
    }

    /// Loads the keys that were assigned to one server.
    ///
    /// Falls back to the primary if a replica fails. A slow replica is hedged instead, and the first response wins: the
    /// query may be just as slow on the primary, so cancelling it could fail the load.
    async fn part(
        &self,
        keys: Vec<usize>,
        target: Target,
        max_silence: Option<Duration>,
    ) -> Result<(), PgError> {
        if matches!(target, Target::Primary) {
            return self.on_primary(&keys, max_silence).await;
        }
        // Boxed to keep the future of every load small.
        let mut on_replica = Box::pin(self.run(&keys, &target));
        let mut on_primary = Box::pin(async {
            let remaining = self.key_set.remaining(self.sink, &keys);
            self.shared
                .count_requested(Route::Fallback, remaining.len());
            self.on_primary(&remaining, max_silence).await
        });
        let on_replica = match timeout(self.shared.timeout / 2, &mut on_replica).await {
            Ok(result) => result,
            Err(_) => tokio::select! {
                result = &mut on_replica => result,
                result = &mut on_primary => {
                    let Err(error) = result else {
                        self.state.replica_pause.lock().start(Instant::now());
                        return Ok(());
                    };
                    return on_replica.await.map_err(|_| error);
                }
            },
        };
        if on_replica.is_err() {
            return on_primary.await;
        }
        self.state.replica_pause.lock().end();
        Ok(())
    }

    async fn on_primary(
        &self,
        keys: &[usize],
        max_silence: Option<Duration>,
    ) -> Result<(), PgError> {
        if keys.is_empty() {
            return Ok(());
        }
        let run = pin!(self.run(keys, &Target::Primary));
        self.shared.unless_primary_down(max_silence, run).await
    }

    /// Queries one server until each of `keys` has its row.
    ///
    /// If one row makes the primary's query fail, the batch is bisected so that the other keys are served. This takes
    /// at most twice as many statements as keys. A replica's first failure is final, unless the load is unfenced.
    async fn run(&self, keys: &[usize], target: &Target) -> Result<(), PgError> {
        let mut work = Work {
            key_set: &self.key_set,
            batches: Vec::new(),
            max_value: self.max_value,
            is_validated: self.is_validated,
            is_split: false,
            cast_failures: Vec::new(),
        };
        let all = Batch {
            keys: keys.to_vec(),
            max_row: self.max_row,
        };
        if self.plan.is_batch_dependent {
            work.split(&all, 1);
        } else if self.is_validated {
            // The whole batch has failed under the previous plan.
            work.bisect(&all);
        } else {
            work.batches.push(all);
        }
        let result = self.send_all(&mut work, target).await;
        if !work.cast_failures.is_empty() {
            // Boxed to keep the future of every load small.
            Box::pin(self.resolve_cast_failures(work.cast_failures, target)).await;
        }
        result
    }

    /// Sends the batches of `work`, including any that are queued as results arrive.
    async fn send_all(&self, work: &mut Work<'_>, target: &Target) -> Result<(), PgError> {
        let mut is_first = true;
        while let Some(Batch { keys, max_row }) = work.batches.pop() {
            // During a hedged load, the other server may have delivered rows.
            let keys = self.key_set.remaining(self.sink, &keys);
            if keys.is_empty() {
                continue;
            }
            let request = Request {
                group: self.group,
                plan: self.plan,
                key_set: &self.key_set,
                sink: self.sink,
                keys: &keys,
                max_row,
                target,
                deadline: self.deadline,
            };
            let execute = pin!(self.shared.execute(&request));
            // Stop before the caller's timeout, whose error would be cached for keys that were never tried.
            let summary = if std::mem::take(&mut is_first) || !work.is_split {
                execute.await
            } else if Instant::now() < self.deadline {
                timeout_at(self.deadline, execute)
                    .await
                    .map_err(|_| deadline_error())?
            } else {
                return Err(deadline_error());
            };
            let remaining = Batch {
                keys: self.key_set.remaining(self.sink, &keys),
                max_row,
            };
            match (summary, target) {
                (Ok(summary), _) => {
                    self.state.share.adapt(summary.lengths);
                    work.succeeded(summary, &remaining.keys, self.sink);
                }
                (Err(failure), Target::Primary | Target::Unfenced(_)) => {
                    work.failed(failure, keys.len(), remaining, self.sink)?;
                }
                (Err(failure), Target::Replica(replica, _)) => {
                    self.replica_failed(replica, &failure);
                    return Err(failure.error);
                }
            }
        }
        Ok(())
    }

    /// Reports keys that the query cannot cast as absent, and fails the others.
    async fn resolve_cast_failures(&self, cast_failures: Vec<FailedKey>, target: &Target) {
        let casts = match &self.group.definition.source {
            GroupSource::Query { statement, .. } => key_casts(statement),
            GroupSource::Table { .. } | GroupSource::Statements(_) => Vec::new(),
        };
        let check = async {
            if casts.is_empty() {
                return Ok(Vec::new());
            }
            let slot = self
                .shared
                .acquire_slot(target.server(self.shared), self.group.id)
                .await?;
            let array = array_types(&self.plan.key_types).remove(0);
            let started_at = Instant::now();
            let result =
                discard_on_cancel(&slot, uncastable(&slot, &casts, &array, &cast_failures)).await;
            self.shared.count_statement(started_at.elapsed());
            result
        };
        let checked = timeout_at(self.deadline, check).await;
        let checked = checked.unwrap_or_else(|_| Err(deadline_error()));
        let absent = checked.unwrap_or_else(|error| {
            tracing::debug!(%error, "failed to check whether keys can be cast");
            Vec::new()
        });
        for (index, failed_key) in cast_failures.into_iter().enumerate() {
            let row = if absent.contains(&index) {
                Ok(None)
            } else {
                Err(failed_key.error)
            };
            self.key_set
                .deliver(self.sink, failed_key.number, row.map_err(Into::into));
        }
    }

    /// Records a replica's failure, so that later loads avoid it.
    fn replica_failed(&self, replica: &Replica, failure: &Failure) {
        tracing::debug!(error = %failure.error, "read replica query failed, retrying on the primary");
        match failure.scope {
            Scope::Server if failure.is_lost => replica.failed(),
            Scope::Server if failure.error.kind == LoadErrorKind::Timeout => {
                self.state.replica_pause.lock().start(Instant::now());
            }
            Scope::Statement => self.state.is_primary_only.store(true, Ordering::Relaxed),
            Scope::Server | Scope::Row | Scope::FailedKey => {}
        }
    }
}
