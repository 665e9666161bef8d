//! The schema as it is held: a tree whose nodes cost little where nothing special is said.

use std::sync::OnceLock;

use regex::Regex;
use serde_json::Value;

use crate::go_regex;

/// What JSON calls a value. [`Type::Any`]: the schema does not say.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Type {
    #[default]
    Any,
    Object,
    Array,
    String,
    Integer,
    Number,
    Boolean,
}

impl Type {
    /// As schemas write it.
    pub fn name(self) -> &'static str {
        match self {
            Type::Any => "",
            Type::Object => "object",
            Type::Array => "array",
            Type::String => "string",
            Type::Integer => "integer",
            Type::Number => "number",
            Type::Boolean => "boolean",
        }
    }
}

/// `x-kubernetes-list-type`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ListType {
    #[default]
    Atomic,
    Set,
    /// A list whose items are identified by these keys.
    Map(Box<[Box<str>]>),
}

/// `additionalProperties`.
#[derive(Debug, Default)]
pub enum Additional {
    #[default]
    Unsaid,
    Allowed(bool),
    Like(Box<Schema>),
}

/// One node in a schema.
#[derive(Debug, Default)]
pub struct Schema {
    pub of: Type,
    pub nullable: bool,
    /// `x-kubernetes-int-or-string`
    pub int_or_string: bool,
    /// `x-kubernetes-preserve-unknown-fields`
    pub preserves_unknown: bool,
    /// `x-kubernetes-embedded-resource`: an object with apiVersion, kind and metadata of its own.
    pub is_embedded: bool,
    /// There is such a node below this one.
    pub(super) embeds: bool,
    /// `x-kubernetes-map-type: atomic`
    pub is_atomic_map: bool,
    pub list: ListType,
    /// Sorted by name.
    pub(super) properties: Box<[(Box<str>, Schema)]>,
    pub additional: Additional,
    pub items: Option<Box<Schema>>,
    pub default: Option<Box<Value>>,
    pub rules: Option<Box<Rules>>,
    /// `x-kubernetes-validations` as the definition has them.
    pub expressions: Option<Box<Value>>,
}

/// What values must fulfil beyond their structure. Lengths and numbers of items are counted as JSON
/// Schema does.
#[derive(Debug, Default)]
pub struct Rules {
    /// Only one that is known for the type.
    pub format: Option<Box<str>>,
    pub maximum: Option<f64>,
    pub minimum: Option<f64>,
    pub exclusive_maximum: bool,
    pub exclusive_minimum: bool,
    pub multiple_of: Option<f64>,
    pub length: Range,
    pub pattern: Option<Pattern>,
    pub item_count: Range,
    pub unique_items: bool,
    pub property_count: Range,
    pub required: Vec<Box<str>>,
    /// `enum`
    pub allowed: Vec<Value>,
    pub all_of: Vec<Schema>,
    pub any_of: Vec<Schema>,
    pub one_of: Vec<Schema>,
    pub not: Option<Box<Schema>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Range {
    pub least: Option<i64>,
    pub most: Option<i64>,
}

/// A regular expression, compiled when it is first needed: most kinds of a cluster have no objects.
#[derive(Debug)]
pub struct Pattern {
    pub text: Box<str>,
    compiled: OnceLock<Option<Regex>>,
}

impl Pattern {
    pub(super) fn new(text: &str) -> Pattern {
        Pattern {
            text: text.into(),
            compiled: OnceLock::new(),
        }
    }

    /// One that cannot be compiled matches nothing.
    pub fn matches(&self, text: &str) -> bool {
        let compiled = self
            .compiled
            .get_or_init(|| go_regex::compile(&self.text).ok());
        compiled.as_ref().is_some_and(|regex| regex.is_match(text))
    }
}

impl Schema {
    pub fn property(&self, name: &str) -> Option<&Schema> {
        let index = self
            .properties
            .binary_search_by(|(known, _)| (**known).cmp(name))
            .ok()?;
        Some(&self.properties[index].1)
    }

    /// Sorted by name.
    pub fn properties(&self) -> impl Iterator<Item = (&str, &Schema)> {
        self.properties
            .iter()
            .map(|(name, schema)| (&**name, schema))
    }

    /// The schema of the values under free keys.
    pub fn values(&self) -> Option<&Schema> {
        match &self.additional {
            Additional::Like(values) => Some(values),
            _ => None,
        }
    }

    /// The schema of a member by its name, if there is one.
    pub(super) fn member(&self, name: &str) -> Option<&Schema> {
        self.property(name).or_else(|| self.values())
    }
}
