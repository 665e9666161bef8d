//! What pods and events say about a decision.

use k8s_openapi::api::core::v1::PodCondition;
use keelson_objects::time;
use serde_json::{Value, json};

use crate::cluster::PodInfo;

/// The events of the API have this limit on their text.
const MESSAGE_LIMIT: usize = 1024;

pub(super) fn limited(mut message: String) -> String {
    if message.len() > MESSAGE_LIMIT {
        let mut end = MESSAGE_LIMIT - 4;
        while !message.is_char_boundary(end) {
            end -= 1;
        }
        message.truncate(end);
        message.push_str(" ...");
    }
    message
}

/// What changes in the pod's status; `None` if it already says all that.
pub(super) fn status_patch(
    pod: &PodInfo,
    reason: &str,
    message: &str,
    nominated: Option<&str>,
) -> Option<Value> {
    let status = &pod.pod.status;
    let conditions = status.conditions.as_deref().unwrap_or_default();
    let present: Option<&PodCondition> = conditions
        .iter()
        .find(|condition| condition.type_ == "PodScheduled");
    let says_so = present.is_some_and(|present| {
        present.status == "False"
            && present.reason.as_deref() == Some(reason)
            && present.message.as_deref() == Some(message)
    });
    let promised = status.nominated_node_name.as_deref();
    let promises = nominated.is_none() || nominated == promised;
    if says_so && promises {
        return None;
    }
    let since = present.filter(|present| present.status == "False");
    let since = since.and_then(|present| present.last_transition_time.as_ref());
    let mut condition = json!({
        "type": "PodScheduled",
        "status": "False",
        "reason": reason,
        "message": message,
        "lastProbeTime": null,
        "lastTransitionTime": since.map_or_else(time::now_seconds, |since| time::seconds(since.0)),
    });
    if let Some(generation) = pod.pod.metadata.generation {
        condition["observedGeneration"] = generation.into();
    }
    let mut patch = json!({"metadata": {"uid": pod.uid()}, "status": {"conditions": [condition]}});
    if let Some(node) = nominated {
        patch["status"]["nominatedNodeName"] = node.into();
    }
    Some(patch)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::testing::pod;

    #[test]
    fn a_condition_is_written_once() {
        let fresh = pod("a", json!({}));
        let patch = status_patch(&fresh, "Unschedulable", "why", None).unwrap();
        assert_eq!(patch["status"]["conditions"][0]["reason"], "Unschedulable");
        let mut told = (*fresh.pod).clone();
        told.status = serde_json::from_value(patch["status"].clone()).unwrap();
        let told = PodInfo::new(Arc::new(told));
        assert_eq!(status_patch(&told, "Unschedulable", "why", None), None);
        let nominated = status_patch(&told, "Unschedulable", "why", Some("n")).unwrap();
        assert_eq!(nominated["status"]["nominatedNodeName"], "n");
    }

    #[test]
    fn a_message_is_cut_at_its_limit() {
        assert_eq!(limited("é".repeat(1000)).len(), MESSAGE_LIMIT);
        assert_eq!(limited("short".to_owned()), "short");
    }
}
