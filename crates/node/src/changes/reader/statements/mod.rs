//! Keeps the statements of a started group admitted, so that an event on one table leaves the others cached.
//!
//! The driver's jobs withdraw statements through a [`StatementGroup`]. `task` commits that, and admits them again.
//! `learn` adds statements.

mod learn;
mod state;
pub(super) mod task;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::timeout;

use self::state::{Outcomes, Resolved, State};
use gcache_core::changes::rules::TableRule;
use gcache_core::topology::model::group::CacheGroup;
use gcache_postgres::follow::{ResolvedGroup, SchemaVerdict};
use gcache_sql::Derivation;
use gcache_types::entry_key::id_of;
use gcache_types::ids::Millis;

/// How long a job waits for a withdrawal to be committed. Meanwhile the same job of other groups waits too.
const WITHDRAWAL_WAIT: Duration = Duration::from_millis(200);

/// The state that a group's task shares with the driver. Cheap to clone.
#[derive(Clone)]
pub(super) struct StatementGroup(watch::Sender<State>);

impl StatementGroup {
    /// Keeps the IDs of the unchanged statements. With `is_continued`, the stream has all their unfinished changes.
    /// Otherwise the group must begin a new generation. `None` unless it is a statement group.
    pub(super) fn new(
        group: &CacheGroup,
        base: &ResolvedGroup,
        mut outcomes: Outcomes,
        is_continued: bool,
        now: Millis,
    ) -> Option<Self> {
        let statements = group.statements()?;
        let mut state = State::new(
            Arc::clone(&group.name),
            base.derivation.clone()?,
            statements,
        );
        state.reads_all_columns = is_continued;
        // Results that were loaded under other settings must have other keys.
        let published = group
            .derivation
            .as_ref()
            .filter(|it| it.hash == state.base.hash);
        state.limit_dependencies(
            &mut outcomes,
            published.filter(|_| is_continued).map(Arc::as_ref),
        );
        let accepted = state.record(statements.texts(), outcomes, now);
        for (name, resolved) in &accepted {
            if let Some(admission) = published.and_then(|it| it.admission(name)) {
                state
                    .roster
                    .restore(name, Arc::clone(resolved), admission, is_continued);
            }
        }
        for (name, resolved) in accepted {
            if state.roster.get(&name).is_none() {
                state.roster.add(&name, resolved, rand::random);
            }
        }
        Some(Self(watch::Sender::new(state)))
    }

    pub(super) fn rules(&self) -> Vec<TableRule> {
        self.0.borrow().rules()
    }

    pub(super) fn derivation(&self) -> Arc<Derivation> {
        self.0.borrow().derivation()
    }

    pub(super) fn awaits_writers(&self) -> bool {
        self.0.borrow().roster.awaited_relations().is_some()
    }

    /// The analysis of a statement that is admitted under `id`, and the ID of each binding's dependency.
    pub(super) fn admitted(&self, name: &str, id: u64) -> Option<(Arc<ResolvedGroup>, Vec<u64>)> {
        let state = self.0.borrow();
        let (resolved, admission) = state.roster.admitted(name)?;
        (admission.id == id).then(|| (Arc::clone(resolved), admission.dependencies.clone()))
    }

    /// The statements to compare with the catalog.
    pub(super) fn analyses(&self) -> Vec<(String, Resolved)> {
        let state = self.0.borrow();
        let analyses = state.roster.analyses();
        analyses
            .map(|(name, it)| (name.clone(), Arc::clone(it)))
            .collect()
    }

    /// Withdraws the statements whose schema has changed. Returns whether that is committed.
    pub(super) async fn compare(
        &self,
        checked: &[(String, Resolved)],
        verdicts: Vec<SchemaVerdict>,
    ) -> bool {
        let earlier = self.0.borrow().roster.last_withdrawal();
        self.apply(checked, verdicts);
        // Without a quorum, waiting at every check would put other groups behind.
        let is_committed = self.0.borrow().roster.is_committed(earlier);
        is_committed && self.until_withdrawn().await
    }

    /// Withdraws the statements that use one of these objects.
    pub(super) fn withdraw_users(&self, objects: &BTreeSet<u32>) {
        let mut users = self.analyses();
        users.retain(|(_, it)| it.uses_any(objects));
        self.apply(&users, vec![SchemaVerdict::Changed; users.len()]);
    }

    fn apply(&self, checked: &[(String, Resolved)], verdicts: Vec<SchemaVerdict>) {
        self.0.send_if_modified(|state| {
            let (revision, mut names) = (state.roster.revision(), Vec::new());
            for ((name, resolved), verdict) in checked.iter().zip(verdicts) {
                if state.compare(name, resolved, verdict) {
                    names.push(name.clone());
                }
            }
            log_reset(state, &names, "a schema change");
            state.roster.revision() != revision
        });
    }

    /// Delays the next admission of the statements that have the dependencies with these key prefixes.
    pub(super) fn postpone(&self, prefixes: &[Bytes], now: Millis) {
        let ids: Vec<u64> = prefixes.iter().filter_map(|it| id_of(it)).collect();
        self.0.send_modify(|state| state.postpone(&ids, now));
    }

    /// Withdraws the dependencies with these key prefixes. Returns whether that is committed.
    pub(super) async fn reset(&self, prefixes: &[Bytes]) -> bool {
        self.0.send_modify(|state| {
            let ids = prefixes.iter().filter_map(|it| id_of(it));
            let names: Vec<_> = ids.flat_map(|id| state.roster.reset(id)).collect();
            log_reset(
                state,
                &names,
                "a TRUNCATE, a bulk write or an undecodable row",
            );
        });
        self.until_withdrawn().await
    }

    async fn until_withdrawn(&self) -> bool {
        let mut states = self.0.subscribe();
        let revision = states.borrow().roster.last_withdrawal();
        let committed = states.wait_for(|state| state.roster.is_committed(revision));
        timeout(WITHDRAWAL_WAIT, committed).await.is_ok()
    }

    /// See [`Roster::committed`](gcache_sql::dependencies::roster::Roster::committed).
    pub(super) fn committed(&self, revision: u64) {
        self.0.send_modify(|state| state.roster.committed(revision));
    }
}

fn log_reset(state: &State, names: &[String], cause: &str) {
    if let Some(first) = names.first() {
        tracing::info!(
            group = &*state.group,
            count = names.len(),
            first,
            cause,
            "reset statements"
        );
    }
}
