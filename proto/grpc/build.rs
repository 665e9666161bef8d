//! Compiles every file under proto/, with the protoc that a build dependency brings.

use std::path::{Path, PathBuf};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut files: Vec<PathBuf> = std::fs::read_dir("proto")?
        .map(|entry| entry.map(|entry| entry.path()))
        .collect::<Result<_, _>>()?;
    files.retain(|path| {
        path.extension()
            .is_some_and(|extension| extension == "proto")
    });
    files.sort();
    println!("cargo::rerun-if-changed=proto");
    let mut protoc = tonic_prost_build::Config::new();
    protoc.protoc_executable(protoc_bin_vendored::protoc_bin_path()?);
    let includes = [
        Path::new("proto").to_owned(),
        protoc_bin_vendored::include_path()?,
    ];
    // Payloads are shared buffers, never copied into a Vec.
    tonic_prost_build::configure()
        .bytes(".")
        .codec_path("crate::codec::FittingCodec")
        .compile_with_config(protoc, &files, &includes)?;
    Ok(())
}
