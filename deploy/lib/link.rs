//! The build script of every component: has the linker pack the binary's relocations, where that
//! works.
//!
//! Address-space randomization needs a relocation for each pointer in a binary. Unpacked they take
//! 24 bytes each, about 2 MB in all, on disk and in the memory of the process. Packed ones need
//! glibc 2.36, and the linker does not check that, so an empty binary is linked and run first. One
//! for another kind of machine cannot be tried, and does without.

use std::env;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

const PACK: &str = "-Wl,-z,pack-relative-relocs";

pub fn main() {
    println!("cargo::rerun-if-env-changed=RUSTC_LINKER");
    if env::var_os("HOST") == env::var_os("TARGET") && runs_when_packed() == Some(true) {
        println!("cargo::rustc-link-arg-bins={PACK}");
    }
}

fn runs_when_packed() -> Option<bool> {
    let binary = Path::new(&env::var_os("OUT_DIR")?).join("packed");
    // They may choose another linker.
    let flags = env::var("CARGO_ENCODED_RUSTFLAGS").unwrap_or_default();
    let mut rustc = Command::new(env::var_os("RUSTC")?)
        .args(flags.split('\x1f').filter(|flag| !flag.is_empty()))
        .args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")))
        .args([&format!("-Clink-arg={PACK}"), "-Cstrip=symbols", "-", "-o"])
        .arg(&binary)
        .stdin(Stdio::piped())
        .spawn()
        .ok()?;
    let written = rustc
        .stdin
        .take()
        .is_some_and(|mut source| source.write_all(b"fn main() {}").is_ok());
    Some(rustc.wait().ok()?.success() && written && Command::new(binary).status().ok()?.success())
}
