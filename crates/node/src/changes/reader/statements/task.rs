//! The loops of a started statement group. They run concurrently, so that no withdrawal waits for an analysis.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::StatementGroup;
use super::state::{Outcomes, Resolved};
use crate::changes::reader::connection::transient;
use crate::changes::reader::context::{
    MAX_WRITERS_PAUSE, MIN_WRITERS_PAUSE, Request, StreamContext,
};
use gcache_core::changes::GroupStart;
use gcache_core::topology::view::View;
use gcache_postgres::follow::FollowError;
use gcache_runtime::task::boxed;
use gcache_sql::Statements;
use gcache_types::ids::{Epoch, Millis};

/// How long a refused revision waits for the new definition that would explain the refusal.
const DEFINITION_WAIT: Duration = Duration::from_secs(5);

/// Beyond `max_staleness`, how long after a takeover a node may still be covered by a former reader's barriers.
const FORMER_READER_MARGIN: Duration = Duration::from_secs(30);

/// Admits the statements of one start.
pub(in crate::changes::reader) struct AdmissionTask<'a> {
    pub(super) shared: &'a StreamContext,
    pub(super) start: GroupStart,
    pub(super) group: &'a StatementGroup,
}

impl<'a> AdmissionTask<'a> {
    pub(in crate::changes::reader) fn new(
        shared: &'a StreamContext,
        start: GroupStart,
        group: &'a StatementGroup,
    ) -> Self {
        Self {
            shared,
            start,
            group,
        }
    }

    /// Returns the reason why the whole group must restart.
    pub(in crate::changes::reader) async fn run(&self) -> FollowError {
        let Err(error) = tokio::select! {
            result = boxed(self.publish()) => result,
            result = boxed(self.admit()) => result,
            result = boxed(self.learn()) => result,
            result = boxed(self.narrow_after_takeover()) => result,
        };
        error
    }

    /// Lets the rules ignore unread columns again, once no node can serve a statement that a former reader has withdrawn.
    async fn narrow_after_takeover(&self) -> Result<Infallible, FollowError> {
        if self.group.0.borrow().reads_all_columns {
            let group = self
                .shared
                .committer
                .context
                .view()
                .cache_group(self.start.group)
                .cloned();
            let staleness = group.and_then(|it| Some(it.definition.follow.as_ref()?.max_staleness));
            sleep(staleness.unwrap_or_default() + FORMER_READER_MARGIN).await;
            self.group.0.send_modify(|it| it.reads_all_columns = false);
            self.install(None).await?;
        }
        pending().await
    }

    /// Applies new definitions, and commits each revision of the roster.
    async fn publish(&self) -> Result<Infallible, FollowError> {
        let (committer, id) = (&self.shared.committer, self.start.group);
        let (mut states, mut applied) = (self.group.0.subscribe(), None::<Arc<Statements>>);
        loop {
            let view = committer.context.view();
            let found = view.cache_group(id).zip(view.following(id));
            let found = found.and_then(|(it, following)| {
                Some((it, Arc::clone(it.statements()?), following.definition))
            });
            let (group, listed, definition) =
                found.ok_or_else(|| transient("it has no statements"))?;
            if (applied.replace(Arc::clone(&listed))).is_none_or(|it| !Arc::ptr_eq(&it, &listed)) {
                self.group.0.send_modify(|it| it.define(&listed));
            }
            let (revision, derivation) = {
                let state = states.borrow();
                (state.roster.revision(), state.derivation())
            };
            if group.derivation.as_ref() != Some(&derivation)
                && let Err(reason) = committer.revise(self.start, definition, derivation).await
            {
                let redefined = timeout(DEFINITION_WAIT, self.until_redefined(definition, &listed));
                redefined.await.map_err(|_| transient(reason))?;
                continue;
            }
            drop(view);
            self.install(Some(revision)).await?;
            tokio::select! {
                () = async { drop(states.wait_for(|it| it.roster.revision() != revision).await) } => {}
                () = self.until_redefined(definition, &listed) => {}
            }
        }
    }

    async fn until_redefined(&self, definition: Epoch, statements: &Arc<Statements>) {
        let is_redefined = |view: &View| {
            let current = view
                .cache_group(self.start.group)
                .and_then(|it| it.statements());
            (view.following(self.start.group)).is_none_or(|it| it.definition != definition)
                || current.is_none_or(|it| !Arc::ptr_eq(it, statements))
        };
        self.shared.committer.context.until_view(is_redefined).await;
    }

    /// Analyzes the statements that are new or withdrawn, and waits for the writers of their tables.
    async fn admit(&self) -> Result<Infallible, FollowError> {
        let (mut states, mut pause) = (self.group.0.subscribe(), MIN_WRITERS_PAUSE);
        loop {
            let statements = states.borrow().due(self.now());
            if !statements.texts().is_empty() {
                boxed(self.analyze(&statements)).await?;
                pause = MIN_WRITERS_PAUSE;
            }
            if let Err(error) = self.list_writers().await {
                tracing::debug!(%error, "failed to list the writers of a statement's tables");
            }
            let due = states.borrow().next_analysis_at();
            let delay = due.map(|at| Duration::from_millis(at.since(self.now())));
            let delay = delay
                .into_iter()
                .chain(self.group.awaits_writers().then_some(pause))
                .min();
            tokio::select! {
                () = async { drop(states.wait_for(|it| it.next_analysis_at() != due).await) } => {}
                () = sleep(delay.unwrap_or_default()), if delay.is_some() => {}
            }
            pause = (pause * 2).min(MAX_WRITERS_PAUSE);
        }
    }

