//! How expressions see the nodes of a structural schema, and how large what stands there can get in
//! one request.

use apiserver_schema::structural::{ListType, Schema as Structural, Type};
use keelson_cel::{ListKind, ListSchema, Schema, Shape};
use serde_json::Value;

/// The largest request.
pub const MAX_REQUEST_BYTES: u64 = 3 << 20;
/// The longest durations and times, with their quotation marks.
const MAX_TIME: u64 = 32;

#[derive(Clone, Debug)]
pub struct Declared {
    pub schema: Schema,
    /// The fewest bytes that such a value takes in JSON.
    pub least: u64,
}

fn declared(shape: Shape, least: u64, most: u64) -> Declared {
    Declared {
        schema: Schema {
            most,
            ..Schema::new(shape)
        },
        least,
    }
}

/// `is_whole`: it is an object with a kind and metadata of its own. None: expressions do not see
/// it, for its schema says too little.
pub fn declare(node: &Structural, is_whole: bool) -> Option<Declared> {
    let mut found = if node.int_or_string {
        let most = longest(node).map_or(MAX_REQUEST_BYTES - 2, |longest| longest * 4);
        declared(Shape::Dyn, 1, most)
    } else {
        match node.of {
            Type::Any => return None,
            Type::Boolean => declared(Shape::Bool, 4, 0),
            Type::Integer => declared(Shape::Integer, 1, 0),
            Type::Number => declared(Shape::Number, 1, 0),
            Type::String => string(node),
            Type::Array => array(node)?,
            Type::Object => match node.values() {
                Some(values) => map(node, values)?,
                None => object(node, is_whole.then(names_only)),
            },
        }
    };
    found.schema.nullable = node.nullable;
    Some(found)
}

fn limit(limit: Option<i64>) -> Option<u64> {
    limit.map(|limit| u64::try_from(limit).unwrap_or(0))
}

fn longest(node: &Structural) -> Option<u64> {
    limit(node.rules.as_ref()?.length.most)
}

fn string(node: &Structural) -> Declared {
    let rules = node.rules.as_deref();
    match rules
        .and_then(|rules| rules.format.as_deref())
        .unwrap_or_default()
    {
        "byte" => declared(
            Shape::Bytes,
            2,
            longest(node).unwrap_or(MAX_REQUEST_BYTES - 2),
        ),
        "duration" => declared(Shape::Duration, 3, MAX_TIME),
        "date" => declared(Shape::Date, 12, 12),
        "date-time" => declared(Shape::DateTime, 21, MAX_TIME),
        _ => {
            let allowed = rules.map_or(&[][..], |rules| &rules.allowed);
            let chosen = allowed
                .iter()
                .filter_map(Value::as_str)
                .map(|text| text.len() as u64)
                .max();
            let given = longest(node).map(|longest| longest.saturating_mul(4));
            declared(
                Shape::String,
                2,
                given.or(chosen).unwrap_or(MAX_REQUEST_BYTES - 2),
            )
        }
    }
}

fn array(node: &Structural) -> Option<Declared> {
    let items = node.items.as_deref()?;
    let item = declare(items, items.is_embedded)?;
    let most = node
        .rules
        .as_ref()
        .and_then(|rules| limit(rules.item_count.most));
    let most = most.unwrap_or((MAX_REQUEST_BYTES - 2) / (item.least + 1));
    let kind = match &node.list {
        ListType::Atomic => ListKind::Atomic,
        ListType::Set => ListKind::Set,
        ListType::Map(keys) => ListKind::Map(keys.to_vec()),
    };
    Some(declared(
        Shape::List(
            ListSchema {
                element: item.schema,
                kind,
            }
            .into(),
        ),
        2,
        most,
    ))
}

fn map(node: &Structural, values: &Structural) -> Option<Declared> {
    let value = declare(values, values.is_embedded)?;
    let most = node
        .rules
        .as_ref()
        .and_then(|rules| limit(rules.property_count.most));
    Some(declared(
        Shape::Map(value.schema.into()),
        2,
        most.unwrap_or((MAX_REQUEST_BYTES - 2) / (value.least + 6)),
    ))
}

fn text() -> Schema {
    declared(Shape::String, 2, MAX_REQUEST_BYTES - 2).schema
}

/// The metadata that validation rules see.
fn names_only() -> Schema {
    Schema::object(
        "object",
        ["name", "generateName"].map(|name| (name.into(), text())),
    )
}

/// `metadata`: it is an object with a kind, and with this metadata.
pub fn object(node: &Structural, metadata: Option<Schema>) -> Declared {
    let required = |name: &str| {
        node.rules
            .as_ref()
            .is_some_and(|rules| rules.required.iter().any(|it| **it == *name))
    };
    let mut least = 2;
    let mut fields: Vec<(Box<str>, Schema)> = Vec::new();
    for (name, property) in node.properties() {
        let Some(field) = declare(property, property.is_embedded) else {
            continue;
        };
        if required(name) && property.default.is_none() {
            least += name.len() as u64 + field.least + 4;
        }
        fields.push((name.into(), field.schema));
    }
    if let Some(metadata) = metadata {
        fields.retain(|(name, _)| !matches!(&**name, "apiVersion" | "kind" | "metadata"));
        fields.push(("metadata".into(), metadata));
        fields.extend(["apiVersion", "kind"].map(|name| (name.into(), text())));
    }
    Declared {
        schema: Schema::object("object", fields),
        least,
    }
}
