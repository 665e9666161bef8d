//! `status.typeChecking`: what is wrong with a policy's expressions, going by the schemas of the
//! kinds that it is about.

use std::sync::Arc;

use apiserver_expressions::{Compiler, Names, Variables, schema_of};
use apiserver_registry::{Kind, Registry};
use apiserver_validation::fields::Fields;
use keelson_objects::meta;
use serde_json::{Value, json};

/// No more kinds are looked at, as upstream.
const MAX_KINDS: usize = 10;

/// The status after the expressions were looked at.
pub fn status(registry: &Registry, spec: &Value, generation: i64) -> Value {
    let warnings = warnings(registry, spec);
    let checked = if warnings.is_empty() {
        json!({})
    } else {
        json!({ "expressionWarnings": warnings })
    };
    json!({ "observedGeneration": generation, "typeChecking": checked })
}

fn warnings(registry: &Registry, spec: &Value) -> Vec<Value> {
    let compilers = compilers(registry, spec);
    let mut warnings = Vec::new();
    for (index, validation) in spec.items("validations").iter().enumerate() {
        for field in ["expression", "messageExpression"] {
            let text = validation.text(field);
            let issues =
                compilers
                    .iter()
                    .filter(|_| !text.is_empty())
                    .filter_map(|(kind, compiler)| {
                        let issues = compiler.issues(text)?;
                        let api_version = meta::join_api_version(&kind.group, &kind.version);
                        let slash = if kind.group.is_empty() { "/" } else { "" };
                        Some(format!(
                            "{slash}{api_version}, Kind={}: {issues}\n",
                            kind.kind
                        ))
                    });
            let issues: Vec<String> = issues.collect();
            if !issues.is_empty() {
                let path = format!("spec.validations[{index}].{field}");
                warnings.push(json!({ "fieldRef": path, "warning": issues.join("\n") }));
            }
        }
    }
    warnings
}

/// One for each kind.
fn compilers(registry: &Registry, spec: &Value) -> Vec<(Arc<Kind>, Compiler)> {
    let names = Names {
        params: spec.present("paramKind"),
        authorizer: true,
        patches: false,
    };
    let (group, version) = meta::split_api_version(spec.sub("paramKind").text("apiVersion"));
    let of_parameters = registry
        .present()
        .find_kind(group, version, spec.sub("paramKind").text("kind"))
        .cloned();
    let of_parameters = of_parameters.and_then(|kind| schema_of(&kind));
    let compiler = |kind: Arc<Kind>| {
        let parameters = of_parameters.clone().unwrap_or(keelson_cel::Schema::DYN);
        let compiler = Compiler::with_schemas(names, schema_of(&kind)?, parameters);
        let variables = Variables::compile(compiler.clone(), spec.items("variables"));
        Some((kind, variables.known_to(compiler)))
    };
    kinds(
        registry,
        spec.sub("matchConstraints").items("resourceRules"),
    )
    .into_iter()
    .filter_map(compiler)
    .collect()
}

/// Returns the kinds that the rules name without wildcards.
fn kinds(registry: &Registry, rules: &[Value]) -> Vec<Arc<Kind>> {
    let mut found: Vec<Arc<Kind>> = Vec::new();
    for rule in rules {
        let is_vague = |field| rule.strings(field).any(|name| name.contains('*'));
        if is_vague("apiGroups") || is_vague("apiVersions") {
            continue;
        }
        for group in rule.strings("apiGroups") {
            for version in rule.strings("apiVersions") {
                let named = rule
                    .strings("resources")
                    .filter_map(|resource| registry.served(group, version, resource));
                found.extend(named);
            }
        }
    }
    let name = |kind: &Kind| (kind.group.clone(), kind.version.clone(), kind.kind.clone());
    found.sort_by_key(|kind| name(kind));
    found.dedup_by_key(|kind| name(kind));
    found.truncate(MAX_KINDS);
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_fields_and_types_are_told_for_each_kind() {
        let registry = Registry::new(crate::all());
        let rule = |group: &str, resource: &str| json!({"apiGroups": [group], "apiVersions": ["v1"], "resources": [resource]});
        let spec = |validation: Value| {
            json!({
                "matchConstraints": {"resourceRules": [rule("apps", "deployments"), rule("", "*"), rule("", "pods/exec")]},
                "variables": [{"name": "replicas", "expression": "object.spec.replicas"}],
                "validations": [validation],
            })
        };
        let good = json!({"expression": "variables.replicas > 1 && object.spec.template.spec.containers.all(c, c.name != '')"});
        assert_eq!(
            status(&registry, &spec(good), 2),
            json!({"observedGeneration": 2, "typeChecking": {}})
        );
        let bad = json!({"expression": "variables.replicas > '1'"});
        assert_eq!(
            status(&registry, &spec(bad), 1)["typeChecking"]["expressionWarnings"],
            json!([{
                "fieldRef": "spec.validations[0].expression",
                "warning": "apps/v1, Kind=Deployment: ERROR: <input>:1:20: found no matching overload for '_>_' applied to \
                            '(int, string)'\n | variables.replicas > '1'\n | ...................^\n",
            }])
        );
        let bad = json!({"expression": "true", "messageExpression": "object.spec.strength"});
        let told = status(&registry, &spec(bad), 1);
        let told = told["typeChecking"]["expressionWarnings"][0]["warning"]
            .as_str()
            .unwrap_or_default();
        assert!(told.contains("undefined field 'strength'"), "{told}");
    }
}
