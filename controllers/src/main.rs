//! The controllers process.
#![forbid(unsafe_code)]

use std::process::ExitCode;

use keelson_process::allocator;

keelson_process::fast_allocator!(allocator::QUIET);

fn main() -> ExitCode {
    let options: controllers::Options = keelson_process::configuration::parse();
    let mut telemetry = options.telemetry.clone();
    telemetry.log_level = with_groups(&telemetry.log_level);
    keelson_process::main("controllers", &telemetry, |process| controllers::run(options, process))
}

/// `--log-level` may name a controller without its folder.
fn with_groups(filter: &str) -> String {
    let groups = ["workloads", "network", "volumes", "cluster", "framework", "objects"];
    let named = filter.split(',').filter_map(|directive| directive.trim().strip_prefix("controllers::"));
    let grouped = named.flat_map(|rest| groups.map(|group| format!(",controllers::{group}::{rest}")));
    grouped.fold(filter.to_owned(), |all, directive| all + &directive)
}

#[test]
fn a_controller_is_found_in_its_folder() {
    assert_eq!(with_groups("info,controllers=debug"), "info,controllers=debug");
    assert!(with_groups("info,controllers::job=debug").contains("=debug,controllers::workloads::job=debug,"));
}
