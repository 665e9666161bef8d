//! Rules of what a version brings beside its schema: subresources, columns, selectable fields and a
//! warning.

use apiserver_schema::structural::{Additional, Schema, Type};
use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path};
use serde_json::Value;

type Check = fn(&Value, &Path, &mut Errors);

/// The parts of a version by their fields, each with its rules.
pub const PARTS: &[(&str, Check)] = &[
    ("subresources", check_subresources),
    ("additionalPrinterColumns", check_columns),
    ("selectableFields", check_selectable_fields),
];

const COLUMN_TYPES: &[&str] = &["boolean", "date", "integer", "number", "string"];
const COLUMN_FORMATS: &[&str] = &[
    "byte",
    "date",
    "date-time",
    "double",
    "float",
    "int32",
    "int64",
    "password",
];
const SELECTABLE_FIELDS: usize = 8;

pub fn check_deprecation(version: &Value, path: &Path, errors: &mut Errors) {
    let Some(warning) = version.sub("deprecationWarning").as_str() else {
        return;
    };
    let path = path.child("deprecationWarning");
    if version.flag("deprecated") != Some(true) {
        errors.invalid(&path, warning, "can only be set for deprecated versions");
        return;
    }
    if warning.len() > 256 {
        errors.invalid(&path, warning, "must be <= 256 characters long");
    }
    if warning.is_empty() {
        errors.invalid(&path, warning, "must not be an empty string");
    }
    if let Some((index, _)) = warning
        .char_indices()
        .find(|(_, character)| character.is_control())
    {
        let detail = format!(
            "must only contain printable UTF-8 characters; non-printable character found at index {index}"
        );
        errors.invalid(&path, warning, detail);
    }
}

fn check_path(text: &str, path: &Path, errors: &mut Errors) -> bool {
    if text.is_empty() {
        errors.required(path, "");
    } else if !text.starts_with('.') {
        errors.invalid(path, text, "must be a simple json path starting with .");
    }
    text.starts_with('.')
}

fn check_subresources(version: &Value, path: &Path, errors: &mut Errors) {
    let scale = version.sub("subresources").sub("scale");
    if scale.is_null() {
        return;
    }
    for (field, root) in [
        ("specReplicasPath", ".spec"),
        ("statusReplicasPath", ".status"),
    ] {
        let name = format!("scale.{field}");
        let (path, text) = (path.child(&name), scale.text(field));
        if check_path(text, &path, errors) && !text.starts_with(&format!("{root}.")) {
            errors.invalid(&path, text, format!("should be a json path under {root}"));
        }
    }
    let (path, text) = (
        path.child("scale.labelSelectorPath"),
        scale.text("labelSelectorPath"),
    );
    let is_known = text.starts_with(".spec.") || text.starts_with(".status.");
    if !text.is_empty() && check_path(text, &path, errors) && !is_known {
        errors.invalid(
            &path,
            text,
            "should be a json path under either .spec or .status",
        );
    }
}

fn check_columns(version: &Value, path: &Path, errors: &mut Errors) {
    for (index, column) in version.items("additionalPrinterColumns").iter().enumerate() {
        let path = path.index(index);
        if column.text("name").is_empty() {
            errors.required(&path.child("name"), "");
        }
        let known = format!("must be one of {}", COLUMN_TYPES.join(","));
        match column.text("type") {
            "" => errors.required(&path.child("type"), known),
            of if !COLUMN_TYPES.contains(&of) => errors.invalid(&path.child("type"), of, known),
            _ => {}
        }
        let format = column.text("format");
        if !format.is_empty() && !COLUMN_FORMATS.contains(&format) {
            errors.invalid(
                &path.child("format"),
                format,
                format!("must be one of {}", COLUMN_FORMATS.join(",")),
            );
        }
        check_path(column.text("jsonPath"), &path.child("JSONPath"), errors);
    }
}

fn check_selectable_fields(version: &Value, path: &Path, errors: &mut Errors) {
    let fields = version.items("selectableFields");
    if fields.is_empty() {
        return;
    }
    let schema = Schema::read(version.sub("schema").get("openAPIV3Schema"));
    let mut seen: Vec<&str> = Vec::new();
    for (index, field) in fields.iter().enumerate() {
        let path = path.index(index);
        let (path, text) = (path.child("jsonPath"), field.text("jsonPath"));
        if text.is_empty() {
            errors.required(&path, "");
            continue;
        }
        let found = match find(&schema, text) {
            Ok(found) => found,
            Err(why) => {
                errors.invalid(&path, text, format!("is an invalid path: {why}"));
                continue;
            }
        };
        if text == ".metadata" || text.starts_with(".metadata.") {
            errors.invalid(&path, text, "must not point to fields in metadata");
        }
        if !found
            .is_some_and(|found| matches!(found.of, Type::String | Type::Boolean | Type::Integer))
        {
            let detail = "must point to a field of type string, boolean or integer. Enum string fields and strings with formats \
                          are allowed.";
            errors.invalid(&path, text, detail);
        }
        if seen.contains(&text) {
            errors.duplicate(&path, text);
        } else {
            seen.push(text);
        }
    }
    if seen.len() > SELECTABLE_FIELDS {
        errors.too_many(path, seen.len(), SELECTABLE_FIELDS);
    }
}

/// The schema of the field that a path such as `.spec.color` names. None: of any value.
fn find<'s>(schema: &'s Schema, path: &str) -> Result<Option<&'s Schema>, String> {
    const UNKNOWN: &str = "does not refer to a valid field";
    if path.contains('[') {
        return Err("array notation is not allowed".to_owned());
    }
    let Some(names) = path.strip_prefix('.') else {
        let first = path.split('.').next().unwrap_or_default();
        return Err(format!("expected [ or . but got: {first}"));
    };
    let mut node = Some(schema);
    for name in names.split('.') {
        if name.is_empty() {
            return Err("unexpected end of JSON path".to_owned());
        }
        let schema = node.ok_or(UNKNOWN)?;
        node = match (schema.property(name), &schema.additional) {
            (Some(schema), _) => Some(schema),
            (None, Additional::Like(schema)) if schema.properties().next().is_none() => {
                Some(schema)
            }
            (None, Additional::Allowed(_)) => None,
            _ => return Err(UNKNOWN.to_owned()),
        };
    }
    Ok(node)
}
