//! Headless Services and EndpointSlices in kube-system that list the metrics ports, with the labels
//! and port names that kube-prometheus selects.
//!
//! A process that is down stays listed, since that is how Prometheus learns that it is down. A
//! server's ports leave the list with its Node. Nothing is written while nothing changes.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use apiserver_cache::Entry;
use apiserver_cluster::Cluster;
use apiserver_cluster::request::Request;
use apiserver_pipeline::Pipeline;
use apiserver_registry::Verb;
use apiserver_validation::fields::Fields;
use keelson_objects::keys::METRICS_PORTS;
use keelson_objects::status::StatusError;
use serde_json::{Value, json};

use super::{Relay, selectors};
use crate::peers::{self, Collection};

const SERVICES: Collection = ("", "services", "kube-system");
const SLICES: Collection = ("discovery.k8s.io", "endpointslices", "kube-system");
const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
const MANAGER: &str = "metrics.keelson.dev";
/// On a slice: the server whose ports it lists.
const SERVER: &str = "keelson.dev/server";
/// The Service that exists for the address of the DNS, and only gets slices from here.
const DNS: &str = "kube-dns";
/// The Services that nodes have ports for, and the names of those.
const OF_NODES: [(&str, &str); 2] = [("kube-proxy", "http-metrics"), (DNS, "metrics")];
const RELAYED: &str = "https-metrics";
/// What the API allows in a slice.
const MAX_ENDPOINTS: usize = 1000;
/// After each pass, so that many changes make one.
const PAUSE: Duration = Duration::from_secs(2);
const RETRY: Duration = Duration::from_secs(30);

/// What a Node has to do with this.
#[derive(Debug, PartialEq)]
struct Node {
    address: IpAddr,
    /// The node's metrics ports, each with the index of its Service in [`OF_NODES`].
    ports: Vec<(usize, u16)>,
}

impl Node {
    fn of(node: &Value) -> Option<Node> {
        let address = keelson_objects::cloud::primary_ip(node)?.parse().ok()?;
        let port = |pair: &str| {
            let (service, port) = pair.split_once('=')?;
            Some((
                OF_NODES.iter().position(|(known, _)| *known == service)?,
                port.parse().ok().filter(|port| *port > 0)?,
            ))
        };
        let ports = node
            .sub("metadata")
            .sub("annotations")
            .text(METRICS_PORTS)
            .split(',')
            .take(OF_NODES.len());
        Some(Node {
            address,
            ports: ports.filter_map(port).collect(),
        })
    }
}

/// Runs until it is dropped.
pub(super) async fn keep(pipeline: &Arc<Pipeline>, relays: &[&Relay]) {
    let cluster = pipeline.cluster();
    let kinds = [
        ("", "nodes"),
        (SERVICES.0, SERVICES.1),
        (SLICES.0, SLICES.1),
    ];
    let kinds = kinds
        .into_iter()
        .filter_map(|(group, resource)| cluster.registry().served_resource(group, resource));
    let mut changes: Vec<_> = kinds.map(|kind| cluster.cache().changes(&kind)).collect();
    // Each Node is cached with its revision, so that only a Node that has changed is parsed again.
    let mut nodes: HashMap<String, (i64, Option<Node>)> = HashMap::new();
    loop {
        changes
            .iter_mut()
            .for_each(|changes| changes.mark_unchanged());
        let mut before = std::mem::take(&mut nodes);
        for entry in cluster
            .snapshot("", "nodes")
            .iter()
            .flat_map(|all| all.iter())
        {
            let known = before
                .remove_entry(entry.name())
                .filter(|(_, (revision, _))| *revision == entry.revision());
            let read = || entry.value().ok().and_then(|node| Node::of(&node));
            nodes.extend([
                known.unwrap_or_else(|| (entry.name().to_owned(), (entry.revision(), read())))
            ]);
        }
        let known = nodes
            .iter()
            .filter_map(|(name, (_, node))| Some((name.as_str(), node.as_ref()?)))
            .collect();
        let published = publish(pipeline, relays, &known).await;
        tokio::time::sleep(PAUSE).await;
        match published {
            // Another server was faster.
            Err(error) if error.code() == 409 => {}
            Err(error) => {
                tracing::warn!(%error, "cannot list the metrics ports in kube-system");
                tokio::time::sleep(RETRY).await;
            }
            Ok(()) => drop(
                futures::future::select_all(changes.iter_mut().map(|one| Box::pin(one.changed())))
                    .await,
            ),
        }
    }
}

