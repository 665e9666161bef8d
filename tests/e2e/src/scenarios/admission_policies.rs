//! Admission policies: expressions refuse, warn of and change what a user writes.

use keelson_harness::{Kubectl, Result, Scenario, eventually};
use serde_json::{Value, json};

use super::World;

pub const SCENARIOS: [Scenario<World>; 2] = [
    Scenario::beside("policies-validate", validate),
    Scenario::beside("policies-mutate", mutate),
];

/// Makes a policy with a binding, both only about the kubectl's own namespace, whose name is also
/// theirs.
fn bind(kubectl: &Kubectl, sort: &str, namespace: &str, spec: Value, binding: Value) -> Result<()> {
    let mut spec = spec;
    spec["matchConstraints"] = json!({
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": namespace}},
        "resourceRules": [
            {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE", "UPDATE"], "resources": ["configmaps"]},
        ],
    });
    let mut binding = binding;
    binding["policyName"] = namespace.into();
    let objects = json!({"kind": "List", "apiVersion": "v1", "items": [
        {
            "apiVersion": "admissionregistration.k8s.io/v1", "kind": format!("{sort}AdmissionPolicy"),
            "metadata": {"name": namespace}, "spec": spec,
        },
        {
            "apiVersion": "admissionregistration.k8s.io/v1", "kind": format!("{sort}AdmissionPolicyBinding"),
            "metadata": {"name": namespace}, "spec": binding,
        },
    ]});
    kubectl
        .feed("create --filename=-", &objects.to_string())
        .map(drop)
}

fn unbind(kubectl: &Kubectl, sort: &str, namespace: &str) -> Result<()> {
    let resource = format!("{sort}admissionpolicy");
    kubectl
        .run(&format!(
            "delete {resource}/{namespace} {resource}binding/{namespace}"
        ))
        .map(drop)
}

fn validate(world: &World) -> Result<()> {
    const NAME: &str = "policies-validate";
    let kubectl = world.namespace(NAME)?;
    kubectl.run("create configmap limits --from-literal=most=3")?;
    let spec = json!({
        "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
        "matchConditions": [{"name": "others", "expression": "object.metadata.name != 'limits'"}],
        "variables": [{"name": "size", "expression": "size(object.?data.orValue({}))"}],
        "validations": [{
            "expression": "variables.size <= int(params.data.most)",
            "messageExpression": "object.metadata.name + ' has ' + string(variables.size) + ' entries'",
        }],
    });
    let reference = json!({"name": "limits", "parameterNotFoundAction": "Deny"});
    bind(
        &kubectl,
        "Validating",
        NAME,
        spec,
        json!({"paramRef": reference, "validationActions": ["Deny"]}),
    )?;
    let create = |name: &str, entries: usize| {
        let entries: Vec<String> = (0..entries)
            .map(|entry| format!("--from-literal=e{entry}=x"))
            .collect();
        format!("create configmap {name} {}", entries.join(" "))
    };
    let said = "ValidatingAdmissionPolicy 'policies-validate' with binding 'policies-validate' denied request: \
                large has 4 entries";
    eventually("the policy refuses", || {
        let output = kubectl.attempt(&format!("{} --dry-run=server", create("large", 4)), None)?;
        if output.stderr.contains(said) {
            Ok(())
        } else {
            Err(format!("{output:?}").into())
        }
    })?;
    kubectl.run(&create("small", 3))?;
    let types =
        format!("get validatingadmissionpolicy {NAME} --output=jsonpath={{.status.typeChecking}}");
    assert_eq!(
        kubectl.run(&types)?.trim(),
        "{}",
        "the expressions fit their types"
    );

    let warn = r#"{"spec":{"validationActions":["Warn"]}}"#;
    kubectl.run_words(&[
        "patch",
        "validatingadmissionpolicybinding",
        NAME,
        "--type=merge",
        "--patch",
        warn,
    ])?;
    eventually("the policy warns", || {
        let output = kubectl.attempt(&format!("{} --dry-run=server", create("large", 4)), None)?;
        let is_warning =
            output.succeeded() && output.stderr.contains("Warning: Validation failed for");
        if is_warning {
            Ok(())
        } else {
            Err(format!("{output:?}").into())
        }
    })?;
    unbind(&kubectl, "validating", NAME)
}

fn mutate(world: &World) -> Result<()> {
    const NAME: &str = "policies-mutate";
    let kubectl = world.namespace(NAME)?;
    let spec = json!({
        "reinvocationPolicy": "Never",
        "mutations": [
            {"patchType": "ApplyConfiguration", "applyConfiguration": {
                "expression": "Object{metadata: Object.metadata{labels: {'by': request.userInfo.username.substring(0, 4)}}}",
            }},
            {"patchType": "JSONPatch", "jsonPatch": {
                "expression": "[JSONPatch{op: 'add', path: '/data/name', value: object.metadata.name}]",
            }},
        ],
    });
    bind(&kubectl, "Mutating", NAME, spec, json!({}))?;
    eventually("the policy changes what is written", || {
        kubectl.run("delete configmap changed --ignore-not-found")?;
        kubectl.run("create configmap changed --from-literal=a=b")?;
        let changed = kubectl.get("configmap changed")?;
        let is_labelled = changed["metadata"]["labels"]["by"].is_string();
        if is_labelled && changed["data"]["name"] == "changed" {
            Ok(())
        } else {
            Err(changed.to_string().into())
        }
    })?;
    unbind(&kubectl, "mutating", NAME)
}
