//! Runs the catalog analysis of followed groups for commands that need no cluster.

use std::sync::Arc;

use super::Catalog;
use crate::error::PgError;
use crate::finding::Finding;
use crate::publication::unwritable;
use crate::publication::widening::Stage;
use crate::schema::session::{OnLock, Session};
use crate::setup::undo::UndoScript;
use crate::setup::{ApplicationRole, Roles, Setup, SetupOptions, application, plan};
use gcache_core::topology::model::group::GroupDefinition;
use gcache_runtime::task::boxed;
use gcache_sql::{Derivation, Learning, Statements};
use gcache_types::sql_names::TableName;

impl Catalog {
    /// Determines the missing prerequisites for these followed groups.
    ///
    /// # Errors
    /// The database is unreachable, or a table stays locked.
    pub async fn follow_setup(
        &self,
        specs: &[&GroupDefinition],
        options: &SetupOptions,
    ) -> Result<Setup, PgError> {
        let connection = self.connection().await?;
        boxed(plan::follow_setup(
            Session::Command(&connection),
            specs,
            options,
        ))
        .await
    }

    /// Reads the roles that may be an application's, including the `named` ones.
    ///
    /// # Errors
    /// The database is unreachable or too old.
    pub async fn roles(&self, options: &SetupOptions, named: &[String]) -> Result<Roles, PgError> {
        let connection = self.connection().await?;
        boxed(plan::roles(Session::Command(&connection), options, named)).await
    }

    /// The former name and the OID of each table that was renamed or moved since the last setup.
    ///
    /// # Errors
    /// The database is unreachable or too old.
    pub async fn renamed_tables(
        &self,
        options: &SetupOptions,
    ) -> Result<Vec<(TableName, u32)>, PgError> {
        let connection = self.connection().await?;
        boxed(plan::renamed_tables(Session::Command(&connection), options)).await
    }

    /// Checks that a group's token reads no more than the `known` roles, or else than the likely ones.
    ///
    /// # Errors
    /// The database is unreachable.
    pub async fn audit(
        &self,
        roles: &Roles,
        group: (&str, &Learning),
        known: &[&ApplicationRole],
    ) -> Result<Vec<Finding>, PgError> {
        let connection = self.connection().await?;
        boxed(application::audit_planned(
            Session::Command(&connection),
            roles,
            group,
            known,
        ))
        .await
    }

    /// Describes the published tables on which UPDATE and DELETE fail, each with its repair.
    ///
    /// # Errors
    /// The database is unreachable.
    pub async fn unwritable_tables(&self) -> Result<Vec<String>, PgError> {
        let connection = self.connection().await?;
        unwritable::problems(
            Session::Command(&connection),
            &self.origin.shared.changes.publication,
        )
        .await
    }

    /// Derives the dependencies that statements have after the setup script, without running them.
    ///
    /// # Errors
    /// The database is unreachable, or a table is locked.
    pub async fn derive(&self, listed: &Statements) -> Result<Arc<Derivation>, PgError> {
        let connection = self.connection().await?;
        let (session, publication) = (
            Session::Command(&connection),
            &self.origin.shared.changes.publication,
        );
        plan::derive(
            session,
            listed,
            publication,
            Stage::AfterScript,
            OnLock::Wait,
        )
        .await
    }

    /// Returns SQL that reverses the setup of the tables that `specs` follow, or of all tables. With `specs`, the
    /// result is the same before and after their setup script has run.
    ///
    /// # Errors
    /// The database is unreachable or too old.
    pub async fn follow_undo(
        &self,
        specs: Option<&[&GroupDefinition]>,
        options: &SetupOptions,
    ) -> Result<UndoScript, PgError> {
        let connection = self.connection().await?;
        boxed(plan::follow_undo(
            Session::Command(&connection),
            specs,
            options,
        ))
        .await
    }
}
