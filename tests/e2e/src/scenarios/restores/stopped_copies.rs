//! The copy of a namespace runs no pod until it is started, and then runs with the settings that
//! the user has corrected.

use keelson_harness::{Machine, Result, eventually};
use serde_json::{Value, json};

use super::{Safe, assert_says, pod_spec};
use crate::scenarios::machines::{load_image, on_machines, refused, until};

const ORIGINAL: &str = "db.shop.svc";
const PASSWORD: &str = "sesame";

pub fn until_they_are_started() -> Result<()> {
    on_machines(["alpha"], |_, [server]| {
        let safe = Safe::new()?;
        server.up()?;
        load_image(server)?;
        fill_original(server)?;
        safe.back_up(server, "all")?;

        // A kind that is missing interrupts the restore.
        server.kubectl("delete crd databases.example.com")?;
        let restore = || safe.restore(server, "all", "--namespace=shop --as=copy");
        refused(restore(), "could not be created");
        refused(
            safe.keelson(server, "restore --start copy"),
            "is unfinished",
        );
        create(server, &definition())?;
        let said = eventually("the restore finishes", restore)?;
        assert_says(
            &said,
            &[
                "deployment/web: spec.template.spec.containers[main].env[DB_HOST].value",
                "podtemplate/stopped-bare: template.spec.containers[main].env[DB_HOST].value",
                "secret/login: data.url",
                "configmap/settings: data.host",
                "database/main: spec.upstream",
                "sudo keelson restore --start copy",
            ],
        );
        assert!(
            !said.contains(PASSWORD) && !said.contains("data.other") && !said.contains("labels"),
            "{said}"
        );

        // An operator creates a Deployment, which is corrected later.
        create(
            server,
            &workload("apps/v1", "Deployment", "operated", "copy"),
        )?;
        assert_stopped(server)?;
        server.kubectl("delete namespace copy")?;
        safe.keelson(server, "undelete namespace/copy")?;
        assert_stopped(server)?;
        server.kubectl("set env deployment/web deployment/operated DB_HOST=db --namespace=copy")?;
        until(2, "operated-", || {
            server.kubectl("get replicasets --namespace=copy --output=name")
        })?;

        assert_says(
            &safe.keelson(server, "restore --start copy")?,
            &["Started the namespace copy"],
        );
        for name in [
            "web-",
            "operated-",
            "db-0",
            "agent-",
            "set-",
            "once-",
            "bare",
        ] {
            until(1, &format!("pod/{name}"), || {
                server.kubectl("get pods --namespace=copy --output=name")
            })?;
        }
        let of_deployments = server
            .kubectl("get replicasets --namespace=copy --selector=part!=set --output=json")?;
        assert!(!of_deployments.contains(ORIGINAL), "{of_deployments}");
        let suspended = server.kubectl(
            "get cronjob/often cronjob/off --namespace=copy --output=jsonpath={..spec.suspend}",
        )?;
        assert_eq!(suspended, "false true");
        assert_says(
            &safe.keelson(server, "restore --start copy")?,
            &["is not stopped"],
        );
        Ok(())
    })
}

/// Waits until the controllers have tried to create pods, and checks that there are none.
fn assert_stopped(server: &Machine) -> Result<()> {
    until(2, "exceeded quota", || {
        server.kubectl("get replicasets --namespace=copy --output=jsonpath={..message}")
    })?;
    assert_eq!(
        server.kubectl("get pods --namespace=copy --output=name")?,
        ""
    );
    Ok(())
}

fn fill_original(server: &Machine) -> Result<()> {
    server.kubectl("create namespace shop")?;
    server.kubectl(&format!(
        "create secret generic login -n shop --from-literal=url=pg://a:{PASSWORD}@{ORIGINAL}/"
    ))?;
    server.kubectl("create configmap settings -n shop --from-literal=host=db.shop --from-literal=other=workshop")?;
    for (kind, name) in [
        ("Deployment", "web"),
        ("StatefulSet", "db"),
        ("DaemonSet", "agent"),
        ("ReplicaSet", "set"),
    ] {
        create(server, &workload("apps/v1", kind, name, "shop"))?;
    }
    let mut template = template("once");
    create(
        server,
        &object("v1", "Pod", "bare", template["spec"].clone()),
    )?;
    template["spec"]["restartPolicy"] = "Never".into();
    let job = json!({ "template": template });
    create(server, &object("batch/v1", "Job", "once", job.clone()))?;
    for (name, suspend) in [("often", false), ("off", true)] {
        let spec =
            json!({ "schedule": "* * * * *", "suspend": suspend, "jobTemplate": { "spec": job } });
        create(server, &object("batch/v1", "CronJob", name, spec))?;
    }
    server.kubectl("autoscale deployment web --namespace=shop --min=1 --max=2")?;
    create(server, &definition())?;
    create(
        server,
        &object(
            "example.com/v1",
            "Database",
            "main",
            json!({ "upstream": ORIGINAL }),
        ),
    )
    .map(drop)
}

/// Creates an object in the namespace that it names.
fn create(server: &Machine, object: &Value) -> Result<String> {
    let namespace = object["metadata"]["namespace"]
        .as_str()
        .unwrap_or("default");
    let words = format!("apply --validate=false --namespace={namespace} --filename=-");
    eventually("the object is taken", || {
        server.within(|| server.cluster.kubectl()?.feed(&words, &object.to_string()))
    })
}

fn object(api_version: &str, kind: &str, name: &str, spec: Value) -> Value {
    json!({ "apiVersion": api_version, "kind": kind, "metadata": { "name": name, "namespace": "shop" }, "spec": spec })
}

fn template(name: &str) -> Value {
    let mut spec = pod_spec("true");
    spec["containers"][0]["env"] = json!([{ "name": "DB_HOST", "value": ORIGINAL }]);
    json!({ "metadata": { "labels": { "app": "shop", "part": name } }, "spec": spec })
}

fn workload(api_version: &str, kind: &str, name: &str, namespace: &str) -> Value {
    let spec =
        json!({ "selector": { "matchLabels": { "part": name } }, "template": template(name) });
    let mut workload = object(api_version, kind, name, spec);
    workload["metadata"]["namespace"] = namespace.into();
    workload["metadata"]["labels"] = json!({ "part": name });
    workload
}

fn definition() -> Value {
    let schema = json!({ "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } });
    json!({ "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": { "name": "databases.example.com" },
        "spec": { "group": "example.com", "scope": "Namespaced", "names": { "plural": "databases", "kind": "Database" },
            "versions": [{ "name": "v1", "served": true, "storage": true, "schema": schema }] } })
}
