//! Rules for the objects of custom kinds: their schema, and what upstream asks of every one of
//! them.

use apiserver_expressions::rules::Rules;
use apiserver_registry::{Context, Strategy, at};
use apiserver_schema::structural::Schema;
use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path, meta, names};
use keelson_objects::field::{ErrorKind, FieldError};
use serde_json::Value;

use super::definition::Scale;
use super::embedded;

/// What replicas are stored as.
const MAX_REPLICAS: i64 = i32::MAX as i64;

pub struct Instances {
    pub scale: Option<Scale>,
    pub rules: Rules,
}

impl Strategy for Instances {
    fn allow_unconditional_update(&self) -> bool {
        false
    }

    fn validate(&self, context: &Context<'_>, object: &Value) -> Vec<FieldError> {
        self.check(context, object, None)
    }

    fn validate_whole_update(
        &self,
        context: &Context<'_>,
        object: &Value,
        old: &Value,
    ) -> Vec<FieldError> {
        self.check(context, object, Some(old))
    }

    fn validate_status_update(
        &self,
        context: &Context<'_>,
        object: &Value,
        old: &Value,
    ) -> Vec<FieldError> {
        let Some(schema) = schema(context) else {
            return Vec::new();
        };
        let mut errors = Errors::new();
        if let (Some(status), Some(of_status)) = (object.get("status"), schema.property("status")) {
            errors.extend(of_status.validate(status, old.get("status"), "status"));
        }
        self.check_scale_status(object, &mut errors);
        errors.extend(lists(schema, object, Some(old)));
        self.ask_rules(context, schema, object, Some(old), errors)
    }

    fn warnings(&self, context: &Context<'_>, object: &Value, old: Option<&Value>) -> Vec<String> {
        let finalizers = |object: &Value| -> Vec<String> {
            object
                .sub("metadata")
                .strings("finalizers")
                .map(str::to_owned)
                .collect()
        };
        let known = old.map(finalizers).unwrap_or_default();
        let mut new: Vec<String> = finalizers(object)
            .into_iter()
            .filter(|name| !known.contains(name))
            .collect();
        new.sort();
        let mut warnings: Vec<String> = new
            .iter()
            .flat_map(|name| warnings_about_finalizer(name))
            .collect();
        warnings.append(&mut context.remarks.lock());
        warnings
    }
}

fn schema<'c>(context: &Context<'c>) -> Option<&'c Schema> {
    context.kind.form.as_ref().map(|form| form.schema())
}

/// Rejects duplicate items in lists, unless the old object already had duplicates.
fn lists(schema: &Schema, object: &Value, old: Option<&Value>) -> Vec<FieldError> {
    match old {
        Some(old) if !schema.check_lists(old).is_empty() => Vec::new(),
        _ => schema.check_lists(object),
    }
}

impl Instances {
    fn check(&self, context: &Context<'_>, object: &Value, old: Option<&Value>) -> Vec<FieldError> {
        let Some(schema) = schema(context) else {
            return Vec::new();
        };
        let mut errors = Errors::new();
        errors.extend(schema.validate(object, old, ""));
        if let Some(scale) = &self.scale {
            check_replicas(object, &scale.spec_replicas_path, &mut errors);
        }
        self.check_scale_status(object, &mut errors);
        embedded::check(schema, object, &mut errors);
        errors.extend(lists(schema, object, old));
        self.ask_rules(context, schema, object, old, errors)
    }

