//! Nodes that run no containers, but report of pods what an agent would, each after a time of
//! chance.
//!
//! The image says what a pod does: `task` succeeds, `flaky` fails once for each owner, `large`
//! needs a node for itself, and all others serve until they are deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keelson_grpc::api::Verb;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::objects::Object;
use crate::servers::{request, target};
use crate::{machine, record, store};

/// The pods whose containers run, whatever the API says of them, by UID.
static RUNNING: Mutex<BTreeMap<String, Arc<Value>>> = Mutex::new(BTreeMap::new());
/// Nodes that neither hear nor say anything. Their containers run on.
static CUT_OFF: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
static HAVE_FAILED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

pub fn manifest(name: &str) -> Value {
    let capacity = json!({ "cpu": "2", "memory": "4Gi", "pods": "110" });
    json!({
        "metadata": { "name": name },
        "status": { "capacity": capacity, "allocatable": capacity, "conditions": [{ "type": "Ready", "status": "True" }] },
    })
}

pub async fn set_reachable(node: &str, is_reachable: bool) {
    match is_reachable {
        true => CUT_OFF.lock().remove(node),
        false => CUT_OFF.lock().insert(node.to_owned()),
    };
    let ready = json!({ "type": "Ready", "status": if is_reachable { "True" } else { "False" } });
    let patch = json!({ "status": { "conditions": [ready] } });
    request(
        node,
        Verb::Patch,
        target("nodes", "", &format!("{node}/status")),
        patch,
        &[],
    )
    .await;
}

/// Takes up every pod that is bound.
pub async fn run() {
    let mut known = BTreeSet::new();
    loop {
        let is_new =
            |pod: &&Arc<Value>| !pod.text("spec.nodeName").is_empty() && !known.contains(pod.uid());
        let pod = store::until(|objects| objects.all("Pod").find(is_new).cloned()).await;
        known.insert(pod.uid().to_owned());
        tokio::spawn(live(pod));
    }
}

async fn live(pod: Arc<Value>) {
    let is_unwanted = |objects: &crate::objects::Objects| {
        objects
            .with_uid("Pod", pod.uid())
            .is_none_or(|pod| pod.is_terminating())
            .then_some(())
    };
    act(&pod, 10..500).await;
    if store::read(is_unwanted).is_none() {
        if start(&pod) {
            report(&pod, "Running").await;
            if matches!(pod.image(), "task" | "flaky") {
                act(&pod, 100..3000).await;
                RUNNING.lock().remove(pod.uid());
                let owner = pod
                    .owners()
                    .first()
                    .map_or("", |owner| owner.text("uid"))
                    .to_owned();
                let fails = pod.image() == "flaky" && HAVE_FAILED.lock().insert(owner);
                report(&pod, if fails { "Failed" } else { "Succeeded" }).await;
            }
        } else {
            report(&pod, "Failed").await;
        }
    }
    store::until(is_unwanted).await;
    act(&pod, 10..3000).await;
    RUNNING.lock().remove(pod.uid());
    let Some(left) = store::read(|objects| objects.with_uid("Pod", pod.uid()).cloned()) else {
        return;
    };
    if !left.items("metadata.finalizers").is_empty()
        && matches!(left.text("status.phase"), "Pending" | "Running")
    {
        report(&pod, "Failed").await;
    }
    let options = json!({ "gracePeriodSeconds": 0, "preconditions": { "uid": pod.uid() } });
    let node = pod.text("spec.nodeName");
    request(
        node,
        Verb::Delete,
        target("pods", pod.namespace(), pod.name()),
        options,
        &[404, 409],
    )
    .await;
}

/// Waits until the pod's node is reachable, and then for as long as its next step takes.
async fn act(pod: &Value, milliseconds: std::ops::Range<u64>) {
    while CUT_OFF.lock().contains(pod.text("spec.nodeName")) {
        machine::sleep(500..1000).await;
    }
    machine::sleep(milliseconds).await;
}

/// False if the node has no room, as can be after a binding whose response was lost.
fn start(pod: &Arc<Value>) -> bool {
    let mut running = RUNNING.lock();
    if running.values().any(|other| other.name() == pod.name()) {
        record::violate(format!(
            "two pods of one ordinal run at once: {}",
            pod.name()
        ));
    }
    let is_in_the_way = |other: &Arc<Value>| {
        other.at("spec.nodeName") == pod.at("spec.nodeName") && other.image() == "large"
    };
    if pod.image() == "large" && running.values().any(is_in_the_way) {
        return false;
    }
    running.insert(pod.uid().to_owned(), pod.clone());
    true
}

async fn report(pod: &Value, phase: &str) {
    let ready =
        json!({ "type": "Ready", "status": if phase == "Running" { "True" } else { "False" } });
    let mut status = json!({ "phase": phase, "conditions": [ready] });
    if phase == "Running" {
        let number = store::revision();
        status["podIP"] = json!(format!("10.244.{}.{}", number / 250, number % 250 + 1));
        status["podIPs"] = json!([{ "ip": status["podIP"] }]);
    }
    let patch = json!({ "metadata": { "uid": pod.uid() }, "status": status });
    let subresource = target("pods", pod.namespace(), &format!("{}/status", pod.name()));
    // The pod is gone, or another one has its name.
    request(
        pod.text("spec.nodeName"),
        Verb::Patch,
        subresource,
        patch,
        &[404, 409, 422],
    )
    .await;
}
