//! The `gcache` executable: parses commands, and wires the roles of `crates/` together.
//!
//! docs/internals/architecture.md maps the crates.

#![cfg_attr(not(test), warn(clippy::too_many_lines))]

mod cli;
mod dev;
mod startup;
mod version;

use std::process::ExitCode;

// With the node's defragmentation, jemalloc returns memory to the OS after the distribution of value sizes changes.
#[cfg(not(test))]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    gcache_runtime::machine::heap::prepare();
    cli::main()
}
