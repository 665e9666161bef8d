//! Values as expressions handle them. What comes from JSON stays where it is: a value points to it
//! and to the schema by which it is read.

mod compare;
mod convert;
mod json;
mod map;
pub(crate) mod net;
pub(crate) mod quantity;
pub(crate) mod semver;
mod show;
pub(crate) mod time;
pub(crate) mod url;

use std::sync::Arc;

use net::{Cidr, Ip};
use quantity::Quantity;
use semver::Semver;
use serde_json::Value as Json;
use url::Url;

pub(crate) use compare::{compare, equal, identity};
pub(crate) use convert::{convert, to_text};
pub use map::Entries;
pub(crate) use map::Key;

use crate::authorizer::Check;
use crate::error::Error;
use crate::schema::{List as ListSchema, Object, Schema};
use crate::types::{Constructor, Type};

/// A value. It lives as long as the JSON that it points to.
#[derive(Clone, Debug)]
pub enum Value<'a> {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Double(f64),
    String(Text<'a>),
    Bytes(Arc<[u8]>),
    Duration(time::Duration),
    Timestamp(time::Timestamp),
    List(List<'a>),
    Map(Map<'a>),
    Optional(Option<Arc<Value<'a>>>),
    Type(Arc<Type>),
    /// An object that the expression made: its type's name and its fields.
    Struct(Arc<Record<'a>>),
    Quantity(Quantity),
    Url(Arc<Url>),
    Ip(Ip),
    Cidr(Cidr),
    Semver(Arc<Semver>),
    Format(&'static Format),
    Authorizer(Arc<Check<'a>>),
}

/// A named format, such as `format.dns1123Label()`.
#[derive(Debug)]
pub struct Format {
    pub name: &'static str,
    /// What its check counts as: a regular expression of this length.
    pub length: usize,
}

#[derive(Clone, Debug)]
pub enum Text<'a> {
    Borrowed(&'a str),
    Shared(Arc<str>),
}

#[derive(Clone, Debug)]
pub enum List<'a> {
    Json(&'a [Json], &'a ListSchema),
    Made(Arc<Vec<Value<'a>>>),
}

#[derive(Clone, Debug)]
pub enum Map<'a> {
    Json(&'a serde_json::Map<String, Json>, &'a Schema),
    Object(&'a serde_json::Map<String, Json>, &'a Object),
    Made(Arc<Entries<'a>>),
}

#[derive(Clone, Debug)]
pub struct Record<'a> {
    pub name: Arc<str>,
    pub fields: Vec<(Arc<str>, Value<'a>)>,
}

impl std::ops::Deref for Text<'_> {
    type Target = str;

    fn deref(&self) -> &str {
        match self {
            Self::Borrowed(text) => text,
            Self::Shared(text) => text,
        }
    }
}

impl<'a> List<'a> {
    pub fn len(&self) -> usize {
        match self {
            Self::Json(items, _) => items.len(),
            Self::Made(items) => items.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn get(&self, index: usize) -> Option<Result<Value<'a>, Error>> {
        match self {
            Self::Json(items, schema) => items
                .get(index)
                .map(|item| Value::read(item, &schema.element)),
            Self::Made(items) => items.get(index).cloned().map(Ok),
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = Result<Value<'a>, Error>> + '_ {
        (0..self.len()).map_while(|index| self.get(index))
    }
}

impl<'a> Value<'a> {
    pub fn text(text: impl Into<Arc<str>>) -> Self {
        Self::String(Text::Shared(text.into()))
    }

    pub fn list(items: Vec<Value<'a>>) -> Self {
        Self::List(List::Made(Arc::new(items)))
    }

    pub fn some(value: Value<'a>) -> Self {
        Self::Optional(Some(Arc::new(value)))
    }

    pub fn as_str(&self) -> Option<&str> {
        match self {
            Self::String(text) => Some(text),
            _ => None,
        }
    }

    /// What `size()` gives, and costs count: characters, bytes, elements, entries.
    pub(crate) fn size(&self) -> Option<usize> {
        Some(match self {
            Self::String(text) => text.chars().count(),
            Self::Bytes(bytes) => bytes.len(),
            Self::List(list) => list.len(),
            Self::Map(map) => map.len(),
            Self::Ip(ip) => ip.size(),
            Self::Cidr(cidr) => cidr.size(),
            _ => return None,
        })
    }

    /// Whether it is what an absent field would read as.
    pub(crate) fn is_zero(&self) -> bool {
        match self {
            Self::Null => true,
            Self::Bool(value) => !value,
            Self::Int(value) => *value == 0,
            Self::Uint(value) => *value == 0,
            Self::Double(value) => *value == 0.0,
            Self::Duration(value) => value.0 == 0,
            Self::Timestamp(value) => value.is_zero(),
            Self::Optional(value) => value.is_none(),
            Self::Struct(record) => record.fields.is_empty(),
            _ => self.size() == Some(0) && !matches!(self, Self::Cidr(_)),
        }
    }

    /// The type that `type()` gives.
    pub fn type_of(&self) -> Type {
        let generic = |constructor, count| Type::of(constructor, vec![Type::Dyn; count]);
        match self {
            Self::Null => Type::Null,
            Self::Bool(_) => Type::Bool,
            Self::Int(_) => Type::Int,
            Self::Uint(_) => Type::Uint,
            Self::Double(_) => Type::Double,
            Self::String(_) => Type::String,
            Self::Bytes(_) => Type::Bytes,
            Self::Duration(_) => Type::Duration,
            Self::Timestamp(_) => Type::Timestamp,
            Self::List(_) => generic(Constructor::List, 1),
            Self::Map(_) => generic(Constructor::Map, 2),
            Self::Optional(_) => generic(Constructor::Optional, 1),
            Self::Type(_) => generic(Constructor::Type, 1),
            Self::Struct(record) => Type::Message(record.name.clone()),
            Self::Quantity(_) => Type::Named("kubernetes.Quantity"),
            Self::Url(_) => Type::Named("kubernetes.URL"),
            Self::Ip(_) => Type::Named("net.IP"),
            Self::Cidr(_) => Type::Named("net.CIDR"),
            Self::Semver(_) => Type::Named("kubernetes.Semver"),
            Self::Format(_) => Type::Named("kubernetes.NamedFormat"),
            Self::Authorizer(check) => Type::Named(check.type_name()),
        }
    }
}
