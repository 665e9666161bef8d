//! The limits of `why`, `plan`, `trace` and the history.

use keelson_harness::{Result, eventually};
use serde_json::{Value, json};

use super::{Limit, Rejection, Tenant, at_once, config_map};

pub const LIMITS: [Limit; 10] = [
    Limit {
        name: "requests to forget",
        amount: 200,
        error: Some("too many objects were forgotten"),
        send: forget,
    },
    Limit {
        name: "requests of why at once",
        amount: 4,
        error: None,
        send: |tenant, count| {
            at_once(count, || {
                tenant.send("GET", &about(tenant, "why", ""), &[], "")
            })
        },
    },
    Limit {
        name: "causes of why",
        amount: 200,
        error: None,
        send: causes,
    },
    Limit {
        name: "pods that why follows",
        amount: 200,
        error: None,
        send: waiting_pods,
    },
    Limit {
        name: "requests of trace at once",
        amount: 2,
        error: None,
        send: |tenant, count| {
            tenant.admin.run("create service clusterip a --tcp=80")?;
            at_once(count, || {
                tenant.send(
                    "GET",
                    &about(tenant, "trace", "&resource=services&name=a"),
                    &[],
                    "",
                )
            })
        },
    },
    Limit {
        name: "requests of plan at once",
        amount: 1,
        error: None,
        send: |tenant, count| at_once(count, || plan(tenant, vec![deployment(100)])),
    },
    Limit {
        name: "objects of a plan",
        amount: 1000,
        error: Some("1000"),
        send: |tenant, count| {
            let map = |number| json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": format!("m{number}") } });
            plan(tenant, (0..count).map(map).collect())
        },
    },
    Limit {
        name: "new pods of a plan",
        amount: 1500,
        error: Some("than"),
        send: |tenant, count| plan(tenant, vec![deployment(count)]),
    },
    Limit {
        name: "MiB of changes in the history",
        amount: 16,
        error: None,
        send: changes,
    },
    Limit {
        name: "queries of the history at once",
        amount: 4,
        error: None,
        send: |tenant, count| {
            write_changes(tenant, 4)?;
            at_once(count, || {
                tenant.send("GET", &about(tenant, "history", ""), &[], "")
            })
        },
    },
];

pub fn about(tenant: &Tenant, route: &str, more: &str) -> String {
    format!("/keelson/v1/{route}?namespace={}{more}", tenant.name)
}

fn write(tenant: &Tenant, method: &str, name: &str, map: &Value) -> Result<()> {
    tenant
        .admin
        .api
        .call(
            method,
            &tenant.path("/api/v1", &format!("configmaps{name}")),
            Some(map),
        )
        .map(drop)
}

fn plan(tenant: &Tenant, objects: Vec<Value>) -> Result<Rejection> {
    tenant.post(
        "/keelson/v1/plan",
        &json!({ "action": "apply", "namespace": tenant.name, "objects": Value::from(objects) }),
    )
}

fn deployment(replicas: usize) -> Value {
    let labels = json!({ "a": "b" });
    let template = json!({ "metadata": { "labels": labels }, "spec": { "containers": [{ "name": "c", "image": "i" }] } });
    let spec = json!({ "replicas": replicas, "selector": { "matchLabels": labels }, "template": template });
    json!({ "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": "a" }, "spec": spec })
}

/// Each claim waits for a class of its own that does not exist.
fn causes(tenant: &Tenant, count: usize) -> Result<Rejection> {
    for name in (0..count).map(|number| format!("c{number}")) {
        let spec = json!({ "storageClassName": name, "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1" } } });
        let claim = json!({ "metadata": { "name": name }, "spec": spec });
        tenant.admin.api.call(
            "POST",
            &tenant.path("/api/v1", "persistentvolumeclaims"),
            Some(&claim),
        )?;
    }
    eventually("the report is full", || {
        let causes = tenant.get(&about(tenant, "why", ""))?["causes"]
            .as_array()
            .map_or(0, Vec::len);
        if causes == 200 {
            Ok(None)
        } else {
            Err(format!("{causes} causes").into())
        }
    })
}

/// No scheduler has their name, so they cost the cluster little.
fn waiting_pods(tenant: &Tenant, count: usize) -> Result<Rejection> {
    let mut object = deployment(count);
    object["spec"]["template"]["spec"]["schedulerName"] = "none".into();
    let path = tenant.path("/apis/apps/v1", "deployments");
    tenant.admin.api.call("POST", &path, Some(&object))?;
    eventually("the pods are there", || {
        let replicas = tenant.get(&format!("{path}/a"))?["status"]["replicas"].take();
        if replicas == count {
            Ok(())
        } else {
            Err(format!("{replicas} pods").into())
        }
    })?;
    let report = tenant.get(&about(
        tenant,
        "why",
        "&group=apps&resource=deployments&name=a",
    ))?;
    if report["causes"][0].is_object() {
        Ok(None)
    } else {
        Err(report.to_string().into())
    }
}

fn forget(tenant: &Tenant, count: usize) -> Result<Rejection> {
    tenant.grant("forget", "", "podtemplates")?;
    let mut first = None;
    for number in 0..count {
        let path = about(
            tenant,
            "history/forget",
            &format!("&resource=podtemplates&name=t{number}"),
        );
        first = first.or(tenant.send("POST", &path, &[], "")?);
    }
    // The remedy that the error names.
    tenant.admin.api.call(
        "POST",
        "/keelson/v1/history/forget?resource=podtemplates",
        None,
    )?;
    Ok(first)
}

/// Each change shows an old and a new value, which are 1 MB together.
fn write_changes(tenant: &Tenant, count: usize) -> Result<()> {
    write(tenant, "POST", "", &config_map("a", 500_000))?;
    (1..count).try_for_each(|number| write(tenant, "PUT", "/a", &config_map("a", 500_000 + number)))
}

fn changes(tenant: &Tenant, mebibytes: usize) -> Result<Rejection> {
    write_changes(tenant, mebibytes)?;
    let bytes = tenant
        .get(&about(
            tenant,
            "history",
            "&resource=configmaps&name=a&limit=10000",
        ))?
        .to_string()
        .len();
    if bytes <= 17 << 20 {
        Ok(None)
    } else {
        Err(format!("a response of {bytes} bytes").into())
    }
}
