//! What is known of JSON that expressions read: how it becomes values, which types these have, and
//! how large they can get. An API server makes one from a structural schema; where nothing is
//! known, there is [`Schema::DYN`].

use std::collections::HashMap;
use std::sync::Arc;

/// How to read one piece of JSON.
#[derive(Clone, Debug, PartialEq)]
pub struct Schema {
    pub shape: Shape,
    /// Whether null is a value here. Where it is not, a field that is null is absent.
    pub nullable: bool,
    /// The most characters, elements or entries that it can have; nothing where it has none of
    /// these.
    pub most: u64,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Shape {
    /// Whatever stands there.
    Dyn,
    Bool,
    Integer,
    Number,
    String,
    /// Base64 in JSON.
    Bytes,
    /// As Go writes it, `1h30m`.
    Duration,
    Date,
    DateTime,
    List(Arc<List>),
    /// All entries have values of one kind.
    Map(Arc<Schema>),
    Object(Arc<Object>),
}

#[derive(Clone, Debug, PartialEq)]
pub struct List {
    pub element: Schema,
    pub kind: ListKind,
}

/// How lists are compared and joined: `x-kubernetes-list-type`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListKind {
    Atomic,
    Set,
    /// The fields that tell elements apart.
    Map(Vec<Box<str>>),
}

#[derive(Debug, PartialEq)]
pub struct Object {
    /// As messages call it.
    pub name: Box<str>,
    /// The fields, keyed by the names that expressions use; see [`escape`].
    pub fields: HashMap<Box<str>, Field>,
}

impl Object {
    /// Since Kubernetes 1.31, a field with a reserved name is also found without its escape:
    /// `request.namespace`.
    pub(crate) fn field(&self, name: &str) -> Option<&Field> {
        let escaped = || RESERVED.contains(&name).then(|| format!("__{name}__"));
        self.fields
            .get(name)
            .or_else(|| self.fields.get(escaped()?.as_str()))
    }
}

#[derive(Debug, PartialEq)]
pub struct Field {
    /// The field's name in JSON.
    pub key: Box<str>,
    pub schema: Schema,
}

impl Schema {
    pub const DYN: Self = Self {
        shape: Shape::Dyn,
        nullable: true,
        most: u64::MAX,
    };

    pub const fn new(shape: Shape) -> Self {
        Self {
            shape,
            nullable: false,
            most: 0,
        }
    }

    /// A string of any length.
    pub const fn string() -> Self {
        Self {
            shape: Shape::String,
            nullable: false,
            most: u64::MAX,
        }
    }

    pub fn list(element: Schema) -> Self {
        let list = List {
            element,
            kind: ListKind::Atomic,
        };
        Self {
            shape: Shape::List(Arc::new(list)),
            nullable: false,
            most: u64::MAX,
        }
    }

    pub fn map(value: Schema) -> Self {
        Self {
            shape: Shape::Map(Arc::new(value)),
            nullable: false,
            most: u64::MAX,
        }
    }

    /// An object of these fields, by their names in JSON. Names that no expression can write are
    /// left out.
    pub fn object(name: &str, fields: impl IntoIterator<Item = (Box<str>, Schema)>) -> Self {
        let field =
            |(key, schema): (Box<str>, Schema)| Some((escape(&key)?.into(), Field { key, schema }));
        let fields = fields.into_iter().filter_map(field).collect();
        Self::new(Shape::Object(Arc::new(Object {
            name: name.into(),
            fields,
        })))
    }
}

/// Words that no expression can use as a name.
pub(crate) const RESERVED: [&str; 21] = [
    "true",
    "false",
    "null",
    "in",
    "as",
    "break",
    "const",
    "continue",
    "else",
    "for",
    "function",
    "if",
    "import",
    "let",
    "loop",
    "package",
    "namespace",
    "return",
    "var",
    "void",
    "while",
];

/// Whether an expression can name something so.
pub fn is_identifier(name: &str) -> bool {
    let is_word = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    name.bytes().all(is_word)
        && name.starts_with(|first: char| !first.is_ascii_digit())
        && !RESERVED.contains(&name)
}

const SEQUENCES: [(&str, &str); 4] = [
    ("__", "__underscores__"),
    (".", "__dot__"),
    ("-", "__dash__"),
    ("/", "__slash__"),
];

/// The name by which expressions reach a field, by Kubernetes' rule; none where no name can.
pub fn escape(name: &str) -> Option<String> {
    if name.is_empty() || name.as_bytes()[0].is_ascii_digit() {
        return None;
    }
    if RESERVED.contains(&name) {
        return Some(format!("__{name}__"));
    }
    let mut escaped = String::with_capacity(name.len());
    let mut rest = name;
    while let Some(first) = rest.chars().next() {
        match SEQUENCES.iter().find(|(plain, _)| rest.starts_with(plain)) {
            Some((plain, sequence)) => {
                escaped.push_str(sequence);
                rest = &rest[plain.len()..];
            }
            None if first.is_ascii_alphanumeric() || first == '_' => {
                escaped.push(first);
                rest = &rest[1..];
            }
            None => return None,
        }
    }
    Some(escaped)
}
