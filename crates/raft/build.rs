//! Generates the Raft transport.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    tonic_prost_build::configure()
        .bytes(".")
        .compile_protos(&["../../proto/raft.proto"], &["../../proto"])?;
    println!("cargo::rerun-if-changed=../../proto/raft.proto");
    Ok(())
}
