//! `gcache ring plan`: previews the partition moves and origin load of a join, leave or weight change.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use bytesize::ByteSize;
use clap::Args as ClapArgs;
use serde_json::{Value, json};

use super::pause::PAUSED;
use super::samples::{self, Sample};
use crate::cli::args::OperatorArgs;
use crate::cli::cluster_client::Cluster;
use crate::cli::failure::Failure;
use crate::cli::print::{print_json, table, write};
use gcache_core::topology::model::member::MemberRecord;
use gcache_core::topology::model::rules::{MAX_NAME_BYTES, is_name};
use gcache_core::topology::moves::forecast::{Change, Forecast, ForecastError, Share};
use gcache_core::topology::state::State;
use gcache_types::hash::PARTITIONS;
use gcache_types::ids::NodeId;

/// The arguments of `ring plan`. The changes are made all at once.
#[derive(Debug, ClapArgs)]
#[group(id = "changes", required = true, multiple = true, args = ["join", "leave", "weight"])]
pub(in crate::cli) struct Plan {
    /// Member to add; repeatable. ZONE defaults to the zone with the least weight, and WEIGHT (node.memory in MiB)
    /// to the mean weight
    #[arg(long, value_name = "NAME[:ZONE[:WEIGHT]]", value_parser = join)]
    join: Vec<Change>,
    /// Member to remove; repeatable
    #[arg(long, value_name = "NAME", value_parser = leave)]
    leave: Vec<Change>,
    /// New weight for a member; repeatable
    #[arg(long, value_name = "NAME=N", value_parser = weight)]
    weight: Vec<Change>,
    #[command(flatten)]
    operator: OperatorArgs,
}

fn join(text: &str) -> Result<Change, String> {
    let mut parts = text.split(':');
    let name = parts.next().filter(|name| !name.is_empty());
    let name = name.ok_or("expected NAME, NAME:ZONE or NAME:ZONE:WEIGHT")?;
    let zone = parts.next().filter(|zone| !zone.is_empty());
    let weight = parts.next().map(number).transpose()?;
    if parts.next().is_some() {
        return Err("expected at most NAME:ZONE:WEIGHT".into());
    }
    Ok(Change::Join {
        name: checked_name("member", name)?,
        zone: zone.map(|zone| checked_name("zone", zone)).transpose()?,
        weight,
    })
}

/// Validates a member or zone name with the rules that a node applies at startup.
fn checked_name(kind: &str, text: &str) -> Result<String, String> {
    if is_name(text) {
        return Ok(text.to_owned());
    }
    Err(format!(
        "invalid {kind} name: expected 1 to {MAX_NAME_BYTES} lowercase letters, digits, '.' and '-', \
         starting and ending with a letter or digit"
    ))
}

#[expect(clippy::unnecessary_wraps, reason = "clap requires a Result")]
fn leave(text: &str) -> Result<Change, String> {
    Ok(Change::Leave(text.to_owned()))
}

fn weight(text: &str) -> Result<Change, String> {
    let (name, weight) = text.split_once('=').ok_or("expected NAME=N")?;
    Ok(Change::Weight(name.to_owned(), number(weight)?))
}

fn number(text: &str) -> Result<u32, String> {
    let weight = text.parse();
    weight.map_err(|_| format!("invalid weight {text:?}: expected an integer"))
}

/// Prints the partition moves that the changes would cause.
pub(super) async fn plan(args: &Plan) -> Result<(), Failure> {
    let state = Cluster::from_args(&args.operator).await?.state().await?;
    let changes = [&args.weight[..], &args.join, &args.leave].concat();
    let forecast = Forecast::of(&state, &changes).map_err(|impossible| match impossible {
        ForecastError::Weight(_) => Failure::Usage(impossible.to_string()),
        other => Failure::Failed(other.to_string()),
    })?;
    let records: Vec<&MemberRecord> = state.members().collect();
    let sampled = samples::collect(&records).await;
    let sampled: Sampled = records
        .iter()
        .zip(sampled)
        .filter_map(|(record, sample)| Some((record.id, sample?)))
        .collect();
    let report = as_json(&state, &forecast, &sampled);
    if args.operator.json {
        return print_json(&report);
    }
    write(text(&report).as_bytes(), false)
}

