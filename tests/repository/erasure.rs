//! The node agent retires a copy of a volume, and only `nodeagent/volumes/src/retired` frees one.

use crate::one_way::{self, Exception};

/// What removes or empties files.
const OTHER_WAYS: [&str; 7] = [
    "remove_tree(",
    "remove_dir_all(",
    "remove_file(",
    "Durable.remove(",
    "Volatile.remove(",
    ".set_len(0)",
    ".erase_now(",
];

const EXCEPTIONS: &[Exception] = &[
    (
        "nodeagent/volume-manager/src/moves/incoming.rs",
        &["remove_tree("],
        "the workspace of a move that was not delivered",
    ),
    (
        "nodeagent/volumes/src/moves/receiver.rs",
        &["remove_tree(", "Volatile.remove("],
        "the same",
    ),
    (
        "nodeagent/volumes/src/moves/transit.rs",
        &["remove_tree("],
        "the same",
    ),
    (
        "nodeagent/volumes/src/restore/mod.rs",
        &["remove_tree("],
        "the workspace of a restore",
    ),
    (
        "nodeagent/volumes/src/restore/writer.rs",
        &["remove_tree(", "Durable.remove("],
        "the same",
    ),
    (
        "nodeagent/volumes/src/hand_made/awaited.rs",
        &["Durable.remove("],
        "an empty mark",
    ),
    (
        "nodeagent/volumes/src/hand_made/restore.rs",
        &["remove_tree("],
        "the workspace of a restore",
    ),
    (
        "nodeagent/volumes/src/sized/images.rs",
        &["Durable.remove(", ".set_len(0)"],
        "a rollback's draft, and an image whose reflink is retired",
    ),
    (
        "nodeagent/volumes/src/sized/removal.rs",
        &[
            "remove_tree(",
            "Durable.remove(",
            ".set_len(0)",
            ".erase_now(",
        ],
        "scratch images, and a volume whose period is over or that a person has erased",
    ),
    (
        "nodeagent/volumes/src/standby/journal.rs",
        &["Durable.remove(", "Volatile.remove("],
        "journals",
    ),
    (
        "nodeagent/volumes/src/standby/member.rs",
        &["Durable.remove("],
        "an image that is incomplete, or whose reflink is retired",
    ),
    (
        "nodeagent/volumes/src/standby/receiver.rs",
        &["Volatile.remove("],
        "the commit of a journal",
    ),
    (
        "nodeagent/volumes/src/standby/step_down.rs",
        &["Durable.remove("],
        "an image that is incomplete, or whose reflink is retired",
    ),
    (
        "nodeagent/volumes/src/standby/sums.rs",
        &["Durable.remove("],
        "checksums",
    ),
];

fn has_volumes(file: &str) -> bool {
    let is_below = |directory: &str| file.starts_with(&format!("nodeagent/{directory}"));
    let is_exempt = ["volumes/src/retired/", "volumes/src/untrusted/"]
        .into_iter()
        .any(is_below);
    let loops = ["directories", "moves/", "retired", "sized/", "standby/"]
        .map(|name| format!("volume-manager/src/{name}"));
    !is_exempt && (is_below("volumes/src/") || loops.iter().any(|name| is_below(name)))
}

#[test]
fn copies_of_volumes_are_erased_one_way() {
    one_way::check(has_volumes, &OTHER_WAYS, EXCEPTIONS, "`Area::retire`");
}
