//! Measures the hit ratio of the eviction policy on the traces that `traces` defines.
//!
//! `cargo bench --bench replay`, or `cargo bench --bench replay -- zipf loop` to select traces by name. Capacity is in
//! entries or, where sizes vary, in bytes of keys and values; the second number is then the byte hit ratio.

#![expect(clippy::print_stdout, reason = "the table is the result")]

mod draws;
mod gcache;
mod keys;
mod replay;
#[path = "../micro/requests.rs"]
mod requests;
mod traces;

use crate::gcache::replay;
use crate::replay::Unit;

fn main() {
    let words = std::env::args_os().skip(1);
    let wanted: Vec<String> = words
        .map(|word| word.to_string_lossy().into_owned())
        // cargo calls every benchmark with `--bench`.
        .filter(|word| !word.starts_with("--"))
        .collect();
    println!("{:<14}{:>11}{:>14}", "trace", "capacity", "hits in %");
    for trace in traces::traces(&wanted) {
        let outcome = replay(&trace);
        let (hits, bytes) = (outcome.hit_ratio(), outcome.byte_hit_ratio());
        let shown = match trace.unit {
            Unit::Entries => format!("{hits:.2}"),
            Unit::PayloadBytes => format!("{hits:.2}/{bytes:.2}"),
        };
        println!("{:<14}{:>11}{shown:>14}", trace.name, trace.room);
    }
}
