//! Deletes a pod when it no longer tolerates a taint of one of its devices.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use keelson_client::events::EventRecorder;
use keelson_client::workqueue::WorkQueue;
use keelson_client::{Cached, Client, DeleteOptions, ObjectKey, Patch, reference};
use parking_lot::Mutex;
use serde_json::json;

use super::view::View;
use crate::framework::{Error, Reconciler};
use crate::objects::{Pod, meta, pods};

const EVENT_REASON: &str = "DeviceTaintManagerEviction";
/// The evictions within this time share one update of their rule's status.
const STATUS_DELAY: Duration = Duration::from_secs(1);
/// The time of an eviction is by the wall clock, which may be set while the timer runs.
const MAX_WAIT: Duration = Duration::from_secs(600);

pub struct Evictor {
    pub client: Client,
    pub events: EventRecorder,
    pub view: Arc<View>,
    pub rule_queue: WorkQueue<ObjectKey>,
    /// The UIDs of the pods whose toleration is running out.
    pub waiting: Mutex<HashMap<ObjectKey, String>>,
}

impl Reconciler for Evictor {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, Error> {
        let waited = self.waiting.lock().remove(key);
        let Some(pod) = self
            .view
            .pods
            .get_key(key)
            .filter(|pod| pods::is_active(pod))
        else {
            return Ok(None);
        };
        let Some(eviction) = self.view.eviction(&pod) else {
            if waited.as_deref() == Some(pod.uid()) {
                self.events.normal(
                    &reference(pod.as_ref()),
                    EVENT_REASON,
                    "Cancelling deletion".to_owned(),
                );
            }
            return Ok(None);
        };
        let report = || {
            eviction
                .rules
                .iter()
                .for_each(|rule| self.rule_queue.add_after(rule.key(), STATUS_DELAY))
        };
        report();
        if let Ok(left) = Duration::try_from(eviction.time.duration_since(Timestamp::now())) {
            self.waiting
                .lock()
                .insert(key.clone(), pod.uid().to_owned());
            return Ok(Some(left.min(MAX_WAIT)));
        }
        match self.evict(&pod).await {
            Err(error) if error.is_not_found() => return Ok(None),
            outcome => outcome?,
        }
        for rule in &eviction.rules {
            *self
                .view
                .evicted
                .lock()
                .entry(rule.uid().to_owned())
                .or_default() += 1;
        }
        report();
        Ok(None)
    }
}

impl Evictor {
    async fn evict(&self, pod: &Pod) -> Result<(), keelson_client::Error> {
        self.events.normal(
            &reference(pod),
            EVENT_REASON,
            "Marking for deletion".to_owned(),
        );
        let condition = json!({
            "type": "DisruptionTarget",
            "status": "True",
            "reason": "DeletionByDeviceTaintManager",
            "message": "Device Taint manager: deleting due to NoExecute taint",
            "lastTransitionTime": meta::time(Timestamp::now()),
        });
        let patch = Patch::Strategic(
            json!({"metadata": {"uid": pod.uid()}, "status": {"conditions": [condition]}}),
        );
        let (api, name) = (
            self.client
                .namespaced::<Pod>(meta::namespace(&pod.metadata)),
            meta::name(&pod.metadata),
        );
        api.patch_status(name, &patch).await?;
        api.delete(name, &DeleteOptions::of_uid(pod.uid())).await
    }
}
