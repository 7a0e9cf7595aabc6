//! `gcache ring show`: the distribution of owned and standby partitions over the members.

use serde_json::{Value, json};

use super::pause::PAUSED;
use crate::cli::args::OperatorArgs;
use crate::cli::cluster_client::Cluster;
use crate::cli::failure::Failure;
use crate::cli::print::{print_json, table, write};
use gcache_core::topology::model::member::{MemberRecord, MemberStatus};
use gcache_core::topology::state::State;
use gcache_types::hash::PARTITIONS;

/// The width of the longest bar, chosen so that the table fits 120 columns.
const BAR_WIDTH: usize = 48;

const OWNED: &str = "█";
const STANDBY: &str = "░";

/// Prints the distribution from the leader's state. Without a leader, uses the newest state on any node and warns.
pub(super) async fn show(operator: &OperatorArgs) -> Result<(), Failure> {
    let observed = Cluster::from_args(operator).await?.observe().await?;
    let state = &observed.state;
    let members = members(state);
    if operator.json {
        return print_json(&json!({
            "epoch": state.epoch().0,
            "paused": state.is_paused(),
            "may_be_old": observed.json(),
            "members": members,
        }));
    }
    let mut text = observed.warning() + &render(&members);
    if state.is_paused() {
        text.push_str(&format!("\n{PAUSED}\n"));
    }
    write(text.as_bytes(), false)
}

fn members(state: &State) -> Vec<Value> {
    let weights: u64 = state.members().map(weight).sum();
    let standby_count = |id| {
        let assignments = state.table().iter();
        assignments
            .filter(|(_, assignment)| assignment.standby == Some(id))
            .count()
    };
    let member = |member: &MemberRecord| {
        let owned = state.table().owned_by(member.id);
        let fair = PARTITIONS as f64 * weight(member) as f64 / weights.max(1) as f64;
        let deviation = 100.0 * (owned as f64 - fair) / fair;
        json!({
            "name": &*member.name,
            "status": member.status.to_string(),
            "zone": member.zone.as_str(),
            "weight": member.weight,
            "partitions": owned,
            "fair": (fair * 10.0).round() / 10.0,
            "off_percent": (fair > 0.0).then(|| (deviation * 100.0).round() / 100.0),
            "standby": standby_count(member.id),
        })
    };
    state.members().map(member).collect()
}

/// Returns a member's effective weight. Only members that are up are assigned partitions.
fn weight(member: &MemberRecord) -> u64 {
    match member.status {
        MemberStatus::Up => member.weight.into(),
        _ => 0,
    }
}

/// Renders the table, with one bar per member on a common scale.
fn render(members: &[Value]) -> String {
    let count = |member: &Value, field: &str| member[field].as_u64().unwrap_or_default() as usize;
    let total = |member: &Value| count(member, "partitions") + count(member, "standby");
    let largest = members.iter().map(total).max().unwrap_or_default().max(1);
    // Cumulative widths are rounded, so that equal totals give bars of equal length.
    let width = |partitions: usize| (partitions * BAR_WIDTH + largest / 2) / largest;
    let bar = format!("{OWNED} owned {STANDBY} standby");
    let rows: Vec<Value> = members
        .iter()
        .map(|member| {
            let owned = width(count(member, "partitions"));
            let standby = width(total(member)) - owned;
            let mut row = member.clone();
            let deviation = member["off_percent"].as_f64();
            row["off"] = deviation
                .map(|deviation| format!("{deviation:+.2} %"))
                .into();
            row[bar.as_str()] = (OWNED.repeat(owned) + &STANDBY.repeat(standby)).into();
            row
        })
        .collect();
    let columns = [
        "name",
        "status",
        "zone",
        "weight",
        "partitions",
        "fair",
        "off",
        "standby",
        &bar,
    ];
    table(&columns, &rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bar_lengths_are_proportional_to_their_values() {
        let member = |name, partitions, standby, deviation: Option<f64>| {
            json!({
                "name": name, "status": "up", "zone": "a", "weight": 1, "partitions": partitions,
                "fair": 1024.0, "off_percent": deviation, "standby": standby,
            })
        };
        let text = render(&[
            member("n1", 2048, 1024, Some(100.0)),
            member("n2", 1024, 2048, Some(-0.049)),
            member("n3", 0, 0, None),
        ]);
        let lines: Vec<&str> = text.lines().collect();
        assert!(lines[0].ends_with("█ OWNED ░ STANDBY"), "{text}");
        let bars =
            [(32, 16), (16, 32)].map(|(owned, standby)| "█".repeat(owned) + &"░".repeat(standby));
        assert!(
            lines[1].ends_with(&bars[0]) && lines[1].contains("+100.00 %"),
            "{text}"
        );
        assert!(
            lines[2].ends_with(&bars[1]) && lines[2].contains("-0.05 %"),
            "{text}"
        );
        assert!(!lines[3].contains('█') && !lines[3].contains('%'), "{text}");
    }
}
