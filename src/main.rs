//! The `gcache` executable: configures the allocator and runs [`gcache::cli`].

use std::process::ExitCode;

// With the node's defragmentation, jemalloc returns memory to the OS after the distribution of value sizes changes.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    gcache::machine::heap::prepare();
    gcache::cli::main()
}
