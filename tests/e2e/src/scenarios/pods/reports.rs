//! What the node agent reports holds: also against what others wrote meanwhile, and to the end.

use keelson_harness::{Result, Scenario};
use serde_json::json;

use super::create;
use crate::scenarios::World;

pub const SCENARIOS: [Scenario<World>; 1] = [Scenario::alone("pods-reports", reports)];

fn reports(world: &mut World) -> Result<()> {
    let kubectl = world.namespace("reports")?;
    // It takes its time to end, and says at once that it serves nobody any more.
    let script =
        "trap 'rm /tmp/ready; while :; do sleep 1; done' TERM; touch /tmp/ready; sleep 1000 & wait";
    let spec = json!({ "terminationGracePeriodSeconds": 120, "containers": [{
        "name": "main", "image": world.image("busybox:1")?, "command": ["sh", "-c", script],
        "readinessProbe": { "exec": { "command": ["cat", "/tmp/ready"] }, "periodSeconds": 1, "failureThreshold": 1 },
    }] });
    create(&kubectl, "slow", spec)?;
    kubectl.run("wait pod/slow --for=condition=Ready --timeout=60s")?;

    // As the node controller writes after an outage.
    let unready = |status: &str| {
        json!({"status": {"conditions": [{"type": "Ready", "status": status}]}}).to_string()
    };
    for (what, status) in [("pod/slow", "False"), ("node/node-2", "Unknown")] {
        kubectl.run_words(&[
            "patch",
            what,
            "--subresource=status",
            "--patch",
            &unready(status),
        ])?;
        kubectl.run(&format!("wait {what} --for=condition=Ready --timeout=60s"))?;
    }

    kubectl.run("delete pod slow --wait=false")?;
    kubectl.run("wait pod/slow --for=condition=Ready=False --timeout=60s")?;
    let slow = kubectl.get("pod slow")?;
    assert!(
        slow["status"]["containerStatuses"][0]["state"]["running"].is_object(),
        "it ended too early: {slow}"
    );
    kubectl.run("delete pod slow --grace-period=1").map(drop)
}
