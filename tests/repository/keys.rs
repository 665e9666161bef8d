//! Each `keelson.dev/` key is spelled once in the shipped code, and the manual names only keys that
//! the code has.

use std::collections::BTreeMap;

use crate::{is_shipped, top, tracked_files};

const PREFIX: &str = "keelson.dev/";

/// Returns each key in a text, with what stands before and after it.
fn keys(text: &str) -> impl Iterator<Item = (&str, &str, &str)> {
    text.match_indices(PREFIX).map(|(start, _)| {
        let name = &text[start + PREFIX.len()..];
        let after =
            name.trim_start_matches(|sign: char| sign.is_ascii_alphanumeric() || sign == '-');
        (
            &text[..start],
            &text[start..text.len() - after.len()],
            after,
        )
    })
}

/// Returns the files that have each key as a string of its own, above their tests. Advice to users
/// that mentions a key does not count.
fn definitions() -> BTreeMap<String, Vec<String>> {
    let mut found = BTreeMap::<String, Vec<String>>::new();
    for file in tracked_files().into_iter().filter(|file| is_shipped(file)) {
        let source = std::fs::read_to_string(top().join(&file)).expect("a source is UTF-8");
        let code = source
            .split("#[cfg(test)]\nmod tests {")
            .next()
            .unwrap_or_default();
        for (before, key, after) in keys(code.split("#[test]").next().unwrap_or_default()) {
            // A longer literal that a search of JSON text needs has the key in quotes too.
            if key != PREFIX
                && before.ends_with('"')
                && after.starts_with('"')
                && !before.ends_with("\"\"")
            {
                found.entry(key.to_owned()).or_default().push(file.clone());
            }
        }
    }
    found
}

#[test]
fn each_key_is_spelled_once() {
    let repeated = Vec::from_iter(
        definitions()
            .into_iter()
            .filter(|(_, files)| files.len() > 1),
    );
    assert!(
        repeated.is_empty(),
        "use one constant for each of {repeated:#?}"
    );
}

#[test]
fn the_manual_names_only_keys_that_exist() {
    let defined = definitions();
    let mut unknown = Vec::new();
    for page in tracked_files()
        .iter()
        .filter(|file| file.starts_with("docs/") && file.ends_with(".md"))
    {
        let text = std::fs::read_to_string(top().join(page)).expect("a page is UTF-8");
        // A dot or a slash before it makes it an API group or the end of a longer prefix.
        for (_, key, after) in keys(&text).filter(|(before, ..)| !before.ends_with(['.', '/'])) {
            let is_stem = key == PREFIX || after.starts_with('…');
            // kubectl removes a key that has a dash after it.
            if !defined.keys().any(|known| {
                known == key.trim_end_matches('-') || is_stem && known.starts_with(key)
            }) {
                unknown.push(format!("{page}: {key}"));
            }
        }
    }
    assert!(unknown.is_empty(), "{unknown:#?}");
}

#[test]
fn the_reference_lists_only_keys_that_exist() {
    let (defined, page) = (
        definitions(),
        std::fs::read_to_string(top().join("docs/reference/annotations.md")),
    );
    let page = page.expect("the manual has that page");
    let first_cells = page
        .lines()
        .filter_map(|line| line.strip_prefix("| ")?.split(" | ").next());
    let listed = Vec::from_iter(first_cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)));
    assert!(listed.contains(&"standby"), "{listed:?}");
    for name in listed {
        assert!(defined.contains_key(&format!("{PREFIX}{name}")), "{name}");
    }
}
