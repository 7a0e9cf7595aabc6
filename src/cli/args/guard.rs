//! The flags with which `gcache setup` and `gcache changes sql` decide on the guard.

use clap::Args;

use gcache_postgres::setup::GuardChoice;

#[derive(Debug, Args)]
pub(in crate::cli) struct GuardFlags {
    /// Install the guard even after --no-guard, or where dumps then include it, as on a managed service
    #[arg(long)]
    guard: bool,
    /// Do without the guard's event triggers; a migration can then make writes fail or leave wrong rows cached
    #[arg(long, conflicts_with = "guard")]
    no_guard: bool,
}

impl GuardFlags {
    pub(in crate::cli) fn choice(&self) -> GuardChoice {
        if self.no_guard {
            GuardChoice::Waived
        } else if self.guard {
            GuardChoice::Required
        } else {
            GuardChoice::Default
        }
    }
}
