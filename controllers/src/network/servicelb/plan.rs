//! Which addresses a Service of type LoadBalancer has.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use k8s_openapi::api::core::v1::{LoadBalancerIngress, Node, Service, ServiceSpec};
use keelson_formats::family::Family;
use keelson_host_claims::service::NODES_CLASS as CLASS;
use keelson_objects::virtual_ips::EXCLUDED_LABEL as EXCLUDED;
use keelson_routing::addresses::exclusive_setting;
use keelson_routing::forward::Transport;
use keelson_routing::published;

use super::selection;
use crate::network::backends;
use crate::objects::{meta, nodes};

/// Upstream's service controller, which runs in a cloud's controller manager, puts this on each
/// Service that it takes.
const CLOUD_FINALIZER: &str = "service.kubernetes.io/load-balancer-cleanup";

/// Why a Service has no addresses.
#[derive(Debug, Eq, PartialEq, thiserror::Error)]
pub enum Rejection {
    #[error("port {0}/TCP is in use by the cluster itself: choose another port")]
    ClusterPort(i32),
    #[error(
        "an address of its own needs a pool: create the ConfigMap kube-system/load-balancer-pools"
    )]
    NoPools,
}

/// Whether this controller gives the Service its addresses.
pub fn is_served(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| {
        spec.type_.as_deref() == Some("LoadBalancer")
            && spec
                .load_balancer_class
                .as_deref()
                .is_none_or(|class| class == CLASS)
    })
}

/// Returns true if a cluster with a cloud provider leaves the Service to that. Some providers have
/// no load balancers, so pools serve the Services that the cloud has not taken.
pub fn is_for_cloud(service: &Service, has_pools: bool) -> bool {
    let is_taken = service
        .metadata
        .finalizers
        .iter()
        .flatten()
        .any(|name| name == CLOUD_FINALIZER);
    is_for_pools(service) && (is_taken || !has_pools)
}

/// Returns the Service's other finalizers, if it has that of a cloud's controller manager.
pub fn without_cloud_finalizer(service: &Service) -> Option<Vec<&String>> {
    let (of_cloud, others): (Vec<_>, _) = service
        .metadata
        .finalizers
        .iter()
        .flatten()
        .partition(|it| *it == CLOUD_FINALIZER);
    (!of_cloud.is_empty()).then_some(others)
}

/// Whether it asks for more than the API server allocates.
pub fn has_claims(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| {
        spec.type_.as_deref() == Some("LoadBalancer") || spec.external_ips.is_some()
    })
}

/// Whether a Service that is served gets its address from the pools, if there are any.
pub fn is_for_pools(service: &Service) -> bool {
    service
        .spec
        .as_ref()
        .is_some_and(|spec| spec.load_balancer_class.is_none())
}

/// Whether only nodes that have pods of the Service take in its traffic.
pub fn is_local(service: &Service) -> bool {
    service
        .spec
        .as_ref()
        .and_then(|spec| spec.external_traffic_policy.as_deref())
        == Some("Local")
}

fn addresses(node: &Node, families: &[Family]) -> Vec<String> {
    families
        .iter()
        .filter_map(|family| nodes::address_for_clients(node, *family))
        .map(|it| it.to_string())
        .collect()
}

/// What a node can do for these Services.
pub fn offer(node: &Node) -> Option<Vec<String>> {
    let takes_part = nodes::is_ready(node) && meta::label(&node.metadata, EXCLUDED).is_none();
    takes_part.then(|| addresses(node, &[Family::V4, Family::V6]))
}

/// Where the node's gateway listens.
pub fn gateway_sockets(node: &Node) -> Vec<(Transport, SocketAddr)> {
    let open = published::all_ports_of(node)
        .into_iter()
        .filter(|(_, state)| state == published::OPEN);
    let listed = || {
        node.status
            .iter()
            .flat_map(|status| status.addresses.iter().flatten())
    };
    let at_each = |((transport, port), _)| {
        listed().filter_map(move |it| {
            Some((transport, SocketAddr::new(it.address.parse().ok()?, port)))
        })
    };
    open.flat_map(at_each).collect()
}

/// The addresses of the Service, in order. `has_pods` says whether a node has ready pods of it.
pub fn plan<'a>(
    service: &Service,
    all_nodes: impl IntoIterator<Item = &'a Node>,
    has_pods: impl Fn(&str) -> bool,
) -> Result<Vec<String>, Rejection> {
    // The gateways would take the nodes' addresses for those of one IngressClass or Gateway.
    if meta::namespace(&service.metadata) == published::NAMESPACE
        && exclusive_setting(&service.metadata) == Some(true)
    {
        return Err(Rejection::NoPools);
    }
    let mut all_nodes: Vec<&Node> = all_nodes.into_iter().collect();
    // The proxy of each node refuses the ports of the node's other processes.
    let agents = all_nodes.iter().filter_map(|node| {
        node.status
            .as_ref()?
            .daemon_endpoints
            .as_ref()?
            .kubelet_endpoint
            .as_ref()
    });
    let agents: BTreeSet<i32> = agents.map(|agent| agent.port).collect();
    let mut ports = service
        .spec
        .iter()
        .flat_map(|spec| spec.ports.iter().flatten());
    if let Some(port) =
        ports.find(|port| agents.contains(&port.port) && backends::protocol(port) == "TCP")
    {
        return Err(Rejection::ClusterPort(port.port));
    }
    selection::retain(&mut all_nodes, service);
    let families = backends::families(service);
    let serves = |node: &&Node| {
        offer(node).is_some() && (!is_local(service) || has_pods(meta::name(&node.metadata)))
    };
    let addresses: BTreeSet<String> = all_nodes
        .into_iter()
        .filter(serves)
        .flat_map(|node| addresses(node, &families))
        .collect();
    Ok(addresses.into_iter().collect())
}