    /// Admits the waiting statements whose writers have ended. The extractor must have their rules.
    pub(in crate::changes::reader) async fn list_writers(&self) -> Result<(), FollowError> {
        let Some(relations) = self.group.0.borrow().roster.awaited_relations() else {
            return Ok(());
        };
        self.shared.require_current_sender().await?;
        let writers = self.shared.database.table_writers(&relations).await?;
        self.group
            .0
            .send_modify(|it| it.roster.writers_listed(&writers));
        Ok(())
    }

    /// Analyzes statements. After a transient failure, none has an outcome.
    pub(super) async fn resolve(&self, statements: &Statements) -> Result<Outcomes, FollowError> {
        let (state, publication) = (&self.group.0, &self.shared.committer.context.publication);
        let group = Arc::clone(&state.borrow().group);
        match self
            .shared
            .database
            .resolve_statements(&group, statements, publication)
            .await
        {
            Ok(resolved) => {
                if (resolved.base.derivation)
                    .is_none_or(|it| it.settings != state.borrow().base.settings)
                {
                    return Err(transient("the database settings have changed"));
                }
                Ok(resolved.statements)
            }
            Err(FollowError::Transient(reason)) => {
                tracing::warn!(
                    group = &*group,
                    reason,
                    "failed to analyze statements; retrying"
                );
                Ok(Outcomes::new())
            }
            Err(error) => Err(error),
        }
    }

    async fn analyze(&self, statements: &Statements) -> Result<(), FollowError> {
        let (state, texts, mut outcomes) = (&self.group.0, statements.texts(), Outcomes::new());
        state.send_modify(|it| {
            let vetted = it
                .vetted
                .extract_if(.., |(name, sql), _| texts.get(name) == Some(sql));
            outcomes.extend(vetted.map(|((name, _), resolved)| (name, Ok(resolved))));
        });
        let others = statements.only(|name| !outcomes.contains_key(name));
        if !others.texts().is_empty() {
            outcomes.extend(self.resolve(&others).await?);
        }
        // If no table is set up, the start fails with the remedy, and reads by name keep working uncached.
        if state.borrow().loses_last_statement(&outcomes) {
            return Err(transient("none of its statements can be cached"));
        }
        state.borrow().limit_dependencies(&mut outcomes, None);
        let mut accepted = Vec::new();
        state.send_modify(|it| accepted = it.record(texts, outcomes, self.now()));
        // First, so that the others can share their dependencies.
        self.resume(&accepted).await?;
        let has_new_analyses = !accepted.is_empty();
        state.send_modify(|state| {
            for (name, resolved) in accepted {
                if state.is_listed(&name, texts) && state.roster.get(&name).is_none() {
                    state.roster.add(&name, resolved, rand::random);
                }
            }
        });
        if has_new_analyses {
            self.shared.send(Request::Verify(self.start.group)).await;
        }
        self.install(None).await
    }

    /// Resumes the suspended statements whose results are unaffected, and removes the other suspended ones.
    async fn resume(&self, accepted: &[(String, Resolved)]) -> Result<(), FollowError> {
        let mut by_new_tables = BTreeMap::<_, Vec<_>>::new();
        self.group.0.send_modify(|state| {
            for (name, resolved) in accepted {
                let roster = &mut state.roster;
                // A check may have seen a partition that is gone again, or one that is newer than `resolved`.
                let [earlier, checked] =
                    [roster.suspended(name), roster.get(name)].map(|it| resolved.added_tables(it?));
                if let Some(added) = checked.and(earlier) {
                    roster.update(name, Arc::clone(resolved));
                    by_new_tables
                        .entry(added)
                        .or_default()
                        .push((name, resolved));
                } else {
                    roster.remove(name);
                }
            }
        });
        self.install(None).await?;
        for (added, statements) in by_new_tables {
            // The extractor knows the new tables now. If they are still empty, it sees every row that they will have.
            let is_complete = added.is_empty()
                || self.shared.require_current_sender().await.is_ok()
                    && self.shared.database.are_empty(&added).await == Ok(true);
            self.group.0.send_modify(|state| {
                for (name, resolved) in statements {
                    if !is_complete {
                        state.roster.remove(name);
                    } else if (state.roster.get(name)).is_some_and(|it| Arc::ptr_eq(it, resolved)) {
                        state.roster.resume(name);
                    }
                }
            });
        }
        Ok(())
    }

    /// Gives the extractor the roster's rules.
    async fn install(&self, committed: Option<u64>) -> Result<(), FollowError> {
        let (response, installed) = oneshot::channel();
        self.shared
            .send(Request::Install {
                start: self.start,
                committed,
                response,
            })
            .await;
        installed
            .await
            .map_err(|_| transient("its schema has changed"))
    }

    pub(super) fn now(&self) -> Millis {
        self.shared.committer.context.clock.now()
    }
}
