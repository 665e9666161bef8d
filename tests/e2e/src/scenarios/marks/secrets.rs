//! Everything that can go wrong with a Secret: in a request, in a manifest, and in the pods that
//! use it.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keelson_harness::{Result, eventually};
use serde_json::{Value, json};

use super::{ADMIN, OWNER, SECRET, World, send};

/// Each pod, with what its events or its status say in the end.
fn pods() -> [(&'static str, Value, &'static str); 8] {
    let shout =
        json!({ "exec": { "command": ["sh", "-c", "echo failed with $password; exit 1"] } });
    let mount = |expression| json!({ "volumeMounts": [{ "name": "v", "mountPath": "/v", "subPathExpr": expression }] });
    [
        ("marked", json!({}), "Container started"),
        (
            "nul",
            json!({ "envFrom": [{ "secretRef": { "name": "binary" } }] }),
            "variable binary has a NUL byte",
        ),
        (
            "program",
            json!({ "command": ["$(password)"] }),
            "executable file not found",
        ),
        (
            "program-path",
            json!({ "command": ["$(path)"] }),
            "no such file",
        ),
        (
            "program-lines",
            json!({ "command": ["$(lines)"] }),
            "executable file not found",
        ),
        ("sub-path", mount("$(path)"), "must not be an absolute path"),
        (
            "hook",
            json!({ "lifecycle": { "postStart": shout } }),
            "PostStartHook failed",
        ),
        (
            "probe",
            json!({ "readinessProbe": shout }),
            "failed with (hidden)",
        ),
    ]
}

pub fn plant(world: &World) -> Result<()> {
    let (kubectl, mark) = (world.namespace("ours")?, SECRET.0);
    kubectl.run("create rolebinding owner --clusterrole=admin --user=owner")?;
    kubectl.run("create rolebinding viewer --clusterrole=view --user=viewer")?;
    kubectl.run("create namespace audited")?;
    let values =
        json!({ "password": mark, "path": format!("/{mark}"), "lines": format!("a\"\n{mark}\té") });
    let secret = |name| json!({ "apiVersion": "v1", "kind": "Secret", "metadata": { "name": name }, "stringData": values });
    for namespace in ["ours", "audited"] {
        kubectl
            .within(namespace)
            .feed("apply --filename=-", &secret("marked").to_string())?;
    }
    let binary = json!({ "metadata": { "name": "binary" }, "data": { "binary": STANDARD.encode(format!("{mark}\0")) } });
    kubectl
        .api
        .call("POST", "/api/v1/namespaces/ours/secrets", Some(&binary))?;
    for (name, mut container, _) in pods() {
        let usual = json!({ "name": "c", "image": world.image("busybox:1")?, "command": ["sleep", "1000"],
            "envFrom": [{ "secretRef": { "name": "marked" } }] });
        for (field, value) in usual.as_object().into_iter().flatten() {
            if container[field].is_null() {
                container[field] = value.clone();
            }
        }
        let spec = json!({ "containers": [container], "terminationGracePeriodSeconds": 0, "volumes": [{ "name": "v" }] });
        let pod = json!({ "metadata": { "name": name }, "spec": spec });
        kubectl
            .api
            .call("POST", "/api/v1/namespaces/ours/pods", Some(&pod))?;
    }
    let manifests = world.cluster.root().join("var/lib/keelson/manifests");
    std::fs::create_dir_all(&manifests)?;
    for (index, document) in bad_documents().iter().enumerate() {
        std::fs::write(manifests.join(format!("{index}.yaml")), document)?;
    }
    Ok(())
}

fn bad_documents() -> Vec<String> {
    let values = [
        "*MARK",
        "!!int MARK",
        "[MARK]",
        "{a: MARK}",
        "\"MARK",
        "MARK: x",
        "MARK\n  port: 5432",
        "MARK\ndata: {a: MARK!}",
    ];
    let head = "apiVersion: v1\nkind: Secret\nmetadata: {name: marked}\nstringData:\n  password: ";
    values
        .map(|value| format!("{head}{}\n", value.replace("MARK", SECRET.0)))
        .into()
}

