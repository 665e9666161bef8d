//! CEL expressions over a token's `claims`, or over the `user` that was made of them.

use std::sync::LazyLock;

use keelson_cel::{Environment, Program, Schema, Scope, Type, Value};
use serde_json::Value as Json;

/// The CEL type of the variable `claims`.
static CLAIMS: LazyLock<Schema> = LazyLock::new(|| Schema::map(Schema::DYN));
/// The CEL type of the variable `user`.
static USER: LazyLock<Schema> = LazyLock::new(|| {
    let (text, texts) = (Schema::string(), Schema::list(Schema::string()));
    let fields = [
        ("username", text.clone()),
        ("uid", text),
        ("groups", texts.clone()),
        ("extra", Schema::map(texts)),
    ];
    Schema::object(
        "kubernetes.UserInfo",
        fields.map(|(name, schema)| (name.into(), schema)),
    )
});

/// The one variable that an expression can read.
#[derive(Debug, Clone, Copy)]
pub enum Variable {
    Claims,
    User,
}

/// A compiled CEL expression over a token's claims or its user.
#[derive(Debug)]
pub struct Expression {
    pub text: String,
    program: Program,
    schema: &'static Schema,
}

impl Expression {
    pub fn compile(text: &str, variable: Variable) -> Result<Expression, String> {
        let (name, schema): (_, &'static Schema) = match variable {
            Variable::Claims => ("claims", &CLAIMS),
            Variable::User => ("user", &USER),
        };
        let compiled = Environment::new().json(name, schema.clone()).compile(text);
        let program = compiled.map_err(|issues| format!("compilation failed: {issues}"))?;
        Ok(Expression {
            text: text.to_owned(),
            program,
            schema,
        })
    }

    /// Returns true if the result's type is bool, or is known only at run time.
    pub fn may_be_bool(&self) -> bool {
        matches!(self.program.result(), Type::Bool | Type::Dyn)
    }

    /// Evaluates the expression with `input` as its variable. A result other than null, a bool, a
    /// string or a list becomes `{}`.
    pub fn evaluate(&self, input: &Json) -> Result<Json, String> {
        let failed = |error| format!("expression '{}' resulted in error: {error}", self.text);
        let input = self.adapted(input);
        let scope = Scope::new().with(Value::read(&input, self.schema).map_err(failed)?);
        match self.program.run(&scope).result.map_err(failed)? {
            value @ (Value::Null | Value::Bool(_) | Value::String(_) | Value::List(_)) => {
                value.to_json().map_err(failed)
            }
            // No mapping or rule takes any other type, though JSON would write some of them as
            // strings.
            _ => Ok(Json::Object(serde_json::Map::new())),
        }
    }

    /// Converts JSON to the form that upstream's CEL sees: numbers are doubles, and a key `a.b` is
    /// also available as `a__dot__b`.
    fn adapted(&self, json: &Json) -> Json {
        match json {
            Json::Number(number) => number.as_f64().into(),
            Json::Array(items) => items.iter().map(|item| self.adapted(item)).collect(),
            Json::Object(entries) => {
                let mut adapted = serde_json::Map::new();
                for (key, value) in entries {
                    let escaped = keelson_cel::escape(key)
                        .filter(|name| name != key && self.text.contains(name));
                    adapted.extend(escaped.map(|name| (name, self.adapted(value))));
                    adapted.insert(key.clone(), self.adapted(value));
                }
                adapted.into()
            }
            other => other.clone(),
        }
    }
}

/// Whether an expression has `claims.FIELD` or `claims.?FIELD` outside of its strings and comments.
pub fn selects(text: &str, field: &str) -> bool {
    let (mut code, mut closing, mut characters) = (String::new(), None, text.chars().peekable());
    while let Some(character) = characters.next() {
        match (closing, character) {
            (Some('"' | '\''), '\\') => drop(characters.next()),
            (Some(end), _) => closing = Some(end).filter(|end| *end != character),
            (None, '"' | '\'') => closing = Some(character),
            (None, '/') if characters.peek() == Some(&'/') => closing = Some('\n'),
            (None, '.') => code.push_str(" . "),
            (None, _) => code.push(if character.is_alphanumeric() || character == '_' {
                character
            } else {
                ' '
            }),
        }
    }
    code.split_whitespace()
        .collect::<Vec<_>>()
        .windows(3)
        .any(|words| words == ["claims", ".", field])
}
