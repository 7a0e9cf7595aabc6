//! `gcache cluster`: subcommands and dispatch.

mod audit;
mod database;
mod finalize;
mod members;
mod recover;
mod remove;
mod snapshot;
mod status;

use clap::Subcommand;
use serde_json::json;

use self::finalize::finalize;
use self::recover::Recover;
use self::remove::Remove;
use self::snapshot::Snapshot;
use self::status::status;
use super::args::OperatorArgs;
use super::args::help::examples;
use super::cluster_client::Cluster;
use super::failure::Failure;
use super::print::{print_json, write};

#[derive(Debug, Subcommand)]
pub(super) enum ClusterCommand {
    /// Show the leader, quorum and members
    ///
    /// `connections` is the limit on connections to each origin server, for the cluster and for each member.
    /// `resilience` shows how many voter failures the cluster can currently tolerate, and other risks such as
    /// partitions without a standby. REACHABLE shows whether a member responded, and LAG how many committed Raft
    /// log entries it has not applied. In JSON, these are `may_lose`, `answers` and `lag`. JSON also has
    /// `databases`, the highest timeline of each PostgreSQL system identifier, and `database`, the one in use. A
    /// member that reaches another database is named below the table (`other_database` in JSON).
    ///
    /// If no reachable node knows a leader, the command does not wait for an election: it prints the newest state it
    /// can find, and exits with 1. Nodes that do not respond delay it by about two seconds.
    ///
    /// If the seeds belong to different clusters, the command lists each cluster with its seeds (`split` in JSON,
    /// otherwise null). It then exits with 1, unless one cluster was recovered from all the others.
    #[command(after_help = examples(&[
        "gcache cluster status",
        "gcache cluster status --seeds 127.0.1.1 --json",
    ]))]
    Status(OperatorArgs),
    /// List the members in detail
    ///
    /// With --json, the output also lists removed members.
    #[command(after_help = examples(&["gcache cluster members"]))]
    Members(OperatorArgs),
    /// Show the audit log
    ///
    /// Lists the last 200 changes to members, groups and settings, and who made them.
    #[command(after_help = examples(&["gcache cluster audit"]))]
    Audit(OperatorArgs),
    /// Transfer Raft leadership to another voter
    #[command(after_help = examples(&["gcache cluster transfer n2"]))]
    Transfer {
        /// Name of the voter
        name: String,
        #[command(flatten)]
        operator: OperatorArgs,
    },
    /// Permanently remove a member whose node is gone
    ///
    /// Other members take over its partitions. If it was a voter, an up-to-date member is promoted in its place. If
    /// the node returns later, it joins as a new member.
    #[command(after_help = examples(&["gcache cluster remove n4"]))]
    Remove(Remove),
    /// Activate the new cluster version after an upgrade
    ///
    /// Run this once all nodes are upgraded and you no longer need to roll back. Until then, new features stay
    /// disabled and nodes can be rolled back one at a time. Afterward, the cluster refuses older executables,
    /// including frontends.
    #[command(after_help = examples(&[
        "gcache cluster finalize --dry-run",
        "gcache cluster finalize",
    ]))]
    Finalize {
        /// Show the result without changing anything
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        operator: OperatorArgs,
    },
    /// Accept a database that was restored to a lower timeline
    ///
    /// Nodes refuse a primary whose PostgreSQL timeline is lower than the highest that the cluster has seen, because
    /// it is normally a former primary with old rows. Run this after a deliberate restore, or after a replica was
    /// promoted as a test copy. All nodes forget the higher timeline without a restart, and all groups are reset.
    ///
    /// First stop any server in `origin.url` that is a primary on the higher timeline, or nodes return to it.
    #[command(after_help = examples(&[
        "gcache cluster accept-restore",
        "gcache cluster accept-restore --seeds 127.0.1.1 --json",
    ]))]
    AcceptRestore(OperatorArgs),
    /// Move the cluster to the database that one node reaches
    ///
    /// All nodes must load from the same server, database and schemas, and a node that reaches others loads nothing.
    /// When all nodes agree on a new database, the cluster moves by itself. Run this to settle a disagreement, or to
    /// move during a rolling restart: restart one node with the new `origin.url`, name it here, and then restart the
    /// others. All groups are reset.
    #[command(after_help = examples(&["gcache cluster accept-database n2"]))]
    AcceptDatabase {
        /// Name of a node that reaches the new database
        name: String,
        #[command(flatten)]
        operator: OperatorArgs,
    },
    /// Save the cluster state to a file
    ///
    /// The file holds members, groups and settings, but no cached values. Restore it with `gcache cluster recover
    /// --from FILE`.
    #[command(after_help = examples(&["gcache cluster snapshot cluster.snapshot"]))]
    Snapshot(Snapshot),
    /// Rebuild a cluster that has permanently lost its quorum
    ///
    /// Bootstraps a new cluster from the most advanced Raft log in the data directory, or from a snapshot file.
    /// Stop all nodes that use the directory first.
    ///
    /// The new cluster keeps the groups, and nodes and frontends switch to it. All cached values are lost, as are
    /// acknowledged changes that are in none of the remaining Raft logs.
    #[command(after_help = examples(&[
        "gcache cluster recover --data-dir data --dry-run",
        "gcache cluster recover --data-dir data --from cluster.snapshot --id n1",
    ]))]
    Recover(Recover),
}

pub(super) async fn cluster(command: ClusterCommand) -> Result<(), Failure> {
    match command {
        ClusterCommand::Status(operator) => status(&operator).await,
        ClusterCommand::Transfer { name, operator } => transfer(&name, &operator).await,
        ClusterCommand::Finalize { dry_run, operator } => finalize(dry_run, &operator).await,
        ClusterCommand::AcceptRestore(operator) => database::accept_restore(&operator).await,
        ClusterCommand::AcceptDatabase { name, operator } => {
            database::accept_database(&name, &operator).await
        }
        ClusterCommand::Members(operator) => members::members(&operator).await,
        ClusterCommand::Audit(operator) => audit::audit(&operator).await,
        ClusterCommand::Remove(args) => remove::remove(&args).await,
        ClusterCommand::Snapshot(args) => snapshot::snapshot(&args).await,
        ClusterCommand::Recover(args) => recover::recover(&args).await,
    }
}

/// `gcache cluster transfer`: transfers Raft leadership.
async fn transfer(name: &str, operator: &OperatorArgs) -> Result<(), Failure> {
    let cluster = Cluster::from_args(operator).await?;
    let state = cluster.state_at_any_version().await?;
    let member = state.members().find(|member| *member.name == *name);
    let member = member.ok_or_else(|| Failure::Failed(format!("member {name:?} not found")))?;
    cluster.transfer(member.id).await?;
    if operator.json {
        return print_json(&json!({ "leader": name }));
    }
    write(format!("{name} is now the leader\n").as_bytes(), false)
}
