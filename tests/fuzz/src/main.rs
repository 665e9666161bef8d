//! The libFuzzer binary. `KEELSON_FUZZ_TARGET` names the parser, so that all targets share one instrumented build.

#![no_main]

use std::sync::LazyLock;

use keelson_fuzz::{TARGETS, Target};

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = std::env::var("KEELSON_FUZZ_TARGET").unwrap_or_default();
    TARGETS.iter().find(|target| target.name == name).expect("KEELSON_FUZZ_TARGET names a target: use tests/fuzz/run")
});

libfuzzer_sys::fuzz_target!(
    init: keelson_fuzz::write_seeds(*TARGET),
    |input: &[u8]| (TARGET.run)(input)
);
