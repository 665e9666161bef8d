//! The limits of CEL expressions and of webhooks. An administrator sets them up, and the tenant's
//! requests make them work.

use keelson_harness::{JsonServer, Result, eventually};
use serde_json::{Value, json};

use super::{Limit, Rejection, Tenant};

const GROUP: &str = "/apis/admissionregistration.k8s.io/v1";
/// Costs [`COST_OF_A_ROUND`] for each round that the object asks for.
const COSTLY: &str =
    "lists.range(int(object.data.rounds)).all(i, lists.range(1000).all(j, j >= 0))";
const COST_OF_A_ROUND: usize = 6020;

pub const LIMITS: [Limit; 7] = [
    Limit {
        name: "CEL: characters",
        amount: 100_000,
        error: Some("exceeds limit"),
        send: |tenant, length| {
            compile(
                tenant,
                format!("[{}1] != []", "1,".repeat((length - 9) / 2)),
            )
        },
    },
    Limit {
        name: "CEL: levels",
        amount: 249,
        error: Some("recursion limit exceeded"),
        send: |tenant, levels| {
            compile(
                tenant,
                format!("{}true{}", "(".repeat(levels), ")".repeat(levels)),
            )
        },
    },
    Limit {
        name: "CEL: cost of one evaluation",
        amount: 1_000_000,
        error: Some("cost limit exceeded"),
        send: |tenant, cost| evaluate(tenant, "validations", 1, cost),
    },
    Limit {
        name: "CEL: cost of all rules",
        amount: 10_000_000,
        error: Some("out of cost budget"),
        send: |tenant, cost| evaluate(tenant, "validations", 110, cost),
    },
    Limit {
        name: "CEL: cost of match conditions",
        amount: 2_500_000,
        error: Some("out of cost budget"),
        send: |tenant, cost| evaluate(tenant, "matchConditions", 41, cost),
    },
    Limit {
        name: "bytes of a webhook's response",
        amount: (16 << 20) - 200,
        error: Some("larger than 16 MiB"),
        send: |tenant, bytes| call_webhook(tenant, "x".repeat(bytes).into()),
    },
    Limit {
        name: "values of a webhook's response",
        amount: 799_990,
        error: Some("800000 values"),
        send: |tenant, values| call_webhook(tenant, vec![0; values].into()),
    },
];

fn own_namespace(tenant: &Tenant) -> Value {
    json!({ "matchLabels": { "kubernetes.io/metadata.name": tenant.name } })
}

fn rules() -> Value {
    json!([{ "apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"] }])
}

fn policy(tenant: &Tenant, expression: String) -> Value {
    let constraints =
        json!({ "namespaceSelector": own_namespace(tenant), "resourceRules": rules() });
    let spec =
        json!({ "matchConstraints": constraints, "validations": [{ "expression": expression }] });
    json!({ "metadata": { "name": tenant.name }, "spec": spec })
}

fn compile(tenant: &Tenant, expression: String) -> Result<Rejection> {
    let created = register(
        tenant,
        "validatingadmissionpolicies",
        &policy(tenant, expression),
    );
    Ok(created.err().map(|error| error.to_string()))
}

fn register(tenant: &Tenant, resource: &str, object: &Value) -> Result<()> {
    tenant
        .admin
        .api
        .call("POST", &format!("{GROUP}/{resource}"), Some(object))
        .map(drop)
}

/// Waits until the ConfigMap `probe` is denied, and then creates another.
fn admit(tenant: &Tenant, rounds: usize) -> Result<Rejection> {
    let create = |name: &str, rounds: usize| {
        let map = json!({ "metadata": { "name": name }, "data": { "rounds": rounds.to_string() } });
        tenant.post(&tenant.path("/api/v1", "configmaps?dryRun=All"), &map)
    };
    eventually("the probe is denied", || match create("probe", 0)? {
        Some(rejection) if rejection.contains("denied") => Ok(()),
        other => Err(format!("{other:?}").into()),
    })?;
    create("a", rounds)
}

/// So many expressions in this list of a policy share the cost.
fn evaluate(tenant: &Tenant, list: &str, count: usize, cost: usize) -> Result<Rejection> {
    let mut policy = policy(tenant, "object.metadata.name != 'probe'".to_owned());
    let costly =
        (0..count).map(|number| json!({ "name": format!("c{number}"), "expression": COSTLY }));
    let given = policy["spec"][list].as_array().cloned().unwrap_or_default();
    policy["spec"][list] = given.into_iter().chain(costly).collect();
    register(tenant, "validatingadmissionpolicies", &policy)?;
    let spec = json!({ "policyName": tenant.name, "validationActions": ["Deny"] });
    register(
        tenant,
        "validatingadmissionpolicybindings",
        &json!({ "metadata": policy["metadata"], "spec": spec }),
    )?;
    admit(tenant, cost / count / COST_OF_A_ROUND)
}

fn call_webhook(tenant: &Tenant, padding: Value) -> Result<Rejection> {
    let server = JsonServer::start_at_address(move |_, review| {
        let request = &review["request"];
        let response = json!({ "uid": request["uid"], "allowed": request["name"] != "probe" });
        let padding = if request["name"] == "a" {
            &padding
        } else {
            &Value::Null
        };
        Ok(
            json!({ "apiVersion": review["apiVersion"], "kind": review["kind"], "response": response, "x": padding }),
        )
    })?;
    let webhook = json!({
        "name": "padded.example.test", "sideEffects": "None", "admissionReviewVersions": ["v1"], "timeoutSeconds": 30,
        "clientConfig": { "url": format!("https://{}/", server.address), "caBundle": server.ca },
        "namespaceSelector": own_namespace(tenant), "rules": rules(),
    });
    let configuration = json!({ "metadata": { "name": tenant.name }, "webhooks": [webhook] });
    register(tenant, "validatingwebhookconfigurations", &configuration)?;
    admit(tenant, 0)
}
