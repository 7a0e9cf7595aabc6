//! The loop that analyzes the statements which frontends offer, and commits the accepted ones.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use super::task::AdmissionTask;
use gcache_core::topology::model::group::CacheGroup;
use gcache_core::topology::view::View;
use gcache_postgres::follow::{FollowError, ResolvedGroup};
use gcache_runtime::task::boxed;
use gcache_sql::learning::MAX_LEARNED_BYTES;
use gcache_sql::learning::learner::{Candidate, Learner, Size, Update};
use gcache_sql::{Derivation, MAX_STATEMENTS, Statements};

/// The pause after a step, in which offers are collected.
const PAUSE: Duration = Duration::from_secs(1);

/// Learning stops at half the limit on the derivations of all groups, because a group beyond that could not start.
const MAX_DERIVATION_BYTES: usize = 512 << 10;

const NOT_ANALYZED: &str = "a table was locked, or the analysis timed out";

/// A statement's name and SQL, and its analysis.
type Accepted = ((String, String), ResolvedGroup);

impl AdmissionTask<'_> {
    /// Takes a step whenever there is work, while the group has `learn`.
    pub(super) async fn learn(&self) -> Result<Infallible, FollowError> {
        let (context, id) = (&self.shared.committer.context, self.start.group);
        let learns = |view: &View| {
            view.cache_group(id)
                .is_some_and(|it| it.definition.learning().is_some())
        };
        loop {
            let view = context.until_view(learns).await;
            let (learner, following) = (context.hub.learners().of(&view, id), view.following(id));
            let Some((learner, definition)) = learner.zip(following.map(|it| it.definition)) else {
                return Err(FollowError::Transient(
                    "it is no longer followed".to_owned(),
                ));
            };
            boxed(self.step(view, &learner)).await?;
            sleep(PAUSE).await;
            let (mut offers, mut states) = (learner.subscribe(), self.group.0.subscribe());
            let due = offers.borrow().next_step_at();
            let delay = Duration::from_millis(due.unwrap_or_default().saturating_sub(self.now().0));
            let is_earlier =
                |it: &Learner| it.next_step_at().unwrap_or(u64::MAX) < due.unwrap_or(u64::MAX);
            tokio::select! {
                () = async { drop(offers.wait_for(is_earlier).await) } => {}
                () = async { drop(states.wait_for(|it| it.broken().next().is_some()).await) } => {}
                () = sleep(delay), if due.is_some() => {}
                _ = context.until_view(|it| it.following(id).map(|it| it.definition) != Some(definition)) => {}
            }
        }
    }

    async fn step(
        &self,
        view: Arc<View>,
        learner: &watch::Sender<Learner>,
    ) -> Result<(), FollowError> {
        let id = self.start.group;
        let found = view.cache_group(id).zip(view.following(id));
        let Some((group, statements, following)) =
            found.and_then(|(it, following)| Some((it, it.statements()?, following)))
        else {
            return Ok(());
        };
        let (free, mut batch) = (free_size(&view, group), Vec::new());
        let mut broken: Vec<(String, String)> = self.group.0.borrow().broken().collect();
        broken.retain(|(name, _)| statements.is_learned(name));
        learner.send_modify(|it| {
            let sizes = statements
                .learned()
                .map(|(name, sql)| (name.clone(), committed_size(group, name, sql)));
            it.track(
                sizes.filter(|(name, _)| broken.iter().all(|(it, _)| it != name)),
                self.now().0,
            );
            batch = it.take_batch(free, self.now().0);
            for (name, reason) in &broken {
                let candidate = Candidate(vec![(name.clone(), statements.texts()[name].clone())]);
                it.refuse(&candidate, reason.clone().into(), self.now().0);
            }
        });
        batch.retain(|it| {
            it.0.iter()
                .all(|(name, _)| !statements.texts().contains_key(name))
        });
        let began_at = self.now();
        let mut accepted = boxed(self.vet(statements, batch, learner)).await?;
        learner.send_modify(|it| it.analyzed(began_at.0, self.now().0));
        let sized = accepted
            .iter()
            .map(|(text, it)| (text.clone(), size(&text.1, it.derivation.as_deref())));
        let (sized, mut update) = (sized.collect(), Update::default());
        learner.send_modify(|it| update = it.plan(sized, free, self.now().0));
        update
            .removed
            .extend(broken.into_iter().map(|(name, _)| name));
        if update.added.is_empty() && update.removed.is_empty() {
            return Ok(());
        }
        accepted.retain(|(text, _)| update.added.contains(text));
        self.group
            .0
            .send_modify(|it| it.vetted = accepted.into_iter().collect());
        let (added, removed) = (update.added.len(), update.removed.len());
        match self
            .shared
            .committer
            .learn(id, following.definition, update)
            .await
        {
            Ok(()) => tracing::info!(group = &*group.name, added, removed, "learned statements"),
            Err(reason) => {
                tracing::debug!(reason, "the leader refused learned statements");
                self.group.0.send_modify(|it| it.vetted.clear());
            }
        }
        Ok(())
    }

    /// Returns the first variant of each candidate that is accepted, and refuses the candidates without one.
    async fn vet(
        &self,
        known: &Statements,
        mut batch: Vec<Candidate>,
        learner: &watch::Sender<Learner>,
    ) -> Result<Vec<Accepted>, FollowError> {
        let at_level = |batch: &[Candidate], level: usize| {
            known
                .only(|_| false)
                .learn(batch.iter().map(|it| it.0[level].clone()))
        };
        let (mut accepted, mut level) = (Vec::<Accepted>::new(), 0);
        if batch.is_empty() {
            return Ok(accepted);
        }
        // The analysis repeats this check, but takes many more queries.
        let mut violations = match self.shared.database.violations(&at_level(&batch, 0)).await {
            Ok(violations) => violations,
            Err(error) => {
                tracing::warn!(group = %self.start.group, %error, "failed to check offered statements");
                return Ok(accepted);
            }
        };
        let mut refused: Vec<_> = batch
            .extract_if(.., |it| violations.contains_key(it.name()))
            .collect();
        while !batch.is_empty() {
            let mut outcomes = self.resolve(&at_level(&batch, level)).await?;
            for candidate in std::mem::take(&mut batch) {
                let text = &candidate.0[level];
                match outcomes.remove(&text.0) {
                    Some(Ok(resolved)) if accepted.iter().all(|(it, _)| it.0 != text.0) => {
                        accepted.push((text.clone(), resolved));
                    }
                    Some(Err(reason)) => {
                        violations
                            .entry(candidate.name().to_owned())
                            .or_insert(reason.into());
                        let has_next = level + 1 < candidate.0.len();
                        if has_next { &mut batch } else { &mut refused }.push(candidate);
                    }
                    Some(Ok(_)) => {}
                    None => {
                        violations.insert(candidate.name().to_owned(), NOT_ANALYZED.into());
                        refused.push(candidate);
                    }
                }
            }
            level += 1;
        }
        learner.send_modify(|learner| {
            for it in &refused {
                learner.refuse(it, violations[it.name()].clone(), self.now().0);
            }
        });
        Ok(accepted)
    }
}

