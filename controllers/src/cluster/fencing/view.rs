//! Translates between the API's objects and what the planner reads and decides.

use k8s_openapi::api::core::v1::{Node, Taint};
use keelson_client::placement::tolerates;
use keelson_fencing::binding::fence_key;
use keelson_fencing::membership::NEEDED_FOR_QUORUM;
use keelson_fencing::takeover::{self, Stage};
use keelson_fencing::{CAPABLE, WITH_WATCHDOG};
use keelson_objects::fencing::{FENCE, Fence};

use crate::objects::{Pod, meta, pods};

const UNREACHABLE: &str = "node.kubernetes.io/unreachable";

pub fn taints(node: &Node) -> impl Iterator<Item = &Taint> {
    node.spec
        .iter()
        .flat_map(|spec| spec.taints.iter().flatten())
}

pub fn is_tainted(node: &Node) -> bool {
    taints(node).any(|taint| taint.key == FENCE)
}

/// Returns true if the node has the taint `unreachable:NoExecute`. Nodes do not get it when all are
/// silent at once, which is more likely a fault of the control plane.
pub fn is_unreachable(node: &Node) -> bool {
    taints(node).any(|taint| taint.key == UNREACHABLE && taint.effect == "NoExecute")
}

pub fn has_watchdog(node: &Node) -> bool {
    meta::annotation(&node.metadata, CAPABLE) == Some(WITH_WATCHDOG)
}

/// Returns true if the node needs the controller even without fenced pods.
pub fn is_of_concern(node: &Node) -> bool {
    has_watchdog(node)
        || is_tainted(node)
        || [FENCE, NEEDED_FOR_QUORUM]
            .iter()
            .any(|key| meta::annotation(&node.metadata, key).is_some())
}

pub fn stage(fence: &Fence) -> Stage {
    match fence {
        Fence { stopped: false, .. } => Stage::Revoked,
        Fence { reset: false, .. } => Stage::Stopped,
        _ => Stage::Reset,
    }
}

fn key(pod: &Pod) -> Option<String> {
    pods::lease_binding(pod)
        .lease()
        .map(|id| fence_key(meta::uid(&pod.metadata), id))
}

pub fn advanced<'a>(
    fence: Option<&Fence>,
    stage: Stage,
    added: impl Iterator<Item = &'a Pod>,
) -> Fence {
    let mut pods = fence.map(|fence| fence.pods.clone()).unwrap_or_default();
    for pod in added {
        let addresses = pod
            .status
            .iter()
            .flat_map(|status| status.pod_ips.iter().flatten());
        pods.extend(
            key(pod).map(|key| (key, addresses.filter_map(|it| it.ip.parse().ok()).collect())),
        );
    }
    Fence {
        pods,
        stopped: stage >= Stage::Stopped,
        reset: stage == Stage::Reset,
    }
}

pub fn pod(pod: &Pod, node: &Node, fence: Option<&Fence>) -> takeover::Pod {
    let tolerations = pod
        .spec
        .as_ref()
        .and_then(|spec| spec.tolerations.as_deref())
        .unwrap_or_default();
    let repels = |taint: &Taint| {
        // A pod that is younger than the taint has named the node itself, and so would each of its
        // successors.
        let is_older = taint
            .time_added
            .as_ref()
            .is_some_and(|added| meta::created(&pod.metadata) <= added.0);
        let for_scheduler = Taint {
            effect: "NoSchedule".to_owned(),
            ..taint.clone()
        };
        is_older
            && !tolerations
                .iter()
                .any(|toleration| tolerates(toleration, &for_scheduler))
    };
    // Another kind of agent, or an earlier release, starts a pod without a lease.
    let has_never_started = meta::annotation(&node.metadata, CAPABLE).is_some()
        && pods::phase(pod) == "Pending"
        && pod
            .status
            .as_ref()
            .is_none_or(|status| status.pod_ip.is_none());
    takeover::Pod {
        is_irreplaceable: false,
        binding: pods::lease_binding(pod),
        is_listed: fence
            .is_some_and(|fence| key(pod).is_some_and(|key| fence.pods.contains_key(&key))),
        is_stranded: has_never_started
            && taints(node)
                .filter(|taint| [FENCE, UNREACHABLE].contains(&taint.key.as_str()))
                .any(repels),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_pod_is_stranded_only_if_its_successor_would_go_elsewhere() {
        let is_stranded = |annotation: &str, created: &str, tolerations: Value| {
            let taint =
                json!({"key": FENCE, "effect": "NoSchedule", "timeAdded": "2026-01-02T00:00:00Z"});
            let node = json!({"metadata": {"annotations": {annotation: "true"}}, "spec": {"taints": [taint]}});
            let pending = json!({
                "metadata": {"creationTimestamp": format!("{created}T00:00:00Z")},
                "spec": {"tolerations": tolerations},
                "status": {"phase": "Pending"},
            });
            let node = serde_json::from_value(node).expect("a node");
            pod(
                &serde_json::from_value(pending).expect("a pod"),
                &node,
                None,
            )
            .is_stranded
        };
        assert!(is_stranded(CAPABLE, "2026-01-01", json!([])));
        assert!(!is_stranded("other", "2026-01-01", json!([])));
        assert!(!is_stranded(CAPABLE, "2026-01-03", json!([])));
        assert!(!is_stranded(
            CAPABLE,
            "2026-01-01",
            json!([{"operator": "Exists"}])
        ));
    }
}
