//! Every relative link in every Markdown file leads to a file that exists, and to a heading that
//! exists.
//!
//! Links to other sites are not followed. Anchors are derived from headings as GitHub does it.

use std::collections::BTreeSet;
use std::path::Path;

use crate::{top, tracked_files};

/// The lines outside of fenced code blocks.
fn prose(markdown: &str) -> impl Iterator<Item = &str> {
    let mut in_code = false;
    markdown.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        in_code ^= is_fence;
        !in_code && !is_fence
    })
}

/// The targets of inline links (`[text](target)`) and of link definitions (`[name]: target`).
fn targets(markdown: &str) -> Vec<String> {
    let mut targets = Vec::new();
    for line in prose(markdown) {
        let without_code: String = line.split('`').step_by(2).collect();
        let inline = without_code
            .split("](")
            .skip(1)
            .filter_map(|rest| rest.split([')', ' ']).next());
        targets.extend(inline.map(str::to_owned));
        let definition = line
            .strip_prefix('[')
            .and_then(|rest| rest.split_once(']')?.1.strip_prefix(": "));
        targets.extend(
            definition
                .and_then(|rest| rest.split_whitespace().next())
                .map(str::to_owned),
        );
    }
    targets
}

fn anchors(markdown: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for line in prose(markdown).filter(|line| line.starts_with('#')) {
        let heading = line
            .trim_start_matches('#')
            .trim()
            .to_lowercase()
            .replace(' ', "-");
        let plain: String = heading
            .chars()
            .filter(|c| c.is_alphanumeric() || ['-', '_'].contains(c))
            .collect();
        let (mut anchor, mut repeats) = (plain.clone(), 0);
        while !anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{plain}-{repeats}");
        }
    }
    anchors
}

/// What is wrong with a link in `page`, if anything.
fn check(page: &Path, target: &str) -> Result<(), &'static str> {
    if target.contains("://") || target.starts_with("mailto:") {
        return Ok(());
    }
    let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
    let file = if file.is_empty() {
        page.to_owned()
    } else {
        page.with_file_name(file)
    };
    if !file.exists() {
        return Err("no such file");
    }
    if anchor.is_empty() {
        return Ok(());
    }
    if file.extension().is_none_or(|extension| extension != "md") {
        return Err("line numbers go stale: link to the whole file");
    }
    let markdown = std::fs::read_to_string(file).map_err(|_| "unreadable")?;
    if anchors(&markdown).contains(anchor) {
        Ok(())
    } else {
        Err("no such heading")
    }
}

fn read(page: &str) -> String {
    std::fs::read_to_string(top().join(page)).expect("a page is UTF-8")
}

#[test]
fn every_link_leads_somewhere() {
    let (mut checked, mut broken) = (0, Vec::new());
    for page in tracked_files().iter().filter(|file| file.ends_with(".md")) {
        for target in targets(&read(page)) {
            checked += 1;
            if let Err(why) = check(&top().join(page), &target) {
                broken.push(format!("{page}: {target}: {why}"));
            }
        }
    }
    assert!(checked > 0, "no links were found");
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

#[test]
fn the_summary_lists_every_page() {
    // Messages of released binaries name `encryption-at-rest.md`, which only points to the page's
    // present path.
    const UNLISTED: [&str; 2] = ["SUMMARY.md", "encryption-at-rest.md"];
    let listed = targets(&read("docs/SUMMARY.md"));
    for page in tracked_files()
        .iter()
        .filter_map(|file| file.strip_prefix("docs/"))
    {
        if page.ends_with(".md") && !UNLISTED.contains(&page) {
            assert!(
                listed.iter().any(|target| target == page),
                "docs/SUMMARY.md has no link to {page}"
            );
        }
    }
}

#[test]
fn broken_links_are_noticed() {
    let directory = tempfile::tempdir().expect("a directory");
    let page = directory.path().join("a.md");
    let markdown = "# `keelson up` fails: 429, or (more)\n## Twice\n## Twice\n```sh\n# comment [x](code.md)\n```\n\
                    [`a`](a.md#twice-1) `[x](span.md)` [b](#keelson-up-fails-429-or-more) [c](https://example.invalid)\n\
                    [d](gone.md) [e](#comment) [f](lib.rs#L3) [g](lib.rs)\n[h]: lost.md\n";
    std::fs::write(&page, markdown).expect("a page");
    std::fs::write(directory.path().join("lib.rs"), "").expect("a source file");
    let targets = targets(markdown);
    let broken: Vec<_> = targets
        .iter()
        .filter(|target| check(&page, target).is_err())
        .collect();
    assert_eq!(targets.len(), 8);
    assert_eq!(broken, ["gone.md", "#comment", "lib.rs#L3", "lost.md"]);
}
