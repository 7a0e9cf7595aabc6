//! Runs the catalog analysis of followed groups for commands that need no cluster.

use std::sync::Arc;

use super::Catalog;
use crate::origin::postgres::analysis::follow::session::{OnLock, Session};
use crate::origin::postgres::analysis::follow::undo::UndoScript;
use crate::origin::postgres::analysis::follow::widening::Stage;
use crate::origin::postgres::analysis::follow::{Setup, SetupOptions, setup};
use crate::origin::postgres::error::PgError;
use crate::statements::{Derivation, Statements};
use crate::topology::model::group::GroupDefinition;

impl Catalog {
    /// Determines the missing prerequisites for these followed groups.
    ///
    /// # Errors
    /// The database is unreachable, or a table stays locked.
    pub(crate) async fn follow_setup(
        &self,
        specs: &[&GroupDefinition],
        options: &SetupOptions,
    ) -> Result<Setup, PgError> {
        let connection = self.connection().await?;
        setup::follow_setup(Session::Command(&connection), specs, options).await
    }

    /// Derives the dependencies that statements have after the setup script, without running them.
    ///
    /// # Errors
    /// The database is unreachable, or a table is locked.
    pub(crate) async fn derive(&self, listed: &Statements) -> Result<Arc<Derivation>, PgError> {
        let connection = self.connection().await?;
        let (session, publication) = (
            Session::Command(&connection),
            &self.origin.shared.changes.publication,
        );
        setup::derive(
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
    pub(crate) async fn follow_undo(
        &self,
        specs: Option<&[&GroupDefinition]>,
        options: &SetupOptions,
    ) -> Result<UndoScript, PgError> {
        let connection = self.connection().await?;
        setup::follow_undo(Session::Command(&connection), specs, options).await
    }
}
