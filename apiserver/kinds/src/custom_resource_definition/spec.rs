//! Rules of a definition's names, scope and versions.
//!
//! Upstream validates a form in which what all versions have in common stands once, so errors about
//! it name `spec.validation` and its sisters, which no client has written.

use apiserver_expressions::rules;
use apiserver_validation::fields::{Fields, same};
use apiserver_validation::{Errors, Path};
use keelson_objects::names::{dns1035_label, dns1123_subdomain};
use serde_json::Value;

use super::{conversion, defaults, schema, structural, version};

pub fn check(spec: &Value, errors: &mut Errors) {
    let path = Path::root("spec");
    check_group(spec.text("group"), &path.child("group"), errors);
    errors.one_of(
        &path.child("scope"),
        spec.text("scope"),
        &["Cluster", "Namespaced"],
    );

    let versions = spec.items("versions");
    let versions_path = path.child("versions");
    for (index, version) in versions.iter().enumerate() {
        if !version.sub("schema").present("openAPIV3Schema") {
            let path = versions_path.index(index);
            errors.required(&path.child("schema").child("openAPIV3Schema"), "");
        }
    }
    let shared = |field: &str| {
        versions
            .iter()
            .all(|version| same(version.sub(field), versions[0].sub(field)))
    };
    for (index, version) in versions.iter().enumerate() {
        let path = versions_path.index(index);
        let name = version.text("name");
        let mistakes = dns1035_label(name);
        if !mistakes.is_empty() {
            errors.invalid(&path.child("name"), name, mistakes.join(","));
        }
        version::check_deprecation(version, &path, errors);
        if !shared("schema") {
            check_schema(version, &path.child("schema"), errors);
        }
        for (field, check) in version::PARTS {
            if !shared(field) {
                check(version, &path.child(field), errors);
            }
        }
    }
    let is_repeated = |(index, version): (usize, &Value)| {
        versions[..index]
            .iter()
            .any(|other| other.text("name") == version.text("name"))
    };
    if versions.iter().enumerate().any(is_repeated) {
        errors.invalid_whole(&versions_path, "must contain unique version names");
    }
    if versions
        .iter()
        .filter(|version| version.flag("storage") == Some(true))
        .count()
        != 1
    {
        errors.invalid_whole(
            &versions_path,
            "must have exactly one version marked as storage version",
        );
    }

    let names = spec.sub("names");
    for field in ["plural", "singular", "kind", "listKind"] {
        if names.text(field).is_empty() {
            errors.required(&path.child("names").child(field), "");
        }
    }
    check_names(names, &path.child("names"), errors);
    if let Some(first) = versions.first() {
        if shared("schema") {
            check_schema(first, &path.child("validation"), errors);
        }
        for (field, check) in version::PARTS {
            if shared(field) {
                check(first, &path.child(field), errors);
            }
        }
    }
    if spec.flag("preserveUnknownFields") == Some(true) {
        let detail = "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead";
        errors.invalid(&path.child("preserveUnknownFields"), true, detail);
    }
    conversion::check(spec.sub("conversion"), &path.child("conversion"), errors);
}

fn check_group(group: &str, path: &Path, errors: &mut Errors) {
    let mistakes = dns1123_subdomain(group);
    if group.is_empty() {
        errors.required(path, "");
    } else if !mistakes.is_empty() {
        errors.invalid(path, group, mistakes.join(","));
    } else if !group.contains('.') {
        errors.invalid(path, group, "should be a domain with at least one dot");
    }
}

fn check_schema(version: &Value, path: &Path, errors: &mut Errors) {
    let schema = version.sub("schema").sub("openAPIV3Schema");
    if schema.is_null() {
        return;
    }
    let path = path.child("openAPIV3Schema");
    let has_status = version.sub("subresources").present("status");
    schema::check_root(schema, has_status, &path, errors);
    let before = errors.len();
    structural::check(schema, &path, errors);
    if errors.len() == before {
        defaults::check(schema, &path, errors);
    }
    schema::check(schema, &path, errors);
    if errors.len() == before {
        rules::check(schema, &path, errors);
    }
}

pub fn check_names(names: &Value, path: &Path, errors: &mut Errors) {
    let mut label = |path: &Path, name: &str, told: &str, prefix: &str| {
        let mistakes = dns1035_label(name);
        if !name.is_empty() && !mistakes.is_empty() {
            errors.invalid(path, told, format!("{prefix}{}", mistakes.join(",")));
        }
    };
    for field in ["plural", "singular"] {
        label(&path.child(field), names.text(field), names.text(field), "");
    }
    for field in ["kind", "listKind"] {
        let mixed = "may have mixed case, but should otherwise match: ";
        label(
            &path.child(field),
            &names.text(field).to_lowercase(),
            names.text(field),
            mixed,
        );
    }
    for field in ["shortNames", "categories"] {
        for (index, name) in names.strings(field).enumerate() {
            label(&path.child(field).index(index), name, name, "");
        }
    }
    let kind = names.text("kind");
    if !kind.is_empty() && kind == names.text("listKind") {
        errors.invalid(
            &path.child("listKind"),
            kind,
            "kind and listKind may not be the same",
        );
    }
}

/// What the status says must fit the spec: a version in which objects may still be stored has to
/// stay.
pub fn check_status(definition: &Value, errors: &mut Errors) {
    let status = Path::root("status");
    let path = status.child("storedVersions");
    let versions = definition.sub("spec").items("versions");
    let stored = definition.sub("status").items("storedVersions");
    if stored.is_empty() {
        errors.invalid(
            &path,
            stored.to_vec(),
            "must have at least one stored version",
        );
        return;
    }
    for (index, name) in definition
        .sub("status")
        .strings("storedVersions")
        .enumerate()
    {
        if !versions.iter().any(|version| version.text("name") == name) {
            let detail = format!(
                "missing from spec.versions; {name} was previously a storage version, and must remain in spec.versions until a \
                 storage migration ensures no data remains persisted in {name} and removes {name} from status.storedVersions"
            );
            errors.invalid(&path.index(index), name, detail);
        }
    }
}

pub fn check_update(definition: &Value, old: &Value, errors: &mut Errors) {
    let (spec, old_spec) = (definition.sub("spec"), old.sub("spec"));
    let path = Path::root("spec");
    let names = path.child("names");
    if super::is_true(old, "Established") {
        errors.immutable(
            &path.child("scope"),
            spec.sub("scope"),
            old_spec.sub("scope"),
        );
        errors.immutable(
            &names.child("kind"),
            spec.at(&["names", "kind"]),
            old_spec.at(&["names", "kind"]),
        );
    }
    errors.immutable(
        &path.child("group"),
        spec.sub("group"),
        old_spec.sub("group"),
    );
    errors.immutable(
        &names.child("plural"),
        spec.at(&["names", "plural"]),
        old_spec.at(&["names", "plural"]),
    );
}
