//! The database setup: determines it, writes the scripts that apply and undo it, and checks it later.
//!
//! `plan` combines the needs of all groups (`survey`) into a `script`, and `role` creates the nodes' role. `inspect` and
//! `audit` report what is missing, for `group plan` and `doctor`.

pub(crate) mod application;
pub(crate) mod audit;
mod functions;
mod guard;
pub(crate) mod inspect;
mod learning;
mod owners;
pub(crate) mod plan;
mod privileges;
mod repair;
pub(crate) mod role;
mod script;
mod survey;
pub(crate) mod undo;
pub(crate) mod wal_report;

pub use self::application::{ApplicationRole, Roles};
pub use self::guard::GuardChoice;
pub use self::plan::{Effects, Setup, SetupOptions};
pub use self::privileges::RoleAccess;
pub use self::survey::Readiness;
pub use super::publication::identity::IdentityPreference;
