//! What one policy finds wrong with a request.

use apiserver_expressions::{Compiler, Expression, Input, Names, OutOfBudget, Run, Variables};
use apiserver_validation::fields::Fields;
use keelson_cel::{MATCH_CONDITIONS_BUDGET, RUNTIME_BUDGET, Type, Value};
use keelson_objects::status::Reason;
use serde_json::Value as Json;

use super::super::policies::{Policy, Rules};

/// Longer messages are not told.
const MAX_MESSAGE_LENGTH: usize = 5 << 10;
const MAX_ANNOTATION_LENGTH: usize = 10 << 10;

pub struct Validations {
    validations: Vec<Validation>,
    /// The audit annotations: each key, with the expression that gives its value.
    annotations: Vec<(String, Expression)>,
}

struct Validation {
    expression: Expression,
    message_expression: Option<Expression>,
    message: String,
    reason: Reason,
}

impl Rules for Validations {
    const POLICIES: &'static str = "validatingadmissionpolicies";
    const BINDINGS: &'static str = "validatingadmissionpolicybindings";
    const PATCHES: bool = false;

    fn compile(spec: &Json, names: Names, variables: &Variables) -> Validations {
        let compiler = variables.known_to(Compiler::new(names));
        let of_messages = variables.known_to(Compiler::new(Names {
            authorizer: false,
            ..names
        }));
        let validation = |validation: &Json| Validation {
            expression: compiler.compile(validation.text("expression"), &[Type::Bool]),
            message_expression: Some(validation.text("messageExpression"))
                .filter(|text| !text.trim().is_empty())
                .map(|text| of_messages.compile(text, &[Type::String])),
            message: validation.text("message").trim().to_owned(),
            reason: match validation.text("reason") {
                "Forbidden" => Reason::Forbidden,
                "RequestEntityTooLarge" => Reason::RequestEntityTooLarge,
                _ => Reason::Invalid,
            },
        };
        let annotation = |annotation: &Json| {
            let value = compiler.compile(
                annotation.text("valueExpression"),
                &[Type::String, Type::Null],
            );
            (annotation.text("key").to_owned(), value)
        };
        Validations {
            validations: spec.items("validations").iter().map(validation).collect(),
            annotations: spec
                .items("auditAnnotations")
                .iter()
                .map(annotation)
                .collect(),
        }
    }
}

#[derive(Debug, PartialEq)]
pub struct Finding {
    /// Which validation it was.
    pub index: usize,
    pub message: String,
    pub reason: Reason,
}

#[derive(Debug, Default, PartialEq)]
pub struct Evaluation {
    /// The binding says what is to be done about them.
    pub findings: Vec<Finding>,
    /// These refuse the request in any case.
    pub failures: Vec<String>,
    /// For the audit log.
    pub annotations: Vec<(String, String)>,
}

pub fn evaluate(policy: &Policy<Validations>, input: &Input<'_>) -> Evaluation {
    let mut run = Run::new(input, policy.variables.iter(), MATCH_CONDITIONS_BUDGET);
    let failed = |message: String| match policy.fails_open {
        true => Evaluation::default(),
        false => Evaluation {
            findings: vec![failure(0, message)],
            ..Evaluation::default()
        },
    };
    match policy.conditions.hold(&mut run) {
        Ok(true) => {}
        Ok(false) => return Evaluation::default(),
        Err(why) => return failed(why),
    }
    run.budget = RUNTIME_BUDGET;
    let findings = match validate(&policy.rules.validations, policy.fails_open, &mut run) {
        Ok(findings) => findings,
        Err(exhausted) => return failed(exhausted.to_string()),
    };
    run.budget = RUNTIME_BUDGET;
    let mut evaluation = Evaluation {
        findings,
        ..Evaluation::default()
    };
    for (key, expression) in &policy.rules.annotations {
        match run.evaluate(expression) {
            Err(exhausted) => return failed(exhausted.to_string()),
            Ok(Err(why)) if !policy.fails_open => evaluation.failures.push(why),
            Ok(value) => {
                let value = value.ok();
                let value = value
                    .as_ref()
                    .and_then(Value::as_str)
                    .unwrap_or_default()
                    .trim();
                if !value.is_empty() {
                    evaluation.annotations.push((
                        key.clone(),
                        shortened(value, MAX_ANNOTATION_LENGTH).to_owned(),
                    ));
                }
            }
        }
    }
    evaluation
}

fn failure(index: usize, message: String) -> Finding {
    Finding {
        index,
        message,
        reason: Reason::Invalid,
    }
}

fn shortened(text: &str, most: usize) -> &str {
    &text[..text.floor_char_boundary(most)]
}

