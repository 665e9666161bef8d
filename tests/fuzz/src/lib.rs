//! Fuzz targets for the parsers that read outside input. `tests/fuzz/run` runs them with
//! cargo-fuzz.
//!
//! A target must not panic, hang or take much memory, and checks what else must hold of anything
//! that its parser accepts.

#![forbid(unsafe_code)]

mod corefile;
mod documents;
mod expressions;
mod messages;

use std::path::PathBuf;

pub struct Target {
    pub name: &'static str,
    pub run: fn(&[u8]),
    /// Valid inputs to begin with.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

pub const TARGETS: &[Target] = &[
    Target {
        name: "json",
        run: documents::json,
        seeds: documents::json_seeds,
    },
    Target {
        name: "protobuf",
        run: documents::protobuf,
        seeds: documents::protobuf_seeds,
    },
    Target {
        name: "yaml",
        run: documents::yaml,
        seeds: documents::yaml_seeds,
    },
    Target {
        name: "patches",
        run: documents::patches,
        seeds: documents::patch_seeds,
    },
    Target {
        name: "selectors",
        run: expressions::selectors,
        seeds: expressions::selector_seeds,
    },
    Target {
        name: "cel",
        run: expressions::cel,
        seeds: expressions::cel_seeds,
    },
    Target {
        name: "spdy",
        run: messages::spdy,
        seeds: messages::spdy_seeds,
    },
    Target {
        name: "join",
        run: messages::join,
        seeds: messages::join_seeds,
    },
    Target {
        name: "corefile",
        run: corefile::run,
        seeds: corefile::seeds,
    },
];

/// Puts a target's seeds into the corpus that `KEELSON_FUZZ_CORPUS` names.
pub fn write_seeds(target: &Target) {
    let Some(corpus) = std::env::var_os("KEELSON_FUZZ_CORPUS").map(PathBuf::from) else {
        return;
    };
    for (index, seed) in (target.seeds)().into_iter().enumerate() {
        std::fs::write(corpus.join(format!("seed-{index}")), seed).expect("the corpus is writable");
    }
}

fn texts(texts: &[&str]) -> Vec<Vec<u8>> {
    texts.iter().map(|text| text.as_bytes().to_vec()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_target_holds_for_its_seeds_and_their_beginnings() {
        for target in TARGETS {
            for seed in (target.seeds)() {
                (0..seed.len())
                    .step_by(7)
                    .chain([seed.len()])
                    .for_each(|length| (target.run)(&seed[..length]));
            }
        }
    }
}
