//! `gcache doctor`: collects what the processes know about their problems, and adds those of the cluster as a whole.

mod collect;
mod diagnose;
mod problem;

use std::time::Duration;

use clap::Args as ClapArgs;
use clap::builder::PossibleValuesParser;
use serde_json::json;
use tokio::time::{Instant, sleep};

use self::problem::{Problem, REMEDIES};
use super::args::{OperatorArgs, duration};
use super::cluster_client::Cluster;
use super::failure::Failure;
use super::print::{print_json, write};
use gcache_runtime::task::boxed_local;

/// The pause between two examinations with `--wait`.
const INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, ClapArgs)]
pub(super) struct Doctor {
    /// Repeat until there is no problem, for at most TIME [default: 5m]
    #[arg(long, value_name = "TIME", num_args = 0..=1, default_missing_value = "5m", value_parser = duration)]
    wait: Option<Duration>,
    /// Checks whose problems are not reported, separated by commas
    #[arg(long, value_name = "CHECK", value_delimiter = ',', value_parser = checks(), hide_possible_values = true)]
    ignore: Vec<String>,
    /// Minimum number of frontends. The cluster forgets a frontend that has stopped gracefully
    #[arg(long, value_name = "N", default_value_t = 0)]
    frontends: usize,
    #[command(flatten)]
    operator: OperatorArgs,
}

fn checks() -> PossibleValuesParser {
    PossibleValuesParser::new(REMEDIES.iter().map(|(check, _)| *check))
}

pub(super) async fn doctor(args: Doctor) -> Result<(), Failure> {
    let (started, limit) = (Instant::now(), args.wait.unwrap_or_default());
    let (warnings, problems): (Vec<_>, Vec<_>) = loop {
        let is_last = started.elapsed() >= limit;
        // Logins cost the database a process each, so they wait until nothing else is wrong.
        if is_last || args.examine(false).await?.iter().all(Problem::is_warning) {
            let problems = args.examine(true).await?;
            if is_last || problems.iter().all(Problem::is_warning) {
                break problems.into_iter().partition(Problem::is_warning);
            }
        }
        sleep(INTERVAL).await;
    };
    if args.operator.json {
        print_json(
            &json!({ "healthy": problems.is_empty(), "problems": problems, "warnings": warnings }),
        )?;
    } else {
        let paragraphs: Vec<String> = problems
            .iter()
            .chain(&warnings)
            .map(ToString::to_string)
            .collect();
        write(paragraphs.join("\n").as_bytes(), false)?;
    }
    match problems.len() {
        0 => Ok(()),
        1 => Err(Failure::Failed("found 1 problem".into())),
        count => Err(Failure::Failed(format!("found {count} problems"))),
    }
}

impl Doctor {
    /// Returns the current problems. Fails only on invalid flags.
    async fn examine(&self, tests_logins: bool) -> Result<Vec<Problem>, Failure> {
        let mut problems = match Cluster::find(&self.operator).await {
            Ok(Some(cluster)) => {
                let findings = boxed_local(collect::collect(&cluster, tests_logins)).await;
                diagnose::diagnose(&findings, self.frontends)
            }
            Ok(None) => vec![Problem::of_cluster("cluster", Cluster::not_found())],
            Err(Failure::Failed(reason)) => vec![Problem::of_cluster("cluster", reason)],
            Err(usage) => return Err(usage),
        };
        problems.retain(|problem| !self.ignore.contains(&problem.check));
        Ok(problem::merge(problems))
    }
}