pub fn send_bad_ones(world: &World) -> Result<()> {
    let (api, mark) = (world.kubectl()?.api, SECRET.0);
    let mut bodies = Vec::new();
    for document in bad_documents()
        .into_iter()
        .chain([format!("{mark}: ["), format!("{{\"a\":\"{mark}")])
    {
        for (method, media_type) in [
            ("POST", "yaml"),
            ("PUT", "json"),
            ("PATCH", "apply-patch+yaml"),
        ] {
            bodies.push((method, media_type, document.clone()));
        }
    }
    let objects = [
        json!({ "stringData": { "password": mark, "port": 5432 } }),
        json!({ "data": { "password": format!("{mark}!") } }),
        json!({ "data": { "$patch": "unknown", "password": mark } }),
        json!({ "stringData": { "bad key": mark } }),
        json!({ "stringData": { ".dockerconfigjson": mark }, "type": "kubernetes.io/dockerconfigjson" }),
        json!({ "stringData": mark }),
        json!({ "strngData": { "password": mark } }),
    ];
    for mut object in objects {
        object["metadata"] = json!({ "name": "marked" });
        for (method, media_type) in [
            ("POST", "json"),
            ("PUT", "json"),
            ("PATCH", "merge-patch+json"),
            ("PATCH", "strategic-merge-patch+json"),
        ] {
            bodies.push((method, media_type, object.to_string()));
        }
    }
    for operation in [
        json!({ "op": "add", "path": "/data/a", "value": [mark] }),
        json!({ "op": "test", "value": mark }),
    ] {
        bodies.push(("PATCH", "json-patch+json", json!([operation]).to_string()));
    }
    for (sender, namespace) in [(OWNER, "ours"), (ADMIN, "audited")] {
        let path = |name| {
            format!(
                "/api/v1/namespaces/{namespace}/secrets{name}?fieldManager=test&fieldValidation=Strict"
            )
        };
        for (method, media_type, body) in &bodies {
            let path = path(if *method == "POST" { "" } else { "/marked" });
            let response = send(&api, sender, method, &path, (media_type, body))?;
            assert!(
                response.starts_with(['4', '5']),
                "{method} {media_type} {body}: {response}"
            );
            SECRET.is_not_in(
                &format!("the response to {method} {media_type} {body}"),
                &response,
            );
        }
        // These errors have the value, for a sender who may read it anyway. The audit log must not.
        for target in ["/metadata/name", "/metadata/uid", "/type", "/kind"] {
            let patch =
                json!([{ "op": "copy", "from": "/data/password", "path": target }]).to_string();
            send(
                &api,
                sender,
                "PATCH",
                &path("/marked"),
                ("json-patch+json", &patch),
            )?;
        }
    }
    Ok(())
}

pub fn until_all_have_failed(world: &World) -> Result<()> {
    let kubectl = world.kubectl()?.within("ours");
    for (name, _, expected) in pods() {
        eventually(&format!("pod {name} reports {expected:?}"), || {
            let events = kubectl.get(&format!(
                "events --field-selector=involvedObject.name={name}"
            ))?;
            let told = format!(
                "{events} {}",
                kubectl.get(&format!("pod {name}"))?["status"]
            );
            SECRET.is_not_in(&format!("what pod {name} reports"), &told);
            if told.contains(expected) {
                Ok(())
            } else {
                Err(told.into())
            }
        })?;
    }
    eventually("the manifests were tried", || {
        let log =
            std::fs::read_to_string(world.cluster.root().join("var/log/keelson/supervisor.log"))?;
        let is_named = |index: usize| log.contains(&format!("/{index}.yaml"));
        if (0..bad_documents().len()).all(is_named) {
            Ok(())
        } else {
            Err(log.into())
        }
    })
}
