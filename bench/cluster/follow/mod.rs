//! Measures groups with `follow` on three nodes and a real PostgreSQL. `just bench-follow [PART…]` prints Markdown.

mod cache_aside;
mod control_stream;
mod failover;
mod large_transaction;
mod latency;
mod offload;
mod rate;
mod testbed;
mod valkey;
mod workload;

use std::time::Duration;

use clap::ValueEnum;

use crate::print;

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Parts to run [default: all]
    parts: Vec<Part>,
    /// Rounds of the offload, rate and failover measurements
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Passed by `cargo bench`
    #[arg(long, hide = true)]
    bench: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// PostgreSQL's CPU without a cache, with Valkey and with gcache
    Offload,
    /// Time from a write to its invalidation
    Latency,
    /// Sustained invalidations per second
    Rate,
    /// Memory during transactions of one and ten million rows
    LargeTransaction,
    /// Time to replace a killed reader
    Failover,
    /// Stale reads and database queries, compared with Valkey
    CacheAside,
}

/// Runs the selected parts, each on a new cluster.
///
/// # Errors
/// A part could not run, or found a stale read or an unexpected reset.
pub(crate) fn measure(args: &Args) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()?;
    let selected = |part: &&Part| args.parts.is_empty() || args.parts.contains(part);
    print("# Following PostgreSQL's changes\n");
    runtime.block_on(async {
        for part in Part::value_variants().iter().filter(selected) {
            match part {
                Part::Offload => Box::pin(offload::measure(args.rounds)).await?,
                Part::Latency => latency::measure().await?,
                Part::Rate => rate::measure(args.rounds).await?,
                Part::LargeTransaction => large_transaction::measure().await?,
                Part::Failover => failover::measure(args.rounds).await?,
                Part::CacheAside => cache_aside::measure().await?,
            }
        }
        Ok(())
    })
}

/// The nearest-rank quantile of `samples`, which must not be empty.
fn quantile(samples: &[f64], quantile: f64) -> f64 {
    let mut sorted = samples.to_vec();
    sorted.sort_by(f64::total_cmp);
    let rank = (sorted.len() as f64 * quantile).ceil() as usize;
    sorted[rank.clamp(1, sorted.len()) - 1]
}

fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}
