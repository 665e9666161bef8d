//! Which pods nobody will clean up unless this controller does.

use std::collections::HashSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;

use crate::objects::{Pod, meta, nodes, pods};

/// Why a pod is collected.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Why {
    /// Its node is gone, and with it whoever would report its end.
    NodeGone,
    /// It was being deleted before it got a node: no agent will confirm.
    NeverScheduled,
    /// It is being deleted on a node of which an administrator has said that it is switched off
    /// (KEP-2268).
    OutOfService,
    /// It has ended, and more pods have ended than are kept.
    TooManyEnded,
}

/// The pods to collect. `is_gone` takes a node's name; `threshold` is how many ended pods are kept,
/// zero for all.
pub fn plan(
    pods: &[Arc<Pod>],
    is_gone: impl Fn(&str) -> bool,
    threshold: usize,
) -> Vec<(Arc<Pod>, Why)> {
    let mut collected = Vec::new();
    let mut ended = Vec::new();
    for pod in pods {
        let node = pods::node_name(pod);
        if node.is_empty() {
            if pod.metadata.deletion_timestamp.is_some() {
                collected.push((pod.clone(), Why::NeverScheduled));
            }
        } else if is_gone(node) {
            collected.push((pod.clone(), Why::NodeGone));
            continue;
        }
        if pods::is_finished(pod) {
            ended.push(pod);
        }
    }
    let surplus = if threshold == 0 {
        0
    } else {
        ended.len().saturating_sub(threshold)
    };
    ended.sort_by_key(|pod| {
        (
            !is_evicted(pod),
            meta::created(&pod.metadata),
            pod.metadata.name.clone(),
        )
    });
    collected.extend(
        ended
            .into_iter()
            .take(surplus)
            .map(|pod| (pod.clone(), Why::TooManyEnded)),
    );
    collected
}

/// The pods whose end nobody is left to confirm, so that a StatefulSet can make them elsewhere.
pub fn stranded(
    pods: &[Arc<Pod>],
    node: impl Fn(&str) -> Option<Arc<Node>>,
) -> Vec<(Arc<Pod>, Why)> {
    let is_off = |node: Arc<Node>| nodes::is_out_of_service(&node) && !nodes::is_ready(&node);
    let leaving = pods
        .iter()
        .filter(|pod| pod.metadata.deletion_timestamp.is_some());
    let stranded = leaving.filter(|pod| node(pods::node_name(pod)).is_some_and(is_off));
    stranded
        .map(|pod| (pod.clone(), Why::OutOfService))
        .collect()
}

/// Evicted pods go before others: their logs and status tell least.
fn is_evicted(pod: &Pod) -> bool {
    pod.status
        .as_ref()
        .and_then(|status| status.reason.as_deref())
        == Some("Evicted")
}

/// The nodes that pods name and that are not known.
pub fn unknown_nodes<'a>(pods: &'a [Arc<Pod>], known: &HashSet<String>) -> HashSet<&'a str> {
    pods.iter()
        .map(|pod| pods::node_name(pod))
        .filter(|node| !node.is_empty() && !known.contains(*node))
        .collect()
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::objects::slim::{PodSpec, PodStatus};

    fn pod(name: &str, node: &str, phase: &str, reason: Option<&str>) -> Arc<Pod> {
        let mut pod = Pod::default();
        pod.metadata.name = Some(name.into());
        pod.spec = Some(PodSpec {
            node_name: Some(node.into()),
            ..Default::default()
        });
        pod.status = Some(PodStatus {
            phase: Some(phase.into()),
            reason: reason.map(str::to_owned),
            ..Default::default()
        });
        Arc::new(pod)
    }

    #[test]
    fn collected() {
        let mut leaving = pod("never", "", "Pending", None).as_ref().clone();
        leaving.metadata.deletion_timestamp = Some(meta::time(jiff::Timestamp::UNIX_EPOCH));
        let pods = [
            pod("alive", "n1", "Running", None),
            pod("orphan", "gone", "Running", None),
            pod("pending", "", "Pending", None),
            Arc::new(leaving),
            pod("a", "n1", "Succeeded", None),
            pod("b", "n1", "Failed", Some("Evicted")),
            pod("c", "n1", "Failed", None),
        ];
        let collect = |threshold| -> Vec<(String, Why)> {
            plan(&pods, |node| node == "gone", threshold)
                .into_iter()
                .map(|(pod, why)| (meta::name(&pod.metadata).to_owned(), why))
                .collect()
        };
        let always = [
            ("orphan".to_owned(), Why::NodeGone),
            ("never".to_owned(), Why::NeverScheduled),
        ];
        assert_eq!(collect(0), always);
        assert_eq!(collect(3), always);
        assert_eq!(
            collect(2),
            [&always[..], &[("b".to_owned(), Why::TooManyEnded)]].concat()
        );
        assert_eq!(
            collect(1),
            [
                &always[..],
                &[
                    ("b".to_owned(), Why::TooManyEnded),
                    ("a".to_owned(), Why::TooManyEnded)
                ]
            ]
            .concat()
        );
        assert_eq!(
            unknown_nodes(&pods, &HashSet::from(["n1".to_owned()])),
            HashSet::from(["gone"])
        );
    }

    #[test]
    fn only_what_is_leaving_a_node_that_is_off_is_stranded() {
        let leaving = |node: &str| {
            let mut pod = Pod::clone(&pod(node, node, "Running", None));
            pod.metadata.deletion_timestamp = Some(meta::time(jiff::Timestamp::UNIX_EPOCH));
            Arc::new(pod)
        };
        let node = |name: &str| {
            let key = if name == "silent" {
                "other"
            } else {
                nodes::OUT_OF_SERVICE
            };
            let ready = if name == "alive" { "True" } else { "Unknown" };
            let node = serde_json::json!({"metadata": {}, "spec": {"taints": [{"key": key, "effect": "NoExecute"}]},
                "status": {"conditions": [{"type": "Ready", "status": ready}]}});
            Some(Arc::new(
                serde_json::from_value::<Node>(node).expect("a node"),
            ))
        };
        let pods = [
            leaving("off"),
            leaving("silent"),
            leaving("alive"),
            pod("tolerant", "off", "Running", None),
        ];
        assert_eq!(
            stranded(&pods, node),
            [(pods[0].clone(), Why::OutOfService)]
        );
    }
}