async fn publish(
    pipeline: &Arc<Pipeline>,
    relays: &[&Relay],
    nodes: &BTreeMap<&str, &Node>,
) -> Result<(), StatusError> {
    let (cluster, own, servers) = (
        pipeline.cluster(),
        peers::own_address(pipeline),
        peers::servers(pipeline),
    );
    // Until the others know of this server, they would remove what it lists.
    if !servers.contains(&own) {
        return Ok(());
    }
    let mut wanted = of_nodes(nodes);
    wanted.extend(relays.iter().map(|relay| of_relay(relay, own)));
    let mut failure = None;
    for slice in &wanted {
        let service = slice
            .sub("metadata")
            .sub("labels")
            .text("kubernetes.io/service-name");
        if service != DNS {
            let port = &slice["ports"][0];
            failure = peers::put(pipeline, SERVICES, headless_service(service, port), &[])
                .await
                .err()
                .or(failure);
        }
    }
    let services = cluster.snapshot(SERVICES.0, SERVICES.1);
    let services = services
        .iter()
        .flat_map(|all| all.in_namespace(SERVICES.2))
        .filter_map(|entry| entry.value().ok());
    let copies: Vec<Value> = services
        .flat_map(|service| selectors::copies(&service, &wanted))
        .collect();
    wanted.extend(copies);
    for slice in &wanted {
        failure = peers::put(pipeline, SLICES, slice.clone(), &["/endpoints", "/ports"])
            .await
            .err()
            .or(failure);
    }
    let wanted: BTreeSet<&str> = wanted
        .iter()
        .map(|slice| slice.sub("metadata").text("name"))
        .collect();
    let is_another_server = |server: SocketAddr| {
        server != own
            && (servers.contains(&server) || nodes.values().any(|node| node.address == server.ip()))
    };
    let Some(slices) = cluster.snapshot(SLICES.0, SLICES.1) else {
        return Ok(());
    };
    let unwanted: Vec<_> = slices
        .in_namespace(SLICES.2)
        .filter(|slice| !wanted.contains(slice.name()))
        .collect();
    for entry in unwanted {
        let slice = entry.value()?;
        let metadata = slice.sub("metadata");
        let server = metadata.sub("annotations").text(SERVER).parse().ok();
        if metadata.sub("labels").text(MANAGED_BY) == MANAGER
            && !server.is_some_and(is_another_server)
        {
            remove(&cluster, entry).await?;
        }
    }
    failure.map_or(Ok(()), Err)
}

async fn remove(cluster: &Cluster, slice: &Entry) -> Result<(), StatusError> {
    let kind = cluster
        .registry()
        .served_resource(SLICES.0, SLICES.1)
        .ok_or_else(StatusError::no_such_resource)?;
    cluster
        .remove(&Request::own(Verb::Delete, &kind, SLICES.2, slice.name()))
        .await
}

fn of_relay(relay: &Relay, server: SocketAddr) -> Value {
    let name = format!("{}-{}-{}", relay.service, server.ip(), relay.port).replace(['.', ':'], "-");
    let mut slice = slice(
        &name,
        (&relay.service, RELAYED, relay.port),
        &[(server.ip(), None)],
    );
    slice["metadata"]["annotations"] = json!({ SERVER: server.to_string() });
    slice
}

