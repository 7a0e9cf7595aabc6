//! Benchmarks local clusters of real processes: the control plane, and invalidation from the WAL.
//!
//! `just bench-control` and `just bench-follow` run its parts. Each starts processes on its own block of loopback
//! addresses, with the same test kit as `tests/it`.

mod control;
mod follow;
#[expect(dead_code, reason = "tests have more to do with it")]
#[expect(clippy::print_stderr, reason = "the logs of a failed process")]
#[path = "../../testkit/mod.rs"]
mod testkit;

use clap::Parser;

/// Measure clusters of real processes on this machine.
#[derive(Parser)]
#[command(bin_name = "cargo bench --bench cluster --")]
enum Part {
    /// Measure Raft commit latency on three nodes (./justw bench-control)
    Control(control::Args),
    /// Measure invalidation from PostgreSQL's WAL (./justw bench-follow)
    Follow(follow::Args),
}

fn main() -> anyhow::Result<()> {
    match Part::parse() {
        Part::Control(args) => control::measure(args),
        Part::Follow(args) => follow::measure(&args),
    }
}

#[expect(clippy::print_stdout, reason = "the result, as it comes")]
fn print(text: &str) {
    print!("{text}");
}
