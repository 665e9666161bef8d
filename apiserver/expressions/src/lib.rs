//! Expressions in admission: what they can name, how they are compiled, and what they may cost.
//!
//! A webhook or a policy compiles its expressions once, and runs them for each request:
//!
//! ```ignore
//! let conditions = MatchConditions::new(webhook.items("matchConditions"), fails_open);
//! let asker = Asker::new(cluster, user, resource);
//! let input = Input { object, old_object, request: &request, authorizer: Some(&asker), ..Input::default() };
//! match conditions.match_input(&input) {
//!     Ok(true) => ..,          // ask the webhook
//!     Ok(false) => ..,         // not its business
//!     Err(why) => ..,          // refuse the request, with this text
//! }
//! ```
//!
//! `request` is the AdmissionRequest as webhooks get it. When a configuration is written,
//! [`Expression::problem`] says what is wrong with an expression, in the words that upstream's
//! validation has.

#![forbid(unsafe_code)]

mod authorizer;
mod conditions;
mod known;
pub mod rules;
mod run;
mod schemas;
mod variables;

pub use authorizer::Asker;
pub use conditions::MatchConditions;
use keelson_cel::{Environment, Program, Schema, Type};
pub use known::schema_of;
pub use run::{Input, OutOfBudget, Run};
pub use variables::Variables;

/// What expressions can name beside `object`, `oldObject`, `request` and `namespaceObject`.
#[derive(Debug, Clone, Copy, Default)]
pub struct Names {
    pub params: bool,
    pub authorizer: bool,
    /// They may make `Object{}` and `JSONPatch{}`.
    pub patches: bool,
}

impl Names {
    pub const MATCH_CONDITIONS: Names = Names {
        params: false,
        authorizer: true,
        patches: false,
    };
}

/// Compiles the expressions of one policy or webhook. The order of the variables is that of
/// [`Input`]'s scope.
#[derive(Clone)]
pub struct Compiler {
    environment: Environment,
}

/// An expression as it was written, and its program or why there is none.
#[derive(Debug)]
pub struct Expression {
    pub text: Box<str>,
    pub program: Result<Program, String>,
}

impl Compiler {
    pub fn new(names: Names) -> Compiler {
        Compiler::with_schemas(names, Schema::DYN, Schema::DYN)
    }

    /// For objects and parameters of which the schema is known.
    pub fn with_schemas(names: Names, object: Schema, params: Schema) -> Compiler {
        // What is not declared keeps its position, under a name that no expression can write.
        let name = |name, there: bool| if there { name } else { "" };
        let environment = Environment::new()
            .json("object", object.clone())
            .json("oldObject", object)
            .json("request", schemas::REQUEST.clone())
            .json("namespaceObject", schemas::NAMESPACE.clone())
            .json(name("params", names.params), params)
            .variable(name("authorizer", names.authorizer), Type::AUTHORIZER)
            .variable(
                name("authorizer.requestResource", names.authorizer),
                Type::RESOURCE_CHECK,
            )
            // Variables that are expressions have names with a point; this one is for those that
            // there are not.
            .json("variables", Schema::object("kubernetes.variables", []));
        let environment = if names.patches {
            environment.with_patches()
        } else {
            environment
        };
        Compiler { environment }
    }

    /// Expressions that are compiled from now on can name `variables.NAME`, which is this one's
    /// value.
    #[must_use]
    pub fn with_variable(self, name: &str, expression: &Expression) -> Compiler {
        let found = expression
            .program
            .as_ref()
            .map_or(Type::Dyn, |program| program.result().clone());
        let environment = self
            .environment
            .variable(&format!("variables.{name}"), found);
        Compiler { environment }
    }

    /// Compiles what is to give a value of one of these types; none of them means any.
    pub fn compile(&self, text: &str, results: &[Type]) -> Expression {
        let program = self
            .environment
            .compile(text)
            .map_err(|issues| format!("compilation failed: {issues}"));
        let program = program.and_then(|program| match misfit(program.result(), results) {
            None => Ok(program),
            Some(why) => Err(why),
        });
        Expression {
            text: text.into(),
            program,
        }
    }

    /// What is wrong with an expression, whatever it gives.
    pub fn issues(&self, text: &str) -> Option<String> {
        self.environment
            .compile(text)
            .err()
            .map(|issues| issues.to_string())
    }
}

/// Why an expression does not give what is wanted; no types mean anything.
fn misfit(found: &Type, wanted: &[Type]) -> Option<String> {
    if wanted.is_empty() || wanted.contains(found) {
        return None;
    }
    let shown: Vec<&str> = wanted.iter().map(Type::runtime_name).collect();
    let found = if found.runtime_name().contains(['(', '.']) {
        found.to_string()
    } else {
        found.runtime_name().to_owned()
    };
    Some(match shown[..] {
        [one] => format!("must evaluate to {one} but got {found}"),
        _ => format!(
            "must evaluate to one of [{}] but got {found}",
            shown.join(" ")
        ),
    })
}

impl Expression {
    /// What is wrong with it.
    pub fn problem(&self) -> Option<&str> {
        self.program.as_ref().err().map(String::as_str)
    }
}

/// What the expression of a mutation gives.
pub fn result_of(patch_type: &str) -> Type {
    match patch_type {
        "JSONPatch" => Type::list(Type::Message("JSONPatch".into())),
        _ => Type::Message("Object".into()),
    }
}
