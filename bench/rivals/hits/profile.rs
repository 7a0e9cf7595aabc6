//! Attributes a process's CPU time per key to components, from the symbols that perf sampled. Pure.

use std::collections::HashMap;

use serde::Serialize;

/// How many user-space functions a profile names.
const FUNCTIONS: usize = 3;

/// The report's columns. [`component`] returns an index.
pub(crate) const COMPONENTS: [&str; 8] = [
    "Kernel: copying",
    "Kernel: other",
    "HTTP or RESP",
    "gRPC",
    "Cache",
    "Tokio",
    "malloc, memcpy",
    "Other",
];

/// Parts of kernel symbols that copy or clear memory.
const KERNEL_COPIES: [&str; 5] = ["_copy_", "copy_user", "rep_movs", "clear_page", "memset"];

/// Parts of user-space symbols, with their component. The first match counts.
const PATTERNS: [(usize, &[&str]); 5] = [
    (4, &["gcache_core::cache", "near_cache", "hashlru"]),
    (3, &["h2::", "tonic::", "prost", "gcache_rpc", "tokio_util"]),
    (2, &["hyper", "http", "frontend::resp"]),
    (5, &["tokio", "mio::", "futures"]),
    (
        6,
        &[
            "_rjem_", "malloc", "tcache", "alloc::", "bytes::", "memcpy", "memmove", "memset",
        ],
    ),
];

/// Where one sample fell.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Location {
    pub(crate) symbol: String,
    pub(crate) is_kernel: bool,
}

/// One kind of process under one load. Times are microseconds per key.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Profile {
    pub(crate) process: &'static str,
    /// In the order of [`COMPONENTS`].
    pub(crate) components: [f64; COMPONENTS.len()],
    /// The most expensive user-space functions, with the code that was inlined into them.
    pub(crate) functions: Vec<(String, f64)>,
}

impl Profile {
    /// Divides `cpu_us` in proportion to the samples.
    pub(crate) fn new(process: &'static str, cpu_us: f64, samples: &[Location]) -> Self {
        let each = cpu_us / samples.len() as f64;
        let mut components = [0.0; COMPONENTS.len()];
        let mut functions = HashMap::<&str, f64>::new();
        for sample in samples {
            components[component(sample)] += each;
            if !sample.is_kernel && sample.symbol != "[unknown]" {
                *functions.entry(&sample.symbol).or_default() += each;
            }
        }
        let mut functions: Vec<_> = functions.into_iter().collect();
        functions.sort_by(|a, b| b.1.total_cmp(&a.1).then(a.0.cmp(b.0)));
        let top = functions.into_iter().take(FUNCTIONS);
        Self {
            process,
            components,
            functions: top.map(|(name, time)| (name.to_owned(), time)).collect(),
        }
    }
}

fn component(Location { symbol, is_kernel }: &Location) -> usize {
    let matches = |parts: &[&str]| parts.iter().any(|part| symbol.contains(part));
    if *is_kernel {
        return usize::from(!matches(&KERNEL_COPIES));
    }
    let found = PATTERNS.iter().find(|(_, parts)| matches(parts));
    found.map_or(COMPONENTS.len() - 1, |(index, _)| *index)
}

/// Parses a line of `perf script -F pid,ip,sym` into the process id and the location.
pub(crate) fn parse(line: &str) -> Option<(u32, Location)> {
    let (process, rest) = line.trim().split_once(' ')?;
    let (address, symbol) = rest.trim_start().split_once(' ')?;
    let location = Location {
        symbol: symbol.to_owned(),
        is_kernel: u64::from_str_radix(address, 16).ok()? >> 63 == 1,
    };
    Some((process.parse().ok()?, location))
}
