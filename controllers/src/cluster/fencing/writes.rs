//! What the controller writes to the API. Each decision holds only for the version of the object
//! that it was made on.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Taint};
use keelson_client::events::EventRecorder;
use keelson_client::{Client, DeleteOptions, Error, Patch, reference};
use keelson_objects::fencing::{FENCE, Fence};
use serde_json::json;

use super::view;
use crate::objects::{Pod, meta, pods};

pub struct Writer {
    pub client: Client,
    pub events: EventRecorder,
}

/// Returns false if the object has changed or gone, which the next round will see.
fn was_written<T>(outcome: Result<T, Error>) -> Result<bool, Error> {
    match outcome {
        Err(error) if error.is_conflict() || error.is_not_found() => Ok(false),
        outcome => outcome.map(|_| true),
    }
}

impl Writer {
    pub async fn annotate(
        &self,
        node: &Node,
        key: &str,
        value: Option<String>,
    ) -> Result<(), Error> {
        let patch = Patch::Merge(json!({"metadata": {"annotations": {key: value}}}));
        was_written(
            self.client
                .all::<Node>()
                .patch(meta::name(&node.metadata), &patch)
                .await,
        )
        .map(drop)
    }

    /// Sets or removes the fence's annotation together with its taint. Without the taint, the node
    /// would get the new pods, since it counts as Ready for a while yet.
    pub async fn set_fence(&self, node: &Node, fence: Option<&Fence>) -> Result<(), Error> {
        let mut taints: Vec<Taint> = view::taints(node)
            .filter(|taint| taint.key != FENCE)
            .cloned()
            .collect();
        taints.extend(fence.map(|_| Taint {
            key: FENCE.to_owned(),
            effect: "NoSchedule".to_owned(),
            time_added: Some(meta::time(Timestamp::now())),
            value: None,
        }));
        let annotations = json!({FENCE: fence.map(|fence| json!(fence).to_string())});
        let metadata =
            json!({"resourceVersion": node.metadata.resource_version, "annotations": annotations});
        let patch = Patch::Merge(json!({"metadata": metadata, "spec": {"taints": taints}}));
        if !was_written(
            self.client
                .all::<Node>()
                .patch(meta::name(&node.metadata), &patch)
                .await,
        )? {
            return Ok(());
        }
        if fence.is_none() {
            self.events.normal(
                &reference(node),
                "Unfenced",
                "The node is back, and has removed its fenced pods",
            );
        } else if !view::is_tainted(node) {
            let message =
                "The node has lost its lease; its pods with fast failover are stopped and replaced";
            self.events.warning(&reference(node), "Fenced", message);
        }
        Ok(())
    }

    pub async fn replace(&self, pod: &Pod) -> Result<(), Error> {
        let (api, name) = (
            self.client
                .namespaced::<Pod>(meta::namespace(&pod.metadata)),
            meta::name(&pod.metadata),
        );
        let mut options = DeleteOptions::of_uid(meta::uid(&pod.metadata)).grace_period_seconds(0);
        options
            .resource_version
            .clone_from(&pod.metadata.resource_version);
        let outcome = was_written(api.delete(name, &options).await);
        // If only the response was lost, no later round would find the pod and record the event.
        let is_gone = outcome.is_err()
            && api
                .find(name)
                .await?
                .is_none_or(|now| now.metadata.uid != pod.metadata.uid);
        if !is_gone && !outcome? {
            return Ok(());
        }
        let message = format!(
            "Deleted, because node {} has no lease under which it could run",
            pods::node_name(pod)
        );
        self.events
            .warning(&reference(pod), "Fenced", message.as_str());
        if pod.metadata.finalizers.as_ref().is_none_or(Vec::is_empty) {
            return Ok(());
        }
        // Set the phase Failed, for which a Job waits before it counts the pod and removes its
        // finalizer.
        let disruption = json!({
            "type": "DisruptionTarget",
            "status": "True",
            "reason": "DeletionByFencing",
            "message": message,
            "lastTransitionTime": meta::time(Timestamp::now()),
        });
        let status = json!({"phase": "Failed", "conditions": [disruption]});
        let patch =
            Patch::Strategic(json!({"metadata": {"uid": pod.metadata.uid}, "status": status}));
        was_written(api.patch_status(name, &patch).await).map(drop)
    }
}