/// A slice has one port number and one address family.
fn of_nodes(nodes: &BTreeMap<&str, &Node>) -> Vec<Value> {
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (name, node) in nodes {
        for (service, port) in &node.ports {
            groups
                .entry((*service, *port, node.address.is_ipv4()))
                .or_default()
                .push((node.address, Some(*name)));
        }
    }
    let mut slices = Vec::new();
    for ((service, port, is_ipv4), members) in groups {
        let (service, port_name) = OF_NODES[service];
        for (number, members) in members.chunks(MAX_ENDPOINTS).enumerate() {
            let name = format!(
                "{service}-{port}-ipv{}-{number}",
                if is_ipv4 { 4 } else { 6 }
            );
            slices.push(slice(&name, (service, port_name, port), members));
        }
    }
    slices
}

fn slice(
    name: &str,
    (service, port_name, port): (&str, &str, u16),
    members: &[(IpAddr, Option<&str>)],
) -> Value {
    let endpoint = |(address, node): &(IpAddr, Option<&str>)| {
        let mut endpoint = json!({ "addresses": [address], "conditions": { "ready": true } });
        if let Some(node) = node {
            endpoint["nodeName"] = json!(node);
            endpoint["targetRef"] = json!({ "kind": "Node", "name": node });
        }
        endpoint
    };
    let mut labels = labels(service);
    labels["kubernetes.io/service-name"] = json!(service);
    labels[MANAGED_BY] = json!(MANAGER);
    json!({
        "metadata": { "name": name, "labels": labels },
        "addressType": if members.iter().all(|(address, _)| address.is_ipv4()) { "IPv4" } else { "IPv6" },
        "endpoints": members.iter().map(endpoint).collect::<Value>(),
        "ports": [{ "name": port_name, "port": port, "protocol": "TCP" }],
    })
}

fn labels(service: &str) -> Value {
    json!({ "app.kubernetes.io/name": service, "k8s-app": service })
}

fn headless_service(name: &str, port: &Value) -> Value {
    json!({ "metadata": { "name": name, "labels": labels(name) }, "spec": { "clusterIP": "None", "ports": [port] } })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(address: &str, ports: &str) -> Option<Node> {
        let addresses = json!([{ "type": "Hostname", "address": "a" }, { "type": "InternalIP", "address": address }]);
        Node::of(
            &json!({ "metadata": { "annotations": { METRICS_PORTS: ports } }, "status": { "addresses": addresses } }),
        )
    }

    #[test]
    fn a_node_can_only_name_ports_of_its_own_services() {
        assert_eq!(
            node("10.0.0.1", "kube-proxy=10249,kube-dns=9153")
                .unwrap()
                .ports,
            [(0, 10249), (1, 9153)]
        );
        for bad in [
            "",
            "kube-scheduler=1",
            "kube-dns=0",
            "kube-dns=70000",
            "=,=",
        ] {
            assert_eq!(node("10.0.0.1", bad).unwrap().ports, [], "{bad}");
        }
        assert_eq!(node("no address", "kube-dns=9153"), None);
    }

    #[test]
    fn slices_have_one_port_and_a_thousand_nodes_at_most() {
        let (usual, other) = (
            node("10.0.0.1", "kube-dns=9153").unwrap(),
            node("10.0.0.2", "kube-dns=1").unwrap(),
        );
        let names: Vec<String> = (0..=MAX_ENDPOINTS)
            .map(|number| number.to_string())
            .collect();
        let nodes = names
            .iter()
            .map(|name| (name.as_str(), &usual))
            .chain([("other", &other)])
            .collect();
        let slices = of_nodes(&nodes);
        let sizes: Vec<_> = slices
            .iter()
            .map(|slice| {
                (
                    slice.sub("metadata").text("name"),
                    slice.items("endpoints").len(),
                )
            })
            .collect();
        assert_eq!(
            sizes,
            [
                ("kube-dns-1-ipv4-0", 1),
                ("kube-dns-9153-ipv4-0", 1000),
                ("kube-dns-9153-ipv4-1", 1)
            ]
        );
    }
}
