//! What expressions can name.

use std::collections::HashMap;
use std::sync::Arc;

use crate::schema::Schema;
use crate::types::Type;

/// The variables of expressions. Their order is the order of their values in a [`crate::Scope`].
#[derive(Clone, Debug, Default)]
pub struct Environment {
    variables: Vec<Variable>,
    slots: HashMap<Arc<str>, u32>,
    patches: bool,
    pub(crate) has_bind: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Variable {
    pub found: Type,
    /// How its JSON is read; none for values that are not JSON.
    pub schema: Option<Schema>,
}

impl Environment {
    pub fn new() -> Self {
        Self::default()
    }

    /// A variable that is JSON.
    #[must_use]
    pub fn json(self, name: &str, schema: Schema) -> Self {
        let found = schema.value_type();
        self.add(
            name,
            Variable {
                found,
                schema: Some(schema),
            },
        )
    }

    /// A variable of any type: what another expression gives, or an authorizer. A name with points,
    /// `variables.replicas`, is one name.
    #[must_use]
    pub fn variable(self, name: &str, found: Type) -> Self {
        self.add(
            name,
            Variable {
                found,
                schema: None,
            },
        )
    }

    /// Expressions may make what patches are made of: `Object{spec: Object.spec{replicas: 2}}`,
    /// `JSONPatch{op: 'test'}`.
    #[must_use]
    pub fn with_patches(mut self) -> Self {
        self.patches = true;
        self
    }

    /// Expressions may use the macro `cel.bind(name, value, result)`.
    pub(crate) fn with_bind(self) -> Self {
        Self {
            has_bind: true,
            ..self
        }
    }

    fn add(mut self, name: &str, variable: Variable) -> Self {
        self.slots.insert(name.into(), self.variables.len() as u32);
        self.variables.push(variable);
        self
    }

    pub(crate) fn find(&self, name: &str) -> Option<(u32, &Type)> {
        let slot = *self.slots.get(name)?;
        Some((slot, &self.variables[slot as usize].found))
    }

    pub(crate) fn schema(&self, slot: u32) -> Option<&Schema> {
        self.variables[slot as usize].schema.as_ref()
    }

    /// The message of this name, if expressions may make it.
    pub(crate) fn message(&self, name: &str) -> Option<Message> {
        let name = name.trim_start_matches('.');
        let object = name == "Object" || name.starts_with("Object.");
        match self.patches {
            true if name == "JSONPatch" => Some(Message::JsonPatch),
            true if object => Some(Message::Object),
            _ => None,
        }
    }
}

/// What a patch is made of.
pub(crate) enum Message {
    /// A part of an object: any fields.
    Object,
    /// An operation of a JSON patch.
    JsonPatch,
}

impl Message {
    pub fn field(&self, name: &str) -> Option<Type> {
        match (self, name) {
            (Self::Object, _) | (Self::JsonPatch, "value") => Some(Type::Dyn),
            (Self::JsonPatch, "op" | "path" | "from") => Some(Type::String),
            (Self::JsonPatch, _) => None,
        }
    }
}
