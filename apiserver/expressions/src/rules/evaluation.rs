//! Evaluates the rules of an object's kind on it.

use apiserver_schema::structural::Schema as Structural;
use apiserver_validation::Path;
use keelson_cel::{Error, RUNTIME_BUDGET, Scope, Value};
use keelson_objects::field::{ErrorKind, FieldError};
use serde_json::Value as Json;

use super::declare::declare;
use super::rule::{Reason, Rule};
use super::{Node, Rules, compile};

const EXHAUSTED: &str = "running out of cost budget, no further validation rules will be run";
/// Longer messages are not told.
const MAX_MESSAGE_LENGTH: usize = 5 << 10;

/// What is wrong with an object.
#[derive(Debug, Default)]
pub struct Verdict {
    pub errors: Vec<FieldError>,
    /// What was wrong before already, and did not change.
    pub warnings: Vec<String>,
}

impl Rules {
    fn root(&self, schema: &Structural) -> Option<&Node> {
        self.0
            .get_or_init(|| compile(schema, &declare(schema, true)?.schema))
            .as_ref()
    }

    pub fn is_empty(&self, schema: &Structural) -> bool {
        self.root(schema).is_none()
    }

    pub fn evaluate(&self, schema: &Structural, object: &Json, old: Option<&Json>) -> Verdict {
        let mut evaluate = Evaluator {
            verdict: Verdict::default(),
            budget: RUNTIME_BUDGET,
        };
        if let Some(root) = self.root(schema) {
            // The verdict says what ended it.
            let _ = evaluate.visit(
                root,
                None,
                Pair {
                    new: object,
                    old,
                    above: None,
                },
            );
        }
        evaluate.verdict
    }
}

/// What the rules at and below a node have against its default. All defaults of a schema share one
/// budget.
pub fn evaluate_default(
    structure: &Structural,
    default: &Json,
    path: &Path<'_>,
    budget: &mut u64,
) -> Vec<FieldError> {
    let node = declare(structure, structure.is_embedded)
        .and_then(|declared| compile(structure, &declared.schema));
    let Some(node) = node.filter(|_| *budget > 0) else {
        return Vec::new();
    };
    let mut evaluate = Evaluator {
        verdict: Verdict::default(),
        budget: *budget,
    };
    let ended = evaluate.visit(
        &node,
        Some(path),
        Pair {
            new: default,
            old: None,
            above: None,
        },
    );
    *budget = if ended.is_ok() { evaluate.budget } else { 0 };
    evaluate.verdict.errors
}

/// No further rule is to run.
struct Over;

struct Evaluator {
    verdict: Verdict,
    budget: u64,
}

/// A value, and what it was before.
#[derive(Clone, Copy)]
struct Pair<'v> {
    new: &'v Json,
    old: Option<&'v Json>,
    /// The nearest value around it of which it is known what it was.
    above: Option<(&'v Json, &'v Json)>,
}

impl<'v> Pair<'v> {
    fn below(self, new: &'v Json, old: Option<&'v Json>) -> Pair<'v> {
        let old = old.filter(|old| !old.is_null());
        Pair {
            new,
            old,
            above: self.old.map(|old| (self.new, old)).or(self.above),
        }
    }

    fn is_unchanged(self) -> bool {
        self.old
            .map(|old| (self.new, old))
            .or(self.above)
            .is_some_and(|(new, old)| new == old)
    }
}

