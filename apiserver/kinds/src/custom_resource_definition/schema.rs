//! Which parts of OpenAPI a schema may use, and what its extensions need.

use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path};
use serde_json::Value;

const TYPES: &[&str] = &["array", "boolean", "integer", "number", "object", "string"];
/// Members that hold a list of schemas, and those that hold schemas by name.
pub const LISTS: &[&str] = &["allOf", "anyOf", "oneOf"];
const MAPS: &[&str] = &["definitions", "patternProperties", "properties"];
const SINGLE: &[&str] = &["additionalItems", "additionalProperties", "items", "not"];
/// What is not supported, with upstream's word for it.
const UNSUPPORTED: &[&str] = &[
    "id",
    "additionalItems",
    "patternProperties",
    "definitions",
    "dependencies",
    "$ref",
];
/// What the root may say where status is a subresource, in upstream's (Go's) names.
const AT_ROOT: &[(&str, &str)] = &[
    ("description", "Description"),
    ("type", "Type"),
    ("format", "Format"),
    ("title", "Title"),
    ("maximum", "Maximum"),
    ("exclusiveMaximum", "ExclusiveMaximum"),
    ("minimum", "Minimum"),
    ("exclusiveMinimum", "ExclusiveMinimum"),
    ("maxLength", "MaxLength"),
    ("minLength", "MinLength"),
    ("pattern", "Pattern"),
    ("maxItems", "MaxItems"),
    ("minItems", "MinItems"),
    ("uniqueItems", "UniqueItems"),
    ("multipleOf", "MultipleOf"),
    ("required", "Required"),
    ("items", "Items"),
    ("properties", "Properties"),
    ("externalDocs", "ExternalDocs"),
    ("example", "Example"),
    (
        "x-kubernetes-preserve-unknown-fields",
        "XPreserveUnknownFields",
    ),
    ("x-kubernetes-validations", "XValidations"),
];

/// Each schema directly below one.
pub fn each_below(schema: &Value, visit: &mut dyn FnMut(&Value)) {
    for name in LISTS {
        schema.items(name).iter().for_each(&mut *visit);
    }
    for name in MAPS {
        schema
            .map(name)
            .into_iter()
            .flatten()
            .for_each(|(_, schema)| visit(schema));
    }
    for name in SINGLE {
        Some(schema.sub(name))
            .filter(|schema| schema.is_object())
            .into_iter()
            .for_each(&mut *visit);
    }
}

pub fn check_root(schema: &Value, has_status: bool, path: &Path, errors: &mut Errors) {
    if has_status {
        let other = schema
            .as_object()
            .into_iter()
            .flatten()
            .find(|(name, _)| !AT_ROOT.iter().any(|(known, _)| known == name));
        if !matches!(schema.text("type"), "" | "object") {
            let detail = "only \"object\" is allowed as the type at the root of the schema if the status subresource is enabled";
            errors.invalid(&path.child("type"), schema.text("type"), detail);
        } else if other.is_some() {
            let known: Vec<&str> = AT_ROOT.iter().map(|(_, name)| *name).collect();
            let detail = format!(
                "only [{}] fields are allowed at the root of the schema if the status subresource is enabled",
                known.join(" ")
            );
            errors.invalid_whole(path, detail);
        }
    }
    if schema.flag("nullable") == Some(true) {
        errors.forbidden(
            &path.child("nullable"),
            "nullable cannot be true at the root",
        );
    }
}

pub fn check(schema: &Value, path: &Path, errors: &mut Errors) {
    walk(
        schema,
        path,
        Around {
            is_root: true,
            ..Around::default()
        },
        errors,
    );
}

/// What holds at a node because of what is around it.
#[derive(Clone, Copy, Default)]
struct Around<'a> {
    is_root: bool,
    /// Within apiVersion, kind or metadata of an object.
    in_metadata: bool,
    /// Why there may be no defaults; `{}` stands for the member of the root.
    no_defaults: Option<(&'static str, &'a str)>,
}

