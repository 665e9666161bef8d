//! How a value is owned at its node in a schema: as a whole, or by its parts.

use std::sync::LazyLock;

use serde_json::{Value, json};

use crate::structural::{self, METADATA, Schema, Type};
use crate::{ListType, SchemaRef, Shape, builtin, is_always_written, is_null_when_unset};

/// A node in a schema.
#[derive(Clone, Copy)]
pub enum SchemaNode<'s> {
    /// No schema reaches here.
    Open,
    BuiltIn(SchemaRef<'s>),
    /// An object of a custom kind.
    Object(&'s Schema),
    /// A node in one.
    Custom(&'s Schema),
}

pub(super) enum Form {
    /// A scalar, or an object or list that has one owner.
    Whole,
    /// Each member has owners of its own.
    Members,
    /// Each item has.
    Items,
}

impl<'s> From<Option<SchemaRef<'s>>> for SchemaNode<'s> {
    fn from(schema: Option<SchemaRef<'s>>) -> SchemaNode<'s> {
        schema.map_or(SchemaNode::Open, SchemaNode::BuiltIn)
    }
}

impl<'s> From<Option<&'s Schema>> for SchemaNode<'s> {
    fn from(schema: Option<&'s Schema>) -> SchemaNode<'s> {
        schema.map_or(SchemaNode::Open, SchemaNode::Custom)
    }
}

impl<'s> SchemaNode<'s> {
    pub(super) fn form(self, value: &Value) -> Form {
        let free = || {
            if value.is_object() {
                Form::Members
            } else {
                Form::Whole
            }
        };
        match self {
            SchemaNode::Open => free(),
            SchemaNode::Object(_) => Form::Members,
            SchemaNode::Custom(schema) => match schema.of {
                Type::Object if schema.is_atomic_map => Form::Whole,
                Type::Object => Form::Members,
                Type::Array if schema.list == structural::ListType::Atomic => Form::Whole,
                Type::Array => Form::Items,
                Type::Any if !schema.int_or_string => free(),
                _ => Form::Whole,
            },
            SchemaNode::BuiltIn(schema) => match schema.shape() {
                Shape::Object | Shape::Map if schema.map_is_atomic() => Form::Whole,
                Shape::Object | Shape::Map => Form::Members,
                Shape::List if schema.list_type() == ListType::Atomic => Form::Whole,
                Shape::List => Form::Items,
                Shape::RawObject | Shape::FieldsV1 | Shape::Json => free(),
                Shape::PropsOrArray | Shape::PropsOrBool | Shape::PropsOrStringArray => free(),
                _ => Form::Whole,
            },
        }
    }

    /// The node of a member, and whether the schema names it; the keys of a map have no names
    /// there.
    pub(super) fn member(self, name: &str) -> (SchemaNode<'s>, bool) {
        let (named, others): (Option<SchemaNode<'s>>, SchemaNode<'s>) = match self {
            SchemaNode::Open => (None, SchemaNode::Open),
            SchemaNode::BuiltIn(schema) => (
                schema.property(name).map(SchemaNode::BuiltIn),
                schema.additional_properties().into(),
            ),
            SchemaNode::Object(schema) | SchemaNode::Custom(schema) => {
                let is_whole = schema.is_embedded || matches!(self, SchemaNode::Object(_));
                let of_all = (is_whole && METADATA.contains(&name)).then(|| metadata(name));
                (
                    of_all.or_else(|| schema.property(name).map(SchemaNode::Custom)),
                    schema.values().into(),
                )
            }
        };
        named.map_or((others, false), |node| (node, true))
    }

    pub(super) fn item(self) -> SchemaNode<'s> {
        match self {
            SchemaNode::BuiltIn(schema) => schema.items().into(),
            SchemaNode::Custom(schema) => schema.items.as_deref().into(),
            SchemaNode::Open | SchemaNode::Object(_) => SchemaNode::Open,
        }
    }

    /// What tells the items of a list apart; nothing where they are told apart by themselves.
    pub(super) fn keys(self) -> impl Iterator<Item = &'s str> {
        let (built_in, custom) = match self {
            SchemaNode::BuiltIn(schema) => (Some(schema.list_map_keys()), None),
            SchemaNode::Custom(Schema {
                list: structural::ListType::Map(keys),
                ..
            }) => (None, Some(keys.iter())),
            _ => (None, None),
        };
        built_in
            .into_iter()
            .flatten()
            .chain(custom.into_iter().flatten().map(|key| &**key))
    }

    pub(super) fn default(self) -> Option<&'s Value> {
        match self {
            SchemaNode::BuiltIn(schema) => schema.default_value(),
            SchemaNode::Custom(schema) => schema.default.as_deref(),
            SchemaNode::Open | SchemaNode::Object(_) => None,
        }
    }

    /// Whether members may be set of which the schema says nothing.
    pub(super) fn takes_unknown(self) -> bool {
        match self {
            SchemaNode::Open => true,
            SchemaNode::BuiltIn(schema) => schema.preserves_unknown(),
            SchemaNode::Object(schema) | SchemaNode::Custom(schema) => {
                schema.preserves_unknown
                    || matches!(schema.additional, structural::Additional::Allowed(true))
            }
        }
    }

    /// What upstream's types write for a member that nobody has set, if they write it at all: such
    /// a member is never added or removed, only what is in it.
    pub(super) fn unset(self) -> Option<&'static Value> {
        static ZEROS: LazyLock<[Value; 5]> =
            LazyLock::new(|| [json!(null), json!({}), json!(""), json!(0), json!(false)]);
        let [null, members, text, number, flag] = &*ZEROS;
        let SchemaNode::BuiltIn(schema) = self else {
            return None;
        };
        let field = schema
            .field()
            .filter(|field| is_always_written(schema.definitions(), field))?;
        match schema.shape() {
            _ if is_null_when_unset(schema.definitions(), field) => Some(null),
            Shape::Object => Some(members),
            Shape::String => Some(text),
            Shape::Integer32 | Shape::Integer64 => Some(number),
            Shape::Boolean => Some(flag),
            _ => None,
        }
    }
}

/// What apiVersion, kind and metadata are in every object.
fn metadata(name: &str) -> SchemaNode<'static> {
    static OBJECT: LazyLock<Option<SchemaRef<'static>>> =
        LazyLock::new(|| builtin().kind("meta.k8s.io", "v1", "PartialObjectMetadata"));
    OBJECT.and_then(|object| object.property(name)).into()
}
