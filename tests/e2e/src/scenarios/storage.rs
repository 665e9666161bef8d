//! Claims get volumes, and what programs write there outlives their pods.

use std::path::PathBuf;

use keelson_harness::{Kubectl, Result, Scenario, eventually};
use serde_json::{Value, json};

use super::World;

pub const SCENARIOS: [Scenario<World>; 1] =
    [Scenario::beside("storage-of-a-new-cluster", new_cluster)];

/// What the documentation has as its first StatefulSet.
fn web(image: &str) -> Value {
    let claim = json!({ "metadata": { "name": "www" }, "spec": { "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Gi" } } } });
    let server = json!({ "name": "nginx", "image": image, "volumeMounts": [{ "name": "www", "mountPath": "/usr/share/nginx/html" }] });
    json!({ "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": { "name": "web" }, "spec": {
        "serviceName": "nginx", "replicas": 2, "selector": { "matchLabels": { "app": "nginx" } },
        "template": { "metadata": { "labels": { "app": "nginx" } }, "spec": { "containers": [server] } },
        "volumeClaimTemplates": [claim],
    } })
}

fn bound(kubectl: &Kubectl, claim: &str) -> Result<String> {
    eventually(&format!("{claim} is bound"), || {
        let claim = kubectl.get(&format!("persistentvolumeclaim {claim}"))?;
        match (
            claim["status"]["phase"].as_str(),
            claim["spec"]["volumeName"].as_str(),
        ) {
            (Some("Bound"), Some(volume)) => Ok(volume.to_owned()),
            _ => Err(claim["status"].to_string().into()),
        }
    })
}

fn new_cluster(world: &World) -> Result<()> {
    let kubectl = world.namespace("storage")?;
    kubectl.feed(
        "apply --filename=-",
        &web(&world.image("nginx:1")?).to_string(),
    )?;
    kubectl.run("rollout status statefulset/web --timeout=180s")?;
    let volumes = [bound(&kubectl, "www-web-0")?, bound(&kubectl, "www-web-1")?];
    let listed = kubectl.run("get persistentvolumeclaims")?;
    assert!(
        listed.contains("standard") && listed.matches("Bound").count() == 2,
        "{listed}"
    );
    for pod in ["web-0", "web-1"] {
        kubectl.run_words(&[
            "exec",
            pod,
            "--",
            "sh",
            "-c",
            "hostname > /usr/share/nginx/html/index.html",
        ])?;
    }

    // The pod comes back where its data is.
    let node = "get pod web-1 --output=jsonpath={.spec.nodeName}";
    let before = kubectl.run(node)?;
    kubectl.run("delete pod web-1")?;
    kubectl.run("rollout status statefulset/web --timeout=180s")?;
    let served = eventually("web-1 serves", || {
        kubectl.run("exec web-1 -- wget -q -O - http://127.0.0.1/")
    })?;
    assert_eq!((served.trim(), kubectl.run(node)?), ("web-1", before));

    // A claim in use stays until its pod is gone; if it wants nothing kept, the volume then goes
    // with its directory.
    let volume = kubectl.get(&format!("persistentvolume {}", volumes[1]))?;
    let directory = PathBuf::from(
        volume["spec"]["local"]["path"]
            .as_str()
            .ok_or("the volume is a directory")?,
    );
    assert!(directory.join("index.html").exists(), "{volume}");
    kubectl.run("annotate persistentvolumeclaim www-web-1 keelson.dev/keep-deleted=0")?;
    kubectl.run(&format!(r"wait persistentvolume/{} --for=jsonpath={{.metadata.annotations.keelson\.dev/keep-deleted}}=0s --timeout=120s", volumes[1]))?;
    kubectl.run("delete persistentvolumeclaim www-web-1 --wait=false")?;
    let listed = kubectl.run("get persistentvolumeclaim www-web-1")?;
    assert!(listed.contains("Terminating"), "{listed}");
    kubectl.run("scale statefulset web --replicas=1")?;
    kubectl.run(&format!(
        "wait --for=delete persistentvolume/{} --timeout=120s",
        volumes[1]
    ))?;
    assert!(!directory.exists(), "the data of a deleted claim is left");

    kubectl.run("delete statefulset web")?;
    assert_eq!(
        bound(&kubectl, "www-web-0")?,
        volumes[0],
        "claims outlive their set"
    );
    kubectl.run("delete persistentvolumeclaim --all").map(drop)
}
