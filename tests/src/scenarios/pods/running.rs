//! What people do to a pod that runs: look into it, and give it more.

use serde_json::json;

use super::{create, idle, phase, shell, shows};
use crate::harness::{Result, Scenario, eventually};
use crate::scenarios::World;

pub const SCENARIOS: [Scenario<World>; 1] = [Scenario::beside("pods-debugged-and-resized", debugged_and_resized)];

fn debugged_and_resized(world: &World) -> Result<()> {
    let kubectl = world.namespace("debugged")?;
    let image = world.image("busybox:1")?;
    let mut spec = idle(world)?;
    spec["nodeName"] = "node-1".into();
    spec["containers"][0]["resources"] = json!({ "limits": { "memory": "64Mi" } });
    create(&kubectl, "patient", spec)?;
    phase(&kubectl, "patient", "Running")?;

    kubectl.run(&format!("debug patient --image={image} --container=look --target=main --profile=general -- ps"))?;
    eventually("the added container sees the other's processes", || {
        let seen = kubectl.run("logs patient --container=look")?;
        if seen.contains("sleep 3600") { Ok(()) } else { Err(seen.into()) }
    })?;

    let more =
        json!({ "spec": { "containers": [{ "name": "main", "resources": { "limits": { "memory": "128Mi" } } }] } });
    kubectl.run(&format!("patch pod patient --subresource=resize --patch={more}"))?;
    shows(&kubectl, "patient", "/status/containerStatuses/0/resources/limits/memory", &json!("128Mi"))?;
    let limit = shell(&kubectl, "patient", "cd /sys/fs/cgroup; cat memory.max || cat memory/memory.limit_in_bytes")?;
    assert_eq!(limit, (128 << 20).to_string());
    shows(&kubectl, "patient", "/status/containerStatuses/0/restartCount", &json!(0))?;

    let pods = kubectl.run("get --raw=/api/v1/nodes/node-1/proxy/pods")?;
    assert!(pods.contains("\"patient\""), "{pods}");
    kubectl.run("delete pod patient").map(drop)
}