pub fn shared_port(a: &ServiceSpec, b: &ServiceSpec) -> Option<String> {
    let ports = |spec: &ServiceSpec| -> BTreeSet<String> {
        let ports = spec.ports.iter().flatten();
        ports
            .map(|port| format!("{}/{}", port.port, backends::protocol(port)))
            .collect()
    };
    ports(a).intersection(&ports(b)).next().cloned()
}

/// The addresses that the Service has now.
pub fn present(service: &Service) -> Vec<String> {
    let balancer = service
        .status
        .as_ref()
        .and_then(|status| status.load_balancer.as_ref());
    let ingress = balancer
        .iter()
        .flat_map(|balancer| balancer.ingress.iter().flatten());
    ingress.filter_map(|one| one.ip.clone()).collect()
}

pub fn ingress(addresses: &[String]) -> Vec<LoadBalancerIngress> {
    // Traffic arrives under the address itself, not under one of a balancer in between.
    let ingress = |address: &String| LoadBalancerIngress {
        ip: Some(address.clone()),
        ip_mode: Some("VIP".to_owned()),
        ..Default::default()
    };
    addresses.iter().map(ingress).collect()
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use serde_json::json;

    use super::*;
    use crate::network::backends::fixtures;
    use crate::objects::fixtures::object;

    fn balanced(name: &str, made: i64) -> Service {
        let mut service = fixtures::service();
        service.metadata.name = Some(name.to_owned());
        service.metadata.creation_timestamp = Timestamp::from_second(made).ok().map(meta::time);
        service.spec.as_mut().expect("a spec").type_ = Some("LoadBalancer".into());
        service
    }

    fn node(name: &str, ready: bool, addresses: &[(&str, &str)]) -> Node {
        let addresses = Vec::from_iter(
            addresses
                .iter()
                .map(|(kind, address)| json!({"type": kind, "address": address})),
        );
        let condition = json!({"type": "Ready", "status": if ready { "True" } else { "Unknown" }});
        object(
            json!({"metadata": {"name": name}, "status": {"addresses": addresses, "conditions": [condition]}}),
        )
    }

    #[test]
    fn the_addresses_of_ready_nodes() {
        let mut excluded = node("d", true, &[("InternalIP", "10.0.0.4")]);
        excluded.metadata.labels = Some([(EXCLUDED.to_owned(), String::new())].into());
        let nodes = [
            node(
                "b",
                true,
                &[
                    ("InternalIP", "10.0.0.2"),
                    ("Hostname", "b"),
                    ("ExternalIP", "192.0.2.2"),
                ],
            ),
            node(
                "a",
                true,
                &[("InternalIP", "10.0.0.1"), ("InternalIP", "fd00::1")],
            ),
            node("c", false, &[("InternalIP", "10.0.0.3")]),
            excluded,
            node(
                "e",
                true,
                &[(
                    "InternalIP",
                    &keelson_mesh::overlay_address("e", false).to_string(),
                )],
            ),
        ];
        let mut service = balanced("web", 1);
        let addresses = |service: &Service| {
            plan(service, &nodes, |node| node == "a").expect("no port is taken")
        };
        assert_eq!(addresses(&service), ["10.0.0.1", "192.0.2.2"]);
        service.spec.as_mut().expect("a spec").ip_families =
            Some(vec!["IPv4".into(), "IPv6".into()]);
        assert_eq!(addresses(&service), ["10.0.0.1", "192.0.2.2", "fd00::1"]);
        service
            .spec
            .as_mut()
            .expect("a spec")
            .external_traffic_policy = Some("Local".into());
        assert_eq!(addresses(&service), ["10.0.0.1", "fd00::1"]);
        let exclusive = json!({ "namespace": "kube-system", "annotations": { "keelson.dev/exclusive-address": "true" } });
        service.metadata = object::<Service>(json!({ "metadata": exclusive })).metadata;
        assert_eq!(plan(&service, &nodes, |_| true), Err(Rejection::NoPools));
    }

    #[test]
    fn who_names_another_class_is_left_alone() {
        let with_class = |class: &str| {
            let mut service = balanced("web", 1);
            service.spec.as_mut().expect("a spec").load_balancer_class = Some(class.to_owned());
            service
        };
        assert!(is_served(&balanced("web", 1)) && is_served(&with_class(CLASS)));
        assert!(!is_served(&with_class("example.com/lb")) && !is_served(&fixtures::service()));
    }
}
