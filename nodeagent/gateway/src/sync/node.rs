//! The gateway's own node: its addresses, the host ports of its pods, and the report of open ports.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use keelson_client::informer::InformerOptions;
use keelson_client::{Patch, Resource};
use keelson_routing::cached;
use keelson_routing::forward::{ListenerPort, Transport};
use keelson_routing::meta::{Document, Meta, Status, items};
use keelson_routing::published::{AllPorts, PORTS, Ports, UDP_PORTS};
use keelson_routing::sources::Watch;
use serde::Deserialize;
use serde_json::{Value, json};

use super::Context;

const TIMEOUT: Duration = Duration::from_secs(2);
/// The kernel numbers `lo` so in every network namespace.
const LOOPBACK: u32 = 1;

cached!(Pod);

#[derive(Deserialize)]
#[serde(from = "Document")]
struct Pod {
    meta: Meta,
    host_ports: Vec<ListenerPort>,
}

impl From<Document> for Pod {
    fn from(
        Document {
            metadata,
            spec,
            status,
            ..
        }: Document,
    ) -> Pod {
        let containers = items(&spec["containers"])
            .iter()
            .chain(items(&spec["initContainers"]));
        let of_host = |port: &Value| {
            Some((
                Transport::named(port["protocol"].as_str()?)?,
                port["hostPort"].as_u64()?.try_into().ok()?,
            ))
        };
        let mut host_ports = Vec::from_iter(
            containers
                .flat_map(|it| items(&it["ports"]))
                .filter_map(of_host),
        );
        if !host_ports.is_empty()
            && matches!(
                Status(status).value()["phase"].as_str(),
                Some("Succeeded" | "Failed")
            )
        {
            host_ports.clear();
        }
        Pod {
            meta: Meta::from(&metadata),
            host_ports,
        }
    }
}

pub struct OwnNode {
    node: Watch<Node>,
    pods: Watch<Pod>,
}

impl OwnNode {
    pub fn start(context: &Context) -> OwnNode {
        let (watcher, name) = (&context.watcher, &context.options.hostname_override);
        let (own, on_it) = (
            format!("metadata.name={name}"),
            format!("spec.nodeName={name}"),
        );
        OwnNode {
            node: watcher.watch(
                &Resource::of::<Node>(),
                InformerOptions::default().fields(own),
            ),
            pods: watcher.watch(
                &Resource::new("", "v1", "pods"),
                InformerOptions::default().fields(on_it),
            ),
        }
    }

    /// None until it is registered and its pods are known.
    pub fn get(&self) -> Option<Arc<Node>> {
        self.node
            .store()
            .values()
            .next()
            .filter(|_| self.pods.has_synced())
            .cloned()
    }

    /// Each with one of the pods that want it.
    pub fn host_ports(&self) -> HashMap<ListenerPort, String> {
        let pods = self.pods.store();
        pods.values()
            .flat_map(|pod| {
                pod.host_ports
                    .iter()
                    .map(|port| (*port, format!("the pod {}", pod.meta.key)))
            })
            .collect()
    }

    /// Pods are reached from the first address of the node's range, by which the policies of all
    /// nodes know the gateway. The pods' bridge has that address only once there is a pod, so the
    /// loopback interface gets it too. False if that failed.
    pub async fn take_source_address(&self, node: &Node, context: &Context) -> bool {
        let ranges = node
            .spec
            .iter()
            .flat_map(|spec| spec.pod_cidrs.iter().flatten());
        let is_of_pods = |range: &IpNet| {
            context
                .options
                .cluster_cidr
                .iter()
                .any(|pods| pods.contains(range))
        };
        let own = ranges
            .filter_map(|range| range.parse().ok())
            .filter(is_of_pods);
        let wanted: Vec<IpAddr> = own
            .filter_map(|range| range.hosts().find(|address| *address != range.network()))
            .collect();
        let sources = &context.server.dialer.sources;
        if wanted.is_empty() || *sources.lock() == wanted {
            return true;
        }
        let mut taken = Vec::new();
        for &address in &wanted {
            match add_to_loopback(address).await {
                Ok(()) => taken.push(address),
                Err(error) => {
                    tracing::warn!(%address, %error, "cannot add the gateway's source address to lo")
                }
            }
        }
        sources.lock().clone_from(&taken);
        taken == wanted
    }
}

async fn add_to_loopback(address: IpAddr) -> Result<(), rtnetlink::Error> {
    let (connection, links, _) =
        rtnetlink::new_connection().map_err(|_| rtnetlink::Error::RequestFailed)?;
    let connection = keelson_process::spawn(connection);
    let added = links
        .address()
        .replace_ip(LOOPBACK, address, IpNet::from(address).prefix_len())
        .execute()
        .await;
    connection.abort();
    added
}

pub fn addresses(node: &Node, context: &Context) -> HashSet<IpAddr> {
    let listed = node
        .status
        .iter()
        .flat_map(|status| status.addresses.iter().flatten());
    listed
        .filter_map(|entry| entry.address.parse().ok())
        .chain(context.options.node_ip.iter().copied())
        .collect()
}

/// Tells the controller which ports are open here. False if that failed.
pub async fn report(context: &Context, ports: &AllPorts) -> bool {
    let [tcp, udp] = Transport::ALL.map(|wanted| {
        let own = ports
            .iter()
            .filter(|((transport, _), _)| *transport == wanted);
        let own: Ports = own
            .map(|((_, port), state)| (*port, state.clone()))
            .collect();
        (!own.is_empty()).then(|| json!(own).to_string())
    });
    let patch =
        Patch::Merge(json!({ "metadata": { "annotations": { PORTS: tcp, UDP_PORTS: udp } } }));
    let nodes = context.watcher.client.dynamic(&Resource::of::<Node>(), "");
    let error = match tokio::time::timeout(
        TIMEOUT,
        nodes.patch(&context.options.hostname_override, &patch),
    )
    .await
    {
        Ok(Ok(_)) => return true,
        Ok(Err(error)) if error.is_not_found() => return true,
        Ok(Err(error)) => error.to_string(),
        Err(elapsed) => elapsed.to_string(),
    };
    tracing::warn!(
        error,
        "cannot report the gateway's ports on the Node; trying again"
    );
    false
}
