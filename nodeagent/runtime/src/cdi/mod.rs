//! The Container Device Interface: files in which vendors say what a device adds to a container
//! (<https://github.com/cncf-tags/container-device-interface>).
//!
//! The files are read whenever a container with CDI devices is created, so nothing is watched or
//! cached. The CNCF's crate is not used because it brings a JSON Schema validator and a second YAML
//! parser into the agent.

mod edits;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use keelson_formats::json::{Limits, parse_json};
use keelson_formats::yaml::parse_yaml;
use oci_spec::runtime::Spec;
use serde_json::Value;

/// A device in a later one takes precedence.
pub const DIRECTORIES: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];
/// The prefix of annotations whose values list CDI devices. Device plugins used them before their
/// API had a field for that.
pub const ANNOTATION_PREFIX: &str = "cdi.k8s.io/";

/// One spec file.
struct File {
    path: PathBuf,
    /// The index of its directory.
    precedence: usize,
    content: Value,
}

/// Applies the edits of the named devices, and once those that each of their files has for all its
/// devices. Blocks.
pub fn inject(
    spec: &mut Spec,
    names: &[String],
    directories: &[&Path],
    kubelet_directory: &Path,
) -> Result<(), String> {
    let (files, unreadable) = read_all(directories);
    let (mut seen_names, mut seen_files, mut missing) =
        (BTreeSet::new(), BTreeSet::new(), Vec::new());
    for name in names.iter().filter(|name| seen_names.insert(*name)) {
        let Some((file, device)) = find(&files, name)? else {
            missing.push(name.as_str());
            continue;
        };
        let common = seen_files.insert(&file.path).then_some(&file.content);
        for edits in common
            .into_iter()
            .chain([device])
            .filter_map(|owner| owner.get("containerEdits"))
        {
            edits::apply(edits, spec, kubelet_directory)
                .map_err(|error| format!("device {name} in {}: {error}", file.path.display()))?;
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    let notes: String = unreadable
        .iter()
        .map(|error| format!("; {error}"))
        .collect();
    Err(format!(
        "unresolvable CDI devices {}{notes}",
        missing.join(", ")
    ))
}

fn find<'a>(files: &'a [File], name: &str) -> Result<Option<(&'a File, &'a Value)>, String> {
    let Some((kind, short_name)) = name.split_once('=') else {
        return Ok(None);
    };
    let mut found: Option<(&File, &Value)> = None;
    for file in files
        .iter()
        .rev()
        .filter(|file| file.content["kind"] == kind)
    {
        let mut devices = file.content["devices"].as_array().into_iter().flatten();
        let Some(device) = devices.find(|device| device["name"] == short_name) else {
            continue;
        };
        match found {
            None => found = Some((file, device)),
            Some((other, _)) if other.precedence == file.precedence => {
                let (one, other) = (file.path.display(), other.path.display());
                return Err(format!(
                    "conflicting device {name:?} (specs {one}, {other}): remove one of the two"
                ));
            }
            Some(_) => break,
        }
    }
    Ok(found)
}

/// The files in the order of their precedence, and why others cannot be read. Those harm only the
/// containers that need them.
fn read_all(directories: &[&Path]) -> (Vec<File>, Vec<String>) {
    let (mut files, mut unreadable) = (Vec::new(), Vec::new());
    for (precedence, directory) in directories.iter().enumerate() {
        let paths: BTreeSet<PathBuf> = std::fs::read_dir(directory)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path())
            .collect();
        let is_spec = |path: &PathBuf| {
            path.extension()
                .is_some_and(|end| end == "json" || end == "yaml")
        };
        for path in paths
            .into_iter()
            .filter(|path| is_spec(path) && path.is_file())
        {
            match read(&path) {
                Ok(content) => files.push(File {
                    path,
                    precedence,
                    content,
                }),
                Err(error) => unreadable.push(format!("cannot read {}: {error}", path.display())),
            }
        }
    }
    (files, unreadable)
}

fn read(path: &Path) -> Result<Value, keelson_process::BoxError> {
    let (limits, mut bytes) = (Limits::default(), Vec::new());
    std::fs::File::open(path)?
        .take(limits.bytes as u64 + 1)
        .read_to_end(&mut bytes)?;
    let mut content = parse_json(&bytes, &limits)
        .or_else(|_| parse_yaml(&bytes, &limits))?
        .value;
    if content.get("cdiVersion").is_none() || !content["kind"].is_string() {
        return Err("a CDI spec must have a cdiVersion and a kind".into());
    }
    normalize(&mut content);
    Ok(content)
}

/// As Go reads the files: a null is an absent field, and a number in place of a text, as in
/// `name: 0`, is that text.
fn normalize(value: &mut Value) {
    let quote = |value: &mut Value| {
        if value.is_number() || value.is_boolean() {
            *value = value.to_string().into();
        }
    };
    match value {
        Value::Array(items) => items.iter_mut().for_each(normalize),
        Value::Object(fields) => {
            fields.retain(|_, field| !field.is_null());
            fields.get_mut("name").into_iter().for_each(quote);
            fields
                .get_mut("args")
                .and_then(Value::as_array_mut)
                .into_iter()
                .flatten()
                .for_each(quote);
            fields.values_mut().for_each(normalize);
        }
        _ => {}
    }
}
