//! What decides where a name may lead, as the watches show it.

use std::cell::OnceCell;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use ipnet::IpNet;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_client::informer::{Event, InformerOptions, Snapshot};
use keelson_client::{Cached, ObjectKey, Resource};
use keelson_objects::network_policy::Rules;
use keelson_routing::cached;
use keelson_routing::meta::{Document, Meta, Status, items, text};
use keelson_routing::sources::{Watch, Watcher};
use keelson_routing::table::Table;
use serde::Deserialize;

use super::names::Names;
use super::reach::{Cluster, Identity, Labels, Rejection};
use crate::Options;
use crate::sync::services::{self, BY_ADDRESS, Service};

cached!(Policy, Holder);

#[derive(Deserialize)]
#[serde(from = "Document")]
pub struct Policy {
    meta: Meta,
    rules: Rules,
}

impl From<Document> for Policy {
    fn from(Document { metadata, spec, .. }: Document) -> Policy {
        let meta = Meta::from(&metadata);
        Policy {
            rules: Rules::new(&meta.key.namespace, &spec),
            meta,
        }
    }
}

/// A Pod, a Node or a Namespace: what has labels, and perhaps addresses.
#[derive(Deserialize)]
#[serde(from = "Document")]
pub struct Holder {
    meta: Meta,
    labels: Labels,
    /// A pod that has ended, or that shares its node's network, has none.
    addresses: Vec<IpAddr>,
    named_ports: Vec<(String, u16)>,
}

impl From<Document> for Holder {
    fn from(
        Document {
            metadata,
            spec,
            status,
            ..
        }: Document,
    ) -> Holder {
        let status = Status(status).value();
        let has_own = spec["hostNetwork"] != true
            && !matches!(text(&status["phase"]), "Succeeded" | "Failed");
        let of_pod = items(&status["podIPs"])
            .iter()
            .filter(|_| has_own)
            .map(|entry| &entry["ip"]);
        let addresses = of_pod.chain(
            items(&status["addresses"])
                .iter()
                .map(|entry| &entry["address"]),
        );
        let containers = items(&spec["containers"])
            .iter()
            .chain(items(&spec["initContainers"]));
        let ports = containers
            .flat_map(|container| items(&container["ports"]))
            .filter(|port| port["protocol"] == "TCP");
        Holder {
            meta: Meta::from(&metadata),
            addresses: addresses
                .filter_map(|address| text(address).parse().ok())
                .collect(),
            named_ports: ports
                .filter_map(|port| {
                    Some((
                        port["name"].as_str()?.to_owned(),
                        port["containerPort"].as_u64()?.try_into().ok()?,
                    ))
                })
                .collect(),
            labels: metadata.labels.unwrap_or_default(),
        }
    }
}

pub struct Watches {
    policies: Watch<Policy>,
    nodes: Watch<Holder>,
    /// Pods and namespaces, while there is a policy.
    selectable: Option<[Watch<Holder>; 2]>,
}

fn holders(watcher: &Watcher, resource: &str) -> Watch<Holder> {
    let by_address = |holder: &Holder| holder.addresses.iter().map(ToString::to_string).collect();
    let options = InformerOptions::default().index(BY_ADDRESS, by_address);
    watcher.watch_if(
        &Resource::new("", "v1", resource),
        options,
        |event: &Event<Holder>| match event {
            Event::Applied {
                old: Some(old),
                new,
            } => {
                (&old.labels, &old.addresses, old.uid()) != (&new.labels, &new.addresses, new.uid())
            }
            _ => true,
        },
    )
}

impl Watches {
    pub fn start(watcher: &Watcher) -> Watches {
        let policies = Resource::new("networking.k8s.io", "v1", "networkpolicies");
        Watches {
            policies: watcher.watch(&policies, InformerOptions::default()),
            nodes: holders(watcher, "nodes"),
            selectable: None,
        }
    }

