//! Static types, as the checker compares and shows them.

use std::fmt;
use std::sync::Arc;

use crate::schema::{Object, Schema, Shape};

/// A type that an expression, a variable or a function's argument has.
#[derive(Clone, Debug, PartialEq)]
pub enum Type {
    /// Not known before the expression runs.
    Dyn,
    Null,
    Bool,
    Int,
    Uint,
    Double,
    String,
    Bytes,
    Duration,
    Timestamp,
    /// An object with declared fields.
    Object(Arc<Object>),
    /// What an expression makes for a patch: `Object`, `Object.spec`, `JSONPatch`.
    Message(Arc<str>),
    /// A type of a library: `kubernetes.Quantity`, `net.IP`.
    Named(&'static str),
    /// `list(int)`, `map(string, dyn)`, `optional_type(int)`, `type(int)`
    Of(Arc<Generic>),
    /// Stands in a function's declaration for any type, the same wherever the letter stands.
    Parameter(char),
    /// A type that the checker is still to find.
    Variable(u32),
    /// Something was wrong, and has been reported.
    Error,
}

impl Schema {
    /// The type of the values that are read by it.
    pub fn value_type(&self) -> Type {
        match &self.shape {
            Shape::Dyn => Type::Dyn,
            Shape::Bool => Type::Bool,
            Shape::Integer => Type::Int,
            Shape::Number => Type::Double,
            Shape::String => Type::String,
            Shape::Bytes => Type::Bytes,
            Shape::Duration => Type::Duration,
            Shape::Date | Shape::DateTime => Type::Timestamp,
            Shape::List(list) => Type::list(list.element.value_type()),
            Shape::Map(value) => Type::map(Type::String, value.value_type()),
            Shape::Object(object) => Type::Object(object.clone()),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Constructor {
    List,
    Map,
    Optional,
    Type,
}

impl Constructor {
    fn name(self) -> &'static str {
        match self {
            Self::List => "list",
            Self::Map => "map",
            Self::Optional => "optional_type",
            Self::Type => "type",
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct Generic {
    pub constructor: Constructor,
    pub parameters: Vec<Type>,
    /// How many types it is made of, itself and equal ones counted each time.
    size: u32,
}

impl Type {
    /// Types made of more than this many are dynamic: comparing them would cost more than it tells.
    const MAX_SIZE: u32 = 2000;

    /// The type of `authorizer`, and of a question to it that names a resource already.
    pub const AUTHORIZER: Self = Self::Named("kubernetes.authorization.Authorizer");
    pub const RESOURCE_CHECK: Self = Self::Named("kubernetes.authorization.ResourceCheck");

    pub fn of(constructor: Constructor, parameters: Vec<Type>) -> Self {
        let size = parameters.iter().fold(1, |sum: u32, parameter| {
            sum.saturating_add(parameter.size())
        });
        if size > Self::MAX_SIZE {
            return Self::Dyn;
        }
        Self::Of(Arc::new(Generic {
            constructor,
            parameters,
            size,
        }))
    }

    pub fn list(element: Type) -> Self {
        Self::of(Constructor::List, vec![element])
    }

    pub fn map(key: Type, value: Type) -> Self {
        Self::of(Constructor::Map, vec![key, value])
    }

    pub fn optional(value: Type) -> Self {
        Self::of(Constructor::Optional, vec![value])
    }

    fn size(&self) -> u32 {
        match self {
            Self::Of(generic) => generic.size,
            _ => 1,
        }
    }

    pub fn generic(&self, constructor: Constructor) -> Option<&[Type]> {
        match self {
            Self::Of(generic) if generic.constructor == constructor => Some(&generic.parameters),
            _ => None,
        }
    }

    pub fn is_dyn(&self) -> bool {
        matches!(self, Self::Dyn)
    }

    pub fn is_dyn_or_error(&self) -> bool {
        matches!(self, Self::Dyn | Self::Error)
    }

    /// The value within an optional type, and whether it was one.
    pub fn unwrap_optional(&self) -> (&Type, bool) {
        match self.generic(Constructor::Optional) {
            Some(parameters) => (&parameters[0], true),
            None => (self, false),
        }
    }

    /// Whether null may stand for a value of this type.
    pub fn is_nullable(&self) -> bool {
        match self {
            Self::Null
            | Self::Dyn
            | Self::Object(_)
            | Self::Message(_)
            | Self::Named(_)
            | Self::Duration
            | Self::Timestamp => true,
            Self::Of(generic) => generic.constructor == Constructor::Optional,
            _ => false,
        }
    }

    /// Whether all its values are of one size.
    pub fn is_scalar(&self) -> bool {
        match self {
            Self::Bool
            | Self::Double
            | Self::Duration
            | Self::Int
            | Self::Timestamp
            | Self::Uint => true,
            Self::Of(generic) => {
                generic.constructor == Constructor::Optional && generic.parameters[0].is_scalar()
            }
            _ => false,
        }
    }

    /// What `type()` of such a value is called while an expression runs.
    pub fn runtime_name(&self) -> &str {
        match self {
            Self::Dyn | Self::Parameter(_) | Self::Variable(_) => "dyn",
            Self::Null => "null_type",
            Self::Bool => "bool",
            Self::Int => "int",
            Self::Uint => "uint",
            Self::Double => "double",
            Self::String => "string",
            Self::Bytes => "bytes",
            Self::Duration => "google.protobuf.Duration",
            Self::Timestamp => "google.protobuf.Timestamp",
            Self::Object(object) => &object.name,
            Self::Message(name) => name,
            Self::Named(name) => name,
            Self::Of(generic) => generic.constructor.name(),
            Self::Error => "error",
        }
    }

    /// Reads a type as it stands in the tables of functions: `map(K,list(string))`.
    pub(crate) fn parse(text: &str) -> Self {
        if let Some((name, parameters)) =
            text.strip_suffix(')').and_then(|text| text.split_once('('))
        {
            let constructor = match name {
                "list" => Constructor::List,
                "map" => Constructor::Map,
                "optional" => Constructor::Optional,
                "type" => Constructor::Type,
                _ => unreachable!("{text} is no type"),
            };
            let parameters = match constructor {
                Constructor::Map => parameters
                    .split_once(',')
                    .map(|(key, value)| vec![key, value]),
                _ => Some(vec![parameters]),
            };
            let parameters = parameters
                .expect("a map has two types")
                .into_iter()
                .map(Self::parse)
                .collect();
            return Self::of(constructor, parameters);
        }
        match text {
            "dyn" => Self::Dyn,
            "null" => Self::Null,
            "bool" => Self::Bool,
            "int" => Self::Int,
            "uint" => Self::Uint,
            "double" => Self::Double,
            "string" => Self::String,
            "bytes" => Self::Bytes,
            "duration" => Self::Duration,
            "timestamp" => Self::Timestamp,
            _ => match text.chars().next().filter(|_| text.len() == 1) {
                Some(letter) => Self::Parameter(letter),
                None => Self::Named(
                    NAMED
                        .into_iter()
                        .find(|name| *name == text)
                        .expect("a library's type is listed"),
                ),
            },
        }
    }
}

/// The types of Kubernetes' libraries.
const NAMED: [&str; 11] = [
    "kubernetes.URL",
    "kubernetes.Quantity",
    "kubernetes.Semver",
    "kubernetes.NamedFormat",
    "net.IP",
    "net.CIDR",
    "kubernetes.authorization.Authorizer",
    "kubernetes.authorization.PathCheck",
    "kubernetes.authorization.GroupCheck",
    "kubernetes.authorization.ResourceCheck",
    "kubernetes.authorization.Decision",
];

impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match self {
            Self::Null => "null",
            Self::Duration => "duration",
            Self::Timestamp => "timestamp",
            Self::Error => "!error!",
            Self::Parameter(letter) => return write!(f, "{letter}"),
            Self::Variable(number) => return write!(f, "_var{number}"),
            Self::Of(generic) => {
                f.write_str(generic.constructor.name())?;
                for (at, parameter) in generic.parameters.iter().enumerate() {
                    write!(f, "{}{parameter}", if at == 0 { "(" } else { ", " })?;
                }
                ")"
            }
            other => other.runtime_name(),
        };
        f.write_str(name)
    }
}
