//! What an object is after one mutation of a policy.

use apiserver_expressions::{Compiler, Expression, Input, Names, Run, Variables, result_of};
use apiserver_schema::managed_fields::{SchemaNode, overlay};
use apiserver_schema::patch;
use apiserver_validation::fields::Fields;
use keelson_cel::{List, RUNTIME_BUDGET, Value};
use serde_json::Value as Json;

use super::super::policies::Rules;

pub struct Mutations {
    pub mutations: Vec<Mutation>,
    /// `reinvocationPolicy: IfNeeded`: it wants to see what others change after it.
    pub is_repeatable: bool,
}

pub struct Mutation {
    expression: Expression,
    is_json_patch: bool,
}

impl Rules for Mutations {
    const POLICIES: &'static str = "mutatingadmissionpolicies";
    const BINDINGS: &'static str = "mutatingadmissionpolicybindings";
    const PATCHES: bool = true;

    fn compile(spec: &Json, names: Names, variables: &Variables) -> Mutations {
        let compiler = variables.known_to(Compiler::new(names));
        let mutation = |mutation: &Json| {
            let patch_type = mutation.text("patchType");
            let is_json_patch = patch_type == "JSONPatch";
            let field = if is_json_patch {
                "jsonPatch"
            } else {
                "applyConfiguration"
            };
            let text = mutation.sub(field).text("expression").trim();
            Mutation {
                expression: compiler.compile(text, &[result_of(patch_type)]),
                is_json_patch,
            }
        };
        Mutations {
            mutations: spec.items("mutations").iter().map(mutation).collect(),
            is_repeatable: spec.text("reinvocationPolicy") == "IfNeeded",
        }
    }
}

/// `schema_node` is how the object's fields are owned.
///
/// # Errors
/// Why it cannot be changed so, in upstream's words.
pub fn mutate(
    mutation: &Mutation,
    variables: &Variables,
    input: &Input<'_>,
    schema_node: SchemaNode<'_>,
) -> Result<Json, String> {
    let mut run = Run::new(input, variables.iter(), RUNTIME_BUDGET);
    let value = run
        .evaluate(&mutation.expression)
        .map_err(|exhausted| exhausted.to_string())??;
    let mut wrong = Vec::new();
    check_names(&value, None, &mut wrong);
    if !wrong.is_empty() {
        return Err(format!("type mismatch: {}", wrong.join("\n")));
    }
    let value = value.to_json().map_err(|error| error.to_string())?;
    if mutation.is_json_patch {
        let mut object = input.object.clone();
        return match patch::json_patch(&mut object, &value) {
            // Its tests say where a patch is to be applied.
            Ok(()) | Err(patch::Error::TestFailed(_)) => Ok(object),
            Err(error) => Err(format!("JSON Patch: {error}")),
        };
    }
    overlay(schema_node, input.object, &value)
        .map_err(|misfit| format!("error applying patch: {misfit}"))
}

/// `Object.spec.template{}` can only stand in the field `template` of an `Object.spec{}`.
fn check_names(value: &Value<'_>, path: Option<&str>, wrong: &mut Vec<String>) {
    match value {
        // Each operation of a JSON patch has a value of its own.
        Value::Struct(record) if &*record.name == "JSONPatch" => {
            record
                .fields
                .iter()
                .for_each(|(_, value)| check_names(value, None, wrong));
        }
        Value::Struct(record) => {
            let path = path.unwrap_or(&record.name);
            if path != &*record.name {
                wrong.push(format!(
                    "unexpected type name {:?}, expected {path:?}, which matches field name path from root Object type",
                    record.name
                ));
            }
            for (name, value) in &record.fields {
                check_names(value, Some(&format!("{path}.{name}")), wrong);
            }
        }
        Value::List(List::Made(items)) => {
            items.iter().for_each(|item| check_names(item, path, wrong))
        }
        Value::Map(keelson_cel::Map::Made(entries)) => {
            entries
                .iter()
                .for_each(|(_, value)| check_names(value, path, wrong));
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn mutated(patch_type: &str, expression: &str, object: &Json) -> Result<Json, String> {
        let field = if patch_type == "JSONPatch" {
            "jsonPatch"
        } else {
            "applyConfiguration"
        };
        let spec =
            json!({"mutations": [{"patchType": patch_type, field: {"expression": expression}}]});
        let variables = Variables::default();
        let names = Names {
            patches: true,
            authorizer: true,
            params: false,
        };
        let rules = Mutations::compile(&spec, names, &variables);
        let input = Input {
            object,
            ..Input::default()
        };
        let deployment = apiserver_schema::builtin().kind("apps", "v1", "Deployment");
        mutate(&rules.mutations[0], &variables, &input, deployment.into())
    }

    #[test]
    fn configurations_are_applied() {
        let object = json!({"metadata": {"name": "web"}, "spec": {"replicas": 2}});
        let applied = |expression: &str| mutated("ApplyConfiguration", expression, &object);
        assert_eq!(
            applied("Object{spec: Object.spec{replicas: object.spec.replicas + 1}}")
                .map(|object| object["spec"].clone()),
            Ok(json!({"replicas": 3}))
        );
        assert_eq!(
            applied("Object{spec: Object.specx{replicas: 1}}"),
            Err("type mismatch: unexpected type name \"Object.specx\", expected \"Object.spec\", which matches field name \
                 path from root Object type"
                .to_owned())
        );
        let atomic =
            "Object{spec: Object.spec{selector: Object.spec.selector{matchLabels: {'l': 'v'}}}}";
        let told = applied(atomic).unwrap_err();
        assert!(
            told.starts_with(
                "error applying patch: invalid ApplyConfiguration: may not mutate atomic"
            ),
            "{told}"
        );
        assert_eq!(
            applied("'tea'"),
            Err("compilation error: must evaluate to Object but got string".to_owned())
        );
    }

    #[test]
    fn patches_are_applied_where_their_tests_hold() {
        let object = json!({"spec": {"replicas": 2}});
        let patched = |expression: &str| mutated("JSONPatch", expression, &object);
        let replace = "JSONPatch{op: 'replace', path: '/spec/replicas', value: 5}";
        assert_eq!(
            patched(&format!("[{replace}]")),
            Ok(json!({"spec": {"replicas": 5}}))
        );
        let test = |value: u8| {
            format!("[JSONPatch{{op: 'test', path: '/spec/replicas', value: {value}}}, {replace}]")
        };
        assert_eq!(patched(&test(2)), Ok(json!({"spec": {"replicas": 5}})));
        assert_eq!(patched(&test(3)), Ok(object.clone()));
        let whole = "[JSONPatch{op: 'add', path: '/spec/template', value: Object.spec.template{spec: \
                     Object.spec.template.spec{hostNetwork: true}}}]";
        assert_eq!(
            patched(whole).map(|object| object["spec"]["template"].clone()),
            Ok(json!({"spec": {"hostNetwork": true}}))
        );
        let told = patched("[JSONPatch{op: 'remove', path: '/spec/none'}]").unwrap_err();
        assert!(
            told.starts_with("JSON Patch: remove operation does not apply"),
            "{told}"
        );
    }
}
