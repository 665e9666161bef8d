//! One step of the way from an object to a field, as `fieldsV1` writes it.

use std::cmp::Ordering;
use std::fmt;

use serde::Serializer;
use serde_json::{Map, Value};

/// The order is that in which a set of fields is written.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PathElement {
    /// `f:name`: a member of an object.
    Field(String),
    /// `k:{"name":"a"}`: the item of a list that has these values. Sorted by name.
    Key(Vec<(String, Scalar)>),
    /// `v:"a"`: an item of a set.
    Value(Scalar),
    /// `i:0`: an item by its index.
    Index(i64),
}

/// A JSON value that can be sorted: numbers, then texts, booleans, lists, objects and null.
#[derive(Clone, Debug)]
pub struct Scalar(pub Value);

impl PathElement {
    /// As it stands in `fieldsV1`.
    pub fn encode(&self) -> String {
        match self {
            PathElement::Field(name) => String::with_capacity(2 + name.len()) + "f:" + name,
            PathElement::Key(fields) => {
                let mut text = b"k:".to_vec();
                let fields = fields.iter().map(|(name, value)| (name, &value.0));
                serde_json::Serializer::new(&mut text)
                    .collect_map(fields)
                    .expect("JSON values always serialize");
                String::from_utf8(text).expect("JSON is UTF-8")
            }
            PathElement::Value(value) => format!("v:{}", value.0),
            PathElement::Index(index) => format!("i:{index}"),
        }
    }

    pub fn decode(text: &str) -> Option<PathElement> {
        let (form, rest) = text.split_once(':')?;
        match form {
            "f" => Some(PathElement::Field(rest.to_owned())),
            "v" => Some(PathElement::Value(Scalar(serde_json::from_str(rest).ok()?))),
            "i" => rest.parse().ok().map(PathElement::Index),
            "k" => {
                let fields: Map<String, Value> = serde_json::from_str(rest).ok()?;
                let mut fields: Vec<_> = fields
                    .into_iter()
                    .map(|(name, value)| (name, Scalar(value)))
                    .collect();
                fields.sort();
                Some(PathElement::Key(fields))
            }
            _ => None,
        }
    }
}

/// As messages name a field: `.spec.containers[name="a"].image`.
impl fmt::Display for PathElement {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PathElement::Field(name) => write!(formatter, ".{name}"),
            PathElement::Key(fields) => {
                for (position, (name, value)) in fields.iter().enumerate() {
                    write!(
                        formatter,
                        "{}{name}={}",
                        if position == 0 { "[" } else { "," },
                        value.0
                    )?;
                }
                write!(formatter, "]")
            }
            PathElement::Value(value) => write!(formatter, "[={}]", value.0),
            PathElement::Index(index) => write!(formatter, "[{index}]"),
        }
    }
}

impl Scalar {
    fn rank(&self) -> u8 {
        match self.0 {
            Value::Number(_) => 0,
            Value::String(_) => 1,
            Value::Bool(_) => 2,
            Value::Array(_) => 3,
            Value::Object(_) => 4,
            Value::Null => 5,
        }
    }
}

impl Ord for Scalar {
    fn cmp(&self, other: &Scalar) -> Ordering {
        match (&self.0, &other.0) {
            (Value::String(own), Value::String(others)) => own.cmp(others),
            (Value::Bool(own), Value::Bool(others)) => own.cmp(others),
            (Value::Number(own), Value::Number(others)) => match (own.as_i64(), others.as_i64()) {
                (Some(own), Some(others)) => own.cmp(&others),
                _ => own
                    .as_f64()
                    .unwrap_or_default()
                    .total_cmp(&others.as_f64().unwrap_or_default()),
            },
            (Value::Array(_), Value::Array(_)) | (Value::Object(_), Value::Object(_)) => {
                self.0.to_string().cmp(&other.0.to_string())
            }
            _ => self.rank().cmp(&other.rank()),
        }
    }
}

impl PartialOrd for Scalar {
    fn partial_cmp(&self, other: &Scalar) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Scalar {
    fn eq(&self, other: &Scalar) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Scalar {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_read_as_they_were_written() {
        let table = [
            ("f:spec", ".spec"),
            ("f:a:b", ".a:b"),
            (
                r#"k:{"containerPort":80,"protocol":"TCP"}"#,
                r#"[containerPort=80,protocol="TCP"]"#,
            ),
            (r#"v:"a""#, r#"[="a"]"#),
            ("i:3", "[3]"),
        ];
        for (text, shown) in table {
            let element = PathElement::decode(text).unwrap();
            assert_eq!(
                (element.encode().as_str(), element.to_string().as_str()),
                (text, shown)
            );
        }
        for wrong in ["", "f", "x:1", "i:x", "k:[]", "k:{", "v:"] {
            assert_eq!(PathElement::decode(wrong), None, "{wrong}");
        }
    }
}
