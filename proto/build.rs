//! The executable's build script: links the allocator options and records the commit.
//!
//! Anything that affects the executable's behavior belongs here or in `Cargo.toml`, because `cargo install` ignores
//! `.cargo/config.toml`.

mod commit;

use std::env;
use std::error::Error;
use std::path::PathBuf;

const ALLOCATOR_OPTIONS: &str = "src/malloc_conf.c";

fn main() {
    if let Err(error) = build() {
        for line in error.to_string().lines() {
            println!("cargo::error={line}");
        }
    }
}

fn build() -> Result<(), Box<dyn Error>> {
    record_commit()?;
    link_allocator_options()
}

/// Sets `BUILD_COMMIT` for the compiler.
fn record_commit() -> Result<(), Box<dyn Error>> {
    let root = PathBuf::from(env::var("CARGO_MANIFEST_DIR")?);
    let variable = env::var_os("GCACHE_COMMIT").unwrap_or_default();
    let commit = commit::find(&root, &variable.to_string_lossy())?;
    // No GCACHE_ prefix: `cargo run` and `cargo test` export the variable, and gcache checks names with that prefix.
    println!("cargo::rustc-env=BUILD_COMMIT={}", commit.id);
    println!("cargo::rerun-if-env-changed=GCACHE_COMMIT");
    for path in commit.watched {
        println!("cargo::rerun-if-changed={}", path.display());
    }
    Ok(())
}

/// Links an object file, not a library: the linker would skip an archive member whose only symbol already has a weak
/// definition.
fn link_allocator_options() -> Result<(), Box<dyn Error>> {
    let objects = cc::Build::new()
        .file(ALLOCATOR_OPTIONS)
        .try_compile_intermediates()?;
    for object in objects {
        println!("cargo::rustc-link-arg={}", object.display());
    }
    println!("cargo::rerun-if-changed={ALLOCATOR_OPTIONS}");
    Ok(())
}
