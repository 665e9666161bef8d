//! The crate `getrandom` looks its function up at run time, and must find the one in
//! `src/machine.rs`.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-link-arg-bins=-Wl,--export-dynamic-symbol=getrandom");
}
