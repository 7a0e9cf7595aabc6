//! `gcache sizing`: estimates the hit ratio and cost at other memory sizes.
//!
//! Each node provides the estimate for the keys that it owns.

mod costs;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use clap::Args as ClapArgs;
use serde_json::{Value, json};

use self::costs::{Machine, Size, costs};
use super::args::OperatorArgs;
use super::demand::{COMMAND_TIMEOUT, Demand, percent, rate};
use super::failure::Failure;
use super::print::{table, write};
use super::scrape::{Scrape, scrape_within};
use gcache_rpc::control::process;
use gcache_rpc::proto::DemandReply;
use gcache_runtime::config::{ByteSize, Prices};
use gcache_runtime::file::read_text;
use gcache_runtime::task::join_all;

/// The size limit for a price file.
const PRICES_MAX_BYTES: u64 = 1 << 20;

/// `gcache sizing`.
#[derive(Debug, ClapArgs)]
pub(super) struct Sizing {
    /// Cache group to report on [default: all groups]
    #[arg(long, value_name = "NAME")]
    pub(super) group: Option<String>,
    /// Add the hourly cost of nodes and database at each size, using built-in list prices or a FILE in the format
    /// of grafana/prometheus/prices.yml
    #[arg(long, value_name = "FILE", num_args = 0..=1)]
    pub(super) prices: Option<Option<PathBuf>>,
    #[command(flatten)]
    pub(super) operator: OperatorArgs,
}

/// Prints the estimates for each group, and the total costs.
pub(super) async fn sizing(args: Sizing) -> Result<(), Failure> {
    let prices = args
        .prices
        .as_ref()
        .map(|file| prices(file.as_deref()))
        .transpose()?;
    let demand = Demand::from_args(&args.operator, args.group.as_deref(), 0).await?;
    let weights = demand.responses.iter().map(|(member, _)| member.weight);
    let mebibytes: u64 = weights.map(u64::from).sum();
    let merged = merge(demand.responses.iter().map(|(_, response)| response));
    let groups: Vec<Value> = merged
        .iter()
        .map(|(group, (calls, sizes))| {
            let size = |(times, (hits, loads)): &(f64, (f64, f64))| {
                json!({
                    "times_memory": times,
                    "memory_bytes": (mebibytes << 20) as f64 * times,
                    "hit_ratio": hits / calls,
                    "loads_per_second": loads,
                })
            };
            json!({
                "group": demand.name(*group),
                "calls_per_second": calls,
                "sizes": sizes.iter().map(size).collect::<Vec<Value>>(),
            })
        })
        .collect();
    let row = |group: &Value, size: &Value| {
        let bytes = size["memory_bytes"].as_f64().unwrap_or_default();
        json!({
            "group": group["group"],
            "lookups/s": rate(&group["calls_per_second"]),
            "cache memory": format!("{}{}", ByteSize(bytes as u64), if size["times_memory"] == 1.0 { " (now)" } else { "" }),
            "hit ratio": percent(&size["hit_ratio"]),
            "loads/s": rate(&size["loads_per_second"]),
        })
    };
    let rows = groups.iter().flat_map(|group| {
        let sizes = group["sizes"].as_array().into_iter().flatten();
        sizes.map(move |size| row(group, size))
    });
    let rows: Vec<Value> = rows.collect();
    let columns = ["group", "lookups/s", "cache memory", "hit ratio", "loads/s"];
    let mut value = json!({ "groups": groups, "silent": demand.unreachable });
    let costs = match &prices {
        None => Vec::new(),
        Some(prices) => costs(
            prices,
            &machines(&demand).await?,
            &sum_groups(merged.values()),
        ),
    };
    if args.prices.is_some() {
        value["costs"] = json!(costs);
    }
    demand.print(&args.operator, &columns, &rows, &value)?;
    if args.operator.json || costs.is_empty() {
        Ok(())
    } else {
        let table = table(&costs::COLUMNS, &costs::rows(&costs));
        write(format!("\n{table}\n{}", costs::NOTE).as_bytes(), true)
    }
}

/// Reads the prices from `file`, or returns the built-in ones.
fn prices(file: Option<&Path>) -> Result<Prices, Failure> {
    let Some(path) = file else {
        return Ok(Prices::ours());
    };
    let failed = |reason: String| Failure::Usage(format!("--prices: {}: {reason}", path.display()));
    let text = read_text(path, PRICES_MAX_BYTES).map_err(|error| failed(error.to_string()))?;
    Prices::read(&text).map_err(failed)
}

