//! Runs the expressions of one webhook or policy on one request, within what they may cost
//! together.

use std::sync::Arc;

use keelson_cel::{Check, Error, Schema, Scope, Value};
use serde_json::Value as Json;

use super::{Asker, Expression, schemas};

static NULL: Json = Json::Null;

/// What a request brings. Null is what there is not.
#[derive(Clone, Copy)]
pub struct Input<'a> {
    pub object: &'a Json,
    pub old_object: &'a Json,
    /// AdmissionRequest
    pub request: &'a Json,
    pub namespace: &'a Json,
    pub params: &'a Json,
    pub authorizer: Option<&'a Asker<'a>>,
}

impl Default for Input<'_> {
    fn default() -> Self {
        let nothing = &NULL;
        Input {
            object: nothing,
            old_object: nothing,
            request: nothing,
            namespace: nothing,
            params: nothing,
            authorizer: None,
        }
    }
}

/// The expressions have cost all that they may; none of them has said anything.
#[derive(Debug, thiserror::Error)]
#[error(
    "validation failed due to running out of cost budget, no further validation rules will be run"
)]
pub struct OutOfBudget;

pub struct Run<'a> {
    scope: Scope<'a>,
    pub budget: u64,
}

impl<'a> Run<'a> {
    /// `variables` are those that the compiler was given, in its order.
    pub fn new(
        input: &Input<'a>,
        variables: impl IntoIterator<Item = (&'a str, &'a Expression)>,
        budget: u64,
    ) -> Run<'a> {
        let typed = |json: &'a Json, schema: &'a Schema| {
            if json.is_null() {
                Value::Null
            } else {
                Value::read(json, schema).unwrap_or(Value::Null)
            }
        };
        let mut scope = Scope::new()
            .with(Value::json(input.object))
            .with(Value::json(input.old_object))
            .with(typed(input.request, &schemas::REQUEST))
            .with(typed(input.namespace, &schemas::NAMESPACE))
            .with(Value::json(input.params));
        scope = match input.authorizer {
            Some(asker) => {
                let resource = asker.resource.clone();
                let checks = [Check::new(asker), Check::on(asker, resource)];
                checks.into_iter().fold(scope, |scope, check| {
                    scope.with(Value::Authorizer(Arc::new(check)))
                })
            }
            None => scope.with(Value::Null).with(Value::Null),
        };
        scope = scope.with(Value::Null);
        for (name, expression) in variables {
            scope = match &expression.program {
                Ok(program) => scope.with_program(name, program),
                Err(why) => {
                    let text = format!("composited variable {name:?} fails to compile: {why}");
                    scope.with_error(Error::new(text))
                }
            };
        }
        Run { scope, budget }
    }

    /// What an expression gives, or why it gives nothing.
    pub fn evaluate(
        &mut self,
        expression: &'a Expression,
    ) -> Result<Result<Value<'a>, String>, OutOfBudget> {
        let program = match &expression.program {
            Ok(program) => program,
            Err(why) => return Ok(Err(format!("compilation error: {why}"))),
        };
        let outcome = program.run(&self.scope);
        let cost = outcome.cost.saturating_add(self.scope.take_spent());
        self.budget = self.budget.checked_sub(cost).ok_or(OutOfBudget)?;
        let failed = |error: Error| {
            format!(
                "expression '{}' resulted in error: {error}",
                expression.text
            )
        };
        Ok(outcome.result.map_err(failed))
    }
}
