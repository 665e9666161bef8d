//! A hostPort must not take a port from a process of the node, or from a Service of another
//! namespace that claimed it first.
//!
//! Upstream lets it: its rules translate the packets before the listener sees them.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Pod, Service, ServicePort};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_host_claims::{Rank, Record, decide, service};
use nodeagent_host::listeners::Listeners;
use nodeagent_runtime::{PortMapping, Protocol};

/// What has ports on this node.
pub struct Owners<'a> {
    pub listeners: &'a Listeners,
    pub services: Vec<&'a Service>,
    pub node_ips: &'a [IpAddr],
    /// Queries to these bypass all host ports.
    pub cluster_dns: &'a [String],
}

/// Within the same second, the Service goes first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Claimant {
    Service,
    Pod,
}

/// Why the pod cannot have the port now.
pub fn conflict(pod: &Pod, mapping: &PortMapping, owners: &Owners<'_>) -> Option<String> {
    let (name, number) = match mapping.protocol {
        Protocol::Tcp => ("TCP", libc::IPPROTO_TCP),
        Protocol::Udp => ("UDP", libc::IPPROTO_UDP),
        Protocol::Sctp => ("SCTP", libc::IPPROTO_SCTP),
    };
    let port = mapping.host_port;
    let only = mapping.host_ip.filter(|address| !address.is_unspecified());
    let overlaps =
        |address: &IpAddr| address.is_unspecified() || only.is_none_or(|only| only == *address);

    let mut bound = owners
        .listeners
        .addresses(number as u8, port)
        .filter(overlaps);
    if let Some(address) = bound.find(|address| !owners.cluster_dns.contains(&address.to_string()))
    {
        return Some(format!(
            "hostPort {port}/{name} is in use by a process of the node, at {address}: choose another port or hostIP"
        ));
    }

    let node_ips: Vec<IpAddr> = owners.node_ips.iter().copied().filter(overlaps).collect();
    // A pod's ports cannot change, so its claims are as old as it is. Whoever writes the pod could
    // write a record.
    let unrecorded = ObjectMeta {
        creation_timestamp: pod.metadata.creation_timestamp.clone(),
        ..Default::default()
    };
    let of_pod = Rank::asked(Record::of(&unrecorded).since(""));
    let has_port = |service: &Service| {
        let mut ports = service
            .spec
            .iter()
            .flat_map(|spec| spec.ports.iter().flatten());
        let is_allocated = |own: &ServicePort| {
            own.node_port == Some(port.into()) && own.protocol.as_deref().unwrap_or("TCP") == name
        };
        if ports.any(is_allocated) {
            return service.metadata.creation_timestamp <= pod.metadata.creation_timestamp;
        }
        let claims = service::Claims::of(service, false, |_| false);
        let ranks = node_ips
            .iter()
            .filter_map(|address| claims.rank(*address, false, &(name.to_owned(), port)));
        let ranks = ranks.map(|rank| (Rank::asked(rank.since.in_seconds()), Claimant::Service));
        decide(ranks.chain([(of_pod, Claimant::Pod)])) == Some(Claimant::Service)
    };
    let mut others = owners
        .services
        .iter()
        .filter(|one| one.metadata.namespace != pod.metadata.namespace);
    let is_taken = !node_ips.is_empty() && others.any(|one| has_port(one));
    is_taken.then(|| format!("hostPort {port}/{name} is in use by a Service of another namespace: choose another port"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ports_of_processes_and_of_older_services_are_refused() {
        let mut listeners = Listeners::default();
        let bound = ["[::]:10250", "127.0.0.1:2379", "10.96.0.10:53"];
        let present = bound.map(|address| {
            (
                libc::IPPROTO_TCP as u8,
                address.parse().expect("an address"),
            )
        });
        listeners.update(&present, std::time::Instant::now());
        let metadata = |namespace: &str, year: u16| json!({ "namespace": namespace, "creationTimestamp": format!("{year}-01-01T00:00:00Z") });
        let service = |namespace: &str, year: u16, port: u16| -> Service {
            let spec = json!({ "clusterIP": "10.96.7.7", "externalIPs": ["192.0.2.2"], "ports": [{ "port": port, "nodePort": 30000 + port }] });
            serde_json::from_value(json!({ "metadata": metadata(namespace, year), "spec": spec }))
                .expect("a Service")
        };
        let mut edited = service("other", 2020, 83);
        let record = json!({ "latest": "2026-01-01T00:00:00Z" }).to_string();
        edited.metadata.annotations =
            Some([(keelson_host_claims::record::ANNOTATION.to_owned(), record)].into());
        let services = [
            service("other", 2020, 80),
            service("other", 2030, 81),
            service("own", 2020, 82),
            edited,
        ];
        let pod: Pod =
            serde_json::from_value(json!({ "metadata": metadata("own", 2025) })).expect("a pod");
        let owners = Owners {
            listeners: &listeners,
            services: services.iter().collect(),
            node_ips: &[IpAddr::from([192, 0, 2, 2])],
            cluster_dns: &["10.96.0.10".to_owned()],
        };
        for (protocol, host_ip, host_port, is_refused) in [
            (Protocol::Tcp, "", 10250, true),
            (Protocol::Tcp, "192.0.2.2", 10250, true),
            (Protocol::Udp, "", 10250, false),
            (Protocol::Tcp, "0.0.0.0", 2379, true),
            (Protocol::Tcp, "192.0.2.2", 2379, false),
            (Protocol::Tcp, "", 53, false),
            (Protocol::Udp, "", 4790, true),
            (Protocol::Tcp, "", 80, true),
            (Protocol::Tcp, "127.0.0.1", 80, false),
            (Protocol::Tcp, "", 30080, true),
            (Protocol::Tcp, "", 81, false),
            (Protocol::Tcp, "", 82, false),
            (Protocol::Tcp, "", 83, false),
        ] {
            let mapping = PortMapping {
                host_port,
                container_port: 1,
                protocol,
                host_ip: host_ip.parse().ok(),
            };
            assert_eq!(
                conflict(&pod, &mapping, &owners).is_some(),
                is_refused,
                "{mapping:?}"
            );
        }
    }
}
