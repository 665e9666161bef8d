//! A webhook's match conditions: CEL expressions about `request`, the spec of the
//! SubjectAccessReview.

use std::sync::LazyLock;

use keelson_cel::{Environment, Program, Schema, Scope, Type, Value};
use serde_json::Value as Json;

use crate::authorization::aggregate;

const MAX_CONDITIONS: usize = 64;

/// The CEL type of the variable `request`, a SubjectAccessReviewSpec.
static SPEC: LazyLock<Schema> = LazyLock::new(|| {
    let object = |name: &str, strings: &[&str], others: Vec<(&str, Schema)>| {
        let fields = strings
            .iter()
            .map(|name| (*name, Schema::string()))
            .chain(others);
        Schema::object(
            &format!("kubernetes.{name}"),
            fields.map(|(name, schema)| (name.into(), schema)),
        )
    };
    let strings = || Schema::list(Schema::string());
    let selector = |name: &str| {
        let requirement = object(
            "SelectorRequirement",
            &["key", "operator"],
            vec![("values", strings())],
        );
        object(
            name,
            &["rawSelector"],
            vec![("requirements", Schema::list(requirement))],
        )
    };
    let resource = object(
        "ResourceAttributes",
        &[
            "namespace",
            "verb",
            "group",
            "version",
            "resource",
            "subresource",
            "name",
        ],
        vec![
            ("fieldSelector", selector("FieldSelectorAttributes")),
            ("labelSelector", selector("LabelSelectorAttributes")),
        ],
    );
    let others = vec![
        ("resourceAttributes", resource),
        (
            "nonResourceAttributes",
            object("NonResourceAttributes", &["path", "verb"], Vec::new()),
        ),
        ("groups", strings()),
        ("extra", Schema::map(strings())),
    ];
    object("SubjectAccessReviewSpec", &["user", "uid"], others)
});

/// The compiled CEL conditions that decide whether a webhook is called for a request.
#[derive(Default)]
pub(in crate::authorization) struct MatchConditions(Vec<(String, Program)>);

impl MatchConditions {
    pub fn compile(expressions: &[&str]) -> Result<MatchConditions, String> {
        if expressions.len() > MAX_CONDITIONS {
            return Err(format!(
                "matchConditions: must have at most {MAX_CONDITIONS} items"
            ));
        }
        let environment = Environment::new().json("request", SPEC.clone());
        let mut programs = Vec::new();
        for (index, text) in expressions.iter().enumerate() {
            let at = |problem: String| format!("matchConditions[{index}].expression: {problem}");
            let program = environment
                .compile(text)
                .map_err(|issues| at(format!("compilation failed: {issues}")))?;
            if *program.result() != Type::Bool {
                return Err(at(format!(
                    "must evaluate to bool but got {}",
                    program.result()
                )));
            }
            programs.push(((*text).to_owned(), program));
        }
        Ok(MatchConditions(programs))
    }

    /// Returns true if every condition is true of the review's `spec`, and false if any is false.
    ///
    /// # Errors
    ///
    /// Fails if no condition is false and some could not be evaluated.
    pub fn hold(&self, spec: &Json) -> Result<bool, String> {
        if self.0.is_empty() {
            return Ok(true);
        }
        let scope = Scope::new().with(Value::read(spec, &SPEC).map_err(|error| error.to_string())?);
        let mut errors = Vec::new();
        for (text, program) in &self.0 {
            match program.run(&scope).result {
                Ok(Value::Bool(false)) => return Ok(false),
                Ok(_) => {}
                Err(error) => errors.push(format!(
                    "cel evaluation error: expression '{text}' resulted in error: {error}"
                )),
            }
        }
        aggregate(&errors).map_or(Ok(true), Err)
    }
}
