//! Checks groups and keys against the catalog and query plans.

pub(super) mod columns;
pub(super) mod explain;
pub(super) mod inspect;
pub(super) mod key_check;
pub(super) mod scans;
mod spellings;
