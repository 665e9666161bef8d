//! Pods as policies see them: a few hundred bytes of each, for there are many.

use std::collections::BTreeMap;
use std::net::IpAddr;

use keelson_client::{Cached, ObjectKey, Resource};
use keelson_nftables::IpVersion;
use keelson_objects::selector::label::Labels;
use serde::Deserialize;

use super::policy::Protocol;

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(from = "PodObject")]
pub struct Pod {
    pub key: ObjectKey,
    pub uid: Box<str>,
    resource_version: Box<str>,
    pub labels: LabelList,
    /// Empty while it is not bound.
    pub node: Box<str>,
    /// None for pods that have ended, and for those that share their node's: no policy applies to
    /// them.
    pub addresses: Vec<IpAddr>,
    pub ports: Vec<NamedPort>,
    pub ended: bool,
    pub terminating: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedPort {
    pub name: Box<str>,
    pub protocol: Protocol,
    pub number: u16,
}

/// Few labels in a row are found as quickly as in a map.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LabelList(Box<[(Box<str>, Box<str>)]>);

impl Labels for LabelList {
    fn label(&self, key: &str) -> Option<&str> {
        self.0
            .iter()
            .find(|(known, _)| **known == *key)
            .map(|(_, value)| &**value)
    }
}

impl From<Option<BTreeMap<String, String>>> for LabelList {
    fn from(labels: Option<BTreeMap<String, String>>) -> LabelList {
        LabelList(
            labels
                .into_iter()
                .flatten()
                .map(|(key, value)| (key.into(), value.into()))
                .collect(),
        )
    }
}

impl Pod {
    pub fn resource() -> Resource {
        Resource::new("", "v1", "pods")
    }

    pub fn addresses_of(&self, version: IpVersion) -> impl Iterator<Item = IpAddr> {
        self.addresses
            .iter()
            .copied()
            .filter(move |address| version.has(*address))
    }

    /// Whether it is the same to all rules: most changes of a pod are.
    pub fn counts_as(&self, other: &Pod) -> bool {
        let all = |pod: &Pod| (pod.ended, pod.terminating);
        all(self) == all(other)
            && self.uid == other.uid
            && self.node == other.node
            && self.addresses == other.addresses
            && self.labels == other.labels
            && self.ports == other.ports
    }

    /// The node's own name server, as a policy that admits the cluster's DNS would select it.
    pub fn name_server(addresses: Vec<IpAddr>) -> Pod {
        let labels = BTreeMap::from([("k8s-app".to_owned(), "kube-dns".to_owned())]);
        let port = |name: &str, protocol| NamedPort {
            name: name.into(),
            protocol,
            number: 53,
        };
        Pod {
            key: ObjectKey::new("kube-system", ""),
            uid: Box::default(),
            resource_version: Box::default(),
            labels: Some(labels).into(),
            node: Box::default(),
            addresses,
            ports: vec![port("dns", Protocol::Udp), port("dns-tcp", Protocol::Tcp)],
            ended: false,
            terminating: false,
        }
    }
}

impl Cached for Pod {
    fn key(&self) -> ObjectKey {
        self.key.clone()
    }

    fn uid(&self) -> &str {
        &self.uid
    }

    fn resource_version(&self) -> &str {
        &self.resource_version
    }
}

/// What the API sends, as far as anybody here reads it.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct PodObject {
    metadata: Metadata,
    spec: PodSpec,
    status: PodStatus,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Metadata {
    name: String,
    namespace: String,
    uid: String,
    resource_version: String,
    labels: Option<BTreeMap<String, String>>,
    deletion_timestamp: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct PodSpec {
    node_name: Option<String>,
    host_network: Option<bool>,
    containers: Option<Vec<Container>>,
    init_containers: Option<Vec<Container>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Container {
    ports: Option<Vec<ContainerPort>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ContainerPort {
    name: Option<String>,
    protocol: Option<String>,
    container_port: i64,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct PodStatus {
    phase: Option<String>,
    #[serde(rename = "podIP")]
    pod_ip: Option<String>,
    #[serde(rename = "podIPs")]
    pod_ips: Option<Vec<PodIp>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PodIp {
    ip: String,
}

impl From<PodObject> for Pod {
    fn from(
        PodObject {
            metadata,
            spec,
            status,
        }: PodObject,
    ) -> Pod {
        let host_network = spec.host_network.unwrap_or(false);
        let ended = matches!(status.phase.as_deref(), Some("Succeeded" | "Failed"));
        let listed = status.pod_ips.into_iter().flatten().map(|one| one.ip);
        let mut addresses: Vec<IpAddr> = listed.filter_map(|ip| ip.parse().ok()).collect();
        if addresses.is_empty() {
            addresses.extend(status.pod_ip.and_then(|ip| ip.parse::<IpAddr>().ok()));
        }
        if host_network || ended {
            addresses = Vec::new();
        }
        let containers = spec
            .containers
            .into_iter()
            .flatten()
            .chain(spec.init_containers.into_iter().flatten());
        let ports = containers.flat_map(|container| container.ports.into_iter().flatten());
        Pod {
            key: ObjectKey::new(&metadata.namespace, &metadata.name),
            uid: metadata.uid.into(),
            resource_version: metadata.resource_version.into(),
            labels: metadata.labels.into(),
            node: spec.node_name.unwrap_or_default().into(),
            addresses,
            ports: ports.filter_map(named_port).collect(),
            ended,
            terminating: metadata.deletion_timestamp.is_some(),
        }
    }
}

fn named_port(port: ContainerPort) -> Option<NamedPort> {
    let name = port.name.filter(|name| !name.is_empty())?;
    let number = u16::try_from(port.container_port).ok()?;
    Some(NamedPort {
        name: name.into(),
        protocol: Protocol::parse(port.protocol.as_deref())?,
        number,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pod_is_read_from_the_api() {
        let pod: Pod = serde_json::from_value(json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": "a", "namespace": "x", "uid": "u", "resourceVersion": "7", "labels": {"app": "web"}},
            "spec": {"nodeName": "n", "containers": [{"ports": [
                {"name": "http", "containerPort": 80}, {"containerPort": 81},
                {"name": "dns", "containerPort": 53, "protocol": "UDP"},
            ]}]},
            "status": {"phase": "Running", "podIP": "10.0.0.1", "podIPs": [{"ip": "10.0.0.1"}, {"ip": "fd00::1"}]},
        }))
        .expect("a pod");
        assert_eq!(
            (pod.key.to_string().as_str(), &*pod.uid, &*pod.node),
            ("x/a", "u", "n")
        );
        assert_eq!(pod.addresses.len(), 2);
        assert_eq!(pod.labels.label("app"), Some("web"));
        let ports: Vec<_> = pod
            .ports
            .iter()
            .map(|port| (&*port.name, port.protocol, port.number))
            .collect();
        assert_eq!(
            ports,
            [("http", Protocol::Tcp, 80), ("dns", Protocol::Udp, 53)]
        );
    }

    #[test]
    fn addresses_that_are_not_the_pods_own_are_left_out() {
        let read = |object| {
            serde_json::from_value::<Pod>(object)
                .expect("a pod")
                .addresses
                .len()
        };
        let status = |phase: &str| json!({"phase": phase, "podIP": "10.0.0.1"});
        assert_eq!(read(json!({"status": status("Running")})), 1);
        assert_eq!(read(json!({"status": status("Succeeded")})), 0);
        assert_eq!(
            read(json!({"status": status("Running"), "spec": {"hostNetwork": true}})),
            0
        );
        assert_eq!(read(json!({})), 0);
    }
}
