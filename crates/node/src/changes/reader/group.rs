//! Starts one group on the stream, and restarts it whenever its definition or its tables change.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::commit::Start;
use super::connection::{observed, transient};
use super::context::{
    CoveredGroup, Extraction, MAX_WRITERS_PAUSE, MIN_WRITERS_PAUSE, NodePositions, Request,
    StreamContext,
};
use super::statements::StatementGroup;
use super::statements::task::AdmissionTask;
use super::{revision, settings};
use crate::changes::context::Context;
use crate::changes::status::GroupStatus;
use gcache_core::changes::takeover::restart;
use gcache_core::changes::{GroupStart, Position};
use gcache_core::topology::model::changes::{Following, Started};
use gcache_core::topology::model::follow::ResetReason;
use gcache_core::topology::model::group::CacheGroup;
use gcache_core::topology::model::member::MemberStatus;
use gcache_core::topology::view::View;
use gcache_postgres::follow::{FollowError, ResolvedGroup, Writers};
use gcache_runtime::task::boxed;
use gcache_types::ids::{Epoch, GroupId};

/// The pause after a lock timeout, a lost connection or a refused start.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Retry interval for a group whose error requires operator action.
const UNSUPPORTED_INTERVAL: Duration = Duration::from_secs(2);

/// Each attempt to start a statement group analyzes all its statements, so the pause grows up to this much for each.
const PAUSE_PER_STATEMENT: Duration = Duration::from_millis(200);

/// The longest pause between checks of refused statements. PostgreSQL logs an error for each invalid one.
const MAX_RECOVERY_PAUSE: Duration = Duration::from_mins(1);

/// How long a group may stay started on this stream without being extracted. Meanwhile the slot cannot advance.
const RESTART_TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps one group started.
pub(super) struct GroupStarter {
    pub(super) shared: Arc<StreamContext>,
    pub(super) id: GroupId,
}

impl GroupStarter {
    /// Runs until cancelled. `continued` is the group's start in an earlier term, if the slot copy covers it.
    pub(super) async fn run(self, mut continued: Option<CoveredGroup>) -> Infallible {
        let (context, id) = (self.context(), self.id);
        loop {
            let is_followed = |view: &View| view.following(id).is_some();
            let view = context.until_view(is_followed).await;
            let (Some(group), Some(following)) = (view.cache_group(id), view.following(id)) else {
                pending::<!>().await;
            };
            let (group, definition) = (Arc::clone(group), following.definition);
            drop(view);
            for &reason in ResetReason::ALL {
                // Prometheus sees no increase in a series that begins at 1.
                context.metrics.resets(&group.name, reason).increment(0);
            }
            self.follow(&group, definition, continued.take()).await;
            self.shared.send(Request::End(id)).await;
        }
    }

    /// Starts the group if necessary, and returns when it needs a restart.
    async fn follow(&self, group: &CacheGroup, definition: Epoch, continued: Option<CoveredGroup>) {
        let redefined = || self.until_not(move |following| following.definition == definition);
        let covered = match continued {
            Some(covered) => Some(covered),
            None => tokio::select! {
                covered = self.start(group, definition) => covered,
                () = redefined() => return,
            },
        };
        let Some(CoveredGroup {
            started,
            extraction,
        }) = covered
        else {
            return sleep(RETRY_INTERVAL).await;
        };
        self.publish_group_status(GroupStatus::Following);
        let is_same_start =
            |following: &Following| following.started.is_some_and(|it| it.id == started.id);
        let tracked = revision::track(&self.shared, group, started.id, extraction.revisions);
        let statements = extraction.statements.as_ref();
        let ended = tokio::select! {
            // The revisions close together with `ended`, which may have a report.
            biased;
            ended = extraction.ended => ended.ok(),
            () = self.until_not(is_same_start) => return,
            () = boxed(settings::until_changed(&self.shared, group, statements.is_some())) => return,
            () = boxed(tracked) => None,
            () = boxed(self.track_statements(started.id, statements)) => None,
        };
        match ended {
            Some(distrust) => tokio::select! {
                () = self.distrust(group, distrust.backoff()) => {}
                () = redefined() => {}
            },
            None => tracing::info!(
                group = &*group.name,
                "the schema of a followed group has changed"
            ),
        }
    }

