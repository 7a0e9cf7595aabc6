//! Passes the details of a login from the dialer to the task that requested the connection.

use std::cell::RefCell;

use tokio::time::Instant;

use crate::origin::error::ConnectError;

/// The outcome of a login. It is passed to the caller in a task-local, because deadpool carries only driver errors.
#[derive(Default)]
pub(crate) struct LoginOutcome {
    pub(crate) error: Option<ConnectError>,
    /// Whether the login ended an outage.
    pub(crate) has_recovered: bool,
    /// When the login began; `None` if an idle connection was reused.
    pub(crate) started_at: Option<Instant>,
    /// When the server was accepted.
    pub(crate) accepted_at: Option<Instant>,
}

/// Updates the current task's login outcome.
pub(super) fn update_outcome(change: impl FnOnce(&mut LoginOutcome)) {
    // The task-local is unset for logins outside the pool.
    let _recorded = OUTCOME.try_with(|outcome| change(&mut outcome.borrow_mut()));
}

tokio::task_local! {
    /// The outcome of the login that this task is waiting for.
    pub(crate) static OUTCOME: RefCell<LoginOutcome>;
}
