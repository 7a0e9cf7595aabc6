//! Caches each group's plan, and rebuilds it when it is missing or outdated.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::time::Instant;

use super::schema::{self, Schema};
use super::{GroupState, OriginState};
use crate::analysis::plan::Plan;
use crate::error::PgError;
use crate::pool::server::{Server, discard_on_cancel};
use gcache_core::cache::LoadErrorKind;
use gcache_core::topology::model::group::{CacheGroup, GroupSource};
use gcache_runtime::task::boxed;
use gcache_types::ids::{Generation, GroupId};

/// The reserved group ID that gives schema change detection its own lane, so that it is not pipelined behind loads.
pub(crate) const SCHEMA_WATCH: GroupId = GroupId(u32::MAX - 1);

/// A plan, with the inputs that determine whether it is still valid.
pub struct CachedPlan {
    plan: Arc<Plan>,
    source: GroupSource,
    generation: Generation,
    schema: Arc<Schema>,
    /// When planning began to read the catalog.
    started_at: Instant,
}

impl CachedPlan {
    /// Whether the group was reset or its tables have changed since the plan was built.
    fn is_outdated(&self, group: &CacheGroup) -> bool {
        self.generation < group.generation || self.schema.has_changed()
    }
}

impl OriginState {
    pub(crate) fn group_state(&self, group: GroupId) -> Arc<GroupState> {
        Arc::clone(self.plans.lock().entry(group).or_default())
    }

    /// Returns the group's cached plan, or calls `build` if it is missing, outdated or for a different source.
    pub async fn plan<F>(
        &self,
        group: &CacheGroup,
        build: impl FnOnce() -> F,
    ) -> Result<Arc<Plan>, PgError>
    where
        F: Future<Output = Result<CachedPlan, PgError>>,
    {
        let state = self.group_state(group.id);
        let mut cached_plan = state.cached_plan.lock().await;
        // Without a primary, an outdated plan is better than none: replicas can still serve loads with it.
        if let Some(cached) = &*cached_plan
            && cached.source == group.definition.source
            && (!cached.is_outdated(group) || self.primary.is_unavailable())
        {
            return Ok(Arc::clone(&cached.plan));
        }
        let cached = build().await?;
        let plan = Arc::clone(&cached.plan);
        self.close_replaced(cached_plan.as_ref(), &cached);
        store_plan(&state, &mut cached_plan, group, cached);
        Ok(plan)
    }

    /// Builds a plan from the catalog of `server`, waiting for locks until `deadline`.
    pub async fn build(
        &self,
        server: &Server,
        group: &CacheGroup,
        deadline: Instant,
    ) -> Result<CachedPlan, PgError> {
        let attempt = |lane| async move {
            let slot = self.acquire_slot(server, lane).await?;
            let build = async {
                let started_at = Instant::now();
                // Read first, so that a change during planning is detected later.
                let schema = Schema::read(&slot, &group.definition.source).await?;
                let mut plan = boxed(Plan::build(&slot, &group.definition)).await?;
                // PostgreSQL does not parse a prepared statement again when one of its names comes to denote another
                // object. With a different text, each connection prepares it again after a reset or a schema change.
                let (generation, fingerprint) = (group.generation.0, schema.fingerprint());
                let comment = format!(" /* generation {generation}, schema {fingerprint} */");
                plan.text += &comment;
                plan.single_key_text += &comment;
                Ok(CachedPlan {
                    plan: Arc::new(plan),
                    source: group.definition.source.clone(),
                    generation: group.generation,
                    schema: Arc::new(schema),
                    started_at,
                })
            };
            discard_on_cancel(&slot, build).await
        };
        server.retry_locked(group.id, deadline, attempt).await
    }

    /// Implements `Administration::detect_schema_changes`.
    pub async fn detect_schema_changes(&self, groups: &[GroupId]) -> Result<Vec<GroupId>, PgError> {
        let mut watched = Vec::new();
        for &group in groups {
            let schema = Arc::clone(&self.group_state(group).schema.lock());
            if schema.is_watched() {
                watched.push((group, schema));
            }
        }
        if watched.is_empty() || self.primary.is_unavailable() {
            return Ok(Vec::new());
        }
        let slot = self.primary.acquire(SCHEMA_WATCH).await;
        let slot = slot.map_err(|failure| failure.error)?;
        let schemas: Vec<&Schema> = watched.iter().map(|(_, schema)| &**schema).collect();
        let asked_at = Instant::now();
        self.primary.timelines().count_probe();
        discard_on_cancel(&slot, schema::compare(&slot, &schemas)).await?;
        if !self.is_pooled {
            slot.record_response(asked_at);
        }
        watched.retain(|(_, schema)| schema.has_changed());
        Ok(watched.into_iter().map(|(group, _)| group).collect())
    }

