//! `gcache hotkeys`: the most requested keys.

use clap::Args as ClapArgs;
use serde_json::{Value, json};

use super::args::OperatorArgs;
use super::demand::{Demand, percent, rate};
use super::failure::Failure;

/// `gcache hotkeys`.
#[derive(Debug, ClapArgs)]
pub(super) struct Hotkeys {
    /// Cache group to report on [default: all groups]
    #[arg(long, value_name = "NAME")]
    pub(super) group: Option<String>,
    /// Number of keys to list, 1 to 1000
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(super) top: u32,
    #[command(flatten)]
    pub(super) operator: OperatorArgs,
}

pub(super) async fn hotkeys(args: Hotkeys) -> Result<(), Failure> {
    let demand = Demand::from_args(&args.operator, args.group.as_deref(), args.top).await?;
    let keys = demand.hottest(args.top);
    let row = |key: &Value| {
        json!({
            "key": key["key"],
            "group": key["group"],
            "owner": key["owner"],
            "lookups/s": rate(&key["calls_per_second"]),
            "group share": percent(&key["share_of_group"]),
        })
    };
    let rows: Vec<Value> = keys.iter().map(row).collect();
    let columns = ["group", "key", "lookups/s", "group share", "owner"];
    let value = json!({ "keys": keys, "silent": demand.unreachable });
    demand.print(&args.operator, &columns, &rows, &value)
}
