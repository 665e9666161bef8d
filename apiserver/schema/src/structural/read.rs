//! From a definition's `openAPIV3Schema` to a [`Schema`].
//!
//! What a definition may say was validated when it was written. Here all is taken that can be: an
//! old definition in a store must not keep a server from starting.

use serde_json::{Map, Value};

use super::formats;
use super::model::{Additional, ListType, Pattern, Range, Rules, Schema, Type};

impl Schema {
    /// `None` reads as a schema that says nothing.
    pub fn read(schema: Option<&Value>) -> Schema {
        let Some(schema) = schema.and_then(Value::as_object) else {
            return Schema::default();
        };
        let is_set = |name: &str| schema.get(name) == Some(&Value::Bool(true));
        let of = match text(schema, "type") {
            "object" => Type::Object,
            "array" => Type::Array,
            "string" => Type::String,
            "integer" => Type::Integer,
            "number" => Type::Number,
            "boolean" => Type::Boolean,
            _ => Type::Any,
        };
        let list = match text(schema, "x-kubernetes-list-type") {
            "set" => ListType::Set,
            "map" => ListType::Map(texts(schema, "x-kubernetes-list-map-keys").into()),
            _ => ListType::Atomic,
        };
        let additional = match schema.get("additionalProperties") {
            Some(Value::Bool(allowed)) => Additional::Allowed(*allowed),
            Some(values @ Value::Object(_)) => {
                Additional::Like(Box::new(Schema::read(Some(values))))
            }
            _ => Additional::Unsaid,
        };
        let items = schema
            .get("items")
            .map(|items| Box::new(Schema::read(Some(items))));
        let properties = properties(schema);
        let values = if let Additional::Like(values) = &additional {
            Some(values)
        } else {
            None
        };
        let below = properties
            .iter()
            .map(|(_, schema)| schema)
            .chain(items.as_deref())
            .chain(values.map(|values| &**values));
        let embeds = below
            .into_iter()
            .any(|schema| schema.is_embedded || schema.embeds);
        Schema {
            of,
            nullable: is_set("nullable"),
            int_or_string: is_set("x-kubernetes-int-or-string"),
            preserves_unknown: is_set("x-kubernetes-preserve-unknown-fields"),
            is_embedded: is_set("x-kubernetes-embedded-resource"),
            embeds,
            is_atomic_map: text(schema, "x-kubernetes-map-type") == "atomic",
            list,
            properties,
            additional,
            items,
            default: schema
                .get("default")
                .filter(|value| !value.is_null())
                .cloned()
                .map(Box::new),
            rules: rules(schema, of).map(Box::new),
            expressions: schema
                .get("x-kubernetes-validations")
                .cloned()
                .map(Box::new),
        }
    }
}

fn properties(schema: &Map<String, Value>) -> Box<[(Box<str>, Schema)]> {
    let properties = schema
        .get("properties")
        .and_then(Value::as_object)
        .into_iter()
        .flatten();
    let mut properties: Vec<(Box<str>, Schema)> = properties
        .map(|(name, schema)| (name.as_str().into(), Schema::read(Some(schema))))
        .collect();
    properties.sort_by(|left, right| left.0.cmp(&right.0));
    properties.into()
}

/// Members that make [`Rules`] necessary.
const RULES: &[&str] = &[
    "allOf",
    "anyOf",
    "enum",
    "format",
    "maxItems",
    "maxLength",
    "maxProperties",
    "maximum",
    "minItems",
    "minLength",
    "minProperties",
    "minimum",
    "multipleOf",
    "not",
    "oneOf",
    "pattern",
    "required",
    "uniqueItems",
];

fn rules(schema: &Map<String, Value>, of: Type) -> Option<Rules> {
    if !RULES.iter().any(|name| schema.contains_key(*name)) {
        return None;
    }
    let number = |name: &str| schema.get(name).and_then(Value::as_f64);
    let range = |least: &str, most: &str| {
        let count = |name: &str| schema.get(name).and_then(Value::as_i64);
        Range {
            least: count(least),
            most: count(most),
        }
    };
    let is_set = |name: &str| schema.get(name) == Some(&Value::Bool(true));
    let list = |name: &str| {
        schema
            .get(name)
            .and_then(Value::as_array)
            .map_or(&[][..], Vec::as_slice)
    };
    let schemas = |name: &str| {
        list(name)
            .iter()
            .map(|schema| Schema::read(Some(schema)))
            .collect()
    };
    let format = text(schema, "format");
    Some(Rules {
        format: formats::is_known(of, format).then(|| format.into()),
        maximum: number("maximum"),
        minimum: number("minimum"),
        exclusive_maximum: is_set("exclusiveMaximum"),
        exclusive_minimum: is_set("exclusiveMinimum"),
        multiple_of: number("multipleOf"),
        length: range("minLength", "maxLength"),
        pattern: Some(text(schema, "pattern"))
            .filter(|text| !text.is_empty())
            .map(Pattern::new),
        item_count: range("minItems", "maxItems"),
        unique_items: is_set("uniqueItems"),
        property_count: range("minProperties", "maxProperties"),
        required: texts(schema, "required"),
        allowed: list("enum").to_vec(),
        all_of: schemas("allOf"),
        any_of: schemas("anyOf"),
        one_of: schemas("oneOf"),
        not: schema
            .get("not")
            .map(|schema| Box::new(Schema::read(Some(schema)))),
    })
}

fn text<'s>(schema: &'s Map<String, Value>, name: &str) -> &'s str {
    schema.get(name).and_then(Value::as_str).unwrap_or_default()
}

fn texts(schema: &Map<String, Value>, name: &str) -> Vec<Box<str>> {
    let list = schema
        .get(name)
        .and_then(Value::as_array)
        .into_iter()
        .flatten();
    list.filter_map(Value::as_str).map(Box::from).collect()
}
