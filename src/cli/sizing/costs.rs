//! Estimates the hourly cost of nodes and database at different memory sizes. Pure.

use bytesize::ByteSize;
use serde_json::{Value, json};

use gcache_runtime::config::Prices;

/// The resources of one node.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Machine {
    pub(super) cores: f64,
    pub(super) memory_bytes: f64,
    pub(super) is_spot: bool,
}

/// The estimated traffic of all groups at a multiple of the current memory.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Size {
    pub(super) times_memory: f64,
    pub(super) calls_per_second: f64,
    pub(super) hits_per_second: f64,
    pub(super) loads_per_second: f64,
}

/// The column headers for [`rows`].
pub(super) const COLUMNS: [&str; 7] = [
    "task memory",
    "hit ratio",
    "loads/s",
    "nodes $/h",
    "database $/h",
    "total $/h",
    "$ per million lookups",
];

/// Printed below the cost table, because task memory differs from the cache memory in the preceding table.
pub(super) const NOTE: &str = "TASK MEMORY is what the nodes are priced by: the sum of their container memory limits.\n\
    A node without a limit counts with all the memory of its machine.";

/// Returns the costs of each size as JSON.
pub(super) fn costs(prices: &Prices, machines: &[Machine], sizes: &[Size]) -> Vec<Value> {
    let cost = |size: &Size| {
        let nodes = machines.iter().map(|machine| {
            let task = if machine.is_spot {
                prices.spot
            } else {
                prices.on_demand
            };
            let gib = machine.memory_bytes / f64::from(1 << 30);
            task.core * machine.cores + task.gib * gib * size.times_memory
        });
        let (nodes, database) = (nodes.sum::<f64>(), prices.loads(size.loads_per_second));
        let memory = machines.iter().map(|machine| machine.memory_bytes);
        json!({
            "times_memory": size.times_memory,
            "memory_bytes": memory.sum::<f64>() * size.times_memory,
            "hit_ratio": size.hits_per_second / size.calls_per_second,
            "loads_per_second": size.loads_per_second,
            "nodes_usd_per_hour": nodes,
            "database_usd_per_hour": database,
            "usd_per_hour": nodes + database,
            "usd_per_million_calls": (nodes + database) / (size.calls_per_second * 3600.0) * 1e6,
        })
    };
    sizes.iter().map(cost).collect()
}

/// Formats the costs as table rows, and marks the current and the cheapest size.
pub(super) fn rows(costs: &[Value]) -> Vec<Value> {
    let number = |cost: &Value, field: &str| cost[field].as_f64().unwrap_or_default();
    let totals = costs.iter().map(|cost| number(cost, "usd_per_hour"));
    let min_total = totals.fold(f64::INFINITY, f64::min);
    let row = |cost: &Value| {
        let total = number(cost, "usd_per_hour");
        let mut marks = Vec::new();
        marks.extend((number(cost, "times_memory") == 1.0).then_some("now"));
        marks.extend((total <= min_total).then_some("cheapest"));
        let marks = if marks.is_empty() {
            String::new()
        } else {
            format!(" ({})", marks.join(", "))
        };
        json!({
            "task memory": format!("{}{marks}", ByteSize(number(cost, "memory_bytes") as u64)),
            "hit ratio": format!("{:.1} %", 100.0 * number(cost, "hit_ratio")),
            "loads/s": format!("{:.1}", number(cost, "loads_per_second")),
            "nodes $/h": format!("{:.3}", number(cost, "nodes_usd_per_hour")),
            "database $/h": format!("{:.3}", number(cost, "database_usd_per_hour")),
            "total $/h": format!("{total:.3}"),
            "$ per million lookups": format!("{:.4}", number(cost, "usd_per_million_calls")),
        })
    };
    costs.iter().map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use gcache_runtime::config::TaskPrices;

    #[test]
    fn memory_is_worth_its_price_while_the_database_costs_more() {
        let task = |core, gib| TaskPrices { core, gib };
        let prices = Prices {
            on_demand: task(0.03, 0.01),
            spot: task(0.01, 0.002),
            million_loads: 0.01,
        };
        let machine = |is_spot| Machine {
            cores: 1.0,
            memory_bytes: f64::from(1 << 30),
            is_spot,
        };
        let size = |times_memory, loads_per_second| Size {
            times_memory,
            calls_per_second: 2000.0,
            hits_per_second: 2000.0 - loads_per_second,
            loads_per_second,
        };
        let sizes = [size(0.5, 1500.0), size(1.0, 1000.0), size(2.0, 990.0)];
        let costs = costs(&prices, &[machine(false), machine(true)], &sizes);
        let total = |cost: &Value| (cost["usd_per_hour"].as_f64().unwrap() * 1e4).round() / 1e4;
        let totals: Vec<f64> = costs.iter().map(total).collect();
        assert_eq!(totals, [0.1, 0.088, 0.0996]);
        assert_eq!(rows(&costs)[1]["task memory"], "2.0 GiB (now, cheapest)");
        assert_eq!(rows(&costs)[0]["task memory"], "1.0 GiB");
    }
}
