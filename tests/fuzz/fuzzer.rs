//! Runs the fuzz target that `GCACHE_FUZZ_TARGET` names under libFuzzer. `tests/fuzz/run` builds and starts it.
//!
//! If `GCACHE_FUZZ_DIRECTORY` is set, the target's seeds and dictionary are first written there.

#![no_main]

mod targets;

use std::alloc::System;
use std::path::Path;
use std::sync::LazyLock;
use std::{env, fs, io};

use cap::Cap;
use gcache_types::property::allocation_limit;

use self::targets::Target;

/// libFuzzer's own allocation limit needs a sanitizer, and its RSS limit misses memory that is only reserved.
#[global_allocator]
static ALLOCATOR: Cap<System> = Cap::new(System, usize::MAX);

static TARGET: LazyLock<Target> = LazyLock::new(|| {
    let name = env::var("GCACHE_FUZZ_TARGET").unwrap_or_default();
    Target::named(&name)
        .expect("GCACHE_FUZZ_TARGET must name a target of tests/fuzz/targets/mod.rs")
});

fn write_seeds(directory: &Path) -> io::Result<()> {
    fs::create_dir_all(directory.join("corpus"))?;
    for (index, (property, seed)) in TARGET.seeds().into_iter().enumerate() {
        fs::write(
            directory.join(format!("corpus/seed-{index}-{property}")),
            seed,
        )?;
    }
    fs::write(directory.join("dictionary"), TARGET.dictionary())
}

fn initialize() {
    // A backtrace needs more memory than an input may use.
    let abort = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let _ = ALLOCATOR.set_limit(usize::MAX);
        abort(panic);
    }));
    if let Some(directory) = env::var_os("GCACHE_FUZZ_DIRECTORY") {
        write_seeds(directory.as_ref()).expect("GCACHE_FUZZ_DIRECTORY must be writable");
    }
}

libfuzzer_sys::fuzz_target!(init: initialize(), |input: &[u8]| {
    let limit = ALLOCATOR.allocated() + allocation_limit(input.len());
    ALLOCATOR.set_limit(limit).expect("the limit is above what is allocated");
    TARGET.check(input);
});
