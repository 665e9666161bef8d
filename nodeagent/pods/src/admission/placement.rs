//! What ties a pod to certain nodes or keeps it away: node affinity, host ports, taints.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{ContainerPort, Node, Pod, Taint};
use keelson_client::placement::{matches_term, tolerates};
use nodeagent_resources::events::Reason;
use nodeagent_resources::spec::{self, Role};

fn failed(predicate: &str, why: &str) -> Reason {
    Reason::new(predicate, format!("Predicate {predicate} failed: {why}"))
}

/// The pod's nodeSelector or required node affinity means other nodes.
pub fn other_node(pod: &Pod, node: &Node) -> Option<Reason> {
    let spec = spec::spec(pod);
    let selected = spec
        .node_selector
        .iter()
        .flatten()
        .all(|(key, value)| label(node, key) == Some(value));
    let affinity = spec
        .affinity
        .as_ref()
        .and_then(|affinity| affinity.node_affinity.as_ref());
    let required = affinity.and_then(|affinity| {
        affinity
            .required_during_scheduling_ignored_during_execution
            .as_ref()
    });
    let name = node.metadata.name.as_deref();
    let fits = selected
        && required.is_none_or(|required| {
            required
                .node_selector_terms
                .iter()
                .any(|term| matches_term(term, name, |key| label(node, key)))
        });
    (!fits).then(|| {
        failed(
            "NodeAffinity",
            "node(s) didn't match Pod's node affinity/selector",
        )
    })
}

fn label<'a>(node: &'a Node, key: &str) -> Option<&'a str> {
    node.metadata.labels.as_ref()?.get(key).map(String::as_str)
}

/// A port of the node that the pod wants is another pod's.
pub fn taken_ports(pod: &Pod, others: &[Arc<Pod>]) -> Option<Reason> {
    let wanted: Vec<&ContainerPort> = host_ports(pod).collect();
    let taken = !wanted.is_empty()
        && others
            .iter()
            .flat_map(|other| host_ports(other))
            .any(|taken| wanted.iter().any(|port| collide(port, taken)));
    taken.then(|| {
        failed(
            "NodePorts",
            "node(s) didn't have free ports for the requested pod ports",
        )
    })
}

/// Init containers have theirs for a moment only and are not counted, as in the scheduler.
fn host_ports(pod: &Pod) -> impl Iterator<Item = &ContainerPort> {
    let lasting = spec::all_containers(pod).filter(|(_, role)| *role != Role::Init);
    let ports = lasting.flat_map(|(container, _)| container.ports.iter().flatten());
    ports.filter(|port| port.host_port.is_some_and(|number| number > 0))
}

fn collide(one: &ContainerPort, other: &ContainerPort) -> bool {
    let protocol = |port: &ContainerPort| {
        port.protocol
            .clone()
            .filter(|name| !name.is_empty() && name != "TCP")
    };
    // `None` is every address of the node.
    let address = |port: &ContainerPort| {
        port.host_ip
            .clone()
            .filter(|ip| !ip.is_empty() && ip != "0.0.0.0")
    };
    one.host_port == other.host_port
        && protocol(one) == protocol(other)
        && address(one)
            .zip(address(other))
            .is_none_or(|(one, other)| one == other)
}

/// The node has a taint that the pod does not tolerate. Only `NoExecute` counts here: `NoSchedule`
/// is the scheduler's business, and who names a node passes it by.
pub fn repelled(pod: &Pod, node: &Node) -> Option<Reason> {
    let tolerations = spec::spec(pod).tolerations.as_deref().unwrap_or_default();
    let taints = node
        .spec
        .as_ref()
        .and_then(|spec| spec.taints.as_deref())
        .unwrap_or_default();
    let repels = |taint: &Taint| {
        taint.effect == "NoExecute" && !tolerations.iter().any(|one| tolerates(one, taint))
    };
    let why = "node(s) had taints that the pod didn't tolerate";
    taints
        .iter()
        .any(repels)
        .then(|| failed("TaintToleration", why))
}
