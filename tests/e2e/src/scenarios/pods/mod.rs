//! What pods are made of, and what becomes of them.

mod basics;
mod confinement;
mod connections;
mod device_classes;
mod devices;
mod drivers;
mod endings;
mod extended;
mod from_files;
mod habits;
mod identity;
mod images;
mod monitoring;
mod pressure;
mod probes;
mod reports;
mod running;
mod volumes;

use keelson_harness::{Kubectl, Result, Scenario, eventually};
use serde_json::{Value, json};

use super::World;

pub fn scenarios() -> Vec<Scenario<World>> {
    let mut all = Vec::from(basics::SCENARIOS);
    all.extend(probes::SCENARIOS);
    all.extend(volumes::SCENARIOS);
    all.extend(identity::SCENARIOS);
    all.extend(endings::SCENARIOS);
    all.extend(reports::SCENARIOS);
    all.extend(images::SCENARIOS);
    all.extend(confinement::SCENARIOS);
    all.extend(running::SCENARIOS);
    all.extend(connections::SCENARIOS);
    all.extend(monitoring::SCENARIOS);
    all.extend(habits::SCENARIOS);
    all.extend(drivers::SCENARIOS);
    all.extend(devices::SCENARIOS);
    all.extend(device_classes::SCENARIOS);
    all.extend(from_files::SCENARIOS);
    all.extend(extended::SCENARIOS);
    all.extend(pressure::SCENARIOS);
    all
}

fn pod(name: &str, spec: Value) -> String {
    json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name, "labels": { "run": name } }, "spec": spec })
        .to_string()
}

pub(super) fn phase(kubectl: &Kubectl, name: &str, wanted: &str) -> Result<()> {
    eventually(&format!("{name} is {wanted}"), || {
        let pod = kubectl.get(&format!("pod {name}"))?;
        if pod["status"]["phase"] == wanted {
            Ok(())
        } else {
            Err(pod["status"].to_string().into())
        }
    })
}

/// The spec of a pod whose one container, `main`, waits.
pub(super) fn idle(world: &World) -> Result<Value> {
    let container =
        json!({ "name": "main", "image": world.image("busybox:1")?, "command": ["sleep", "3600"] });
    Ok(json!({ "terminationGracePeriodSeconds": 1, "containers": [container] }))
}

/// What a script prints in the pod.
pub(super) fn shell(kubectl: &Kubectl, name: &str, script: &str) -> Result<String> {
    Ok(kubectl
        .run_words(&["exec", name, "--", "sh", "-ec", script])?
        .trim()
        .to_owned())
}

/// Makes a pod.
pub(super) fn create(kubectl: &Kubectl, name: &str, spec: Value) -> Result<()> {
    kubectl
        .feed("create --filename=-", &pod(name, spec))
        .map(drop)
}

/// Waits until a value of the pod, by JSON pointer, is as wanted.
fn shows(kubectl: &Kubectl, name: &str, pointer: &str, wanted: &Value) -> Result<()> {
    eventually(&format!("{pointer} of {name} is {wanted}"), || {
        let pod = kubectl.get(&format!("pod {name}"))?;
        if pod.pointer(pointer) == Some(wanted) {
            Ok(())
        } else {
            Err(pod["status"].to_string().into())
        }
    })
}

/// Waits until an event about the pod has the reason and contains the text.
pub(super) fn event(kubectl: &Kubectl, name: &str, reason: &str, text: &str) -> Result<()> {
    eventually(&format!("an event {reason} of {name}"), || {
        let events = kubectl.get(&format!(
            "events --field-selector=involvedObject.name={name},reason={reason}"
        ))?;
        let mut messages = events["items"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|event| event["message"].as_str());
        if messages.any(|message| message.contains(text)) {
            Ok(())
        } else {
            Err(events["items"].to_string().into())
        }
    })
}

fn ready(kubectl: &Kubectl, names: &str) -> Result<()> {
    kubectl
        .run(&format!(
            "wait --for=condition=Ready {names} --timeout=120s"
        ))
        .map(drop)
}
