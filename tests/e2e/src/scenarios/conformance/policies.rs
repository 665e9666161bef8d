//! Admission policies at work on Deployments.

use keelson_harness::{Result, eventually};
use serde_json::{Value, json};

use super::collection::{has, is_rejection, merged};
use super::stage::{Spec, Stage};

pub const SPECS: &[Spec] = &[
    ("should validate against a Deployment", |stage| {
        // The message cannot be computed, which must not change the rejection's reason.
        let more = json!({ "expression": "object.spec.replicas > 1", "messageExpression": "'only ' + object.spec.replicas" });
        let here =
            json!({ "expression": format!("namespaceObject.metadata.name == '{}'", stage.name) });
        validates(stage, json!({ "validations": [more, here] }), 2)
    }),
    ("should allow expressions to refer variables", |stage| {
        let variables = json!([
            { "name": "count", "expression": "object.spec.replicas" },
            { "name": "isOdd", "expression": "variables.count % 2 == 1" },
        ]);
        let validations =
            json!([{ "expression": "variables.count > 1" }, { "expression": "variables.isOdd" }]);
        validates(
            stage,
            json!({ "variables": variables, "validations": validations }),
            3,
        )
    }),
    ("should mutate a Deployment", |stage| {
        mutates(
            stage,
            "Object{spec: Object.spec{replicas: 1337}}",
            json!({ "spec": { "replicas": 1337 } }),
        )
    }),
    ("should mutate a Deployment with annotations", |stage| {
        let expression = "\n\tObject{\n\t\tmetadata: Object.metadata{\n\t\t\tannotations: {\"by\": \"policy\"}\n\t\t}\n\t}";
        mutates(
            stage,
            expression,
            json!({ "metadata": { "annotations": { "by": "policy" } } }),
        )
    }),
];

/// Binds a policy of the kind to the Deployments of the stage.
fn enforce(stage: &Stage, kind: &str, policy: Value, binding: Value) -> Result<()> {
    let here = json!({ "namespaceSelector": { "matchLabels": { "kubernetes.io/metadata.name": stage.name } } });
    let rule = json!({
        "operations": ["CREATE", "UPDATE"], "apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["deployments"],
    });
    let constraints = merged(json!({ "resourceRules": [rule] }), here.clone());
    let policy = merged(policy, json!({ "matchConstraints": constraints }));
    let binding = merged(
        binding,
        json!({ "policyName": stage.name, "matchResources": here }),
    );
    stage.put(kind, &stage.name, json!({ "spec": policy }))?;
    stage
        .put(
            &format!("{kind}Binding"),
            &stage.name,
            json!({ "spec": binding }),
        )
        .map(drop)
}

/// A Deployment or a ReplicaSet whose pods wait at a gate.
fn workload(stage: &Stage, replicas: u32) -> Result<Value> {
    let labels = json!({ "app": "gated" });
    let gated = json!({ "metadata": { "labels": labels }, "spec": { "schedulingGates": [{ "name": "example.com/shut" }] } });
    let template = merged(stage.pod("true")?, gated);
    Ok(
        json!({ "spec": { "replicas": replicas, "selector": { "matchLabels": labels }, "template": template } }),
    )
}

/// Creates and deletes a Deployment until the policy is in force. It is paused, or each try would
/// make all its pods.
fn until_in_force(stage: &Stage, wanted: &Value) -> Result<()> {
    let deployments = stage.all("Deployment");
    let probe = merged(
        workload(stage, 1)?,
        json!({ "metadata": { "name": "probe" }, "spec": { "paused": true } }),
    );
    eventually(&format!("a Deployment is answered with {wanted}"), || {
        let response = deployments.offer("POST", "", &probe)?;
        if is_rejection(&response) {
            assert!(has(&response, wanted), "{response}");
        } else {
            deployments.delete("probe")?;
        }
        if has(&response, wanted) {
            Ok(())
        } else {
            Err(response.to_string().into())
        }
    })
}

fn validates(stage: &Stage, policy: Value, enough: u32) -> Result<()> {
    enforce(
        stage,
        "ValidatingAdmissionPolicy",
        policy,
        json!({ "validationActions": ["Deny"] }),
    )?;
    until_in_force(stage, &json!({ "status": "Failure", "reason": "Invalid" }))?;
    stage.put("Deployment", "enough", workload(stage, enough)?)?;
    stage
        .put("ReplicaSet", "unchecked", workload(stage, 1)?)
        .map(drop)
}

fn mutates(stage: &Stage, expression: &str, wanted: Value) -> Result<()> {
    let mutation = json!({ "patchType": "ApplyConfiguration", "applyConfiguration": { "expression": expression } });
    let policy = json!({ "reinvocationPolicy": "Never", "mutations": [mutation] });
    enforce(stage, "MutatingAdmissionPolicy", policy, json!({}))?;
    until_in_force(stage, &wanted)
}