    /// None until all that is needed has synced.
    pub fn snapshots(&mut self, watcher: &Watcher) -> Option<Snapshots> {
        let policies = (self.policies.has_synced() && self.nodes.has_synced())
            .then(|| self.policies.store())?;
        if policies.is_empty() {
            self.selectable = None;
        } else {
            let both = self
                .selectable
                .get_or_insert_with(|| ["pods", "namespaces"].map(|it| holders(watcher, it)));
            both.iter().all(|watch| watch.has_synced()).then_some(())?;
        }
        let selectable = self
            .selectable
            .as_ref()
            .map(|both| both.each_ref().map(|watch| watch.store()));
        Some(Snapshots {
            policies,
            nodes: self.nodes.store(),
            selectable,
        })
    }
}

pub struct Snapshots {
    policies: Snapshot<Policy>,
    nodes: Snapshot<Holder>,
    selectable: Option<[Snapshot<Holder>; 2]>,
}

pub struct View<'a> {
    pub snapshots: Snapshots,
    pub services: &'a Snapshot<Service>,
    pub slices: &'a Snapshot<EndpointSlice>,
    pub table: &'a Table,
    pub options: &'a Options,
    pub names: &'a Names,
    /// The addresses of the machine's interfaces, once they are needed.
    pub local: OnceCell<Option<Vec<IpAddr>>>,
}

impl Cluster for View<'_> {
    fn domain(&self) -> &str {
        &self.options.cluster_domain
    }

    fn pod_ranges(&self) -> &[IpNet] {
        &self.options.cluster_cidr
    }

    fn service(&self, key: &ObjectKey) -> Option<&Service> {
        self.services.get_key(key).map(Arc::as_ref)
    }

    fn services_at(&self, address: IpAddr) -> Vec<&Service> {
        self.services
            .by_index(BY_ADDRESS, &address.to_string())
            .map(Arc::as_ref)
            .collect()
    }

    fn endpoints(&self, service: &ObjectKey, port: &str) -> Vec<SocketAddr> {
        services::endpoints_of(self.slices, service, port, self.options)
    }

    fn pods_at(&self, address: IpAddr) -> Option<Vec<Identity<'_>>> {
        let ([pods, _], address) = (self.snapshots.selectable.as_ref()?, address.to_string());
        let found = pods.by_index(BY_ADDRESS, &address);
        Some(
            found
                .map(|pod| Identity {
                    namespace: &pod.meta.key.namespace,
                    labels: &pod.labels,
                    named_ports: &pod.named_ports,
                })
                .collect(),
        )
    }

    fn namespace_labels(&self, namespace: &str) -> Option<&Labels> {
        Some(
            &self.snapshots.selectable.as_ref()?[1]
                .get("", namespace)?
                .labels,
        )
    }

    fn policies<'a>(&'a self, namespace: &'a str) -> Vec<&'a Rules> {
        self.snapshots
            .policies
            .namespace(namespace)
            .map(|policy| &policy.rules)
            .collect()
    }

    fn is_of_node(&self, address: IpAddr) -> bool {
        self.snapshots
            .nodes
            .by_index(BY_ADDRESS, &address.to_string())
            .next()
            .is_some()
    }

    /// Treats every address as local if the machine's addresses cannot be listed.
    fn is_local(&self, address: IpAddr) -> bool {
        let all = self.local.get_or_init(|| {
            Some(
                nix::ifaddrs::getifaddrs()
                    .ok()?
                    .filter_map(|it| ip_of(&it))
                    .collect(),
            )
        });
        all.as_ref().is_none_or(|all| all.contains(&address))
    }

    fn is_served(&self, address: SocketAddr) -> bool {
        self.table
            .frontends
            .contains_key(&self.table.site(address.ip(), address.port()))
    }

    fn resolve(&self, namespace: &str, name: &str) -> Result<Vec<IpAddr>, Rejection> {
        let mut found = self.names.get(namespace, name)?;
        found.retain(|address| {
            self.options
                .families()
                .any(|own| own.is_ipv4() == address.is_ipv4())
        });
        if found.is_empty() {
            Err(Rejection::Unresolved)
        } else {
            Ok(found)
        }
    }
}

fn ip_of(entry: &nix::ifaddrs::InterfaceAddress) -> Option<IpAddr> {
    let address = entry.address.as_ref()?;
    address
        .as_sockaddr_in()
        .map(|it| it.ip().into())
        .or_else(|| address.as_sockaddr_in6().map(|it| it.ip().into()))
}
