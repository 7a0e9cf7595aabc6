//! Compares gcache with other systems on this machine, in interleaved runs under the same load. `just bench-rivals`
//! installs them and runs it. bench/README.md describes the comparison and why it is fair.
//!
//! Every system is started here on its own loopback addresses, and stops when this process exits.

mod fill;
mod hits;
mod markdown;
mod memory;
mod node;
mod place;
mod rounds;
mod servers;
#[expect(dead_code, reason = "tests have more to do with it")]
#[expect(clippy::print_stderr, reason = "the logs of a failed process")]
#[path = "../../testkit/mod.rs"]
mod testkit;
mod workload;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;
use clap::builder::PossibleValuesParser;
use tokio::time::Instant;

use crate::rounds::Scale;
use crate::testkit::process::GCACHE;

/// The allocator of the `gcache` executable.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Compare gcache with Valkey, PostgreSQL, Redis and memcached on this machine.
#[derive(Debug, Parser)]
struct Args {
    /// Run only these cases
    #[arg(long, value_delimiter = ',', value_parser = PossibleValuesParser::new(hits::cases::ids()))]
    case: Vec<String>,
    /// Executable to measure
    #[arg(long, value_name = "PATH", default_value = *GCACHE, value_parser = executable, overrides_with = "gcache")]
    gcache: PathBuf,
    /// Number of rounds; a case with an unstable ratio gets twice as many
    #[arg(long, default_value_t = hits::ROUNDS)]
    repeats: usize,
    /// Seconds per server and round [default: 2.4]
    #[arg(long, value_parser = seconds)]
    seconds: Option<Duration>,
    /// Output directory for the JSON and Markdown reports [default: bench/results, for a complete run only]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Be a node whose rows cost no memory
    #[arg(long, hide = true, value_name = "HOST:PORT")]
    serve_node: Option<SocketAddr>,
    /// What cargo calls every benchmark with
    #[arg(long, hide = true)]
    bench: bool,
}

/// Servers run in their own directories, so the path is made absolute.
fn executable(path: &str) -> anyhow::Result<PathBuf> {
    let path = std::fs::canonicalize(path)?;
    anyhow::ensure!(path.is_file(), "not a file");
    Ok(path)
}

fn seconds(text: &str) -> anyhow::Result<Duration> {
    let seconds = text.parse()?;
    anyhow::ensure!((0.01..=3600.0).contains(&seconds), "expected 0.01 to 3600");
    Ok(Duration::from_secs_f64(seconds))
}

/// No further round starts after this time, so that a run ends within 40 minutes.
const TIME_LIMIT: Duration = Duration::from_mins(37);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    gcache_runtime::net::raise_open_files();
    if let Some(listen) = args.serve_node {
        return node::serve(listen).await;
    }
    measure_hits(&args).await
}

/// Only a complete run with enough rounds replaces the results in the repository and the manual.
async fn measure_hits(args: &Args) -> anyhow::Result<()> {
    let options = hits::Options {
        gcache: &args.gcache,
        cases: &args.case,
        scale: Scale {
            repeats: args.repeats,
            until: Instant::now() + TIME_LIMIT,
        },
        duration: args.seconds.unwrap_or(hits::DURATION),
    };
    let results = hits::measure(&options).await?;
    print(&hits::markdown(&results));
    if let Some(folder) = &args.out {
        hits::write(&results, folder)?;
    } else if hits::is_complete(&results) {
        hits::publish(&results)?;
    }
    anyhow::ensure!(
        results.failures.is_empty(),
        "{}",
        results.failures.join("\n")
    );
    Ok(())
}

#[expect(clippy::print_stdout, reason = "the result")]
fn print(text: &str) {
    println!("{text}");
}
