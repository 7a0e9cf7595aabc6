//! `gcache ring`: subcommands and dispatch.

pub(super) mod explain;
mod pause;
mod plan;
mod samples;
mod show;
mod staleness;

use clap::Subcommand;

use self::explain::explain;
use self::pause::set_paused;
use self::plan::Plan;
use super::args::OperatorArgs;
use super::args::help::examples;
use super::failure::Failure;

#[derive(Debug, Subcommand)]
pub(super) enum RingCommand {
    /// Show how partitions are distributed
    ///
    /// Lists how many partitions each member owns and is standby for. FAIR is the member's share by weight, and OFF
    /// is the deviation from that share.
    #[command(after_help = examples(&["gcache ring show"]))]
    Show(OperatorArgs),
    /// Show a key's owner, standby and cache state
    ///
    /// The owner compares its entry with the row on the primary. `database` has the result, `follow` the state of the
    /// group's change stream, and `diagnosis` what both mean. Nothing is cached, invalidated or counted as a lookup.
    /// Without a leader, it uses the newest topology it can find and prints `confirmed false`.
    ///
    /// `validity` shows whether ownership and the group's generation still allow the entry to be served, and
    /// `source` how the member obtained it. `near_cache_leases` is the number of frontend pipelines that hold a
    /// near-cache lease on the key. In JSON, these are `stamps`, `how` and `loans`.
    ///
    /// In a group with `follow`, a `retained` entry predates a gap in the change stream, and is served only as `behind`.
    #[command(after_help = examples(&["gcache ring explain scores Tom"]))]
    Explain {
        /// Cache group
        group: String,
        /// Key, without percent-encoding
        key: std::ffi::OsString,
        #[command(flatten)]
        operator: OperatorArgs,
    },
    /// Preview the rebalancing for a join, leave or weight change
    ///
    /// Shows which members would gain and lose partitions, and the resulting origin load. It uses the leader's
    /// placement algorithm, plans all specified changes together, and changes nothing.
    ///
    /// Sizes and rates come from two samples of each member's metrics, taken two seconds apart. Each partition
    /// counts as an equal share of its owner, which is inaccurate if single keys are very hot or very large.
    ///
    /// `if warmed` is the origin load if cached entries move with their partitions. `if cold` is the initial load
    /// if they do not: the current loads/s, plus each member's hits/s multiplied by the fraction of its partitions
    /// that it loses. This is an upper bound, because the load falls as keys are cached again and concurrent misses
    /// on one key cause one load.
    #[command(after_help = examples(&[
        "gcache ring plan --join n4:b --leave n1",
        "gcache ring plan --weight n2=512",
    ]))]
    Plan(Plan),
    /// Pause rebalancing
    ///
    /// Partitions stay where they are when members join, leave or return, and no member is removed. Moves in
    /// progress finish, and failover still works. A node that is stopped during the pause does not transfer its
    /// partitions: its standbys take over as if it had crashed.
    ///
    /// The pause persists across leader changes, restarts and `gcache cluster recover`, until `gcache ring resume`.
    /// It is shown by `ring show`, `ring plan`, `cluster status` and the metric `gcache_node_ring_paused_info`.
    #[command(after_help = examples(&["gcache ring pause"]))]
    Pause(OperatorArgs),
    /// Resume rebalancing
    #[command(after_help = examples(&["gcache ring resume"]))]
    Resume(OperatorArgs),
}

pub(super) async fn ring(command: RingCommand) -> Result<(), Failure> {
    match command {
        RingCommand::Show(operator) => show::show(&operator).await,
        RingCommand::Plan(args) => plan::plan(&args).await,
        RingCommand::Pause(operator) => set_paused(true, &operator).await,
        RingCommand::Resume(operator) => set_paused(false, &operator).await,
        RingCommand::Explain {
            group,
            key,
            operator,
        } => explain(&group, &key, &operator).await,
    }
}
