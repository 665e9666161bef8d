//! The Common Expression Language as Kubernetes uses it: in validation rules of custom resources,
//! admission policies and match conditions.
//!
//! An [`Environment`] says what expressions can name. It compiles an expression into a [`Program`],
//! with its types checked and its cost bounded; a program runs any number of times, in any thread,
//! on the values of a [`Scope`]. JSON is read where it stands.
//!
//! It is our own, because the `cel` crate has no types at compile time and no costs, and passed
//! 1,190 of the language's 1,685 tests.
//!
//! ```
//! use keelson_cel::{Environment, Schema, Scope, Value};
//!
//! let environment = Environment::new().json("object", Schema::DYN);
//! let program = environment.compile("object.spec.replicas <= 5").unwrap();
//!
//! let object = serde_json::json!({"spec": {"replicas": 3}});
//! let scope = Scope::new().with(Value::json(&object));
//! let outcome = program.run(&scope);
//! assert!(matches!(outcome.result, Ok(Value::Bool(true))));
//! assert_eq!(outcome.cost, 4);
//!
//! let wrong = environment.compile("object.spec.replicas <= max").unwrap_err();
//! assert!(wrong.to_string().starts_with("ERROR: <input>:1:25: undeclared reference to 'max' (in container '')"));
//! ```
//!
//! Where the form of the JSON is known, a [`Schema`] other than [`Schema::DYN`] gives its fields
//! types: a wrong name is then found when the expression is compiled, and [`Program::estimate`]
//! knows how large lists can get. One run may cost [`PER_CALL_LIMIT`]; what several may cost
//! together is for the caller to add up.

#![forbid(unsafe_code)]

mod authorizer;
mod check;
mod cost;
pub mod device;
mod environment;
mod error;
mod issues;
mod library;
mod program;
mod schema;
mod syntax;
mod types;
mod value;

pub use authorizer::{Authorizer, Check, Decision, Question, Resource, Subject};
pub use cost::{MATCH_CONDITIONS_BUDGET, PER_CALL_LIMIT, RUNTIME_BUDGET, Range};
pub use environment::Environment;
pub use error::Error;
pub use issues::{Issue, Issues};
pub use program::{Outcome, Program, Scope};
pub use schema::{
    Field, List as ListSchema, ListKind, Object, Schema, Shape, escape, is_identifier,
};
pub use types::Type;
pub use value::{Entries, List, Map, Record, Text, Value};

/// Compiles a regular expression as Go reads it, which is what Kubernetes' users write.
///
/// # Errors
/// What is wrong with it.
pub fn regex(pattern: &str) -> Result<regex::Regex, String> {
    library::regex::compile(pattern)
}
