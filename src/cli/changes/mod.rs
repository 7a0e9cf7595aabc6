//! `gcache changes`: subcommands and dispatch.

mod sql;
pub(super) mod status;

use clap::Subcommand;

use self::sql::{Sql, sql};
use super::args::OperatorArgs;
use super::args::help::examples;
use super::failure::Failure;
use gcache_runtime::task::boxed_local;

#[derive(Debug, Subcommand)]
pub(super) enum ChangesCommand {
    /// Print the SQL that prepares a database for `follow`
    ///
    /// Reads the catalog and prints the grant, replica identities and publication that the followed groups in FILE
    /// still need. It changes nothing and needs no cluster. Review the script, and run it with psql as the owner of
    /// the tables. Granting REPLICATION usually requires a superuser.
    ///
    /// The script records the earlier state in the publication's comment, from which --undo restores it.
    #[command(after_help = examples(&[
        "gcache changes sql groups.toml --origin postgres://cache@db/app",
        "gcache changes sql groups.toml --origin postgres://owner@db/app --role cache",
        "gcache changes sql --undo --origin postgres://cache@db/app",
    ]))]
    Sql(Box<Sql>),
    /// Show the WAL reader and the lag of each followed group
    ///
    /// Prints the reader and its spare, the retained WAL, blocking transactions and each group's last reset. If a
    /// prerequisite is missing, it prints the SQL or setting that fixes it.
    #[command(after_help = examples(&["gcache changes status", "gcache changes status --json"]))]
    Status(OperatorArgs),
}

pub(super) async fn changes(command: ChangesCommand) -> Result<(), Failure> {
    match command {
        ChangesCommand::Sql(args) => boxed_local(sql(&args)).await,
        ChangesCommand::Status(operator) => status::status(&operator).await,
    }
}
