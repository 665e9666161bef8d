//! No field of a spec is accepted and then silently ignored: a component reads it, or the manual
//! says that none does.
//!
//! A field counts as read if its name occurs in the code outside validation. That proves little for
//! a name such as `mode`, so a new field begins as a disabled one, and those have to stand in the
//! manual.

use std::collections::BTreeSet;
use std::fs;

use apiserver_schema::{SchemaRef, builtin};

use crate::{is_shipped, top, tracked_files};

const MANUAL: &str = "docs/reference/differences.md";
/// This code validates or shows fields without acting on them.
const PASSIVE_CODE: [&str; 4] = [
    "apiserver/kinds/",
    "apiserver/validation/",
    "apiserver/explain/",
    "deploy/",
];
/// The strategy of their kind does all that these fields ask for.
const READ_BY_STRATEGIES: [&str; 3] = [
    "manualSelector",
    "mismatchLabelKeys",
    "targetCPUUtilizationPercentage",
];
/// Upstream's components do not read these fields either. They are for CSI sidecars, or are
/// obsolete.
const ONLY_STORED: [&str; 4] = [
    "controllerPublishSecretRef",
    "controllerExpandSecretRef",
    "externalID",
    "kubeletConfigKey",
];
/// These parts of a spec ask for nothing, or are types of volumes that the code names only to
/// reject them.
const SKIPPED: [&str; 5] = ["metadata", "status", "openAPIV3Schema", "fc", "glusterfs"];

fn read(file: &str) -> String {
    fs::read_to_string(top().join(file)).expect("a text file")
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_')
}

/// Returns the words that the manual sets as code.
fn documented() -> BTreeSet<String> {
    read(MANUAL)
        .split('`')
        .skip(1)
        .step_by(2)
        .flat_map(words)
        .map(str::to_owned)
        .collect()
}

/// Returns the identifiers of the code, folded so that `host_pid` equals `hostPID`.
fn identifiers() -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for file in tracked_files().iter().filter(|file| {
        is_shipped(file) && !PASSIVE_CODE.iter().any(|folder| file.starts_with(folder))
    }) {
        let text = read(file);
        let code = text
            .lines()
            .take_while(|line| *line != "mod tests {")
            .filter(|line| !line.trim_start().starts_with("//"));
        found.extend(
            code.flat_map(words)
                .map(|word| word.replace('_', "").to_ascii_lowercase()),
        );
    }
    found
}

#[test]
fn each_field_of_a_spec_is_read_or_documented() {
    let (documented, identifiers, disabled) = (documented(), identifiers(), disabled());
    let is_stable = |kind: &SchemaRef<'_>| {
        kind.group_version_kind()
            .is_some_and(|(_, version, _)| version.len() == 2)
    };
    let mut pending: Vec<_> = builtin()
        .kinds()
        .filter(is_stable)
        .filter_map(|kind| kind.property("spec"))
        .collect();
    let (mut visited, mut ignored) = (BTreeSet::new(), Vec::new());
    while let Some(schema) = pending.pop() {
        pending.extend(schema.items().or(schema.additional_properties()));
        let Some(owner) = schema.type_name().filter(|name| visited.insert(*name)) else {
            continue;
        };
        for (name, field) in schema
            .properties()
            .filter(|(name, _)| !SKIPPED.contains(name))
        {
            if disabled
                .iter()
                .any(|(of, field)| owner.ends_with(of) && field == name)
            {
                continue;
            }
            if identifiers.contains(&name.to_ascii_lowercase()) {
                pending.push(field);
            } else if !documented.contains(name)
                && !READ_BY_STRATEGIES.contains(&name)
                && !ONLY_STORED.contains(&name)
            {
                ignored.push(format!("{owner}.{name}"));
            }
        }
    }
    assert!(
        visited.contains("io.k8s.api.core.v1.Probe"),
        "the walk has not reached the depths of a pod"
    );
    assert!(
        ignored.is_empty(),
        "act on these fields, or name them in {MANUAL}: {ignored:#?}"
    );
}

/// Returns the type and the name of each disabled field.
fn disabled() -> Vec<(String, String)> {
    let table = read("apiserver/schema/facts/disabled.table");
    let rows = table
        .lines()
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.split_once(' '));
    rows.map(|(of, field)| (of.replace('/', "."), field.to_owned()))
        .collect()
}

#[test]
fn each_disabled_field_is_documented() {
    let documented = documented();
    let missing = Vec::from_iter(
        disabled()
            .into_iter()
            .filter(|(_, field)| !documented.contains(field)),
    );
    assert!(
        missing.is_empty(),
        "name these fields in {MANUAL}: {missing:?}"
    );
}
