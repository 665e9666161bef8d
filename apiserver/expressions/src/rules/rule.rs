//! One rule, compiled.

use apiserver_schema::structural::Schema as Structural;
use apiserver_validation::fields::Fields;
use keelson_cel::{Environment, Program, Schema, Type};
use serde_json::Value;

use super::field_path;

/// The nodes of `self` and `oldSelf` among the variables.
const OLD_SELF: u32 = 1;

#[derive(Debug)]
pub struct Rule {
    pub text: Box<str>,
    pub message: Box<str>,
    pub message_text: Box<str>,
    /// None: the rule says nothing.
    pub program: Option<Result<Program, String>>,
    pub message_program: Option<Result<Program, String>>,
    /// It compares what is with what was.
    pub uses_old: bool,
    /// It may be asked where nothing was: `optionalOldSelf`.
    pub is_old_optional: bool,
    pub reason: Reason,
    /// As errors write it; empty for the rule's own node.
    pub field_path: Box<str>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Reason {
    Invalid,
    Forbidden,
    Required,
    Duplicate,
}

/// The reasons that a rule can give, under their names in a CustomResourceDefinition.
pub const REASONS: [(&str, Reason); 4] = [
    ("FieldValueDuplicate", Reason::Duplicate),
    ("FieldValueForbidden", Reason::Forbidden),
    ("FieldValueInvalid", Reason::Invalid),
    ("FieldValueRequired", Reason::Required),
];

impl Rule {
    /// `schema` is how expressions see the node of the rule.
    pub fn compile(rule: &Value, node: &Structural, schema: &Schema) -> Rule {
        let is_old_optional = rule.flag("optionalOldSelf") == Some(true);
        let environment = Environment::new().json("self", schema.clone());
        let environment = match is_old_optional {
            true => environment.variable("oldSelf", Type::optional(schema.value_type())),
            false => environment.json("oldSelf", schema.clone()),
        };
        let compile = |text: &str, wanted: Type, prefix: &str, misfit: &str| {
            let program = environment
                .compile(text)
                .map_err(|issues| format!("{prefix}compilation failed: {issues}"))?;
            if *program.result() == wanted {
                Ok(program)
            } else {
                Err(misfit.to_owned())
            }
        };
        let text = rule.text("rule");
        let program = (!text.trim().is_empty()).then(|| {
            compile(
                text,
                Type::Bool,
                "",
                "cel expression must evaluate to a bool",
            )
        });
        let message_text = rule.text("messageExpression");
        let wrong = "messageExpression must evaluate to a string";
        let message_program = (!message_text.is_empty() && matches!(program, Some(Ok(_))))
            .then(|| compile(message_text, Type::String, "messageExpression ", wrong));
        let reason = REASONS
            .iter()
            .find(|(name, _)| *name == rule.text("reason"));
        Rule {
            uses_old: matches!(&program, Some(Ok(program)) if program.uses(OLD_SELF)),
            text: text.trim().into(),
            message: rule.text("message").trim().into(),
            message_text: message_text.into(),
            program,
            message_program,
            is_old_optional,
            reason: reason.map_or(Reason::Invalid, |(_, reason)| *reason),
            field_path: field_path::normalize(node, rule.text("fieldPath"))
                .unwrap_or_default()
                .into(),
        }
    }

    /// As errors call it.
    pub fn name(&self) -> &str {
        if self.message.is_empty() {
            &self.text
        } else {
            &self.message
        }
    }
}
