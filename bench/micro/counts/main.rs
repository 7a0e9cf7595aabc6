//! Counts the instructions and allocations per operation of the hot paths, and compares them with the baseline in
//! `bench/results/counts.toml`. Unlike times, counts do not change on a busy machine.
//!
//! Each path runs in its own process, and is counted after a warm-up. Callgrind counts the instructions, but only on
//! x86-64 Linux.

#![expect(clippy::print_stdout, reason = "the counts are the result")]

mod baseline;
mod changes;
mod engine;
mod fixtures;
#[path = "../loopback.rs"]
mod loopback;
mod measure;
mod paths;
mod peer;
#[expect(dead_code, reason = "tests have more to do with it")]
#[path = "../../../testkit/relay.rs"]
mod relay;
#[path = "../requests.rs"]
mod requests;
mod trace;
mod wire;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, ensure};
use clap::Parser;

use crate::baseline::{Baseline, Finding};
use crate::paths::PATHS;

/// As in the `gcache` executable, and counted.
#[global_allocator]
static ALLOCATOR: alloc_tracker::Allocator<tikv_jemallocator::Jemalloc> =
    alloc_tracker::Allocator::new(tikv_jemallocator::Jemalloc);

const BASELINE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/bench/results/counts.toml");

/// Count the cost of the hot paths, and compare it with the baseline
#[derive(Debug, Parser)]
struct Args {
    /// Paths to count [default: all]
    #[arg(value_name = "PATH")]
    only: Vec<String>,
    /// Store the counts as the baseline
    #[arg(long)]
    bless: bool,
    /// Run one path, and print its allocations
    #[arg(long, hide = true, value_name = "PATH")]
    run: Option<String>,
    /// Run as the peer of a counted process
    #[arg(long, hide = true, num_args = 1..)]
    peer: Option<Vec<String>>,
    /// Passed by Cargo to every benchmark
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> anyhow::Result<ExitCode> {
    let args = Args::parse();
    if let Some(run) = &args.run {
        measure::run(paths::find(run)?);
        return Ok(ExitCode::SUCCESS);
    }
    if let Some(words) = &args.peer {
        peer::serve(words)?;
        return Ok(ExitCode::SUCCESS);
    }
    let mut counted = BTreeMap::new();
    let known = read()?;
    println!("{}", baseline::HEADER);
    for path in wanted(&args.only)? {
        let count = measure::count(path)?;
        println!(
            "{}",
            baseline::row(path.name, known.paths.get(path.name), &count)
        );
        counted.insert(path.name.to_owned(), count);
    }
    if args.bless {
        return bless(known, counted, args.only.is_empty());
    }
    let findings = baseline::compare(&known, &counted, args.only.is_empty());
    Ok(report(&known, &findings))
}

fn wanted(only: &[String]) -> anyhow::Result<Vec<&'static paths::Path>> {
    if only.is_empty() {
        return Ok(PATHS.iter().collect());
    }
    only.iter().map(|name| paths::find(name)).collect()
}

/// The baseline, which is empty if its file does not exist.
fn read() -> anyhow::Result<Baseline> {
    if !Path::new(BASELINE).exists() {
        return Ok(Baseline::default());
    }
    let text = std::fs::read_to_string(BASELINE)?;
    Baseline::read(&text).with_context(|| format!("{BASELINE} is not a valid baseline"))
}

fn bless(
    mut baseline: Baseline,
    counted: BTreeMap<String, baseline::Count>,
    is_all: bool,
) -> anyhow::Result<ExitCode> {
    ensure!(
        counted.values().all(|count| count.instructions.is_some()),
        "a baseline needs complete counts: use valgrind on x86-64 Linux"
    );
    if is_all {
        baseline.paths.clear();
    }
    baseline.paths.extend(counted);
    baseline.counted_with = measure::tools();
    std::fs::write(BASELINE, baseline.write())?;
    println!("stored in {BASELINE}");
    Ok(ExitCode::SUCCESS)
}

/// Prints the findings, and fails if any is a failure.
fn report(baseline: &Baseline, findings: &[Finding]) -> ExitCode {
    for finding in findings {
        println!("{finding}");
    }
    if !findings.iter().any(Finding::is_failure) {
        return ExitCode::SUCCESS;
    }
    let now = measure::tools();
    if now != baseline.counted_with {
        println!(
            "the baseline is from {}; this is {now}",
            baseline.counted_with
        );
    }
    println!(
        "inspect the profile with callgrind_annotate {}/PATH.callgrind.1-01; accept the counts with ./justw counts --bless",
        measure::PROFILES
    );
    ExitCode::FAILURE
}
