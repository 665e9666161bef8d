//! Finds the shipped code that does by itself what a shared module is there for.

use crate::{is_shipped, top, tracked_files};

/// A file, what it may use, and why.
pub type Exception = (&'static str, &'static [&'static str], &'static str);

/// Fails for a file in the scope that uses one of `ways` without an exception, and for an exception
/// that is not needed.
pub fn check(
    is_in_scope: fn(&str) -> bool,
    ways: &[&'static str],
    exceptions: &[Exception],
    instead: &str,
) {
    let mut problems = Vec::new();
    for file in tracked_files()
        .iter()
        .filter(|file| is_shipped(file) && is_in_scope(file))
    {
        let allowed = exceptions
            .iter()
            .find(|(path, ..)| path == file)
            .map_or(&[][..], |(_, ways, _)| ways);
        let found = other_ways(
            &std::fs::read_to_string(top().join(file)).expect("a source file"),
            ways,
        );
        for way in allowed
            .iter()
            .filter(|way| !found.iter().any(|(_, used)| used == *way))
        {
            problems.push(format!("{file} no longer needs its exception for {way}"));
        }
        let forbidden = found.iter().filter(|(_, way)| !allowed.contains(way));
        problems
            .extend(forbidden.map(|(line, way)| format!("{file}:{line} has {way}: use {instead}")));
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

/// The other ways that a source file uses above its tests, with their line numbers.
fn other_ways(source: &str, ways: &[&'static str]) -> Vec<(usize, &'static str)> {
    let code = source
        .split("#[cfg(test)]\nmod tests {")
        .next()
        .unwrap_or(source);
    let mut found = Vec::new();
    for (index, line) in unwrapped(code) {
        let imported = line
            .split_once("fs::{")
            .map_or("", |(_, names)| names)
            .split([',', ' ', '}']);
        let imported: Vec<String> = imported.map(|name| format!("fs::{name}")).collect();
        // `SpanFile::create` is not `File::create`.
        let has = |way: &str| {
            line.match_indices(way)
                .any(|(at, _)| way.starts_with('.') || !line[..at].ends_with(char::is_alphabetic))
        };
        let is_used = |way: &&str| has(way) || imported.iter().any(|name| name == way);
        found.extend(
            ways.iter()
                .copied()
                .filter(is_used)
                .map(|way| (index + 1, way)),
        );
    }
    found
}

#[test]
fn another_way_is_found_however_it_is_imported() {
    let source = "use std::fs::{self, rename};\n// fs::write\nstd::fs::write(a, b)\n#[cfg(test)]\nmod tests {\nfs::copy(a, b)";
    assert_eq!(
        other_ways(source, &["fs::write", "fs::copy", "fs::rename"]),
        [(1, "fs::rename"), (3, "fs::write")]
    );
}

/// Returns the lines of code with their indexes. A method call or an import that rustfmt has
/// wrapped is on one line again.
fn unwrapped(code: &str) -> Vec<(usize, String)> {
    let mut lines = Vec::<(usize, String)>::new();
    for (index, line) in code
        .lines()
        .map(str::trim)
        .enumerate()
        .filter(|(_, line)| !line.starts_with("//"))
    {
        match lines.last_mut() {
            Some((_, last))
                if line.starts_with('.') || (last.starts_with("use ") && !last.ends_with(';')) =>
            {
                last.push_str(line)
            }
            _ => lines.push((index, line.to_owned())),
        }
    }
    lines
}

#[test]
fn another_way_is_found_however_it_is_wrapped() {
    let source = "use std::fs::{\n    self, rename,\n};\nDurable\n    .remove(a)";
    assert_eq!(
        other_ways(source, &["fs::rename", "Durable.remove("]),
        [(1, "fs::rename"), (4, "Durable.remove(")]
    );
}
