//! Compares the hit ratios of gcache and other caches on the same traces, with the same capacity.
//!
//! `cargo bench --bench replay`, or `cargo bench --bench replay -- zipf loop` to select traces by name. It takes about
//! two minutes on one core, mostly for moka. Capacity is in entries or, where sizes vary, in bytes of keys and values;
//! the second number is then the byte hit ratio. `traces` defines the traces, and `replay` the interface of a
//! contender. All modules except this one and `gcache` compile without the library.
//! `traces`, and what a contender has to do in `replay`. All but this file and `gcache` compile without the library.

#![expect(clippy::print_stdout, reason = "the table is the result")]

mod draws;
mod gcache;
mod keys;
mod replay;
#[path = "../micro/requests.rs"]
mod requests;
mod rivals;
mod traces;

use crate::gcache::Gcache;
use crate::replay::{Trace, Unit, replay};
use crate::rivals::{Foyer, FoyerS3Fifo, Lru, Moka, QuickCache};

/// A contender's name and its replay function.
type Column = (&'static str, fn(&Trace) -> replay::Outcome);

const COLUMNS: [Column; 6] = [
    ("gcache", replay::<Gcache>),
    ("moka", replay::<Moka>),
    ("quick_cache", replay::<QuickCache>),
    ("foyer", replay::<Foyer>),
    ("foyer s3-fifo", replay::<FoyerS3Fifo>),
    ("lru", replay::<Lru>),
];

fn main() {
    let words = std::env::args_os().skip(1);
    let wanted: Vec<String> = words
        .map(|word| word.to_string_lossy().into_owned())
        // cargo calls every benchmark with `--bench`.
        .filter(|word| !word.starts_with("--"))
        .collect();
    print!("{:<14}{:>11}", "hits in %", "room");
    for (name, _) in COLUMNS {
        print!("{name:>14}");
    }
    println!();
    for trace in traces::traces(&wanted) {
        print!("{:<14}{:>11}", trace.name, trace.room);
        for (_, run) in COLUMNS {
            let outcome = run(&trace);
            let (hits, bytes) = (outcome.hit_ratio(), outcome.byte_hit_ratio());
            let shown = match trace.unit {
                Unit::Entries => format!("{hits:.2}"),
                Unit::PayloadBytes => format!("{hits:.2}/{bytes:.2}"),
            };
            print!("{shown:>14}");
        }
        println!();
    }
}
