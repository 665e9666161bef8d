//! Whether a schema is structural: every value has one place where its type is said, and all else
//! only validates values (KEP-1111).

use apiserver_schema::go_regex;
use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path};
use serde_json::{Value, json};

use super::schema::LISTS;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Level {
    Root,
    Item,
    Field,
}

pub fn check(schema: &Value, path: &Path, errors: &mut Errors) {
    check_structure(schema, Level::Root, path, errors);
    check_complete(schema, schema, (path, path), errors);
}

fn check_structure(schema: &Value, level: Level, path: &Path, errors: &mut Errors) {
    let of = schema.text("type");
    let is_set = |name: &str| schema.flag(name) == Some(true);
    let items = schema.sub("items");
    if items.is_object() {
        check_structure(items, Level::Item, &path.child("items"), errors);
    } else if of == "array" {
        errors.required(&path.child("items"), "must be specified");
    }
    let properties = schema.sub("properties");
    for (name, property) in schema.map("properties").into_iter().flatten() {
        check_structure(
            property,
            Level::Field,
            &path.child("properties").key(name),
            errors,
        );
    }
    let is_embedded = is_set("x-kubernetes-embedded-resource");
    let additional = schema.sub("additionalProperties");
    if !additional.is_null() {
        let path = path.child("additionalProperties");
        if level == Level::Root {
            errors.forbidden(&path, "must not be used at the root");
        }
        if is_embedded {
            errors.forbidden(
                &path,
                "must not be used if x-kubernetes-embedded-resource is set",
            );
        }
        if additional.is_object() {
            check_structure(additional, Level::Field, &path, errors);
        }
    }
    let is_int_or_string = is_set("x-kubernetes-int-or-string");
    let keeps = is_set("x-kubernetes-preserve-unknown-fields");
    for (name, holds) in [
        ("x-kubernetes-preserve-unknown-fields", keeps),
        ("x-kubernetes-embedded-resource", is_embedded),
    ] {
        if is_int_or_string && holds {
            errors.invalid(
                &path.child(name),
                true,
                "must be false if x-kubernetes-int-or-string is true",
            );
        }
    }
    check_values(schema, is_pattern(schema.sub("anyOf")), path, errors);

    let type_path = path.child("type");
    if is_embedded && of != "object" {
        let detail = "must be object if x-kubernetes-embedded-resource is true";
        if of.is_empty() {
            errors.required(&type_path, detail)
        } else {
            errors.invalid(&type_path, of, detail)
        }
    } else if of.is_empty() && !is_int_or_string && !keeps {
        errors.required(
            &type_path,
            match level {
                Level::Root => "must not be empty at the root",
                Level::Item => "must not be empty for specified array items",
                Level::Field => "must not be empty for specified object fields",
            },
        );
    }
    if level == Level::Root && !matches!(of, "" | "object") {
        errors.invalid(&type_path, of, "must be object at the root");
    }
    if level == Level::Root || is_embedded {
        check_metadata(properties, level, &path.child("properties"), errors);
    }
    if is_embedded
        && !keeps
        && schema
            .map("properties")
            .is_none_or(serde_json::Map::is_empty)
    {
        let detail = "must not be empty if x-kubernetes-embedded-resource is true without x-kubernetes-preserve-unknown-fields";
        errors.required(&path.child("properties"), detail);
    }
}

/// What every object has needs no schema; its name may be restricted.
fn check_metadata(properties: &Value, level: Level, path: &Path, errors: &mut Errors) {
    for name in ["kind", "apiVersion"] {
        let property = properties.sub(name);
        if !property.is_null() && property.text("type") != "string" {
            errors.invalid(
                &path.key(name).child("type"),
                property.text("type"),
                "must be string",
            );
        }
    }
    let metadata = properties.sub("metadata");
    if metadata.is_null() {
        return;
    }
    let path = path.key("metadata");
    if metadata.text("type") != "object" {
        errors.invalid(&path.child("type"), metadata.text("type"), "must be object");
    }
    let is_name = |(name, _): (&String, &Value)| matches!(name.as_str(), "name" | "generateName");
    let says_names_only = metadata
        .as_object()
        .into_iter()
        .flatten()
        .all(|(member, value)| match member.as_str() {
            "type" | "default" => true,
            "properties" => value
                .as_object()
                .is_some_and(|named| named.iter().all(is_name)),
            _ => false,
        });
    if level == Level::Root && !says_names_only {
        let detail = "must not specify anything other than name and generateName, but metadata is implicitly specified";
        errors.forbidden(&path, detail);
    }
}

