//! The libFuzzer binary. `KEELSON_FUZZ_TARGET` names the parser, so that all targets share one
//! instrumented build.

#![no_main]

use std::sync::LazyLock;

use keelson_fuzz::{TARGETS, Target};

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = std::env::var("KEELSON_FUZZ_TARGET").unwrap_or_default();
    TARGETS
        .iter()
        .find(|target| target.name == name)
        .expect("KEELSON_FUZZ_TARGET names a target: use tests/fuzz/run")
});

/// libFuzzer aborts at every panic, also at the one of libyaml-safer that `parse_yaml` turns into
/// an error.
fn allow_the_known_panic() {
    let abort = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if panic.payload().downcast_ref::<&str>() != Some(&"TODO: What is expected here?") {
            abort(panic);
        }
    }));
}

libfuzzer_sys::fuzz_target!(
    init: {
        allow_the_known_panic();
        keelson_fuzz::write_seeds(*TARGET);
    },
    |input: &[u8]| (TARGET.run)(input)
);
