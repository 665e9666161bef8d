//! Nothing of the released Rust API breaks, and nothing becomes public by accident.
//!
//! `released.txt` lists what the last release offers, and `unreleased.txt` what has been added on purpose since. At a release, the
//! lines of the second move to the end of the first.

mod items;
mod rustdoc;

use crate::top;

const FOLDER: &str = "tests/tests/repository/public_api";
/// With this variable set, the test writes `unreleased.txt` instead of comparing it.
const OFFER: &str = "KEELSON_OFFER";
/// What these add is for the tests alone.
const OF_TESTS: [&str; 4] = ["keelson_tests", "keelson_chaos", "keelson_fuzz", "keelson_simulation"];

/// Its kind and path, and its properties.
fn entry(line: &str) -> (&str, &str) {
    line.match_indices(' ').nth(1).map_or((line, ""), |(at, _)| line.split_at(at))
}

#[test]
fn what_was_released_stays_and_nothing_is_added_by_accident() {
    let test = std::env::current_exe().expect("the test has a path");
    let crates = rustdoc::of_workspace(test.ancestors().nth(2).expect("the test is in deps/"));
    if let Some(format) = crates.iter().map(|json| &json["format_version"]).find(|it| **it != items::FORMAT) {
        let pinned = env!("CARGO_PKG_RUST_VERSION");
        let version = std::process::Command::new(env!("CARGO")).arg("--version").output().expect("cargo runs").stdout;
        assert!(
            !version.starts_with(format!("cargo {pinned}.").as_bytes()),
            "items.rs cannot read the format {format}"
        );
        return eprintln!("not checked: this takes Rust {pinned}, whose rustdoc writes the format {}", items::FORMAT);
    }
    let read = |name: &str| std::fs::read_to_string(top().join(FOLDER).join(name)).expect("the listing is there");
    let listing = read("released.txt");
    let released = Vec::from_iter(listing.lines().map(entry));
    let mut present = items::of(&crates, &Vec::from_iter(released.iter().map(|(key, _)| *key)));

    let mut broken = Vec::new();
    for (key, properties) in released {
        match present.remove(key) {
            Some(item) => {
                let lost = properties.split_whitespace().filter(|it| !item.properties.contains(*it));
                broken.extend(lost.map(|it| format!("{key} has another signature, or lacks {it}")));
            }
            None => broken.push(format!("{key} is gone")),
        }
    }
    assert!(broken.is_empty(), "a program that was written against a release would break:\n{}", broken.join("\n"));

    let is_of_tests = |key: &str| OF_TESTS.iter().any(|name| key.contains(&format!(" {name}")));
    let added = items::listing(present.iter().filter(|(key, item)| !item.is_hidden && !is_of_tests(key)));
    if std::env::var_os(OFFER).is_some() {
        return std::fs::write(top().join(FOLDER).join("unreleased.txt"), added).expect("the listing is written");
    }
    let listed = read("unreleased.txt");
    let only_in = |one: &str, other: &str| {
        Vec::from_iter(one.lines().filter(|it| !other.lines().any(|line| line == *it))).join("\n")
    };
    assert!(
        added == listed,
        "these are public and not listed:\n{}\nthese are listed and not public:\n{}\nMake a new item private, or #[doc(hidden)] if \
         another crate of ours needs it. To offer it to other programs, run `sudo {OFFER}=1 deploy/test public_api`.",
        only_in(&added, &listed),
        only_in(&listed, &added),
    );
}