    /// Implements `Administration::needs_check`.
    pub fn needs_check(&self, group: GroupId) -> Option<bool> {
        let state = self.group_state(group);
        let cached_plan = state.cached_plan.try_lock().ok()?;
        let Some(cached) = &*cached_plan else {
            return Some(true);
        };
        let is_certain = cached.schema.is_watched()
            && !state.is_primary_only.load(Ordering::Relaxed)
            && !self.primary.is_unavailable();
        is_certain.then_some(false)
    }

    /// Invalidates a plan that the database no longer accepts, because a table was changed or replaced.
    pub(super) async fn invalidate_plan(&self, group: GroupId) {
        let state = self.group_state(group);
        let mut cached_plan = state.cached_plan.lock().await;
        *cached_plan = None;
        *state.planned_at.lock() = Some(Instant::now());
    }

    /// Rebuilds the plan, which also checks the role's privileges.
    pub async fn check(&self, group: &CacheGroup) -> Result<(), PgError> {
        // The change reader checks statements, and a broken one does not affect the rest of its group.
        if group.definition.statements().is_some() {
            let state = self.group_state(group.id);
            *state.schema.lock() = Arc::default();
            state.warnings.lock().clear();
            return Ok(());
        }
        let plan = self
            .build(&self.primary, group, self.primary.deadline())
            .await;
        let state = self.group_state(group.id);
        let plan = match plan {
            Ok(plan) => plan,
            Err(error) => {
                // An outage does not invalidate the plan.
                if error.kind == LoadErrorKind::BadStatement {
                    *state.cached_plan.lock().await = None;
                    state.warnings.lock().clear();
                }
                return Err(error);
            }
        };
        state.is_primary_only.store(false, Ordering::Relaxed);
        let mut cached_plan = state.cached_plan.lock().await;
        // A check plans without the lock, so a load may meanwhile have seen a newer schema.
        let is_superseded = *state.planned_at.lock() > Some(plan.started_at);
        let has_same_source = |cached: &CachedPlan| cached.source == plan.source;
        if is_superseded && cached_plan.as_ref().is_none_or(has_same_source) {
            return Ok(());
        }
        self.close_replaced(cached_plan.as_ref(), &plan);
        store_plan(&state, &mut cached_plan, group, plan);
        Ok(())
    }

    /// Closes the previous plan's prepared statements on all connections, unless the next plan uses them too.
    fn close_replaced(&self, previous: Option<&CachedPlan>, next: &CachedPlan) {
        let previous = previous.map(|previous| &previous.plan);
        if let Some(plan) = previous.filter(|plan| plan.text != next.plan.text) {
            let types = plan.parameter_types();
            for server in self.servers() {
                for text in [&plan.text, &plan.single_key_text] {
                    server.connections.statements().remove(text, &types);
                }
            }
        }
    }
}

/// Stores a new plan, and logs each of its warnings once.
fn store_plan(
    state: &GroupState,
    cached_plan: &mut Option<CachedPlan>,
    group: &CacheGroup,
    cached: CachedPlan,
) {
    let plan = &cached.plan;
    state
        .key_types
        .lock()
        .record(&group.definition.source, plan);
    *state.schema.lock() = Arc::clone(&cached.schema);
    *state.planned_at.lock() = Some(cached.started_at);
    let has_warned = cached_plan
        .as_ref()
        .is_some_and(|previous| previous.plan.lacks_index && previous.source == cached.source);
    if plan.lacks_index && !has_warned {
        tracing::warn!(group = %group.name, "no index starts with the key column, every load scans the whole table");
    }
    let mut warnings = state.warnings.lock();
    for warning in plan
        .warnings
        .iter()
        .filter(|warning| !warnings.contains(warning))
    {
        tracing::warn!(group = %group.name, %warning, "group check found a problem");
    }
    warnings.clone_from(&plan.warnings);
    *cached_plan = Some(cached);
}