impl Evaluator {
    fn visit(&mut self, node: &Node, path: Option<&Path<'_>>, pair: Pair<'_>) -> Result<(), Over> {
        if pair.new.is_null() {
            return Ok(());
        }
        if !node.rules.is_empty() {
            self.ask(node, path, pair)?;
        }
        match (pair.new, &node.each, path) {
            (Json::Array(items), Some(each), Some(path)) => {
                let old = pair
                    .old
                    .and_then(Json::as_array)
                    .filter(|_| !node.keys.is_empty());
                for (index, item) in items.iter().enumerate() {
                    let is_same = |old: &&Json| {
                        node.keys
                            .iter()
                            .all(|key| item.get(&**key) == old.get(&**key))
                    };
                    let old = old.and_then(|old| old.iter().find(is_same));
                    self.visit(each, Some(&path.index(index)), pair.below(item, old))?;
                }
            }
            (Json::Object(members), Some(each), Some(path)) => {
                for (name, value) in members {
                    let old = pair.old.and_then(|old| old.get(name));
                    self.visit(each, Some(&path.key(name)), pair.below(value, old))?;
                }
            }
            (Json::Object(members), None, _) => {
                for (name, node) in &node.properties {
                    let Some(value) = members.get(&**name) else {
                        continue;
                    };
                    let old = pair.old.and_then(|old| old.get(&**name));
                    let path = path.map_or_else(|| Path::root(name), |path| path.child(name));
                    self.visit(node, Some(&path), pair.below(value, old))?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn ask(&mut self, node: &Node, path: Option<&Path<'_>>, pair: Pair<'_>) -> Result<(), Over> {
        let here = || path.map_or_else(|| "<nil>".to_owned(), ToString::to_string);
        let failed =
            |detail: String| error(ErrorKind::Invalid, here(), Some(node.of.into()), detail);
        let exhausted = || failed(format!("validation failed due to {EXHAUSTED}"));
        if self.budget == 0 {
            return self.end(exhausted());
        }
        for rule in &node.rules {
            let program = match &rule.program {
                Some(Ok(program)) => program,
                Some(Err(why)) => {
                    self.verdict
                        .errors
                        .push(failed(format!("rule compile error: {why}")));
                    continue;
                }
                None => continue,
            };
            if rule.uses_old && pair.old.is_none() && !rule.is_old_optional {
                continue;
            }
            let scope = scope(node, rule, pair);
            let outcome = program.run(&scope);
            let Some(left) = self.budget.checked_sub(outcome.cost) else {
                return self.end(exhausted());
            };
            self.budget = left;
            match outcome.result {
                Ok(Value::Bool(true)) => continue,
                Ok(_) => {}
                Err(why) => {
                    let name = rule.name();
                    if why == keelson_cel::Error::CostLimit {
                        return self.end(failed(format!(
                            "'{why}': no further validation rules will be run due to call cost exceeds limit for rule: {name}"
                        )));
                    }
                    self.verdict.errors.push(failed(if why == keelson_cel::Error::NoOverload {
                        format!(
                            "'{why}': call arguments did not match a supported operator, function or macro signature for rule: \
                             {name}"
                        )
                    } else {
                        format!("{why} evaluating rule: {name}")
                    }));
                    continue;
                }
            }
            let structure = match (path, &*rule.field_path) {
                (_, "") => here(),
                (None, below) => below.to_owned(),
                (Some(path), below) => path.child(below).to_string(),
            };
            let (found, is_over) = match self.explain(rule, &scope) {
                Ok(detail) => (rule.complain(structure, pair.new, detail), false),
                Err(why) => (
                    error(ErrorKind::Invalid, structure, Some(node.of.into()), why),
                    true,
                ),
            };
            if !rule.uses_old && pair.is_unchanged() {
                self.verdict.warnings.push(found.to_string());
            } else {
                self.verdict.errors.push(found);
            }
            if is_over {
                return Err(Over);
            }
        }
        Ok(())
    }

    fn end(&mut self, error: FieldError) -> Result<(), Over> {
        self.verdict.errors.push(error);
        Err(Over)
    }

    /// The message of a rule that does not hold. Err: there is none, and no further rule is to run.
    fn explain<'a>(&mut self, rule: &'a Rule, scope: &'a Scope<'a>) -> Result<String, String> {
        if let Some(Ok(program)) = &rule.message_program {
            let outcome = program.run(scope);
            let left = self.budget.checked_sub(outcome.cost);
            self.budget = left
                .ok_or_else(|| format!("messageExpression evaluation failed due to {EXHAUSTED}"))?;
            match outcome.result {
                Err(keelson_cel::Error::CostLimit) => {
                    return Err(format!(
                        "no further validation rules will be run due to call cost exceeds limit for messageExpression: {:?}",
                        rule.message_text
                    ));
                }
                Err(_) => {}
                Ok(value) => {
                    let message = value.as_str().unwrap_or_default().trim();
                    if !message.is_empty()
                        && message.len() <= MAX_MESSAGE_LENGTH
                        && !message.contains('\n')
                    {
                        return Ok(message.to_owned());
                    }
                }
            }
        }
        Ok(if rule.message.is_empty() {
            format!("failed rule: {}", rule.text)
        } else {
            rule.message.to_string()
        })
    }
}

fn scope<'a>(node: &'a Node, rule: &Rule, pair: Pair<'a>) -> Scope<'a> {
    let with = |scope: Scope<'a>, value: Result<Value<'a>, Error>| match value {
        Ok(value) => scope.with(value),
        Err(error) => scope.with_error(error),
    };
    let read = |json: &'a Json| Value::read(json, &node.schema);
    let scope = with(Scope::new(), read(pair.new));
    match (pair.old, rule.is_old_optional) {
        (Some(old), false) => with(scope, read(old)),
        (Some(old), true) => with(scope, read(old).map(Value::some)),
        (None, _) => scope.with(Value::Optional(None)),
    }
}

fn error(kind: ErrorKind, field: String, bad_value: Option<Json>, detail: String) -> FieldError {
    FieldError {
        kind,
        field,
        bad_value,
        detail,
    }
}

impl Rule {
    /// Objects and lists are not shown, as they can be large.
    fn complain(&self, node: String, value: &Json, detail: String) -> FieldError {
        let shown = || (!value.is_object() && !value.is_array()).then(|| value.clone());
        match self.reason {
            Reason::Invalid => error(ErrorKind::Invalid, node, shown(), detail),
            Reason::Duplicate => error(ErrorKind::Duplicate, node, shown(), String::new()),
            Reason::Forbidden => error(ErrorKind::Forbidden, node, None, detail),
            Reason::Required => error(ErrorKind::Required, node, None, detail),
        }
    }
}