/// The sample of each responding member.
type Sampled = BTreeMap<NodeId, Sample>;

/// Estimates one partition's size and traffic as an equal share of its owner's totals. Keys are spread evenly over many
/// partitions, so this is accurate unless single keys are very hot or very large.
fn per_partition(share: &Share, sampled: &Sampled) -> Option<Sample> {
    let totals = sampled.get(&share.member.id)?;
    let part = |total: f64| total / share.before.max(1) as f64;
    Some(Sample {
        bytes: part(totals.bytes),
        entries: part(totals.entries),
        requests: part(totals.requests),
        hits: part(totals.hits),
        loads: part(totals.loads),
    })
}

fn as_json(state: &State, forecast: &Forecast, sampled: &Sampled) -> Value {
    let share_of = |id: NodeId| forecast.shares.iter().find(|share| share.member.id == id);
    let partition_sample = |id: NodeId| per_partition(share_of(id)?, sampled);
    let transferred =
        |includes: &dyn Fn(NodeId, NodeId) -> bool, metric: fn(&Sample) -> f64| -> f64 {
            let moves = forecast.moved.iter();
            let moves = moves.filter(|((from, to), _)| includes(*from, *to));
            moves
                .filter_map(|((from, _), count)| {
                    Some(metric(&partition_sample(*from)?) * *count as f64)
                })
                .sum()
        };
    let members = forecast.shares.iter().map(|share| {
        let id = share.member.id;
        let sample = sampled.get(&id);
        json!({
            "name": &*share.member.name,
            "change": change(state, share),
            "zone": share.member.zone.as_str(),
            "weight": share.member.weight,
            "before": share.before,
            "after": share.after,
            "gained": share.gained,
            "lost": share.lost,
            "bytes_out": sample.map(|_| round_to_integer(transferred(&|from, _| from == id, |sample| sample.bytes))),
            "bytes_in": round_to_integer(transferred(&|_, to| to == id, |sample| sample.bytes)),
            "requests_per_s": sample.map(|sample| round_to_tenth(sample.requests)),
            "hits_per_s": sample.map(|sample| round_to_tenth(sample.hits)),
            "loads_per_s": sample.map(|sample| round_to_tenth(sample.loads)),
        })
    });
    let unreachable = state
        .members()
        .filter(|member| !sampled.contains_key(&member.id));
    let unreachable: Vec<&str> = unreachable.map(|member| &*member.name).collect();
    let moved: usize = forecast.moved.values().sum();
    let current_loads: f64 = sampled.values().map(|sample| sample.loads).sum();
    let all_moves = |_, _| true;
    let cold = current_loads + transferred(&all_moves, |sample| sample.hits);
    json!({
        "epoch": state.epoch().0,
        "paused": state.is_paused(),
        "members": members.collect::<Vec<_>>(),
        "silent": unreachable,
        "moved": {
            "partitions": moved,
            "percent": round_to_tenth(100.0 * moved as f64 / PARTITIONS as f64),
            "entries": round_to_integer(transferred(&all_moves, |sample| sample.entries)),
            "bytes": round_to_integer(transferred(&all_moves, |sample| sample.bytes)),
        },
        "origin_loads_per_s": {
            "now": round_to_tenth(current_loads),
            "warmed": round_to_tenth(current_loads),
            "cold": round_to_tenth(cold),
        },
    })
}

/// Describes the planned change to a member, if any.
fn change(state: &State, share: &Share) -> Option<String> {
    let member = &share.member;
    let Some(current) = state.member(member.id) else {
        return Some("joins".to_owned());
    };
    if current.status != member.status {
        return Some("leaves".to_owned());
    }
    let is_changed = current.weight != member.weight;
    is_changed.then(|| format!("weighed {}", current.weight))
}

fn round_to_integer(number: f64) -> u64 {
    number.round() as u64
}

fn round_to_tenth(number: f64) -> f64 {
    (number * 10.0).round() / 10.0
}

