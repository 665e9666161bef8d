//! What people do to a pod that runs: look into it, and give it more.

use keelson_harness::{Kubectl, Result, Scenario, eventually};
use serde_json::json;

use super::{create, idle, phase, ready, shell, shows};
use crate::scenarios::World;

pub const SCENARIOS: [Scenario<World>; 2] = [
    Scenario::beside("pods-debugged-and-resized", debugged_and_resized),
    Scenario::beside("pods-memory-limits", memory_limits),
];

const MEMORY_LIMIT: &str = "cd /sys/fs/cgroup; cat memory.max || cat memory/memory.limit_in_bytes";

fn debugged_and_resized(world: &World) -> Result<()> {
    let kubectl = world.namespace("debugged")?;
    let image = world.image("busybox:1")?;
    let mut spec = idle(world)?;
    spec["nodeName"] = "node-1".into();
    spec["containers"][0]["resources"] = json!({ "limits": { "memory": "64Mi" } });
    create(&kubectl, "patient", spec)?;
    phase(&kubectl, "patient", "Running")?;

    kubectl.run(&format!(
        "debug patient --image={image} --container=look --target=main --profile=general -- ps"
    ))?;
    eventually("the added container sees the other's processes", || {
        let seen = kubectl.run("logs patient --container=look")?;
        if seen.contains("sleep 3600") {
            Ok(())
        } else {
            Err(seen.into())
        }
    })?;

    resize(&kubectl, "patient", "128Mi")?;
    shows(
        &kubectl,
        "patient",
        "/status/containerStatuses/0/resources/limits/memory",
        &json!("128Mi"),
    )?;
    assert_eq!(
        shell(&kubectl, "patient", MEMORY_LIMIT)?,
        (128 << 20).to_string()
    );
    shows(
        &kubectl,
        "patient",
        "/status/containerStatuses/0/restartCount",
        &json!(0),
    )?;

    let pods = kubectl.run("get --raw=/api/v1/nodes/node-1/proxy/pods")?;
    assert!(pods.contains("\"patient\""), "{pods}");
    kubectl.run("delete pod patient").map(drop)
}

fn resize(kubectl: &Kubectl, name: &str, memory: &str) -> Result<()> {
    let patch = json!({ "spec": { "containers": [{ "name": "main", "resources": { "limits": { "memory": memory } } }] } });
    kubectl
        .run(&format!(
            "patch pod {name} --subresource=resize --patch={patch}"
        ))
        .map(drop)
}

fn memory_limits(world: &World) -> Result<()> {
    let kubectl = world.namespace("memory-limits")?;
    let mut whole = idle(world)?;
    whole["resources"] = json!({ "limits": { "cpu": "100m", "memory": "64Mi" } });
    create(&kubectl, "whole", whole)?;
    let mut hungry = idle(world)?;
    let main = &mut hungry["containers"][0];
    // The buffer stays for as long as nobody reads the pipe.
    main["command"] = json!([
        "sh",
        "-c",
        "dd if=/dev/zero bs=40M count=1 | (test $(head -c1 | wc -c) = 1 && touch /tmp/full && sleep 3600; exit 1)"
    ]);
    main["readinessProbe"] =
        json!({ "exec": { "command": ["test", "-e", "/tmp/full"] }, "periodSeconds": 1 });
    main["resources"] = json!({ "requests": { "memory": "16Mi" }, "limits": { "memory": "24Mi" } });
    create(&kubectl, "hungry", hungry)?;

    phase(&kubectl, "whole", "Running")?;
    shows(&kubectl, "whole", "/status/qosClass", &json!("Guaranteed"))?;
    assert_eq!(
        shell(&kubectl, "whole", MEMORY_LIMIT)?,
        (64 << 20).to_string()
    );
    let more = json!({ "memory": "80Mi" });
    let patch = json!({ "spec": { "resources": { "requests": more, "limits": more } } });
    kubectl.run(&format!(
        "patch pod whole --subresource=resize --patch={patch}"
    ))?;
    shows(
        &kubectl,
        "whole",
        "/status/resources/limits/memory",
        &json!("80Mi"),
    )?;
    shows(
        &kubectl,
        "whole",
        "/status/allocatedResources/memory",
        &json!("80Mi"),
    )?;
    assert_eq!(
        shell(&kubectl, "whole", MEMORY_LIMIT)?,
        (80 << 20).to_string()
    );

    shows(
        &kubectl,
        "hungry",
        "/status/containerStatuses/0/state/waiting/reason",
        &json!("CrashLoopBackOff"),
    )?;
    resize(&kubectl, "hungry", "96Mi")?;
    ready(&kubectl, "pod/hungry")?;
    resize(&kubectl, "hungry", "24Mi")?;
    eventually("a limit below what is in use is not set", || {
        let conditions = kubectl.get("pod hungry")?["status"]["conditions"].to_string();
        if conditions.contains("below current usage") {
            Ok(())
        } else {
            Err(conditions.into())
        }
    })?;
    assert_eq!(
        shell(&kubectl, "hungry", MEMORY_LIMIT)?,
        (96 << 20).to_string()
    );
    kubectl.run("delete pods --all").map(drop)
}
