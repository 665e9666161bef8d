//! What this node does for one Service. Pure: the same Service, slices and node give the same plan.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_client::annotation;
use keelson_host_claims::names::FOREIGN_LABELS;
use keelson_nftables::IpVersion;

use super::endpoints::{self, Endpoints, Locality, State};
use super::frontend::{Frontend, Protocol, Route, Target};

const HEADLESS: &str = "service.kubernetes.io/headless";
/// What clouds take in place of `loadBalancerSourceRanges`. Here the proxy is the load balancer.
const SOURCE_RANGES: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";
const AFFINITY_SECONDS: u32 = 10800;

/// What a plan depends on beside the Service.
#[derive(Clone, Debug, Default)]
pub struct Node {
    pub locality: Locality,
    /// The addresses of `--node-ip`.
    pub addresses: Vec<IpAddr>,
    /// The machine's addresses within `--nodeport-addresses`, if that has ranges. They have the
    /// node ports in place of `addresses`, and the load balancers that are at one of those.
    pub selected: Option<Vec<IpAddr>>,
    /// Services at these addresses are served by the proxy itself.
    pub dns: Vec<IpAddr>,
    /// The external addresses in the node's status. A NAT may stand between these and `addresses`.
    pub external: Vec<IpAddr>,
    pub has_cloud_provider: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    pub routes: BTreeMap<Frontend, Route>,
    /// The frontends that the Service chose itself, by `externalIPs` or its status. The API server
    /// has allocated the others.
    pub chosen: BTreeSet<Frontend>,
    pub health_check: Option<HealthCheck>,
    /// A load balancer without a class is the cloud's, and does not claim its ports on the nodes.
    pub is_in_cloud: bool,
}

/// The health check by which load balancers learn whether to send traffic to this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthCheck {
    pub port: u16,
    /// Ready endpoints on this node, in each family of the Service. Pods that are older than a
    /// family have no address in it.
    pub endpoints: BTreeMap<IpVersion, usize>,
}

impl HealthCheck {
    /// For clients of this address. A balancer may check by another family than the Service's only
    /// one.
    pub fn endpoints_at(&self, address: IpAddr) -> usize {
        let own = self.endpoints.get(&IpVersion::of(address.to_canonical()));
        own.or_else(|| self.endpoints.values().next())
            .copied()
            .unwrap_or_default()
    }
}

pub fn plan(service: &Service, slices: &[&EndpointSlice], node: &Node) -> Plan {
    let mut plan = Plan {
        is_in_cloud: node.has_cloud_provider,
        ..Plan::default()
    };
    let Some(spec) = &service.spec else {
        return plan;
    };
    let cluster_ips = cluster_ips(spec);
    let labels = service.metadata.labels.as_ref();
    let foreign = labels.is_some_and(|labels| {
        FOREIGN_LABELS
            .iter()
            .any(|label| labels.contains_key(*label))
    });
    if foreign
        || cluster_ips.is_empty()
        || cluster_ips.iter().any(|address| node.dns.contains(address))
    {
        return plan;
    }
    let external_ips = addresses(spec.external_ips.iter().flatten());
    let mut balancer_ips = balancer_ips(service, spec);
    if node
        .external
        .iter()
        .any(|address| balancer_ips.contains(address))
    {
        // Packets for the public address arrive with the private one.
        balancer_ips.extend(&node.addresses);
    }
    let is_here = |address: &IpAddr| node.addresses.contains(address);
    if balancer_ips.iter().any(is_here) {
        balancer_ips.extend(node.selected.iter().flatten());
    }
    let node_port_ips = node.selected.as_ref().unwrap_or(&node.addresses);
    let is_proxied = |slice: &&EndpointSlice| {
        slice
            .metadata
            .labels
            .as_ref()
            .is_none_or(|all| !all.contains_key(HEADLESS))
    };
    let slices = slices.iter().copied().filter(is_proxied);
    let mut local_ready = BTreeMap::new();
    // A Service exists in the families of its cluster IPs, and has no node port or external address
    // in another.
    for cluster_ip in cluster_ips {
        let version = IpVersion::of(cluster_ip);
        let mut ready_here = BTreeSet::new();
        for port in spec.ports.iter().flatten() {
            let Some(protocol) = Protocol::parse(port.protocol.as_deref()) else {
                continue;
            };
            let name = port.name.as_deref().unwrap_or_default();
            let endpoints =
                endpoints::collect(slices.clone(), name, protocol, version, &node.locality);
            let ready = endpoints
                .iter()
                .filter(|(_, state)| state.ready && state.local);
            ready_here.extend(ready.map(|(endpoint, _)| endpoint.ip()));

            let mut add = |address: IpAddr, number: i32, kind: Kind| {
                if let Some(port) = u16::try_from(number)
                    .ok()
                    .filter(|port| *port != 0 && version.has(address))
                {
                    let frontend = Frontend {
                        address,
                        protocol,
                        port,
                    };
                    if let Entry::Vacant(entry) = plan.routes.entry(frontend) {
                        let sources = if kind == Kind::Balancer {
                            sources(service, spec, address, node)
                        } else {
                            None
                        };
                        entry.insert(route(spec, &endpoints, protocol, kind, sources));
                        plan.chosen.extend(
                            matches!(kind, Kind::External | Kind::Balancer).then_some(frontend),
                        );
                    }
                }
            };
            add(cluster_ip, port.port, Kind::Cluster);
            external_ips
                .iter()
                .for_each(|address| add(*address, port.port, Kind::External));
            balancer_ips
                .iter()
                .for_each(|address| add(*address, port.port, Kind::Balancer));
            node_port_ips
                .iter()
                .for_each(|address| add(*address, node_port(port), Kind::NodePort));
        }
        local_ready.insert(version, ready_here.len());
    }
    plan.health_check = health_check(spec, local_ready);
    plan
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Cluster,
    NodePort,
    External,
    Balancer,
}

