//! Generates the messages of the replicated state.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    tonic_prost_build::configure()
        .compile_protos(&["../../proto/state.proto"], &["../../proto"])?;
    println!("cargo::rerun-if-changed=../../proto/state.proto");
    Ok(())
}
