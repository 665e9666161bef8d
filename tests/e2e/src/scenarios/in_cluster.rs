//! A program in a pod speaks with the API server as every client library does: by the environment
//! and the token of its pod.

use keelson_harness::{Result, Scenario, eventually};
use serde_json::json;

use super::World;

pub const SCENARIOS: [Scenario<World>; 1] = [Scenario::beside(
    "a-client-in-a-pod-has-the-rights-of-its-account",
    python,
)];

/// Python's client. It sees the pods of its namespace and nothing else, also while they come.
const PROGRAM: &str = "
import sys
from kubernetes import client, config, watch

config.load_incluster_config()
api = client.CoreV1Api()
namespace = open('/var/run/secrets/kubernetes.io/serviceaccount/namespace').read()
for event in watch.Watch().stream(api.list_namespaced_pod, namespace, timeout_seconds=60):
    if event['object'].metadata.name == sys.argv[1]:
        print('saw', sys.argv[1])
        break
try:
    api.list_namespaced_pod('kube-system')
except client.ApiException as error:
    print(error.status, error.reason)
";

pub fn python(world: &World) -> Result<()> {
    let kubectl = world.namespace("in-cluster")?;
    kubectl.run("create serviceaccount reader")?;
    kubectl.run("create role reader --verb=list,watch --resource=pods")?;
    kubectl.run("create rolebinding reader --role=reader --serviceaccount=in-cluster:reader")?;
    // Debian's interpreter and its packages, as they are installed on this machine.
    let directories = ["usr", "lib", "lib64"];
    let volumes =
        directories.map(|name| json!({ "name": name, "hostPath": { "path": format!("/{name}") } }));
    let mounts = directories
        .map(|name| json!({ "name": name, "mountPath": format!("/{name}"), "readOnly": true }));
    let pod = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "client" }, "spec": {
        "serviceAccountName": "reader", "restartPolicy": "Never", "imagePullSecrets": [{ "name": "pull" }], "volumes": volumes,
        "containers": [{ "name": "python", "image": world.image("busybox:1")?, "volumeMounts": mounts,
            "command": ["/usr/bin/python3", "-c", PROGRAM, "client"] }] } });
    kubectl.feed("create --filename=-", &pod.to_string())?;
    eventually("the client has said what it saw", || {
        let printed = kubectl.run("logs client")?;
        if printed == "saw client\n403 Forbidden\n" {
            Ok(())
        } else {
            Err(printed.into())
        }
    })?;
    kubectl.run("delete pod client").map(drop)
}
