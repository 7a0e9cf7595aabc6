//! `gcache group verify`: compares each node's cached entries of one group with the rows on the primary.

use std::fmt::Write as _;

use clap::Args as ClapArgs;
use serde_json::{Value, json};

use crate::cli::args::OperatorArgs;
use crate::cli::cluster_client::Cluster;
use crate::cli::failure::Failure;
use crate::cli::print::{print_json, table, write};
use gcache_core::topology::model::follow::FollowAction;
use gcache_core::topology::model::group::GroupDefinition;
use gcache_core::topology::model::member::MemberRecord;
use gcache_rpc::changes::verify;
use gcache_rpc::changes::wire::{VerifyProgress, VerifyRequest};
use gcache_runtime::task::join_all;
use gcache_types::escape;

/// The maximum number of mismatched keys that are listed per node.
const MAX_LISTED_KEYS: usize = 20;

#[derive(Debug, ClapArgs)]
pub(in crate::cli) struct Verify {
    /// Cache group
    name: String,
    /// Maximum number of entries that each node checks
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..))]
    limit: u64,
    #[command(flatten)]
    operator: OperatorArgs,
}

/// The verification results of one node.
#[derive(Default)]
struct Tally {
    node: String,
    matched: u64,
    changed: u64,
    mismatched: u64,
    errors: u64,
    keys: Vec<String>,
    is_truncated: bool,
    /// The error that prevented some entries from being checked.
    problem: Option<String>,
}

impl Tally {
    fn add(&mut self, progress: VerifyProgress) {
        self.matched += progress.matched;
        self.changed += progress.changed;
        self.mismatched += progress.mismatched_keys.len() as u64;
        self.errors += progress.errors;
        self.is_truncated |= progress.is_truncated;
        let keys = progress.mismatched_keys.iter();
        let keys = keys.take(MAX_LISTED_KEYS - self.keys.len());
        self.keys
            .extend(keys.map(|key| String::from_utf8_lossy(key).into_owned()));
        self.problem = progress.error.or(self.problem.take());
    }

    fn checked(&self) -> u64 {
        self.matched + self.changed + self.mismatched
    }

    fn json(&self) -> Value {
        json!({
            "node": self.node,
            "matched": self.matched,
            "changed": self.changed,
            "mismatched": self.mismatched,
            "errors": self.errors,
            "is_truncated": self.is_truncated,
            "problem": self.problem,
        })
    }
}

pub(super) async fn verify(args: &Verify) -> Result<(), Failure> {
    let Verify {
        name,
        limit,
        operator,
    } = args;
    let cluster = Cluster::from_args(operator).await?;
    let state = cluster.state().await?;
    let group = state.cache_groups().find(|group| *group.name == **name);
    let group = group.ok_or_else(|| Failure::Failed(format!("group {name:?} does not exist")))?;
    let request = VerifyRequest {
        group: group.id.0,
        limit: *limit,
        key: None,
    };
    let verify_node = async |member: &MemberRecord| {
        let mut tally = Tally {
            node: member.name.to_string(),
            ..Tally::default()
        };
        let target = cluster.target_of(member);
        let result = verify::verify(&target, request.clone(), |progress| tally.add(progress)).await;
        tally.problem = result.err().or(tally.problem);
        tally
    };
    let owners = state
        .members()
        .filter(|member| state.table().owned_by(member.id) > 0);
    let tallies = join_all(owners.map(verify_node)).await;

    let sum = |count: fn(&Tally) -> u64| tallies.iter().map(count).sum::<u64>();
    let (checked, mismatched) = (sum(Tally::checked), sum(|tally| tally.mismatched));
    let rows: Vec<Value> = tallies.iter().map(Tally::json).collect();
    if operator.json {
        let keys: Vec<_> = tallies.iter().flat_map(|tally| &tally.keys).collect();
        print_json(&json!({
            "group": name,
            "checked": checked,
            "mismatched": mismatched,
            "mismatched_keys": keys,
            "nodes": rows,
        }))?;
    } else {
        let columns = ["node", "matched", "changed", "mismatched", "errors"];
        let mut text = table(&columns, &rows) + &details(&tallies);
        let _infallible = writeln!(text, "\nchecked {checked}, wrong {mismatched}");
        write(text.as_bytes(), false)?;
    }
    if mismatched > 0 {
        let cause = likely_cause(&group.definition);
        return Err(Failure::Failed(format!(
            "group {name} had wrong entries, which are now invalidated; {cause}"
        )));
    }
    match tallies
        .iter()
        .find_map(|tally| Some((&tally.node, tally.problem.as_ref()?)))
    {
        Some((node, problem)) => Err(Failure::Failed(format!(
            "the verification is incomplete on {node}: {}",
            escape::line(problem)
        ))),
        None => Ok(()),
    }
}

/// Formats the lines below the table: the mismatched keys, and the reasons for an incomplete check.
fn details(tallies: &[Tally]) -> String {
    let mut lines = Vec::new();
    for tally in tallies {
        let node = &tally.node;
        let keys = tally.keys.iter();
        lines.extend(keys.map(|key| format!("{node}: wrong entry for key {key}")));
        let unlisted = tally.mismatched - tally.keys.len() as u64;
        lines.extend((unlisted > 0).then(|| format!("{node}: and {unlisted} more")));
        lines.extend(
            tally
                .problem
                .iter()
                .map(|problem| format!("{node}: {problem}")),
        );
        if tally.is_truncated {
            lines.push(format!("{node}: has more entries than --limit"));
        }
    }
    let lines: Vec<String> = lines.iter().map(|line| escape::line(line)).collect();
    if lines.is_empty() {
        return String::new();
    }
    format!("\n{}\n", lines.join("\n"))
}

fn likely_cause(definition: &GroupDefinition) -> &'static str {
    match definition.follow.as_ref() {
        None => "check that every writer sends a DELETE after its commit, or set follow",
        Some(follow)
            if follow
                .tables
                .iter()
                .any(|table| table.action == FollowAction::Ignore) =>
        {
            "that is expected after a change to a table with ignore = true"
        }
        Some(_) => {
            "check that follow lists every table that the group reads, including in functions, and that the value \
             does not depend on the time"
        }
    }
}