/// Scrapes the CPU limit, memory limit and capacity type of the responding nodes.
async fn machines(demand: &Demand) -> Result<Vec<Machine>, Failure> {
    // The nodes of `dev` share one process.
    let mut seen = BTreeSet::new();
    let members = demand.responses.iter().map(|(member, _)| process(member));
    let members = members.filter(|process| seen.insert((process.host.clone(), process.admin_port)));
    let scrapes = join_all(members.map(|process| scrape_within(process, COMMAND_TIMEOUT))).await;
    let machine = |scrape: &Scrape| {
        let value = |name: &str| {
            let matched = scrape.samples.iter().find(|sample| sample.name == name);
            matched.map(|sample| sample.value)
        };
        let mut infos = scrape.samples.iter();
        let info = infos.find(|sample| sample.name == "gcache_process_info")?;
        Some(Machine {
            cores: value("gcache_process_cpu_limit_cores")?,
            memory_bytes: value("gcache_process_memory_limit_bytes")?,
            is_spot: info.label("capacity") == "spot",
        })
    };
    let matched: Vec<Machine> = scrapes.iter().filter_map(machine).collect();
    if matched.len() == scrapes.len() {
        Ok(matched)
    } else {
        Err(Failure::Failed(format!(
            "--prices: {} of {} nodes did not report their CPU and memory limits: check that their admin port (default 2112) is reachable",
            scrapes.len() - matched.len(),
            scrapes.len()
        )))
    }
}

/// Sums the estimates of all groups by size.
fn sum_groups<'a>(groups: impl Iterator<Item = &'a Sizes>) -> Vec<Size> {
    let mut totals: Vec<Size> = Vec::new();
    for (calls, sizes) in groups {
        for (times, (hits, loads)) in sizes {
            let index = totals.partition_point(|size| size.times_memory < *times);
            if totals
                .get(index)
                .is_none_or(|size| size.times_memory != *times)
            {
                let times_memory = *times;
                totals.insert(
                    index,
                    Size {
                        times_memory,
                        ..Size::default()
                    },
                );
            }
            let size = &mut totals[index];
            size.calls_per_second += calls;
            size.hits_per_second += hits;
            size.loads_per_second += loads;
        }
    }
    totals
}

/// A group's lookups per second and, for each memory multiple, its hits and loads per second.
type Sizes = (f64, Vec<(f64, (f64, f64))>);

/// Sums the estimates of all nodes by group, in ascending order of memory. Omits idle groups.
fn merge<'a>(responses: impl Iterator<Item = &'a DemandReply>) -> BTreeMap<u32, Sizes> {
    let mut groups: BTreeMap<u32, Sizes> = BTreeMap::new();
    for group in responses.flat_map(|response| &response.groups) {
        let calls = group.calls_per_second;
        let (sum, sizes) = groups.entry(group.group).or_default();
        *sum += calls;
        for size in &group.sizes {
            let times = size.times_memory;
            let index = sizes.partition_point(|(existing, _)| *existing < times);
            if sizes
                .get(index)
                .is_none_or(|(existing, _)| *existing != times)
            {
                sizes.insert(index, (times, (0.0, 0.0)));
            }
            let (hits, loads) = &mut sizes[index].1;
            *hits += calls * size.hit_ratio;
            *loads += calls * size.load_ratio;
        }
    }
    groups.retain(|_, (calls, _)| *calls > 0.0);
    groups
}

#[cfg(test)]
mod tests {
    use super::*;
    use gcache_rpc::proto::{GroupDemand, SizeEstimate};

    fn response(calls_per_second: f64, ratios: [f64; 2]) -> DemandReply {
        let size = |(times_memory, hit_ratio)| SizeEstimate {
            times_memory,
            hit_ratio,
            load_ratio: 1.0 - hit_ratio,
        };
        let group = GroupDemand {
            group: 1,
            calls_per_second,
            sizes: [1.0, 0.5].into_iter().zip(ratios).map(size).collect(),
        };
        DemandReply {
            groups: vec![group],
            keys: Vec::new(),
        }
    }

    #[test]
    fn a_busy_node_counts_for_more_than_an_idle_one() {
        let responses = [response(90.0, [0.9, 0.5]), response(10.0, [0.4, 0.1])];
        let merged = merge(responses.iter());
        let (calls, sizes) = &merged[&1];
        assert_eq!(*calls, 100.0);
        let hits: Vec<_> = sizes
            .iter()
            .map(|(times, (hits, _))| (*times, *hits))
            .collect();
        assert_eq!(hits, [(0.5, 46.0), (1.0, 85.0)]);
        assert!(merge([response(0.0, [0.0, 0.0])].iter()).is_empty());
    }

    #[test]
    fn groups_are_added_up_by_size() {
        let group = |calls, hits| (calls, vec![(0.5, (hits / 2.0, 1.0)), (1.0, (hits, 0.5))]);
        let totals = sum_groups([group(10.0, 8.0), group(30.0, 20.0)].iter());
        let hits: Vec<_> = totals
            .iter()
            .map(|size| (size.calls_per_second, size.hits_per_second))
            .collect();
        assert_eq!(hits, [(40.0, 14.0), (40.0, 28.0)]);
        assert_eq!(totals[0].loads_per_second, 2.0);
    }
}
