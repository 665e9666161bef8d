//! Checks of the repository itself: its layout, its words, its test sandbox, and that its
//! documentation is current.

mod anchors;
mod building;
mod commands;
mod connections;
mod erasure;
mod keys;
mod layout;
mod links;
mod modules;
mod one_way;
mod sandbox;
mod spec_fields;
mod words;
mod writes;

use std::path::Path;
use std::process::Command;

fn top() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(2)
        .expect("this crate lies in the repository")
}

/// The files that git tracks, relative to the top. An editor's folder or a scratch file is not
/// among them.
fn tracked_files() -> Vec<String> {
    // The tests run as root, in a checkout that may belong to somebody else.
    let git = Command::new("git")
        .args(["-c", "safe.directory=*", "ls-files", "-z"])
        .current_dir(top())
        .output();
    let output = git.expect("git is installed");
    assert!(
        output.status.success(),
        "these tests need a git checkout: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    let names = String::from_utf8(output.stdout).expect("file names are UTF-8");
    names
        .split_terminator('\0')
        .filter(|name| top().join(name).exists())
        .map(str::to_owned)
        .collect()
}

/// Whether a file is a source of the binaries that users run.
fn is_shipped(file: &str) -> bool {
    let is_of_tests = file
        .split('/')
        .any(|part| matches!(part, "tests" | "tests.rs" | "simulation" | "twins.rs"));
    file.ends_with(".rs") && file.contains("/src/") && !is_of_tests
}