    /// Returns when the group must restart because of its statements.
    async fn track_statements(&self, start: u64, statements: Option<&StatementGroup>) {
        let Some(statements) = statements else {
            return self.until_a_statement_recovers().await;
        };
        let error = self.admission_task(start, statements).run().await;
        tracing::info!(group = %self.id, %error, "restarting a statement group");
    }

    fn admission_task<'a>(
        &'a self,
        start: u64,
        statements: &'a StatementGroup,
    ) -> AdmissionTask<'a> {
        let group = self.id;
        AdmissionTask::new(&self.shared, GroupStart { group, start }, statements)
    }

    /// Polls the group's refused statements, because the fingerprint cannot cover an object that does not exist yet.
    async fn until_a_statement_recovers(&self) {
        let group = self.context().view().cache_group(self.id).cloned();
        let parts = group.as_ref().and_then(|it| {
            Some((
                &it.name,
                it.definition.statements()?,
                it.derivation.as_ref()?,
            ))
        });
        let Some((group, statements, derivation)) =
            parts.filter(|(.., it)| it.refusals().next().is_some())
        else {
            return pending().await;
        };
        for (statement, reason) in derivation.refusals() {
            tracing::warn!(
                group = &**group,
                statement,
                reason,
                "cannot cache a statement"
            );
        }
        let mut pause = UNSUPPORTED_INTERVAL;
        loop {
            sleep(pause).await;
            if self
                .shared
                .database
                .has_recovered(statements, derivation, &self.context().publication)
                .await
                == Ok(true)
            {
                return;
            }
            pause = (pause * 2).min(MAX_RECOVERY_PAUSE);
        }
    }

    /// Stops the group, which then restarts without its entries on the next stream.
    async fn distrust(&self, group: &CacheGroup, backoff: Duration) {
        let reason = format!(
            "the change stream has missed changes of its table; the group restarts empty on a new stream after \
             {backoff:?}; if this recurs, see GcacheChangesMissed in the runbooks"
        );
        tracing::error!(group = &*group.name, reason, "stopped following a group");
        self.publish_group_status(GroupStatus::Failed { reason });
        self.stop().await;
        sleep(backoff).await;
        self.shared.send(Request::Distrust).await;
        pending().await
    }

    async fn start(&self, group: &CacheGroup, definition: Epoch) -> Option<CoveredGroup> {
        self.publish_waiting("its tables to be checked".to_owned());
        let (start, extraction) = tokio::select! {
            prepared = self.prepare_until_done(group, definition) => prepared,
            never = self.stop_when_overdue() => match never {},
        };
        self.publish_waiting("the Raft leader".to_owned());
        let started = start.started;
        if let Err(reason) = self.shared.committer.start(self.id, start).await {
            tracing::debug!(reason, "the leader refused to start a followed group");
            self.publish_group_status(GroupStatus::Failed { reason });
            // An earlier start would keep the slot from advancing.
            self.stop().await;
            let statements = group.statements().map_or(0, |it| it.texts().len());
            sleep(PAUSE_PER_STATEMENT * statements as u32).await;
            return None;
        }
        Some(CoveredGroup {
            started,
            extraction,
        })
    }

    /// While only some partitions are ready, their changes are still invalidated, although the group stays behind.
    async fn prepare_until_done(
        &self,
        group: &CacheGroup,
        definition: Epoch,
    ) -> (Start, Extraction) {
        let (mut last_logged, began) = (String::new(), Instant::now());
        // The fingerprint of the rules that are extracted although the group cannot start, and their extraction.
        let mut partial: Option<(u64, Extraction)> = None;
        let (mut was_partial, mut needs_reset) = (false, false);
        loop {
            let error = match boxed(self.resolve(group)).await {
                Ok((resolved, _)) if resolved.problem.is_some() => {
                    let problem = resolved.problem.clone().unwrap_or_default();
                    if (partial.as_ref()).is_none_or(|(known, _)| *known != resolved.fingerprint) {
                        let extraction = self.begin(&resolved, None).await.ok();
                        partial = extraction.map(|it| (resolved.fingerprint, it));
                        // The earlier extraction's pending work is gone, such as the reset for a TRUNCATE.
                        needs_reset |= std::mem::replace(&mut was_partial, true);
                    }
                    if needs_reset {
                        let reset =
                            (self.shared.committer).reset(self.id, ResetReason::SchemaChange);
                        needs_reset = boxed(reset).await.is_err();
                    }
                    FollowError::Unsupported(problem)
                }
                Ok((resolved, statements)) => {
                    match boxed(self.prepare(resolved, statements, definition)).await {
                        Ok(prepared) => return prepared,
                        Err(error) => {
                            partial = None;
                            error
                        }
                    }
                }
                Err(error) => {
                    partial.take_if(|_| matches!(error, FollowError::Unsupported(_)));
                    error
                }
            };
            if partial.is_none() {
                self.shared.send(Request::End(self.id)).await;
            }
            let mut pause = self.report(group, error, &mut last_logged).await;
            if let Some(statements) = group.statements() {
                pause = pause
                    .max(PAUSE_PER_STATEMENT * statements.texts().len() as u32)
                    .min(pause + began.elapsed() / 2);
            }
            match &mut partial {
                Some((_, extraction)) => {
                    if timeout(pause, &mut extraction.ended).await.is_ok() {
                        partial = None;
                    }
                }
                None => sleep(pause).await,
            }
        }
    }

    /// Checks the group against the catalog. A statement group has its rules in the second value.
    async fn resolve(
        &self,
        group: &CacheGroup,
    ) -> Result<(Arc<ResolvedGroup>, Option<StatementGroup>), FollowError> {
        let (context, database) = (self.context(), &self.shared.database);
        let comparison = settings::comparison(&self.shared, group, Duration::ZERO).await;
        let whole = || boxed(database.resolve(&group.definition, &context.publication));
        let Some(listed) = group.statements() else {
            return Ok((Arc::new(whole().await?.with_comparison(comparison)), None));
        };
        let resolved = database
            .resolve_statements(&group.name, listed, &context.publication)
            .await?;
        // A group without any table that is set up fails as a whole, with the remedy.
        let refusals = resolved.statements.values().filter(|it| it.is_err());
        if listed.learning().is_none()
            && refusals.count() == listed.texts().len()
            && let Some(problem) = whole().await?.problem
        {
            return Err(FollowError::Unsupported(problem));
        }
        let base = resolved.base.with_comparison(comparison);
        let statements = StatementGroup::new(
            group,
            &base,
            resolved.statements,
            false,
            context.clock.now(),
        );
        Ok((Arc::new(base), statements))
    }

    /// Publishes why the group cannot start, and returns the pause before the next attempt.
    async fn report(
        &self,
        group: &CacheGroup,
        error: FollowError,
        last_logged: &mut String,
    ) -> Duration {
        match error {
            FollowError::Transient(reason) => {
                self.publish_waiting(format!("a retry ({reason})"));
                RETRY_INTERVAL
            }
            FollowError::Unsupported(reason) => {
                if reason != *last_logged {
                    tracing::warn!(group = &*group.name, reason, "cannot follow a group");
                    last_logged.clone_from(&reason);
                }
                self.publish_group_status(GroupStatus::Failed { reason });
                self.stop().await;
                UNSUPPORTED_INTERVAL
            }
        }
    }

    /// Replaces the group's rules in the extractor.
    async fn begin(
        &self,
        resolved: &Arc<ResolvedGroup>,
        statements: Option<StatementGroup>,
    ) -> Result<Extraction, FollowError> {
        let (response, extraction) = oneshot::channel();
        let begin = Request::Begin {
            group: self.id,
            resolved: Arc::clone(resolved),
            statements,
            response,
        };
        self.shared.send(begin).await;
        extraction.await.map_err(transient)
    }

    /// Starts extracting the group's keys, and returns once extraction is guaranteed to cover every later commit.
    async fn prepare(
        &self,
        resolved: Arc<ResolvedGroup>,
        statements: Option<StatementGroup>,
        definition: Epoch,
    ) -> Result<(Start, Extraction), FollowError> {
        let (context, shared) = (self.context(), &*self.shared);
        shared.require_current_sender().await?;
        let mut extraction = self.begin(&resolved, statements.clone()).await?;
        if let Some(statements) = &statements {
            self.admission_task(extraction.id, statements)
                .list_writers()
                .await?;
        } else {
            tokio::select! {
                finished = self.wait_for_writers(&resolved) => finished?,
                _ = &mut extraction.ended => return Err(transient("the schema has changed")),
            }
        }
        // Read the nodes' LSNs before the primary's. Otherwise the WAL could appear to have gone backwards.
        let highest = self.node_positions().await;
        let probe = shared.database.probe().await.map_err(transient)?;
        let observed = observed(shared.database.history, &resolved, &probe);
        let view = context.view();
        let following = view.following(self.id);
        let following = following.ok_or_else(|| transient("the group is no longer followed"))?;
        let restart = restart(following, &observed, highest.into_iter());
        let start = Start {
            definition,
            started: Started {
                id: extraction.id,
                stream: shared.stream,
                term: shared.committer.term,
                fingerprint: observed.fingerprint,
                system_id: observed.system_id,
                timeline: observed.timeline,
                lsn: observed.lsn.0,
            },
            keep_entries: restart.keep_entries,
            reason: restart.reason,
            derivation: statements
                .map(|it| it.derivation())
                .or_else(|| resolved.derivation.clone()),
        };
        Ok((start, extraction))
    }

    /// Waits for open write transactions to end. The stream may never deliver their earlier writes, so the new
    /// generation must start after them.
    async fn wait_for_writers(&self, resolved: &ResolvedGroup) -> Result<(), FollowError> {
        let database = &self.shared.database;
        let mut writers = database.writers(resolved, None).await?;
        let mut pause = MIN_WRITERS_PAUSE;
        while !writers.is_empty() {
            self.publish_waiting(describe(&writers));
            sleep(pause).await;
            pause = (pause * 2).min(MAX_WRITERS_PAUSE);
            writers = database.writers(resolved, Some(&writers)).await?;
        }
        Ok(())
    }

    /// The highest WAL positions that the nodes have reported. They matter only if the group has entries to retain.
    async fn node_positions(&self) -> Vec<Position> {
        let (view, mut nodes) = (self.context().view(), self.shared.nodes.subscribe());
        let following = view.following(self.id);
        if following.is_some_and(|following| following.started.is_some()) {
            let has_all = |nodes: &NodePositions| {
                let mut members = view.members().iter();
                members.all(|member| {
                    member.status != MemberStatus::Up || nodes.contains_key(&member.id)
                })
            };
            let connected = async { drop(nodes.wait_for(has_all).await) };
            let _timed_out = timeout_at(self.shared.connect_deadline, connected).await;
        }
        let nodes = nodes.borrow();
        nodes.values().flatten().copied().collect()
    }

    async fn stop_when_overdue(&self) -> Infallible {
        loop {
            sleep(RESTART_TIMEOUT).await;
            self.stop().await;
        }
    }

    async fn stop(&self) {
        let shared = &self.shared;
        shared.committer.stop(self.id, shared.stream).await;
    }

    /// Waits for a view in which the group is not followed, or `condition` does not hold.
    async fn until_not(&self, condition: impl Fn(&Following) -> bool) {
        let has_ended = |view: &View| !view.following(self.id).is_some_and(&condition);
        self.context().until_view(has_ended).await;
    }

    fn publish_waiting(&self, waits_for: String) {
        self.publish_group_status(GroupStatus::Starting { waits_for });
    }

    fn publish_group_status(&self, group: GroupStatus) {
        self.context().hub.update_status(|status| {
            status.groups.insert(self.id, group);
        });
    }

    fn context(&self) -> &Context {
        &self.shared.committer.context
    }
}

fn describe(writers: &Writers) -> String {
    const MAX_PIDS: usize = 8;
    let pids = writers.pids().iter().take(MAX_PIDS);
    let pids: Vec<String> = pids.map(i32::to_string).collect();
    if pids.is_empty() {
        return "prepared transactions that wrote to its tables".to_owned();
    }
    format!(
        "open transactions that wrote to its tables (pid {})",
        pids.join(", ")
    )
}