fn route(
    spec: &ServiceSpec,
    endpoints: &Endpoints,
    protocol: Protocol,
    kind: Kind,
    sources: Option<Vec<IpNet>>,
) -> Route {
    let is_local = |policy: &Option<String>| policy.as_deref() == Some("Local");
    let (target, outside) = match kind {
        Kind::Cluster if is_local(&spec.internal_traffic_policy) => {
            (endpoints::local(endpoints), None)
        }
        Kind::Cluster => (endpoints::cluster(endpoints), None),
        // Clients in the cluster need not take the way around by another node.
        _ if is_local(&spec.external_traffic_policy) => (
            endpoints::cluster(endpoints),
            Some(endpoints::local(endpoints)),
        ),
        _ => (endpoints::cluster(endpoints), None),
    };
    let affinity = (spec.session_affinity.as_deref() == Some("ClientIP")).then(|| {
        let client = spec
            .session_affinity_config
            .as_ref()
            .and_then(|config| config.client_ip.as_ref());
        let seconds = client.and_then(|client| u32::try_from(client.timeout_seconds?).ok());
        seconds
            .filter(|seconds| *seconds > 0)
            .unwrap_or(AFFINITY_SECONDS)
    });
    let matching =
        |choose: fn(&State) -> bool| endpoints.iter().filter(move |(_, state)| choose(state));
    let serving = matching(|state| state.serving).filter(|_| protocol == Protocol::Udp);
    Route {
        target,
        outside: outside.filter(|target| *target != Target::Refuse),
        affinity,
        sources,
        cluster_ip: kind == Kind::Cluster,
        local: matching(|state| state.local)
            .map(|(endpoint, _)| endpoint.ip())
            .collect(),
        serving: serving.map(|(endpoint, _)| *endpoint).collect(),
    }
}

/// The Service's own addresses; none for ExternalName and headless Services.
fn cluster_ips(spec: &ServiceSpec) -> Vec<IpAddr> {
    if spec.type_.as_deref() == Some("ExternalName") {
        return Vec::new();
    }
    match &spec.cluster_ips {
        Some(list) if !list.is_empty() => addresses(list),
        _ => addresses(&spec.cluster_ip),
    }
}

fn addresses<'a>(texts: impl IntoIterator<Item = &'a String>) -> Vec<IpAddr> {
    texts
        .into_iter()
        .filter_map(|text| text.parse().ok())
        .collect()
}

pub fn balancer_ips(service: &Service, spec: &ServiceSpec) -> Vec<IpAddr> {
    if spec.type_.as_deref() != Some("LoadBalancer") {
        return Vec::new();
    }
    let status = service
        .status
        .as_ref()
        .and_then(|status| status.load_balancer.as_ref());
    let ingress = status
        .and_then(|status| status.ingress.as_ref())
        .into_iter()
        .flatten();
    // A balancer that is a proxy sends to nodes; who asks it must not get past it.
    let addresses = ingress.filter(|ingress| ingress.ip_mode.as_deref() != Some("Proxy"));
    addresses
        .filter_map(|ingress| ingress.ip.as_ref()?.parse().ok())
        .collect()
}

fn node_port(port: &ServicePort) -> i32 {
    port.node_port.unwrap_or_default()
}

/// loadBalancerSourceRanges of the address' family, joined where they overlap.
fn sources(
    service: &Service,
    spec: &ServiceSpec,
    address: IpAddr,
    node: &Node,
) -> Option<Vec<IpNet>> {
    let listed = spec
        .load_balancer_source_ranges
        .as_deref()
        .unwrap_or_default();
    let annotated = annotation(&service.metadata, SOURCE_RANGES);
    let texts = listed
        .iter()
        .map(String::as_str)
        .chain(annotated.filter(|_| listed.is_empty()))
        .flat_map(|text| text.split(','));
    let ranges = texts
        .filter_map(|text| text.trim().parse::<IpNet>().ok())
        .map(|range| range.trunc());
    let mut ranges: Vec<IpNet> = ranges
        .filter(|range| range.addr().is_ipv6() == address.is_ipv6())
        .collect();
    if ranges.is_empty() {
        return None;
    }
    // Where the address is also one of the node's, the node asks itself under it.
    if node
        .addresses
        .iter()
        .any(|own| ranges.iter().any(|range| range.contains(own)))
    {
        ranges.push(address.into());
    }
    Some(IpNet::aggregate(&ranges))
}

fn health_check(spec: &ServiceSpec, endpoints: BTreeMap<IpVersion, usize>) -> Option<HealthCheck> {
    let wanted = spec.type_.as_deref() == Some("LoadBalancer")
        && spec.external_traffic_policy.as_deref() == Some("Local");
    let port = spec
        .health_check_node_port
        .filter(|_| wanted)
        .and_then(|port| u16::try_from(port).ok());
    port.filter(|port| *port != 0)
        .map(|port| HealthCheck { port, endpoints })
}

#[cfg(test)]
mod tests;