/// The one alternative that may name types: it says what x-kubernetes-int-or-string says.
fn is_pattern(any_of: &Value) -> bool {
    *any_of == json!([{ "type": "integer" }, { "type": "string" }])
}

/// Rules about values, which say nothing about structure. `skips_any_of`: that is the pattern
/// above.
fn check_values(schema: &Value, skips_any_of: bool, path: &Path, errors: &mut Errors) {
    for name in LISTS
        .iter()
        .filter(|name| !(skips_any_of && **name == "anyOf"))
    {
        for (index, each) in schema.items(name).iter().enumerate() {
            let is_first = *name == "allOf" && index == 0;
            check_nested(
                each,
                is_first && is_pattern(each.sub("anyOf")),
                &path.child(name).index(index),
                errors,
            );
        }
    }
    if schema.sub("not").is_object() {
        check_nested(schema.sub("not"), false, &path.child("not"), errors);
    }
    let pattern = schema.text("pattern");
    if let Err(why) = go_regex::compile(pattern) {
        let detail =
            format!("must be a valid regular expression, but isn't: error parsing regexp: {why}");
        errors.invalid(&path.child("pattern"), pattern, detail);
    }
}

/// What a schema within alternatives may not say, and how it would have to be.
const STRUCTURE: &[(&str, &str)] = &[
    ("type", "empty"),
    ("additionalProperties", "undefined"),
    ("default", "undefined"),
    ("title", "empty"),
    ("description", "empty"),
    ("nullable", "false"),
    ("x-kubernetes-preserve-unknown-fields", "false"),
    ("x-kubernetes-embedded-resource", "false"),
    ("x-kubernetes-int-or-string", "false"),
    ("x-kubernetes-list-map-keys", "empty"),
    ("x-kubernetes-list-type", "undefined"),
    ("x-kubernetes-map-type", "undefined"),
    ("x-kubernetes-validations", "empty"),
];

fn check_nested(schema: &Value, skips_any_of: bool, path: &Path, errors: &mut Errors) {
    check_values(schema, skips_any_of, path, errors);
    if schema.sub("items").is_object() {
        check_nested(schema.sub("items"), false, &path.child("items"), errors);
    }
    for (name, property) in schema.map("properties").into_iter().flatten() {
        check_nested(property, false, &path.child("properties").key(name), errors);
    }
    for (name, state) in STRUCTURE {
        let value = schema.sub(name);
        if !value.is_null() && value != &Value::Bool(false) {
            errors.forbidden(
                &path.child(name),
                format!("must be {state} to be structural"),
            );
        }
    }
    if schema.sub("properties").present("metadata") {
        errors.forbidden(
            &path.child("properties").key("metadata"),
            "must not be specified in a nested context",
        );
    }
}

/// Whatever alternatives speak of has its node in the structure. `paths`: of the structure, and of
/// who speaks of it.
fn check_complete(
    rules: &Value,
    structure: &Value,
    (path, speaker): (&Path, &Path),
    errors: &mut Errors,
) {
    if rules.sub("not").is_object() {
        check_spoken_of(
            rules.sub("not"),
            structure,
            (path, &speaker.child("not")),
            errors,
        );
    }
    for name in LISTS {
        for (index, each) in rules.items(name).iter().enumerate() {
            check_spoken_of(
                each,
                structure,
                (path, &speaker.child(name).index(index)),
                errors,
            );
        }
    }
}

fn check_spoken_of(
    rules: &Value,
    structure: &Value,
    (path, speaker): (&Path, &Path),
    errors: &mut Errors,
) {
    if structure.is_null() {
        errors.required(path, format!("because it is defined in {speaker}"));
        return;
    }
    check_complete(rules, structure, (path, speaker), errors);
    if rules.sub("items").is_object() {
        let paths = (&path.child("items"), &speaker.child("items"));
        check_spoken_of(rules.sub("items"), structure.sub("items"), paths, errors);
    }
    let (path, speaker) = (path.child("properties"), speaker.child("properties"));
    for (name, property) in rules.map("properties").into_iter().flatten() {
        let paths = (&path.key(name), &speaker.key(name));
        check_spoken_of(
            property,
            structure.sub("properties").sub(name),
            paths,
            errors,
        );
    }
}