fn validate<'a>(
    validations: &'a [Validation],
    fails_open: bool,
    run: &mut Run<'a>,
) -> Result<Vec<Finding>, OutOfBudget> {
    let mut outcomes = Vec::new();
    for (index, validation) in validations.iter().enumerate() {
        match run.evaluate(&validation.expression)? {
            Ok(Value::Bool(true)) => {}
            Err(_) if fails_open => {}
            outcome => outcomes.push((index, validation, outcome.err())),
        }
    }
    // Messages are made when all have been asked: they share what is left of the budget.
    let mut findings = Vec::new();
    for (index, validation, error) in outcomes {
        if let Some(error) = error {
            findings.push(failure(index, error));
            continue;
        }
        match validation.explain(run) {
            Ok(message) => findings.push(Finding {
                index,
                message,
                reason: validation.reason,
            }),
            Err(_) if fails_open => {}
            Err(exhausted) => findings.push(failure(
                index,
                format!("failed messageExpression: {exhausted}"),
            )),
        }
    }
    Ok(findings)
}

impl Validation {
    fn explain<'a>(&'a self, run: &mut Run<'a>) -> Result<String, OutOfBudget> {
        if let Some(expression) = &self.message_expression
            && let Ok(value) = run.evaluate(expression)?
        {
            let message = value.as_str().unwrap_or_default().trim();
            if !message.is_empty() && message.len() <= MAX_MESSAGE_LENGTH && !message.contains('\n')
            {
                return Ok(message.to_owned());
            }
        }
        Ok(match self.message.as_str() {
            "" => format!("failed expression: {}", self.expression.text.trim()),
            message => message.to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn found(spec: Json, object: &Json) -> Evaluation {
        let policy = Policy::new(&json!({"metadata": {"name": "limits"}, "spec": spec}));
        evaluate(
            &policy,
            &Input {
                object,
                ..Input::default()
            },
        )
    }

    #[test]
    fn what_does_not_hold_is_explained() {
        let object = json!({"spec": {"replicas": 7}});
        let told = |validation: Json| {
            let variables = json!([{"name": "replicas", "expression": "object.spec.replicas"}]);
            let found = found(
                json!({"variables": variables, "validations": [validation]}),
                &object,
            )
            .findings;
            found
                .into_iter()
                .map(|finding| (finding.message, finding.reason))
                .collect::<Vec<_>>()
        };
        let no = "variables.replicas <= 5";
        let table = [
            (json!({"expression": "variables.replicas == 7"}), None),
            (
                json!({"expression": no}),
                Some((
                    "failed expression: variables.replicas <= 5",
                    Reason::Invalid,
                )),
            ),
            (
                json!({"expression": no, "message": "too many", "reason": "Forbidden"}),
                Some(("too many", Reason::Forbidden)),
            ),
            (
                json!({"expression": no, "message": "too many", "messageExpression": "string(variables.replicas) + ' is much'"}),
                Some(("7 is much", Reason::Invalid)),
            ),
            // What cannot be made, and what has several lines, is not told.
            (
                json!({"expression": no, "message": "m", "messageExpression": "object.x"}),
                Some(("m", Reason::Invalid)),
            ),
            (
                json!({"expression": no, "message": "m", "messageExpression": "'a\\nb'"}),
                Some(("m", Reason::Invalid)),
            ),
            (
                json!({"expression": "object.x == 1", "message": "m"}),
                Some((
                    "expression 'object.x == 1' resulted in error: no such key: x",
                    Reason::Invalid,
                )),
            ),
        ];
        for (validation, expected) in table {
            let expected: Vec<_> = expected
                .into_iter()
                .map(|(text, reason)| (text.to_owned(), reason))
                .collect();
            assert_eq!(told(validation.clone()), expected, "{validation}");
        }
    }

    #[test]
    fn who_fails_open_only_speaks_of_what_is_false() {
        let validations =
            json!([{"expression": "object.x == 1"}, {"expression": "false", "message": "no"}]);
        let annotations = json!([{"key": "a", "valueExpression": "string(object.x)"}, {"key": "b", "valueExpression": "' v '"}]);
        let spec = |policy: &str| json!({"failurePolicy": policy, "validations": validations, "auditAnnotations": annotations});
        let open = found(spec("Ignore"), &json!({}));
        assert_eq!(
            open.findings,
            [Finding {
                index: 1,
                message: "no".into(),
                reason: Reason::Invalid
            }]
        );
        assert_eq!(
            (open.failures.len(), open.annotations),
            (0, vec![("b".into(), "v".into())])
        );
        let closed = found(spec("Fail"), &json!({}));
        assert_eq!((closed.findings.len(), closed.failures.len()), (2, 1));
    }

    #[test]
    fn conditions_come_first() {
        let spec = |condition: &str| {
            json!({
                "matchConditions": [{"name": "a", "expression": condition}], "validations": [{"expression": "false"}],
            })
        };
        assert_eq!(found(spec("false"), &json!({})), Evaluation::default());
        assert_eq!(found(spec("true"), &json!({})).findings.len(), 1);
        let failed = found(spec("object.x == 1"), &json!({})).findings;
        assert_eq!(
            failed[0].message,
            "expression 'object.x == 1' resulted in error: no such key: x"
        );
    }
}
