//! Caches each group's plan, and rebuilds it when it is missing or outdated.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::time::Instant;

use super::plan::Plan;
use super::schema::{self, Schema};
use crate::cache::{LoadError, LoadErrorKind};
use crate::ids::{Generation, GroupId};
use crate::origin::postgres::pool::server::Server;
use crate::origin::postgres::{PlanOf, Shared, to_the_end};
use crate::topology::model::group::{Group, Source};

/// The lane of the schema watch, which waits behind no group's statements. No group has this id.
const SCHEMA_WATCH: GroupId = GroupId(u32::MAX - 1);

/// A plan, with the inputs that determine whether it is still valid.
pub(in crate::origin::postgres) struct CachedPlan {
    plan: Arc<Plan>,
    source: Source,
    generation: Generation,
    schema: Arc<Schema>,
}

impl CachedPlan {
    /// Whether the group was reset or its tables have changed since.
    fn is_outdated(&self, group: &Group) -> bool {
        self.generation < group.generation || self.schema.has_changed()
    }
}

impl Shared {
    pub(in crate::origin::postgres) fn plan_of(&self, group: GroupId) -> Arc<PlanOf> {
        Arc::clone(self.plans.lock().entry(group).or_default())
    }

    /// The group's plan, from `make` if there is none for its source or it is outdated.
    pub(in crate::origin::postgres) async fn plan<F>(
        &self,
        group: &Group,
        make: impl FnOnce() -> F,
    ) -> Result<Arc<Plan>, LoadError>
    where
        F: Future<Output = Result<CachedPlan, LoadError>>,
    {
        let slot = self.plan_of(group.id);
        let mut made = slot.made.lock().await;
        // Without a primary, an outdated plan is better than none: replicas can still serve loads with it.
        if let Some(cached) = &*made
            && cached.source == group.spec.source
            && (!cached.is_outdated(group) || self.primary.is_away())
        {
            return Ok(Arc::clone(&cached.plan));
        }
        let cached = make().await?;
        let plan = Arc::clone(&cached.plan);
        keep(&slot, &mut made, group, cached);
        Ok(plan)
    }

    /// Makes a plan from the catalog of `server`, waiting for locks until `deadline`.
    pub(in crate::origin::postgres) async fn make(
        &self,
        server: &Server,
        group: &Group,
        deadline: Instant,
    ) -> Result<CachedPlan, LoadError> {
        let attempt = |lane| async move {
            let seat = self.seat_on(server, lane).await?;
            let make = async {
                // Read first, so that a change during planning is detected later.
                let schema = Schema::read(&seat, &group.spec.source).await?;
                Ok(CachedPlan {
                    plan: Arc::new(Plan::of_spec(&seat, &group.spec).await?),
                    source: group.spec.source.clone(),
                    generation: group.generation,
                    schema: Arc::new(schema),
                })
            };
            to_the_end(&seat, make).await
        };
        server.retry_locked(group.id, deadline, attempt).await
    }

    /// Implements [`Origin::detect_schema_changes`](crate::origin::Origin::detect_schema_changes).
    pub(in crate::origin::postgres) async fn detect_schema_changes(
        &self,
        groups: &[GroupId],
    ) -> Result<Vec<GroupId>, LoadError> {
        let mut watched = Vec::new();
        for &group in groups {
            let schema = Arc::clone(&self.plan_of(group).schema.lock());
            if schema.is_watched() {
                watched.push((group, schema));
            }
        }
        if watched.is_empty() || self.primary.is_away() {
            return Ok(Vec::new());
        }
        let seat = self.primary.seat(SCHEMA_WATCH).await;
        let seat = seat.map_err(|refusal| refusal.error)?;
        let schemas: Vec<&Schema> = watched.iter().map(|(_, schema)| &**schema).collect();
        to_the_end(&seat, schema::compare(&seat, &schemas)).await?;
        watched.retain(|(_, schema)| schema.has_changed());
        Ok(watched.into_iter().map(|(group, _)| group).collect())
    }

    /// Invalidates a plan that the database no longer accepts, because a table was changed or replaced.
    pub(in crate::origin::postgres) async fn forget(&self, group: GroupId) {
        *self.plan_of(group).made.lock().await = None;
    }

    /// Rebuilds the plan, which also checks the role's privileges.
    pub(in crate::origin::postgres) async fn check(&self, group: &Group) -> Result<(), LoadError> {
        let plan = self
            .make(&self.primary, group, self.primary.deadline())
            .await;
        let slot = self.plan_of(group.id);
        let plan = match plan {
            Ok(plan) => plan,
            Err(error) => {
                // An outage does not invalidate the plan.
                if error.kind == LoadErrorKind::BadStatement {
                    *slot.made.lock().await = None;
                    slot.warnings.lock().clear();
                }
                return Err(error);
            }
        };
        slot.is_for_primary.store(false, Ordering::Relaxed);
        keep(&slot, &mut *slot.made.lock().await, group, plan);
        Ok(())
    }
}

/// Stores a new plan, and logs each of its warnings once.
fn keep(slot: &PlanOf, made: &mut Option<CachedPlan>, group: &Group, cached: CachedPlan) {
    let plan = &cached.plan;
    slot.key_types.lock().learn(&group.spec.source, plan);
    *slot.schema.lock() = Arc::clone(&cached.schema);
    let is_known = made.as_ref().is_some_and(|known| known.plan == *plan);
    if plan.lacks_index && !is_known {
        tracing::warn!(group = %group.name, "no index starts with the key column, every load scans the whole table");
    }
    let mut warnings = slot.warnings.lock();
    for warning in plan.warnings.iter().filter(|it| !warnings.contains(it)) {
        tracing::warn!(group = %group.name, %warning, "group check found a problem");
    }
    warnings.clone_from(&plan.warnings);
    *made = Some(cached);
}