/// Renders the plan as text.
fn text(report: &Value) -> String {
    let columns = [
        "name",
        "change",
        "zone",
        "weight",
        "before",
        "after",
        "gained",
        "lost",
        "out",
        "in",
        "requests/s",
        "hits/s",
        "loads/s",
    ];
    let members = report["members"].as_array().map(Vec::as_slice);
    let rows: Vec<Value> = members.unwrap_or_default().iter().map(row).collect();
    let (moved, origin) = (&report["moved"], &report["origin_loads_per_s"]);
    let mut text = table(&columns, &rows);
    let lines = [
        (
            "moves",
            format!(
                "{} of {PARTITIONS} partitions, {} %",
                moved["partitions"], moved["percent"]
            ),
        ),
        (
            "to transfer",
            format!("{}, {} entries", size(&moved["bytes"]), moved["entries"]),
        ),
        ("origin now", format!("{} loads/s", origin["now"])),
        (
            "if warmed",
            format!(
                "{} loads/s: transferred entries keep serving hits",
                origin["warmed"]
            ),
        ),
        (
            "if cold",
            format!(
                "{} loads/s initially, as hits on moved partitions become misses; at most {} extra loads in total",
                origin["cold"], moved["entries"]
            ),
        ),
    ];
    text.push('\n');
    for (name, value) in lines {
        let _infallible = writeln!(text, "{name:<13} {value}");
    }
    if report["paused"] == true {
        text.push_str(&format!("\n{PAUSED}\n"));
    }
    if let Some(unreachable) = report["silent"]
        .as_array()
        .filter(|unreachable| !unreachable.is_empty())
    {
        let names: Vec<_> = unreachable.iter().filter_map(Value::as_str).collect();
        let _infallible = writeln!(
            text,
            "{:<13} {}: no response on the admin port, excluded from the totals",
            "unreachable",
            names.join(", ")
        );
    }
    text
}

fn row(member: &Value) -> Value {
    json!({
        "name": member["name"],
        "change": member["change"],
        "zone": member["zone"],
        "weight": member["weight"],
        "before": member["before"],
        "after": member["after"],
        "gained": member["gained"],
        "lost": member["lost"],
        "out": size(&member["bytes_out"]),
        "in": size(&member["bytes_in"]),
        "requests/s": member["requests_per_s"],
        "hits/s": member["hits_per_s"],
        "loads/s": member["loads_per_s"],
    })
}

/// Formats a rounded size, or a dash if `bytes` is null.
fn size(bytes: &Value) -> String {
    bytes
        .as_u64()
        .map_or_else(|| "-".to_owned(), |bytes| ByteSize(bytes).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use gcache_core::topology::model::member::Member;

    #[test]
    fn changes_are_parsed() {
        let joined = |name: &str, zone: Option<&str>, weight| Change::Join {
            name: name.into(),
            zone: zone.map(str::to_owned),
            weight,
        };
        assert_eq!(join("n4"), Ok(joined("n4", None, None)));
        assert_eq!(join("n4:a"), Ok(joined("n4", Some("a"), None)));
        assert_eq!(join("n4::512"), Ok(joined("n4", None, Some(512))));
        assert_eq!(weight("n1=2"), Ok(Change::Weight("n1".into(), 2)));
        for invalid in ["", ":a", "n4:a:b", "n4:a:1:2", "N4", "n 4", "n4:a_b"] {
            assert!(join(invalid).is_err(), "{invalid}");
        }
        assert!(weight("n1").is_err() && weight("n1=-1").is_err());
    }

    #[test]
    fn sizes_are_human_readable() {
        for (bytes, expected) in [
            (0, "0 B"),
            (1023, "1023 B"),
            (1536, "1.5 KiB"),
            (300 << 20, "300.0 MiB"),
        ] {
            assert_eq!(size(&json!(bytes)), expected);
        }
        assert_eq!(size(&Value::Null), "-");
    }

    #[test]
    fn a_partition_is_estimated_as_an_even_share_of_its_member() {
        let member = Member {
            name: "n1".into(),
            host: "".into(),
            grpc_port: 0,
            ..Member::up(1, "a")
        };
        let share = Share {
            member,
            before: 100,
            after: 75,
            gained: 0,
            lost: 25,
        };
        let sample = Sample {
            bytes: 1_000.0,
            hits: 50.0,
            ..Sample::default()
        };
        let partition = per_partition(&share, &BTreeMap::from([(NodeId(1), sample)])).unwrap();
        assert_eq!((partition.bytes, partition.hits), (10.0, 0.5));
        assert_eq!(per_partition(&share, &BTreeMap::new()), None);
    }
}
