//! What each node has against a pod, with the figures that upstream's messages leave out, and what
//! would have to change.

use std::cmp::Reverse;

use keelson_formats::quantity::Quantity;
use keelson_questions::scheduler::{Verdict, Verdicts};

use crate::cluster::{ClusterState, NodeInfo, PodInfo};
use crate::decide::{Rejections, filter_and_score};
use crate::filters::{Plugin, Rejection, tolerates};

const MAX_NODES: usize = 10;

pub(crate) fn of(cluster: &ClusterState, pod: &PodInfo) -> Verdicts {
    let Err(Rejections::ByNodes(mut all)) = filter_and_score(cluster, pod, 0) else {
        return Verdicts::default();
    };
    // Filters run in the order of their plugins, so a later one has seen a node that comes closer.
    all.sort_by_key(|(node, refused)| {
        (
            Reverse(refused.plugin),
            node.requested.milli_cpu - node.allocatable.milli_cpu,
        )
    });
    let nodes = all
        .iter()
        .take(MAX_NODES)
        .map(|(node, rejection)| verdict(pod, node, rejection))
        .collect();
    Verdicts {
        nodes,
        omitted: all.len().saturating_sub(MAX_NODES),
    }
}

fn verdict(pod: &PodInfo, node: &NodeInfo, rejection: &Rejection) -> Verdict {
    let name = node.name();
    let recorded = || rejection.reasons.join(", ").replace("node(s) ", "");
    let (reason, change) = match rejection.plugin {
        Plugin::NodeUnschedulable => ("it is cordoned".to_owned(), format!("kubectl uncordon {name}")),
        Plugin::TaintToleration => {
            let tolerations = pod.spec().tolerations.as_deref().unwrap_or_default();
            let taints =
                node.taints().iter().filter(|it| it.effect != "PreferNoSchedule" && !tolerates(tolerations, it));
            let taints: Vec<String> = taints
                .map(|taint| match taint.value.as_deref().unwrap_or_default() {
                    "" => format!("{}:{}", taint.key, taint.effect),
                    value => format!("{}={value}:{}", taint.key, taint.effect),
                })
                .collect();
            let change = match taints.iter().any(|taint| taint.starts_with("node.kubernetes.io/")) {
                true => format!("bring the node back: keelson why node/{name}"),
                false => {
                    format!("give the pod a toleration for {}, or remove the taint from {name}", taints.join(" and "))
                }
            };
            (format!("the pod does not tolerate its taint {}", taints.join(", ")), change)
        }
        Plugin::NodeAffinity => {
            let wanted = pod.spec().node_selector.iter().flatten();
            let lacking = wanted.filter(|(key, value)| node.label(key) != Some(value));
            match lacking.map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(" ") {
                labels if labels.is_empty() => {
                    (recorded(), "loosen the pod's node affinity, or label a node so that it matches".to_owned())
                }
                labels => (
                    format!("it lacks the label {labels}"),
                    format!("correct the pod's nodeSelector, or: kubectl label --overwrite node {name} {labels}"),
                ),
            }
        }
        Plugin::NodePorts => {
            let used = || node.pods.values().flat_map(|other| &other.host_ports);
            let taken = pod.host_ports.iter().filter(|port| used().any(|other| other.conflicts(port)));
            let taken: Vec<String> = taken.map(|port| format!("{}/{}", port.port, port.protocol)).collect();
            (
                format!("another pod has host port {}", taken.join(", ")),
                "use another hostPort or a Service, or add a node".to_owned(),
            )
        }
        Plugin::DynamicResources => (
            recorded(),
            "compare the pod's ResourceClaims with the devices in: kubectl get resourceslices -o yaml".to_owned(),
        ),
        Plugin::NodeResourcesFit => lack_of_room(pod, node, rejection),
        Plugin::InterPodAffinity => {
            (recorded(), "make the pod's affinity or anti-affinity a preferred one, or add a node".to_owned())
        }
        Plugin::PodTopologySpread => (
            recorded(),
            "label the nodes with the topologyKey, raise maxSkew, or set whenUnsatisfiable: ScheduleAnyway".to_owned(),
        ),
        _ => (recorded(), String::new()),
    };
    Verdict {
        node: name.to_owned(),
        reason,
        change,
    }
}

fn lack_of_room(pod: &PodInfo, node: &NodeInfo, rejection: &Rejection) -> (String, String) {
    let (mut reasons, mut changes) = (Vec::new(), Vec::new());
    for reason in &rejection.reasons {
        let Some(resource) = reason.strip_prefix("Insufficient ") else {
            reasons.push(format!(
                "it has its limit of {} pods",
                node.allocatable.pods
            ));
            continue;
        };
        let all = node.allocatable.amount(resource);
        let free = (all - node.requested.amount(resource)).max(0);
        let [asked, shown_free, all] =
            [pod.requests.amount(resource), free, all].map(|it| amount(resource, it));
        reasons.push(format!(
            "the pod requests {resource} {asked}, and {shown_free} of {all} is free"
        ));
        changes.extend((free > 0).then(|| format!("{resource} {shown_free}")));
    }
    let change = match changes.len() == reasons.len() {
        true => format!(
            "request at most {}, or add a node with room",
            changes.join(" and ")
        ),
        false => "add a node with room, or remove other pods".to_owned(),
    };
    (reasons.join("; "), change)
}

/// Bytes are rounded down, so that what is called free can be had.
fn amount(resource: &str, amount: i64) -> String {
    let is_bytes =
        matches!(resource, "memory" | "ephemeral-storage") || resource.starts_with("hugepages-");
    match resource {
        "cpu" => Quantity::millis(amount).to_string(),
        _ if is_bytes && amount >= 1 << 30 && amount % (1 << 30) == 0 => {
            format!("{}Gi", amount >> 30)
        }
        _ if is_bytes && amount >= 1 << 20 => format!("{}Mi", amount >> 20),
        _ => amount.to_string(),
    }
}
