//! The role-specific data and callbacks behind the admin port's endpoints.

use super::{Probe, Targets};

/// The admin port's context: the role-specific data and callbacks behind its endpoints.
#[derive(Clone)]
pub struct AdminContext {
    /// The process's display name: its role and name.
    pub who: String,
    /// The executable's version and commit.
    pub version: &'static str,
    /// The readiness probe.
    pub ready: Probe,
    /// The source of `/targets`; `None` if the role does not serve it.
    pub targets: Option<Targets>,
}

impl std::fmt::Debug for AdminContext {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("AdminContext").field(&self.who).finish()
    }
}
