//! The end-to-end tests: a cluster of three nodes and three store members, a registry, and kubectl.
//!
//!     end-to-end [WORD ...]     runs the scenarios whose names contain a word; all without one
//!     end-to-end --long WORD    the same among those that take minutes, or Docker
//!
//! `deploy/test` runs it in a sandbox, where no other cluster can take a slot or a name that a
//! scenario checks.

use std::process::ExitCode;

use keelson_e2e::scenarios::{World, all, long};
use keelson_harness::run_all;

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let mut world = match World::prepare() {
        Ok(world) => world,
        Err(error) => {
            eprintln!("cannot prepare the tests: {error}");
            return ExitCode::FAILURE;
        }
    };
    let scenarios = if words.first().is_some_and(|word| word == "--long") {
        long()
    } else {
        all()
    };
    run_all(&mut world, scenarios, &words, World::report)
}
