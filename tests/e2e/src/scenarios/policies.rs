//! How many of an application's pods there are, and who has to make room: budgets, quotas, load,
//! priorities.

use keelson_harness::{Kubectl, Result, Scenario, eventually};
use serde_json::json;

use super::World;

pub const SCENARIOS: [Scenario<World>; 6] = [
    Scenario::beside("replication-controller", replication_controller),
    Scenario::beside("quotas-and-limits", quotas_and_limits),
    Scenario::beside("load-and-autoscaling", autoscaling),
    Scenario::beside("configuration-rolls-out", configuration),
    Scenario::beside("priority-makes-room", priorities),
    // It drains a node.
    Scenario::alone("drain-keeps-the-budget", |world| drain(world)),
];

/// Asks until what kubectl prints contains the text.
fn says(kubectl: &Kubectl, words: &str, text: &str) -> Result<()> {
    eventually(&format!("kubectl {words} says {text:?}"), || {
        let printed = kubectl.run(words)?;
        if printed.contains(text) {
            Ok(())
        } else {
            Err(printed.into())
        }
    })
}

fn drain(world: &World) -> Result<()> {
    let kubectl = world.namespace("drained")?;
    kubectl.run(&format!(
        "create deployment kept --image={} --replicas=3",
        world.image("nginx:1")?
    ))?;
    kubectl.run("rollout status deployment/kept --timeout=180s")?;
    kubectl.run("create poddisruptionbudget kept --selector=app=kept --min-available=3")?;
    says(
        &kubectl,
        "get poddisruptionbudget kept --output=jsonpath={.status.currentHealthy}",
        "3",
    )?;
    let node = kubectl.run("get pods --output=jsonpath={.items[0].spec.nodeName}")?;
    let drain = format!("drain {node} --ignore-daemonsets --pod-selector=app=kept");
    let refused = kubectl.refused(&format!("{drain} --timeout=2s"), None)?;
    assert!(
        refused.contains("Cannot evict pod as it would violate the pod's disruption budget."),
        "{refused}"
    );
    kubectl.run(
        r#"patch poddisruptionbudget kept --type=merge --patch={"spec":{"minAvailable":2}}"#,
    )?;
    let drained = kubectl.run(&format!("{drain} --timeout=180s"))?;
    assert!(drained.contains("drained"), "{drained}");
    kubectl.run(&format!("uncordon {node}"))?;
    kubectl
        .run("delete namespace drained --wait=false")
        .map(drop)
}

fn replication_controller(world: &World) -> Result<()> {
    let kubectl = world.namespace("replicas")?;
    let container = json!({ "name": "web", "image": world.image("nginx:1")? });
    let controller = json!({ "apiVersion": "v1", "kind": "ReplicationController", "metadata": { "name": "web" }, "spec": {
        "replicas": 1, "selector": { "run": "web" },
        "template": { "metadata": { "labels": { "run": "web" } }, "spec": { "containers": [container] } },
    } });
    kubectl.feed("create --filename=-", &controller.to_string())?;
    kubectl.run("scale replicationcontroller web --replicas=2")?;
    says(
        &kubectl,
        "get replicationcontroller web --output=jsonpath={.status.readyReplicas}",
        "2",
    )?;
    kubectl.run("delete replicationcontroller web")?;
    says(
        &kubectl,
        "get pods --output=jsonpath=<{.items[*].metadata.name}>",
        "<>",
    )
}

fn quotas_and_limits(world: &World) -> Result<()> {
    let kubectl = world.namespace("quotas")?;
    kubectl.run("create quota few --hard=pods=1,requests.cpu=200m")?;
    says(&kubectl, "describe quota few", "requests.cpu  0     200m")?;
    let image = world.image("nginx:1")?;
    let silent = kubectl.refused(&format!("run silent --image={image}"), None)?;
    assert!(
        silent.contains("failed quota: few: must specify requests.cpu for: silent"),
        "{silent}"
    );
    let limits = json!({ "apiVersion": "v1", "kind": "LimitRange", "metadata": { "name": "usual" }, "spec": {
        "limits": [{ "type": "Container", "defaultRequest": { "cpu": "10m" }, "default": { "cpu": "1" } }],
    } });
    kubectl.feed("create --filename=-", &limits.to_string())?;
    kubectl.run(&format!(
        "create deployment web --image={image} --replicas=2"
    ))?;
    says(&kubectl, "describe quota few", "requests.cpu  10m   200m")?;
    says(
        &kubectl,
        "get events --field-selector=reason=FailedCreate",
        "exceeded quota: few, requested: pods=1",
    )?;
    kubectl.run("delete deployment web")?;
    says(&kubectl, "describe quota few", "requests.cpu  0     200m")
}

