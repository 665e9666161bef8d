//! Pods that were to be disrupted and were not: after a while they no longer say so.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use keelson_client::informer::{Event, Informer};
use keelson_client::workqueue::WorkQueue;
use keelson_client::{Cached, Client, ObjectKey, Patch};
use serde_json::json;

use crate::framework::{Error, Reconciler, follow};
use crate::objects::{Pod, meta, pods};

const CONDITION: &str = "DisruptionTarget";
/// The node's agent ends the pod itself, however long that takes.
const BY_AGENT: &str = "TerminationByKubelet";
const TIMEOUT: SignedDuration = SignedDuration::from_secs(120);

/// How long the condition may still stand; nothing where there is none, or it will come true.
fn time_left(pod: &Pod, now: Timestamp) -> Option<Duration> {
    if pod.metadata.deletion_timestamp.is_some() || pods::is_finished(pod) {
        return None;
    }
    let condition = pods::condition(pod, CONDITION)?;
    if condition.status != "True" || condition.reason.as_deref() == Some(BY_AGENT) {
        return None;
    }
    let since = condition
        .last_transition_time
        .as_ref()
        .map_or(Timestamp::UNIX_EPOCH, |time| time.0);
    Some(Duration::try_from(TIMEOUT - now.duration_since(since)).unwrap_or_default())
}

pub struct Stale {
    pub client: Client,
    pub pods: Informer<Pod>,
}

impl Reconciler for Stale {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, Error> {
        let Some(pod) = self.pods.get_key(key) else {
            return Ok(None);
        };
        let now = Timestamp::now();
        match time_left(&pod, now) {
            None => return Ok(None),
            Some(rest) if !rest.is_zero() => return Ok(Some(rest)),
            Some(_) => {}
        }
        let patch = Patch::Strategic(json!({
            "metadata": {"uid": pod.metadata.uid, "resourceVersion": pod.metadata.resource_version},
            "status": {"conditions": [{
                "type": CONDITION, "status": "False", "reason": null, "message": null,
                "lastTransitionTime": meta::time(now),
            }]},
        }));
        match self
            .client
            .namespaced::<Pod>(&key.namespace)
            .patch_status(&key.name, &patch)
            .await
        {
            Err(error) if !error.is_not_found() => Err(error.into()),
            _ => Ok(None),
        }
    }
}

/// Queues every pod that begins to say that it will be disrupted.
pub async fn follow_pods(pods: Informer<Pod>, queue: WorkQueue<ObjectKey>) {
    let mut changes = pods.subscribe_to(|pod| pods::condition(pod, CONDITION).is_some());
    while let Some(event) = changes.next().await {
        match event {
            Event::Applied { old, new } => {
                let says = |pod: &Pod| time_left(pod, Timestamp::now()).is_some();
                if says(&new) && !old.is_some_and(|old| says(&old)) {
                    queue.add(new.key());
                }
            }
            Event::Deleted(_) => {}
            Event::Resync => follow::all(&pods, &queue),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::fixtures::{at, object};

    #[test]
    fn a_disruption_that_does_not_come_is_forgotten() {
        let pod = |phase: &str, status: &str, reason: &str| {
            let condition = json!({"type": CONDITION, "status": status, "reason": reason, "lastTransitionTime": meta::time(at(100))});
            object::<Pod>(json!({"status": {"phase": phase, "conditions": [condition]}}))
        };
        let cases = [
            (
                pod("Running", "True", "EvictionByEvictionAPI"),
                160,
                Some(60),
            ),
            (
                pod("Running", "True", "EvictionByEvictionAPI"),
                999,
                Some(0),
            ),
            (pod("Running", "False", ""), 999, None),
            (pod("Running", "True", BY_AGENT), 999, None),
            (pod("Failed", "True", "EvictionByEvictionAPI"), 999, None),
        ];
        for (pod, now, expected) in cases {
            assert_eq!(
                time_left(&pod, at(now)),
                expected.map(Duration::from_secs),
                "{pod:?}"
            );
        }
    }
}