    /// The rules are asked about what has the types that they were written for.
    fn ask_rules(
        &self,
        context: &Context<'_>,
        schema: &Schema,
        object: &Value,
        old: Option<&Value>,
        errors: Errors,
    ) -> Vec<FieldError> {
        let mut errors = errors.into_vec();
        let is_misshapen = |error: &FieldError| {
            matches!(
                error.kind,
                ErrorKind::NotSupported
                    | ErrorKind::Required
                    | ErrorKind::TooLong
                    | ErrorKind::TooMany
                    | ErrorKind::TypeInvalid
            )
        };
        if !errors.iter().any(is_misshapen) {
            let verdict = self.rules.evaluate(schema, object, old);
            errors.extend(verdict.errors);
            *context.remarks.lock() = verdict.warnings;
        } else if !self.rules.is_empty(schema) {
            let detail = "some validation rules were not checked because the object was invalid; correct the existing errors to \
                          complete validation";
            let (field, detail) = ("<nil>".to_owned(), detail.to_owned());
            errors.push(FieldError {
                kind: ErrorKind::Invalid,
                field,
                bad_value: Some(Value::Null),
                detail,
            });
        }
        errors
    }

    fn check_scale_status(&self, object: &Value, errors: &mut Errors) {
        let Some(scale) = &self.scale else { return };
        check_replicas(object, &scale.status_replicas_path, errors);
        if let Some(path) = &scale.label_selector_path {
            let selector = at(object, path.trim_start_matches('.'));
            if !selector.is_null() && !selector.is_string() {
                errors.invalid(&Path::root(path), "", mistyped(path, selector, "string"));
            }
        }
    }
}

fn check_replicas(object: &Value, path: &str, errors: &mut Errors) {
    let value = at(object, path.trim_start_matches('.'));
    let root = Path::root(path);
    match value.as_i64() {
        None if value.is_null() => {}
        None => errors.invalid(&root, 0, mistyped(path, value, "int64")),
        Some(replicas) if replicas < 0 => {
            errors.invalid(&root, replicas, "should be a non-negative integer")
        }
        Some(replicas) if replicas > MAX_REPLICAS => {
            errors.invalid(
                &root,
                replicas,
                format!("should be less than or equal to {MAX_REPLICAS}"),
            );
        }
        Some(_) => {}
    }
}

fn mistyped(path: &str, value: &Value, wanted: &str) -> String {
    let found = match value {
        Value::Null => "<nil>",
        Value::Bool(_) => "bool",
        Value::Number(_) => "float64",
        Value::String(_) => "string",
        Value::Array(_) => "[]interface {}",
        Value::Object(_) => "map[string]interface {}",
    };
    format!("{path} accessor error: {value} is of the type {found}, expected {wanted}")
}

fn warnings_about_finalizer(name: &str) -> Vec<String> {
    let tell = |message: &str| format!("metadata.finalizers: {name:?}: {message}");
    let mut warnings: Vec<String> = names::qualified_name(name)
        .iter()
        .map(|message| tell(message))
        .collect();
    if !name.contains('/') && !meta::is_standard_finalizer(name) {
        let path = if name.contains('.') {
            " including a path (/)"
        } else {
            ""
        };
        warnings.push(tell(&format!(
            "prefer a domain-qualified finalizer name{path} to avoid accidental conflicts with other finalizer writers"
        )));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn replicas_are_numbers_that_fit() {
        let table = [
            (json!({}), None),
            (json!({"spec": {"replicas": 3}}), None),
            (
                json!({"spec": {"replicas": -1}}),
                Some("should be a non-negative integer"),
            ),
            (
                json!({"spec": {"replicas": 3_000_000_000_i64}}),
                Some("should be less than or equal to 2147483647"),
            ),
            (
                json!({"spec": {"replicas": "x"}}),
                Some(r#".spec.replicas accessor error: "x" is of the type string, expected int64"#),
            ),
        ];
        for (object, expected) in table {
            let mut errors = Errors::new();
            check_replicas(&object, ".spec.replicas", &mut errors);
            assert_eq!(
                errors.into_vec().first().map(|error| error.detail.as_str()),
                expected,
                "{object}"
            );
        }
    }

    #[test]
    fn finalizers_should_have_a_domain() {
        assert!(
            warnings_about_finalizer("example.com/hold").is_empty()
                && warnings_about_finalizer("orphan").is_empty()
        );
        assert!(warnings_about_finalizer("hold.example.com")[0].contains("including a path (/)"));
    }
}
