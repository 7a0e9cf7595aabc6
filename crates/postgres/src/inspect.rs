//! Runs the checks of `group plan`, `group apply` and `doctor`, on a connection of the pool or one like the reader's.

use std::sync::Arc;

use super::changes::ChangeSource;
use crate::analysis::validate::inspect::warnings;
use crate::error::{PgError, unavailable};
use crate::finding::Finding;
use crate::load::OriginState;
use crate::load::plan_cache::SCHEMA_WATCH;
use crate::pool::server::{Lane, discard_on_cancel};
use crate::publication::unwritable;
use crate::publication::widening::Stage;
use crate::replication::error::{ChangeError, ChangeErrorKind};
use crate::schema::session::{OnLock, Session};
use crate::setup::inspect::{findings, server_warnings};
use crate::setup::{application, audit, plan, wal_report};
use gcache_core::topology::model::group::{CacheGroup, GroupDefinition};
use gcache_runtime::task::boxed;
use gcache_sql::{Derivation, Learning, Statements};
use gcache_types::ids::GroupId;

impl OriginState {
    /// Checks a followed group as the role that the reader will use.
    ///
    /// # Errors
    /// The database is unavailable, or a table stays locked.
    pub(crate) async fn inspect_follow(
        self: &Arc<Self>,
        definition: &GroupDefinition,
    ) -> Result<Vec<Finding>, PgError> {
        let _guard = self.inspecting.lock().await;
        let publication = &self.changes.publication;
        let can_use_pool = self.changes.url.is_none()
            && !self.is_pooled
            && self.primary.connections.dialer().wants_primary();
        if !can_use_pool {
            return boxed(self.inspect_as_reader(definition)).await;
        }
        let attempt = |lane| async move {
            let slot = self.acquire_slot(&self.primary, lane).await?;
            discard_on_cancel(
                &slot,
                boxed(findings(Session::Load(&slot), definition, publication)),
            )
            .await
        };
        let deadline = self.primary.deadline();
        boxed(self.primary.retry_locked(INSPECTIONS, deadline, attempt)).await
    }

    /// Implements `Administration::derive`.
    pub async fn derive(&self, listed: &Statements) -> Result<Arc<Derivation>, PgError> {
        let _guard = self.inspecting.lock().await;
        let attempt = |lane| async move {
            let slot = self.acquire_slot(&self.primary, lane).await?;
            let (session, publication) = (Session::Load(&slot), &self.changes.publication);
            let derive = plan::derive(session, listed, publication, Stage::Current, OnLock::Skip);
            discard_on_cancel(&slot, derive).await
        };
        let derived = self
            .primary
            .retry_locked(INSPECTIONS, self.primary.deadline(), attempt);
        boxed(derived).await
    }

    /// Implements `Administration::wal_warnings`.
    pub async fn wal_warnings(&self, groups: &[GroupDefinition]) -> Result<Vec<String>, PgError> {
        let _guard = self.inspecting.lock().await;
        let slot = self
            .acquire_slot(&self.primary, Lane::Group(INSPECTIONS))
            .await?;
        let report = wal_report::published(Session::Load(&slot), groups, &self.changes.publication);
        discard_on_cancel(&slot, report).await
    }

    /// Implements `Administration::server_warnings`.
    pub async fn server_warnings(&self) -> Result<Vec<String>, PgError> {
        let _guard = self.inspecting.lock().await;
        let slot = self
            .acquire_slot(&self.primary, Lane::Group(INSPECTIONS))
            .await?;
        let warnings = server_warnings(Session::Load(&slot), &self.changes.publication);
        discard_on_cancel(&slot, warnings).await
    }

    /// Implements `Administration::unwritable_tables`. It does not wait for inspections, which can outlast `max_staleness`.
    pub async fn unwritable_tables(&self) -> Result<Vec<String>, PgError> {
        let slot = self.primary.acquire(SCHEMA_WATCH).await;
        let slot = slot.map_err(|failure| failure.error)?;
        self.primary.timelines().count_probe();
        let problems = unwritable::problems(Session::Load(&slot), &self.changes.publication);
        discard_on_cancel(&slot, problems).await
    }

    /// Implements `Administration::audit`.
    pub async fn audit(&self, groups: &[(&str, &Learning)]) -> Result<Vec<Finding>, PgError> {
        let _guard = self.inspecting.lock().await;
        let slot = self
            .acquire_slot(&self.primary, Lane::Group(INSPECTIONS))
            .await?;
        let audit = audit::audit(Session::Load(&slot), &self.changes.publication, groups);
        discard_on_cancel(&slot, boxed(audit)).await
    }

    /// Implements `Administration::unreadable_tables`.
    pub async fn unreadable_tables(
        &self,
        group: &str,
        names: &[String],
    ) -> Result<Vec<String>, PgError> {
        let _guard = self.inspecting.lock().await;
        let slot = self
            .acquire_slot(&self.primary, Lane::Group(INSPECTIONS))
            .await?;
        let (session, publication) = (Session::Load(&slot), &self.changes.publication);
        let names = application::unreadable(session, publication, group, names);
        discard_on_cancel(&slot, boxed(names)).await
    }

    /// Connects as the reader does, which also checks `changes.url`.
    async fn inspect_as_reader(
        self: &Arc<Self>,
        definition: &GroupDefinition,
    ) -> Result<Vec<Finding>, PgError> {
        let source = match ChangeSource::new(Arc::clone(self), self.changes.url.as_ref()) {
            Ok(source) => source,
            Err(error) => return Ok(vec![Finding::error(error.0)]),
        };
        let _reservation = source.reserve(1);
        match source.probe_connection().await {
            Ok(probe) => {
                let session = Session::Dedicated(probe.client());
                findings(session, definition, &self.changes.publication).await
            }
            Err(ChangeError {
                kind: ChangeErrorKind::Prerequisite,
                message,
            }) => Ok(vec![Finding::error(message)]),
            Err(error) => Err(unavailable(error.message)),
        }
    }
}

/// The reserved group ID for the lane of inspections, so that no load waits behind them.
pub(crate) const INSPECTIONS: GroupId = GroupId(0);

impl OriginState {
    /// Returns the findings for `group`. Inspections run one at a time, so that together they hold one connection.
    pub async fn inspect(&self, group: &CacheGroup) -> Result<Vec<Finding>, PgError> {
        // Statements are checked together with `follow`.
        if group.definition.statements().is_some() {
            return Ok(Vec::new());
        }
        let _guard = self.inspecting.lock().await;
        let attempt = |lane| async move {
            let slot = self.acquire_slot(&self.primary, lane).await?;
            discard_on_cancel(&slot, warnings(&slot, &group.definition, self.is_read_only)).await
        };
        let deadline = self.primary.deadline();
        let inspected = self.primary.retry_locked(INSPECTIONS, deadline, attempt);
        match inspected.await {
            Ok(warnings) => Ok(warnings.into_iter().map(Finding::warning).collect()),
            Err(error) => error.into_findings(),
        }
    }
}