fn autoscaling(world: &World) -> Result<()> {
    let kubectl = world.namespace("load")?;
    let container = json!({ "name": "busy", "image": world.image("busybox:1")?,
        "command": ["sh", "-c", "while true; do true; done"],
        "resources": { "requests": { "cpu": "20m" }, "limits": { "cpu": "60m" } } });
    let labels = json!({ "app": "busy" });
    let deployment = json!({ "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": "busy" }, "spec": {
        "selector": { "matchLabels": labels }, "template": { "metadata": { "labels": labels }, "spec": {
            "terminationGracePeriodSeconds": 0, "containers": [container],
        } },
    } });
    kubectl.feed("create --filename=-", &deployment.to_string())?;
    kubectl.run("autoscale deployment busy --min=1 --max=2 --cpu-percent=50")?;
    eventually("what the pod uses is measured", || kubectl.run("top pods"))?;
    let nodes = kubectl.run("top nodes")?;
    assert!(nodes.contains("node-1"), "{nodes}");
    says(
        &kubectl,
        "get deployment busy --output=jsonpath={.spec.replicas}",
        "2",
    )?;
    says(
        &kubectl,
        "get events --field-selector=reason=SuccessfulRescale",
        "above target",
    )?;
    kubectl
        .run("delete horizontalpodautoscaler,deployment busy")
        .map(drop)
}

fn configuration(world: &World) -> Result<()> {
    let kubectl = world.namespace("configured")?;
    kubectl.run("create configmap settings --from-literal=colour=red")?;
    kubectl.run(&format!(
        "create deployment web --image={}",
        world.image("nginx:1")?
    ))?;
    kubectl.run("set env deployment/web --from=configmap/settings")?;
    kubectl.run("annotate deployment web keelson.dev/roll-on-config-change=true")?;
    kubectl.run("rollout status deployment/web --timeout=180s")?;
    says(
        &kubectl,
        "get deployment web --output=jsonpath={.metadata.annotations}",
        "keelson.dev/config-seen",
    )?;
    kubectl.run(r#"patch configmap settings --type=merge --patch={"data":{"colour":"blue"}}"#)?;
    says(
        &kubectl,
        "get events --field-selector=reason=ConfigChanged",
        "settings",
    )?;
    kubectl.run("rollout status deployment/web --timeout=180s")?;
    says(&kubectl, "exec deployment/web -- env", "COLOUR=blue")
}

/// On a node with one berth the less important ship leaves.
fn priorities(world: &World) -> Result<()> {
    const BERTH: &str = "example.com~1berth";
    let kubectl = world.namespace("priorities")?;
    let status = format!(
        "patch node node-1 --subresource=status --type=json --patch=[{{\"op\":\"add\",\"path\":\"/status/FIELD/{BERTH}\",\"value\":\"1\"}}]"
    );
    for field in ["capacity", "allocatable"] {
        kubectl.run(&status.replace("FIELD", field))?;
    }
    kubectl.run("create priorityclass urgent --value=1000")?;
    let image = world.image("nginx:1")?;
    let ship = |name: &str, class: &str| {
        let berth = json!({ "example.com/berth": "1" });
        json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name }, "spec": {
            "priorityClassName": class, "terminationGracePeriodSeconds": 1,
            "containers": [{ "name": "ship", "image": image, "resources": { "requests": berth, "limits": berth } }],
        } })
        .to_string()
    };
    kubectl.feed("create --filename=-", &ship("barge", ""))?;
    kubectl.run("wait --for=condition=Ready pod/barge --timeout=180s")?;
    kubectl.feed("create --filename=-", &ship("lifeboat", "urgent"))?;
    kubectl.run("wait --for=condition=Ready pod/lifeboat --timeout=180s")?;
    let left = kubectl.run("get pods --output=name")?;
    assert!(!left.contains("barge"), "{left}");
    says(
        &kubectl,
        "get events --field-selector=reason=Preempted",
        "Preempted by pod",
    )
}
