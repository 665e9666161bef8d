//! Many mistakes below one long key of a map. The path of each would repeat the key.

use keelson_harness::{Result, eventually};
use serde_json::{Value, json};

use super::{Limit, Rejection, Tenant};

pub const LIMITS: [Limit; 3] = [
    Limit {
        name: "long keys: duplicate fields",
        amount: 100,
        error: None,
        send: |tenant, count| {
            let fields =
                Vec::from_iter((0..count).map(|number| format!(r#""{number}":0,"{number}":0"#)))
                    .join(",");
            let body = format!(
                r#"{{"metadata":{{"name":"a"}},"{}":{{{fields}}}}}"#,
                long_key()
            );
            tenant.send(
                "POST",
                &tenant.path("/api/v1", "configmaps"),
                &[("Content-Type", "application/json")],
                body,
            )
        },
    },
    Limit {
        name: "long keys: validation errors",
        amount: 200,
        error: None,
        send: |tenant, count| match create(tenant, json!({ "words": vec![0; count] }))? {
            Some(rejection) if rejection.starts_with("422") => Ok(None),
            other => Err(format!("{other:?}").into()),
        },
    },
    Limit {
        name: "long keys: unknown fields",
        amount: 100,
        error: None,
        send: |tenant, count| {
            create(
                tenant,
                (0..count).map(|number| (number.to_string(), 0)).collect(),
            )
        },
    },
];

fn long_key() -> String {
    "k".repeat(1 << 20)
}

/// An object of a custom kind whose spec is a map, with this value.
fn create(tenant: &Tenant, value: Value) -> Result<Rejection> {
    let group = format!("{}.test", tenant.name);
    let words = json!({ "type": "array", "items": { "type": "string" } });
    let spec = json!({ "type": "object", "additionalProperties": { "type": "object", "properties": { "words": words } } });
    let schema = json!({ "openAPIV3Schema": { "type": "object", "properties": { "spec": spec } } });
    let definition = json!({ "metadata": { "name": format!("things.{group}") }, "spec": {
        "group": group, "scope": "Namespaced", "names": { "plural": "things", "kind": "Thing" },
        "versions": [{ "name": "v1", "served": true, "storage": true, "schema": schema }],
    } });
    tenant.admin.api.call(
        "POST",
        "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
        Some(&definition),
    )?;
    let path = tenant.path(&format!("/apis/{group}/v1"), "things");
    eventually("the kind is served", || {
        tenant.admin.api.call("GET", &path, None)
    })?;
    tenant.grant("create", "*", "things")?;
    let thing = json!({ "apiVersion": format!("{group}/v1"), "kind": "Thing", "metadata": { "name": "a" }, "spec": { long_key(): value } });
    tenant.post(&format!("{path}?dryRun=All"), &thing)
}