/// What the group may still add to the replicated state. The groups that learn have equal shares.
fn free_size(view: &View, group: &CacheGroup) -> Size {
    let shares = view
        .cache_groups()
        .filter(|it| it.definition.learning().is_some())
        .count()
        .max(1);
    let free = |limit: usize, used: fn(&CacheGroup) -> usize| {
        let total = view.cache_groups().map(|it| used(it)).sum();
        limit
            .saturating_sub(total)
            .min((limit / shares).saturating_sub(used(group)))
    };
    Size {
        statements: group
            .statements()
            .map_or(0, |it| MAX_STATEMENTS.saturating_sub(it.texts().len())),
        sql_bytes: free(MAX_LEARNED_BYTES, |it| {
            it.learned.as_deref().map_or(0, Statements::learned_bytes)
        }),
        derivation_bytes: free(MAX_DERIVATION_BYTES, |it| {
            it.derivation.as_deref().map_or(0, Derivation::size)
        }),
    }
}

/// The most that a new statement adds, given its own derivation.
fn size(sql: &str, derivation: Option<&Derivation>) -> Size {
    let admission_bytes = derivation.map_or(0, |it| 8 * (2 + 2 * it.dependencies.len()));
    Size {
        statements: 1,
        sql_bytes: sql.len(),
        derivation_bytes: derivation.map_or(0, Derivation::size) + admission_bytes,
    }
}

/// The least that the removal of a statement frees. It may share its dependencies.
fn committed_size(group: &CacheGroup, name: &str, sql: &str) -> Size {
    let derived = group
        .derivation
        .as_ref()
        .and_then(|it| it.statements.get(name)?.as_ref().ok());
    Size {
        statements: 1,
        sql_bytes: sql.len(),
        derivation_bytes: derived.map_or(0, |it| {
            name.len() + 8 * (it.parameters.len() + 2 * it.bindings.len())
        }),
    }
}
