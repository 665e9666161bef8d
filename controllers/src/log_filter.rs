//! `--log-level` may name a controller without its folder.

/// Adds to each directive about a module the same for each folder.
pub fn with_groups(filter: &str) -> String {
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
