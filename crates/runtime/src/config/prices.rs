//! Parses AWS prices from a Prometheus rules file, so that commands and dashboards share one price list. Pure.

mod limits;

use std::collections::BTreeMap;

use yaml_rust2::{Yaml, YamlLoader};

use super::loader::report::lookalike;
use crate::config::redact::quote;

/// The built-in price file.
const BUILT_IN: &str = include_str!("../../../../grafana/prometheus/prices.yml");

/// The name suffix of the series that record prices.
const SERIES: &str = "_price_usd";

/// The number of nodes that never run on Spot in the stacks in `ecs/`.
const ON_DEMAND_NODES: usize = 3;

/// Seconds per hour.
const HOUR: f64 = 3600.0;

/// Prices in US dollars.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Prices {
    /// The prices of on-demand tasks.
    pub on_demand: Task,
    /// The prices of Spot tasks.
    pub spot: Task,
    /// The cost of loading one million keys from the database.
    pub million_loads: f64,
}

/// The hourly prices of an ECS task.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Task {
    /// Per vCPU.
    pub core: f64,
    /// Per GiB of memory.
    pub gib: f64,
}

impl Prices {
    /// Returns the built-in prices.
    #[must_use]
    pub fn ours() -> Self {
        Self::read(BUILT_IN).expect("the built-in price file is valid")
    }

    /// Parses a Prometheus rules file. Rules that do not record a price are ignored.
    ///
    /// # Errors
    /// Returns the parse error, or a list of all missing prices.
    pub fn read(text: &str) -> Result<Self, String> {
        // YAML parses a line with a lookalike character as a string, so the parser reports a different position.
        Self::parse(text).map_err(|error| {
            let mut lines = (1..).zip(text.lines());
            match lines.find_map(|(number, line)| Some((number, lookalike(line)?))) {
                Some((number, (problem, remedy))) => {
                    format!("{error} (line {number} has {problem}; {remedy})")
                }
                None => error,
            }
        })
    }

    fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim_start_matches('\u{feff}');
        limits::check(text)?;
        let documents = YamlLoader::load_from_str(text).map_err(|error| error.to_string())?;
        let groups = documents
            .iter()
            .flat_map(|document| list(&document["groups"]));
        let rules = groups.flat_map(|group| list(&group["rules"]));
        let mut prices = BTreeMap::new();
        for rule in rules.filter(|rule| is_price(rule)) {
            let labels = &rule["labels"];
            let name = |label: &str| labels[label].as_str().unwrap_or_default().to_owned();
            let expression = rule["expr"].as_str().unwrap_or_default();
            let price = expression
                .trim()
                .strip_prefix("vector(")
                .and_then(|rest| rest.strip_suffix(')')?.trim().parse::<f64>().ok())
                .filter(|price| price.is_finite() && *price >= 0.0)
                .ok_or_else(|| {
                    format!(
                        "{}: expected vector(PRICE), not {}",
                        name("item"),
                        quote(expression)
                    )
                })?;
            prices.insert((name("item"), name("capacity")), price);
        }
        let mut missing = Vec::new();
        let mut price = |item: &str, capacity: &str| {
            let entry = prices.get(&(item.to_owned(), capacity.to_owned()));
            entry.copied().unwrap_or_else(|| {
                missing.push(format!("{item} {capacity}").trim().to_owned());
                0.0
            })
        };
        let mut task = |capacity| Task {
            core: price("vcpu_hour", capacity),
            gib: price("gib_hour", capacity),
        };
        let (on_demand, spot) = (task("on-demand"), task("spot"));
        let million_loads = price("million_loads", "");
        if missing.is_empty() {
            Ok(Self {
                on_demand,
                spot,
                million_loads,
            })
        } else {
            Err(format!("missing prices: {}", missing.join(", ")))
        }
    }

    /// The hourly cost of `count` nodes. The first three are on-demand, and the rest run on Spot.
    #[must_use]
    pub fn nodes(&self, count: usize, cores: f64, gib: f64) -> f64 {
        let hourly_cost = |task: Task| task.core * cores + task.gib * gib;
        let on_demand_count = count.min(ON_DEMAND_NODES);
        on_demand_count as f64 * hourly_cost(self.on_demand)
            + (count - on_demand_count) as f64 * hourly_cost(self.spot)
    }

    /// The hourly cost of loading `per_second` keys per second from the database.
    #[must_use]
    pub fn loads(&self, per_second: f64) -> f64 {
        per_second * HOUR / 1e6 * self.million_loads
    }
}

fn is_price(rule: &Yaml) -> bool {
    let series = rule["record"].as_str();
    series.is_some_and(|name| name.ends_with(SERIES))
}

/// The items of a list; empty for any other value.
fn list(yaml: &Yaml) -> &[Yaml] {
    yaml.as_vec().map_or(&[], Vec::as_slice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn built_in_prices_match_the_dashboards() {
        let prices = Prices::ours();
        assert!(prices.spot.core < prices.on_demand.core);
        let three_nodes = prices.nodes(3, 1.0, 2.0);
        assert!(
            (three_nodes - 3.0 * (prices.on_demand.core + 2.0 * prices.on_demand.gib)).abs() < 1e-9
        );
        let fourth_node = prices.nodes(4, 1.0, 2.0) - three_nodes;
        assert!((fourth_node - prices.spot.core - 2.0 * prices.spot.gib).abs() < 1e-9);
        assert!((prices.loads(1e6 / HOUR) - prices.million_loads).abs() < 1e-9);
    }

    #[test]
    fn a_price_may_be_a_block_scalar() {
        let line = "groups:\n- rules:\n  - record: a_price_usd\n    expr: |\n      vector(1)\n";
        let reason = Prices::read(line).unwrap_err();
        assert!(reason.starts_with("missing prices"), "{reason}");
    }

    #[test]
    fn all_missing_prices_are_reported_at_once() {
        let line = "groups:\n  - rules:\n      - { record: a_price_usd, expr: vector(1), labels: { item: vcpu_hour, capacity: spot } }\n";
        let reason = Prices::read(line).unwrap_err();
        let expected =
            "missing prices: vcpu_hour on-demand, gib_hour on-demand, gib_hour spot, million_loads";
        assert_eq!(reason, expected);
        let error = Prices::read(&line.replace("vector(1)", "1")).unwrap_err();
        assert!(error.contains("expected vector(PRICE), not"), "{error}");
        assert!(Prices::read("a: [").is_err());
    }
}
