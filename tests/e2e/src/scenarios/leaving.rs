//! Pods that are on their way out still serve while nobody else does.

use std::collections::BTreeSet;

use keelson_harness::{Result, Scenario, eventually};
use serde_json::json;

use super::World;
use super::asking::Asker;
use super::services::{service, text};

pub const SCENARIOS: [Scenario<World>; 1] = [Scenario::beside(
    "services-of-pods-that-are-leaving",
    leaving,
)];

fn leaving(world: &World) -> Result<()> {
    let kubectl = world.namespace("leaving")?;
    // It goes only when it is made to, and is ready as long as it is told so.
    let probe = json!({ "exec": { "command": ["test", "!", "-e", "/tmp/away"] }, "periodSeconds": 1, "timeoutSeconds": 10,
        "failureThreshold": 1 });
    let pod = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "web", "labels": { "app": "web" } }, "spec": {
        "terminationGracePeriodSeconds": 600, "imagePullSecrets": [{ "name": "pull" }],
        "containers": [{ "name": "main", "image": world.image("peer:1")?, "readinessProbe": probe,
            "lifecycle": { "preStop": { "exec": { "command": ["sleep", "600"] } } } }] } });
    kubectl.feed("create --filename=-", &pod.to_string())?;
    let mut targets = Vec::new();
    for (name, publishes_unready) in [("strict", false), ("tolerant", true)] {
        let spec = json!({ "selector": { "app": "web" }, "ports": [{ "port": 80 }],
            "publishNotReadyAddresses": publishes_unready });
        targets.push(format!(
            "{}:80",
            text(&service(&kubectl, name, &spec)?, "/spec/clusterIP")?
        ));
    }
    let [strict, tolerant] = [&targets[0], &targets[1]];
    kubectl.run("wait --for=condition=Ready pod/web --timeout=120s")?;
    let (web, node) = (BTreeSet::from(["web".to_owned()]), Asker::Node(2));
    world.served_by(&node, "tcp", strict, &web)?;

    kubectl.run("delete pod web --wait=false")?;
    let slices = "get endpointslices --selector=kubernetes.io/service-name=strict --output=jsonpath={.items[*].endpoints[*].conditions}";
    eventually("the endpoint is leaving", || {
        let conditions = kubectl.run(slices)?;
        if conditions.contains(r#""terminating":true"#) {
            Ok(())
        } else {
            Err(conditions.into())
        }
    })?;
    for target in [strict, tolerant] {
        world.served_by(&node, "tcp", target, &web)?;
    }
    kubectl.run("exec web -- touch /tmp/away")?;
    world.refused(&node, "tcp", strict)?;
    world.served_by(&node, "tcp", tolerant, &web)?;
    kubectl.run("delete pod web --force --grace-period=0")?;
    world.refused(&node, "tcp", tolerant)?;
    kubectl.run("delete service --all").map(drop)
}
