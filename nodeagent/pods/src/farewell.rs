//! The end of all pods of a node that shuts down: preStop hooks, stop signals and grace periods as
//! for a deleted pod, but the pods stay on the node, and start again with it.
//!
//! It needs only containerd and the pods' directories, since the API server may have gone first.
//! Critical pods end after the others, which may need them (KEP-2000).

use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use k8s_openapi::api::core::v1::{Container, Pod};
use keelson_client::{Client, Patch};
use keelson_process::BoxError;
use nodeagent_resources::spec::{self, Role};
use nodeagent_runtime::{self as runtime, ContainerFilter, Runtime};
use serde_json::json;
use tokio::time::{Instant, timeout, timeout_at};

use super::{hooks, state_file};

const API_TIMEOUT: Duration = Duration::from_secs(2);
/// A container has this long after its signal, even if a hook took all of the grace period.
const LAST_MOMENT: Duration = Duration::from_secs(1);
/// How long the end of a killed container is waited for. A shim that hangs never reports it.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// `at_most` cuts each pod's grace period, in seconds.
pub async fn end_all(
    runtime: &Runtime,
    client: &Client,
    root: &Path,
    at_most: u32,
) -> Result<(), BoxError> {
    let mut running = runtime.containers(&ContainerFilter::default()).await?;
    running.retain(runtime::Container::is_running);
    let mut pods = state_file::known_pods(root)?;
    pods.retain(|pod| {
        running
            .iter()
            .any(|container| container.pod.uid == spec::uid(pod))
    });
    let node = Node {
        runtime,
        running,
        sandboxes: runtime.sandboxes().await?,
    };
    let (critical, others): (Vec<Pod>, Vec<Pod>) = pods.into_iter().partition(spec::is_critical);
    for pods in [others, critical] {
        // Without an API server they end all the same.
        let _ = timeout(
            API_TIMEOUT,
            join_all(pods.iter().map(|pod| leave_services(client, pod))),
        )
        .await;
        join_all(pods.iter().map(|pod| node.end_pod(pod, at_most))).await;
    }
    Ok(())
}

async fn leave_services(client: &Client, pod: &Pod) {
    let unready = json!({ "type": "Ready", "status": "False", "reason": "NodeShutdown",
        "lastTransitionTime": format!("{:.0}", jiff::Timestamp::now()) });
    // The pod's directory does not know a static pod's present mirror.
    let metadata = if spec::is_static(pod) {
        json!({})
    } else {
        json!({ "uid": spec::uid(pod) })
    };
    let patch = json!({ "metadata": metadata, "status": { "conditions": [unready] } });
    let pods = client.namespaced::<Pod>(spec::namespace(pod));
    if let Err(error) = pods
        .patch_status(spec::name(pod), &Patch::Strategic(patch))
        .await
    {
        tracing::info!(pod = spec::long_name(pod), %error, "cannot say that the pod is ready no more");
    }
}

struct Node<'a> {
    runtime: &'a Runtime,
    running: Vec<runtime::Container>,
    sandboxes: Vec<runtime::Sandbox>,
}

impl Node<'_> {
    /// Sidecars last, and in reverse order.
    async fn end_pod(&self, pod: &Pod, at_most: u32) {
        let grace = spec::grace_seconds(pod, Some(at_most.into())).unsigned_abs();
        let deadline = Instant::now() + Duration::from_secs(grace);
        let (sidecars, others): (Vec<_>, Vec<_>) =
            spec::all_containers(pod).partition(|(_, role)| *role == Role::Sidecar);
        let mut ending = Vec::new();
        for (container, _) in others {
            ending.push(self.end_container(pod, container, deadline));
        }
        join_all(ending).await;
        for (container, _) in sidecars.into_iter().rev() {
            self.end_container(pod, container, deadline).await;
        }
    }

    async fn end_container(&self, pod: &Pod, container: &Container, deadline: Instant) {
        let found = self
            .running
            .iter()
            .find(|found| found.pod.uid == spec::uid(pod) && found.name == container.name);
        let Some(runtime::Container { id, sandbox_id, .. }) = found else {
            return;
        };
        let left = || deadline.saturating_duration_since(Instant::now());
        if let Some(hook) = container
            .lifecycle
            .as_ref()
            .and_then(|lifecycle| lifecycle.pre_stop.as_ref())
        {
            let sandbox = self
                .sandboxes
                .iter()
                .find(|sandbox| sandbox.id == *sandbox_id);
            // A pod without an address is in the node's network.
            let ip = sandbox
                .and_then(|sandbox| sandbox.ips.first().copied())
                .or(Some([127, 0, 0, 1].into()));
            let outcome = timeout_at(
                deadline,
                hooks::run(self.runtime, hook, container, id, ip, left()),
            )
            .await;
            if outcome != Ok(Ok(())) {
                tracing::warn!(
                    pod = spec::long_name(pod),
                    container = container.name,
                    ?outcome,
                    "preStop hook failed"
                );
            }
        }
        let grace = left().max(LAST_MOMENT);
        let outcome = timeout(grace + EXIT_TIMEOUT, self.runtime.stop_container(id, grace)).await;
        if !matches!(outcome, Ok(Ok(_))) {
            tracing::warn!(
                pod = spec::long_name(pod),
                container = container.name,
                ?outcome,
                "cannot end the container"
            );
        }
    }
}
