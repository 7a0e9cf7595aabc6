//! Generates the services, and the descriptors that reflection serves.

const PROTOS: &str = "../../proto";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let out = std::path::PathBuf::from(std::env::var("OUT_DIR")?);
    let [cache, control, changes, near_cache] =
        ["cache", "control", "changes", "near_cache"].map(|name| format!("{PROTOS}/{name}.proto"));
    for path in [&cache, &control, &changes, &near_cache] {
        println!("cargo::rerun-if-changed={path}");
    }
    let builder = || tonic_prost_build::configure().bytes(".");
    builder()
        .file_descriptor_set_path(out.join("descriptors.bin"))
        .compile_protos(&[&*cache, &control], &[PROTOS])?;
    // The first of the two again, with an encoding of its own.
    builder()
        .codec_path("crate::codec::Codec")
        .compile_protos(&[&*cache], &[PROTOS])?;
    // For gcache's own processes only: reflection does not show them.
    builder().compile_protos(&[&*changes, &near_cache], &[PROTOS])?;
    Ok(())
}
