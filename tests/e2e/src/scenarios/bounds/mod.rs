//! What pods take of a node's disks and memory has a bound.

mod disks;
mod logs;
mod memory;

use keelson_harness::{Machine, Result, Scenario, eventually};
use serde_json::{Value, json};

use super::World;
use super::operations::call;

pub(super) const SCENARIOS: [Scenario<World>; 4] = [
    Scenario::beside("bounds-logs", logs::outlive_their_files_and_their_logger),
    Scenario::apart("bounds-logs-of-restarts", logs::after_the_agent_was_down).slow(),
    Scenario::apart("bounds-disks", disks::of_containerd_and_of_logs).slow(),
    Scenario::apart("bounds-memory", memory::of_all_pods_together).slow(),
];

const PODS: &str = "/api/v1/namespaces/default/pods";

/// Creates a pod that runs the script once.
fn run(machine: &Machine, name: &str, image: &str, script: &str) -> Result<()> {
    let container = json!({ "name": "main", "image": image, "command": ["sh", "-ec", script] });
    let spec = json!({ "restartPolicy": "Never", "terminationGracePeriodSeconds": 0, "containers": [container] });
    let pod = json!({ "metadata": { "name": name }, "spec": spec });
    eventually("the pod is taken", || {
        call(machine, "POST", PODS, Some(pod.clone()))
    })
    .map(drop)
}

fn status(machine: &Machine, pod: &str) -> Result<Value> {
    Ok(call(machine, "GET", &format!("{PODS}/{pod}"), None)?["status"].take())
}

/// Waits until what `read` returns contains the text.
fn shows<Seen: ToString>(text: &str, read: impl Fn() -> Result<Seen>) -> Result<()> {
    eventually(text, || {
        let seen = read()?.to_string();
        if seen.contains(text) {
            Ok(())
        } else {
            Err(seen.into())
        }
    })
}

fn until(what: &str, holds: impl Fn() -> Result<bool>) -> Result<()> {
    eventually(what, || {
        if holds()? {
            Ok(())
        } else {
            Err("not yet".into())
        }
    })
}
