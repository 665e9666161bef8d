//! `matchConditions` of webhooks and policies: expressions that must all hold before anything else
//! is asked.

use apiserver_validation::fields::Fields;
use keelson_cel::{MATCH_CONDITIONS_BUDGET, Type, Value};
use serde_json::Value as Json;

use super::{Compiler, Expression, Input, Names, Run};

#[derive(Debug, Default)]
pub struct MatchConditions {
    conditions: Vec<Expression>,
    fails_open: bool,
}

impl MatchConditions {
    /// Compiles the `matchConditions` of a webhook. `fails_open` is true for
    /// `failurePolicy: Ignore`.
    pub fn new(conditions: &[Json], fails_open: bool) -> MatchConditions {
        match conditions {
            [] => MatchConditions::default(),
            _ => MatchConditions::compile(
                &Compiler::new(Names::MATCH_CONDITIONS),
                conditions,
                fails_open,
            ),
        }
    }

    /// Compiles the `matchConditions` of a policy, which can refer to the policy's variables.
    pub fn compile(compiler: &Compiler, conditions: &[Json], fails_open: bool) -> MatchConditions {
        let compile =
            |condition: &Json| compiler.compile(condition.text("expression"), &[Type::Bool]);
        MatchConditions {
            conditions: conditions.iter().map(compile).collect(),
            fails_open,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.conditions.is_empty()
    }

    /// Whether a webhook is to be asked.
    ///
    /// # Errors
    /// A condition failed, none was false, and the failure policy is Fail: why the request is
    /// refused.
    pub fn match_input(&self, input: &Input<'_>) -> Result<bool, String> {
        if self.is_empty() {
            return Ok(true);
        }
        self.hold(&mut Run::new(input, [], MATCH_CONDITIONS_BUDGET))
    }

    /// The same in a run that knows a policy's variables.
    ///
    /// # Errors
    /// As above.
    pub fn hold<'a>(&'a self, run: &mut Run<'a>) -> Result<bool, String> {
        let mut failures = Vec::new();
        for condition in &self.conditions {
            match run.evaluate(condition) {
                Ok(Ok(Value::Bool(false))) => return Ok(false),
                Ok(Ok(_)) => (),
                Ok(Err(why)) => failures.push(why),
                Err(exhausted) => {
                    failures = vec![exhausted.to_string()];
                    break;
                }
            }
        }
        match &failures[..] {
            [] => Ok(true),
            _ if self.fails_open => Ok(false),
            [only] => Err(only.clone()),
            several => Err(format!("[{}]", several.join(", "))),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn hold(conditions: &[&str], fails_open: bool) -> Result<bool, String> {
        let conditions: Vec<Json> = conditions
            .iter()
            .map(|text| json!({"name": "a", "expression": text}))
            .collect();
        let object = json!({"metadata": {"name": "web", "labels": {"app": "web"}}});
        let request =
            json!({"operation": "CREATE", "userInfo": {"username": "bob", "groups": ["dev"]}});
        let input = Input {
            object: &object,
            request: &request,
            ..Input::default()
        };
        MatchConditions::new(&conditions, fails_open).match_input(&input)
    }

    #[test]
    fn all_conditions_must_hold() {
        assert_eq!(hold(&[], false), Ok(true));
        let dev = "'dev' in request.userInfo.groups";
        assert_eq!(
            hold(
                &[
                    dev,
                    "object.metadata.labels.app == 'web' && oldObject == null"
                ],
                false
            ),
            Ok(true)
        );
        assert_eq!(
            hold(&[dev, "request.operation == 'DELETE'"], false),
            Ok(false)
        );
    }

    #[test]
    fn what_fails_is_decided_by_the_failure_policy() {
        let missing = "object.spec.replicas > 1";
        let told = "expression 'object.spec.replicas > 1' resulted in error: no such key: spec";
        assert_eq!(hold(&[missing], false), Err(told.to_owned()));
        assert_eq!(hold(&[missing], true), Ok(false));
        // A condition that is false settles it.
        assert_eq!(hold(&[missing, "false"], false), Ok(false));
        assert_eq!(
            hold(&[missing, missing], false),
            Err(format!("[{told}, {told}]"))
        );
    }
}
