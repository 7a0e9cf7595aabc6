//! `gcache changes`: subcommands and dispatch.

mod sql;

use clap::Subcommand;

use self::sql::{Sql, sql};
use super::args::help::examples;
use super::failure::Failure;

#[derive(Debug, Subcommand)]
pub(super) enum ChangesCommand {
    /// Print the SQL that prepares a database for `follow`
    ///
    /// Reads the catalog and prints the grant, replica identities and publication that the followed groups in FILE
    /// still need. It changes nothing and needs no cluster. Review the script, and run it with psql as the owner of
    /// the tables.
    ///
    /// The script records the earlier state in the publication's comment, from which --undo restores it.
    #[command(after_help = examples(&[
        "gcache changes sql groups.toml --origin postgres://cache@db/app",
        "gcache changes sql groups.toml --origin postgres://owner@db/app --role cache",
        "gcache changes sql --undo --origin postgres://cache@db/app",
    ]))]
    Sql(Box<Sql>),
}

pub(super) async fn changes(command: ChangesCommand) -> Result<(), Failure> {
    match command {
        ChangesCommand::Sql(args) => Box::pin(sql(&args)).await,
    }
}
