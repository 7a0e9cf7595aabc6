//! Benchmarks local clusters of real processes: control plane cost, bootstrap and failover times, and behavior under
//! load while nodes join, leave and fail.
//!
//! `just bench-control`, `just bench-faults`, `just bench-follow`, `just bench-isolation` and `just bench-moves` run
//! its parts. Each starts processes on its own block of loopback addresses, with the same test kit as `tests/it`.

mod control;
mod faults;
mod follow;
mod isolation;
mod moves;
#[expect(dead_code, reason = "tests have more to do with it")]
#[path = "../../testkit/mod.rs"]
mod testkit;
mod watch;

use clap::Parser;

/// Measure clusters of real processes on this machine.
#[derive(Parser)]
#[command(bin_name = "cargo bench --bench cluster --")]
enum Part {
    /// Measure Raft commit latency and idle CPU usage of three nodes (./justw bench-control)
    Control(control::Args),
    /// Measure bootstrap, failover and topology propagation times (./justw bench-faults)
    Faults(faults::Args),
    /// Measure invalidation from PostgreSQL's WAL (./justw bench-follow)
    Follow(follow::Args),
    /// Measure how far greedy clients affect another one (./justw bench-isolation)
    Isolation(isolation::Args),
    /// Measure the effect of scaling and failures on a cluster under load (./justw bench-moves)
    Moves(moves::Args),
}

fn main() -> anyhow::Result<()> {
    match Part::parse() {
        Part::Control(args) => control::measure(args),
        Part::Faults(args) => faults::measure(args),
        Part::Follow(args) => follow::measure(&args),
        Part::Isolation(args) => isolation::measure(&args),
        Part::Moves(args) => moves::measure(&args),
    }
}

#[expect(clippy::print_stdout, reason = "the result, as it comes")]
fn print(text: &str) {
    print!("{text}");
}