fn walk(schema: &Value, path: &Path, around: Around<'_>, errors: &mut Errors) {
    if !schema.is_object() {
        return;
    }
    check_members(schema, path, around, errors);
    check_extensions(schema, path, errors);
    let below = Around {
        is_root: false,
        ..around
    };
    let additional = schema.sub("additionalProperties");
    if !additional.is_null() {
        let path = path.child("additionalProperties");
        if schema
            .map("properties")
            .is_some_and(|properties| !properties.is_empty())
            && additional != &Value::Bool(true)
        {
            errors.forbidden(
                &path,
                "additionalProperties and properties are mutual exclusive",
            );
        }
        let no_defaults = match around.in_metadata {
            true => Some((
                "inside additionalProperties applying to object metadata",
                "",
            )),
            false => around.no_defaults,
        };
        walk(
            additional,
            &path,
            Around {
                no_defaults,
                ..below
            },
            errors,
        );
    }
    let is_whole = around.is_root || schema.flag("x-kubernetes-embedded-resource") == Some(true);
    for (name, property) in schema.map("properties").into_iter().flatten() {
        let mut below = below;
        if is_whole && apiserver_schema::structural::METADATA.contains(&name.as_str()) {
            below.in_metadata = true;
            below.no_defaults = if around.is_root {
                Some(("in top-level ", name))
            } else {
                below.no_defaults
            };
        }
        walk(property, &path.child("properties").key(name), below, errors);
    }
    walk(schema.sub("not"), &path.child("not"), below, errors);
    for name in LISTS {
        for (index, each) in schema.items(name).iter().enumerate() {
            walk(each, &path.child(name).index(index), below, errors);
        }
    }
    walk(schema.sub("items"), &path.child("items"), below, errors);
}

fn check_members(schema: &Value, path: &Path, around: Around<'_>, errors: &mut Errors) {
    let of = schema.text("type");
    if !of.is_empty() && !TYPES.contains(&of) {
        errors.not_supported(&path.child("type"), of, TYPES);
    }
    if let Some((why, name)) = around.no_defaults.filter(|_| schema.present("default")) {
        errors.forbidden(
            &path.child("default"),
            format!("must not be set {why}{name}"),
        );
    }
    for name in UNSUPPORTED.iter().filter(|name| schema.present(name)) {
        errors.forbidden(&path.child(name), format!("{name} is not supported"));
    }
    if of == "null" {
        errors.forbidden(
            &path.child("type"),
            "type cannot be set to null, use nullable as an alternative",
        );
    }
    if schema.sub("items").is_array() {
        errors.forbidden(
            &path.child("items"),
            "items must be a schema object and not an array",
        );
    }
    if around.in_metadata && schema.flag("x-kubernetes-embedded-resource") == Some(true) {
        errors.forbidden(
            &path.child("x-kubernetes-embedded-resource"),
            "must not be used inside of resource meta",
        );
    }
    if schema.flag("uniqueItems") == Some(true) {
        let detail =
            "uniqueItems cannot be set to true since the runtime complexity becomes quadratic";
        errors.forbidden(&path.child("uniqueItems"), detail);
    }
    if schema.flag("x-kubernetes-preserve-unknown-fields") == Some(false) {
        errors.invalid(
            &path.child("x-kubernetes-preserve-unknown-fields"),
            false,
            "must be true or undefined",
        );
    }
}

/// An extension that holds for one type only.
fn check_type(
    schema: &Value,
    wanted: &str,
    extension: &str,
    path: &Path,
    errors: &mut Errors,
) -> bool {
    let detail = format!("must be {wanted} if {extension} is specified");
    match schema.text("type") {
        of if of == wanted => return true,
        "" => errors.required(&path.child("type"), detail),
        of => errors.invalid(&path.child("type"), of, detail),
    }
    false
}

