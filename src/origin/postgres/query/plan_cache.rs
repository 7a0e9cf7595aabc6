//! Keeps each group's plan, and makes a new one when it is missing or outdated.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::plan::Plan;
use crate::cache::{LoadError, LoadErrorKind};
use crate::ids::GroupId;
use crate::origin::postgres::pool::server::Server;
use crate::origin::postgres::{Made, PlanOf, Shared, to_the_end};
use crate::topology::model::group::Group;

impl Shared {
    pub(in crate::origin::postgres) fn plan_of(&self, group: GroupId) -> Arc<PlanOf> {
        Arc::clone(self.plans.lock().entry(group).or_default())
    }

    /// The group's plan, from `make` if there is none for its source.
    pub(in crate::origin::postgres) async fn plan<F>(
        &self,
        group: &Group,
        make: impl FnOnce() -> F,
    ) -> Result<Arc<Plan>, LoadError>
    where
        F: Future<Output = Result<Arc<Plan>, LoadError>>,
    {
        let slot = self.plan_of(group.id);
        let mut made = slot.made.lock().await;
        if let Some((source, plan)) = &*made
            && *source == group.spec.source
        {
            return Ok(Arc::clone(plan));
        }
        let plan = make().await?;
        keep(&slot, &mut made, group, Arc::clone(&plan));
        Ok(plan)
    }

    /// Makes a plan from the catalog of `server`.
    pub(in crate::origin::postgres) async fn make(
        &self,
        server: &Server,
        group: &Group,
    ) -> Result<Arc<Plan>, LoadError> {
        let seat = self.seat_on(server, group.id).await?;
        let plan = to_the_end(&seat, Plan::make(&seat, &group.spec.source)).await?;
        Ok(Arc::new(plan))
    }

    /// Forgets a plan that the database no longer accepts: a table was changed or replaced.
    pub(in crate::origin::postgres) async fn forget(&self, group: GroupId) {
        *self.plan_of(group).made.lock().await = None;
    }

    /// Makes the plan anew, for which the role needs its rights.
    pub(in crate::origin::postgres) async fn check(&self, group: &Group) -> Result<(), LoadError> {
        let plan = self.make(&self.primary, group).await;
        let slot = self.plan_of(group.id);
        let plan = match plan {
            Ok(plan) => plan,
            Err(error) => {
                // A database that is away has not changed its tables.
                if error.kind == LoadErrorKind::BadStatement {
                    *slot.made.lock().await = None;
                }
                return Err(error);
            }
        };
        slot.is_for_primary.store(false, Ordering::Relaxed);
        keep(&slot, &mut *slot.made.lock().await, group, plan);
        Ok(())
    }
}

/// Keeps a plan that was made, and logs once what an operator should know of it.
fn keep(slot: &PlanOf, made: &mut Option<Made>, group: &Group, plan: Arc<Plan>) {
    slot.key_types.lock().learn(&group.spec.source, &plan);
    let is_known = made.as_ref().is_some_and(|(_, known)| *known == plan);
    if plan.lacks_index && !is_known {
        tracing::warn!(group = %group.name, "no index starts with the key column, every load scans the whole table");
    }
    *made = Some((group.spec.source.clone(), plan));
}