fn check_extensions(schema: &Value, path: &Path, errors: &mut Errors) {
    const MAP_TYPE: &str = "x-kubernetes-map-type";
    const LIST_TYPE: &str = "x-kubernetes-list-type";
    const KEYS: &str = "x-kubernetes-list-map-keys";
    if let Some(of) = schema.sub(MAP_TYPE).as_str() {
        check_type(schema, "object", MAP_TYPE, path, errors);
        if !matches!(of, "atomic" | "granular") {
            errors.not_supported(&path.child(MAP_TYPE), of, &["atomic", "granular"]);
        }
    }
    let items = schema.sub("items");
    let items_path = path.child("items");
    let list_type = schema.sub(LIST_TYPE).as_str();
    if let Some(of) = list_type {
        if check_type(schema, "array", LIST_TYPE, path, errors) && of == "set" {
            let detail = "must be atomic as item of a list with x-kubernetes-list-type=set";
            match items.text("type") {
                "array" if !matches!(items.text(LIST_TYPE), "" | "atomic") => {
                    errors.invalid(&items_path.child(LIST_TYPE), items.text(LIST_TYPE), detail);
                }
                "object" if items.text(MAP_TYPE) != "atomic" => {
                    errors.invalid(
                        &items_path.child(MAP_TYPE),
                        items.sub(MAP_TYPE).clone(),
                        detail,
                    );
                }
                _ => {}
            }
        }
        if !matches!(of, "atomic" | "set" | "map") {
            errors.not_supported_in_order(&path.child(LIST_TYPE), of, &["atomic", "set", "map"]);
        }
        if matches!(of, "set" | "map") && items.flag("nullable") == Some(true) {
            errors.forbidden(
                &items_path.child("nullable"),
                format!("cannot be nullable when {LIST_TYPE} is {of}"),
            );
        }
    }
    let keys: Vec<&str> = schema.strings(KEYS).collect();
    if !keys.is_empty() && list_type != Some("map") {
        let detail = format!("must be map if {KEYS} is non-empty");
        match list_type {
            None => errors.required(&path.child(LIST_TYPE), detail),
            Some(of) => errors.invalid(&path.child(LIST_TYPE), of, detail),
        }
    }
    if list_type == Some("map") {
        check_keys(&keys, items, path, errors);
    }
}

fn check_keys(keys: &[&str], items: &Value, path: &Path, errors: &mut Errors) {
    let (keys_path, items_path) = (
        path.child("x-kubernetes-list-map-keys"),
        path.child("items"),
    );
    if keys.is_empty() {
        errors.required(
            &keys_path,
            "must not be empty if x-kubernetes-list-type is map",
        );
    }
    if items.is_null() {
        errors.required(
            &items_path,
            "must have a schema if x-kubernetes-list-type is map",
        );
        return;
    }
    if items.text("type") != "object" {
        let detail = "must be object if parent array's x-kubernetes-list-type is map";
        errors.invalid(&items_path.child("type"), items.text("type"), detail);
        return;
    }
    for (index, key) in keys.iter().enumerate() {
        let property = items.sub("properties").sub(key);
        let properties_path = items_path.child("properties");
        let path = properties_path.key(key);
        if property.is_null() {
            errors.invalid(
                &keys_path,
                keys.to_vec(),
                "entries must all be names of item properties",
            );
        } else if matches!(property.text("type"), "array" | "object") {
            let detail = "must be a scalar type if parent array's x-kubernetes-list-type is map";
            errors.invalid(&path.child("type"), items.text("type"), detail);
        }
        if keys[..index].contains(key) {
            errors.invalid(
                &keys_path,
                keys.to_vec(),
                "must not contain duplicate entries",
            );
        }
        let is_given = items.strings("required").any(|required| required == *key)
            || property.present("default");
        if !property.is_null() && !is_given {
            let detail = "this property is in x-kubernetes-list-map-keys, so it must have a default or be a required property";
            errors.required(&path.child("default"), detail);
        }
        if property.flag("nullable") == Some(true) {
            let detail = "this property is in x-kubernetes-list-map-keys, so it cannot be nullable";
            errors.forbidden(&path.child("nullable"), detail);
        }
    }
}
