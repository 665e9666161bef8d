//! Where a name that a tenant has written may lead: pure.
//!
//! The gateway's own rights must not be lent to anybody. It is admitted by every backend's
//! NetworkPolicy, and it is on the node. So a destination counts only if a pod of the tenant could
//! connect to it too, and none on a node does.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::LazyLock;

use ipnet::IpNet;
use keelson_client::ObjectKey;
use keelson_formats::host::without_brackets;
use keelson_objects::network_policy::{
    Admission, Block, Direction, Namespaces, Peer, Port, Protocol, Rules,
};
use keelson_routing::{published, rule};

use crate::sync::services::{Service, may_serve};

/// ExternalName Services that name each other.
const MAX_CHAIN_LENGTH: usize = 4;
const MAX_ADDRESSES: usize = 256;

pub type Labels = BTreeMap<String, String>;

/// The labels by which the node proxies let NetworkPolicies select the gateway.
static GATEWAY: LazyLock<Labels> =
    LazyLock::new(|| [("k8s-app".to_owned(), "keelson-gateway".to_owned())].into());

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// Its name is being looked up.
    Pending,
    Unresolved,
    NoService,
    Special,
    OfNode,
    ExternalIp,
    Egress,
    Ingress,
    Gateway,
    NoPod,
    TooMany,
}

impl Rejection {
    pub fn text(self) -> &'static str {
        match self {
            Rejection::Pending => "the destination's name is being looked up",
            Rejection::Unresolved => {
                "the destination's name does not resolve; a Service is named NAME.NAMESPACE.svc"
            }
            Rejection::NoService => "the destination's Service does not exist, or lacks that port",
            Rejection::Special => "the destination is a loopback, link-local or multicast address",
            Rejection::OfNode => "the destination is a port of a node; name a Service instead",
            Rejection::ExternalIp => {
                "the destination is among the externalIPs of a Service; name that Service instead"
            }
            Rejection::Egress => {
                "a NetworkPolicy keeps the pods of this namespace from the destination"
            }
            Rejection::Ingress => {
                "a NetworkPolicy of the destination does not admit the pods of this namespace"
            }
            Rejection::Gateway => "a NetworkPolicy of the destination does not admit the gateway",
            Rejection::NoPod => "no pod has the destination's address",
            Rejection::TooMany => {
                "this namespace has more than 256 destinations of auth-url and ExternalName"
            }
        }
    }
}

/// What policies see of a pod.
#[derive(Clone, Copy)]
pub struct Identity<'a> {
    pub namespace: &'a str,
    pub labels: &'a Labels,
    /// The pod's named TCP ports.
    pub named_ports: &'a [(String, u16)],
}

pub trait Cluster {
    fn domain(&self) -> &str;
    fn pod_ranges(&self) -> &[IpNet];
    fn service(&self, key: &ObjectKey) -> Option<&Service>;
    /// Returns the Services that have this address as a cluster IP, as an external IP or from a
    /// load balancer.
    fn services_at(&self, address: IpAddr) -> Vec<&Service>;
    fn endpoints(&self, service: &ObjectKey, port: &str) -> Vec<SocketAddr>;
    /// None if the cluster has no NetworkPolicy, so that pods need not be known.
    fn pods_at(&self, address: IpAddr) -> Option<Vec<Identity<'_>>>;
    fn namespace_labels(&self, namespace: &str) -> Option<&Labels>;
    fn policies<'a>(&'a self, namespace: &'a str) -> Vec<&'a Rules>;
    /// Returns true if the address is in the status of a Node.
    fn is_of_node(&self, address: IpAddr) -> bool;
    /// Returns true if the address belongs to this machine.
    fn is_local(&self, address: IpAddr) -> bool;
    /// Whether this gateway serves that port.
    fn is_served(&self, address: SocketAddr) -> bool;
    fn resolve(&self, namespace: &str, name: &str) -> Result<Vec<IpAddr>, Rejection>;
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Reached {
    pub addresses: Vec<SocketAddr>,
    /// They are the gateway's own. It serves them within its process, so that no other listener of
    /// the node can be reached.
    pub are_own: bool,
}

pub struct Search<'a, C> {
    pub cluster: &'a C,
    pub caller: Identity<'a>,
}

impl<C: Cluster> Search<'_, C> {
    /// The addresses of `host` to which the caller could connect. It is an error if there were
    /// some, and none is left.
    pub fn reach(&self, host: &str, port: u16) -> Result<Reached, Rejection> {
        let mut host = host;
        for _ in 0..MAX_CHAIN_LENGTH {
            if let Ok(address) = without_brackets(host).parse() {
                return self.at(&[address], port);
            }
            let Some(key) = self.service_named(host) else {
                return self.at(&self.cluster.resolve(self.caller.namespace, host)?, port);
            };
            let service = self.cluster.service(&key).ok_or(Rejection::NoService)?;
            match &service.external_name {
                Some(name) => host = name,
                None => return self.of_service(service, port),
            }
        }
        Err(Rejection::Unresolved)
    }

    /// `NAME.NAMESPACE` is left to DNS, or whoever had the namespace `com` could take names of the
    /// internet.
    fn service_named(&self, host: &str) -> Option<ObjectKey> {
        let host = host.trim_end_matches('.');
        let in_domain = host
            .strip_suffix(self.cluster.domain())
            .and_then(|rest| rest.strip_suffix('.'));
        match Vec::from_iter(in_domain.unwrap_or(host).split('.'))[..] {
            [name, namespace, "svc"] => Some(ObjectKey::new(namespace, name)),
            _ if in_domain.is_some() => Some(ObjectKey::new("", host)),
            [name] if name != "localhost" => Some(ObjectKey::new(self.caller.namespace, name)),
            _ => None,
        }
    }

    fn of_service(&self, service: &Service, port: u16) -> Result<Reached, Rejection> {
        let port = service
            .port(&rule::Port::Number(port))
            .ok_or(Rejection::NoService)?;
        let endpoints = self
            .cluster
            .endpoints(&service.meta.key, &port.name)
            .into_iter();
        merge(endpoints.map(|address| self.allowed(address, false)))
    }

    fn at(&self, addresses: &[IpAddr], port: u16) -> Result<Reached, Rejection> {
        merge(
            addresses
                .iter()
                .map(|address| self.at_one(SocketAddr::new(address.to_canonical(), port))),
        )
    }

    /// The node would translate the address of a Service, and then the policies of its pods would
    /// see the gateway.
    fn at_one(&self, socket: SocketAddr) -> Result<Reached, Rejection> {
        let (address, port, cluster) = (socket.ip(), socket.port(), self.cluster);
        if !may_serve(&address) || address.is_multicast() {
            return Err(Rejection::Special);
        }
        let services = cluster.services_at(address);
        if let Some(service) = services
            .iter()
            .find(|service| service.cluster_ips.contains(&address))
        {
            return self.of_service(service, port);
        }
        let mut wanting = services.iter().filter(|it| {
            it.port(&rule::Port::Number(port)).is_some() && it.external.contains(&address)
        });
        let is_of_node = cluster.is_of_node(address);
        if !is_of_node
            && let Some(service) = wanting
                .clone()
                .find(|service| service.assigned.contains(&address))
        {
            return self.of_service(service, port);
        }
        if is_of_node || cluster.is_local(address) {
            return if cluster.is_served(socket) {
                self.allowed(socket, true)
            } else {
                Err(Rejection::OfNode)
            };
        }
        if wanting.next().is_some() {
            Err(Rejection::ExternalIp)
        } else {
            self.allowed(socket, false)
        }
    }

    fn allowed(&self, socket: SocketAddr, are_own: bool) -> Result<Reached, Rejection> {
        if let Some(pods) = self.cluster.pods_at(socket.ip()) {
            if pods.is_empty() && self.range_of(socket.ip()).is_some() && !are_own {
                return Err(Rejection::NoPod);
            }
            // While an address passes from one pod to the next, both must be open to the caller.
            let mut targets = pods.iter().map(Some).chain(pods.is_empty().then_some(None));
            if !targets.all(|pod| self.passes(Direction::Egress, self.caller, pod, socket)) {
                return Err(Rejection::Egress);
            }
            if !pods
                .iter()
                .all(|pod| self.passes(Direction::Ingress, *pod, Some(&self.caller), socket))
            {
                return Err(Rejection::Ingress);
            }
            // The kernel would drop its packets, and nobody would be told why.
            let gateway = Identity {
                namespace: published::NAMESPACE,
                labels: &GATEWAY,
                named_ports: &[],
            };
            let is_selectable = self.range_of(socket.ip()).is_some();
            if is_selectable
                && !pods
                    .iter()
                    .all(|pod| self.passes(Direction::Ingress, *pod, Some(&gateway), socket))
            {
                return Err(Rejection::Gateway);
            }
        }
        Ok(Reached {
            addresses: vec![socket],
            are_own,
        })
    }

    fn range_of(&self, address: IpAddr) -> Option<&IpNet> {
        self.cluster
            .pod_ranges()
            .iter()
            .find(|range| range.contains(&address))
    }

    /// Whether the policies of `subject` let the connection to `socket` pass. `peer` is its other
    /// end, if that is a pod.
    fn passes(
        &self,
        direction: Direction,
        subject: Identity<'_>,
        peer: Option<&Identity<'_>>,
        socket: SocketAddr,
    ) -> bool {
        let named_ports = if direction == Direction::Egress {
            peer.map_or(&[][..], |it| it.named_ports)
        } else {
            subject.named_ports
        };
        let has_port = |port: &Port| match port {
            Port::Any(protocol) => *protocol == Protocol::Tcp,
            Port::Range(protocol, first, last) => {
                *protocol == Protocol::Tcp && (*first..=*last).contains(&socket.port())
            }
            Port::Named(protocol, name) => {
                *protocol == Protocol::Tcp
                    && named_ports
                        .iter()
                        .any(|(own, number)| **own == **name && *number == socket.port())
            }
        };
        let has_peer = |admitted: &Peer| match (admitted, direction) {
            (Peer::Block(block), Direction::Egress) => covers(block, &socket.ip().into()),
            // Whether the block has the gateway's address is left to the kernel.
            (Peer::Block(_), Direction::Ingress)
                if peer.is_some_and(|it| std::ptr::eq(it.labels, &*GATEWAY)) =>
            {
                true
            }
            // The caller has no address of its own, so the block must have those of all pods.
            (Peer::Block(block), Direction::Ingress) => {
                let all = IpNet::new(socket.ip(), 0).unwrap_or_default().trunc();
                covers(block, self.range_of(socket.ip()).unwrap_or(&all))
            }
            (Peer::Pods { namespaces, pods }, _) => peer.is_some_and(|peer| {
                pods.matches(peer.labels)
                    && match namespaces {
                        Namespaces::One(own) => **own == *peer.namespace,
                        Namespaces::Selected(all) => self
                            .cluster
                            .namespace_labels(peer.namespace)
                            .is_some_and(|it| all.matches(it)),
                    }
            }),
        };
        let admits = |rule: &Admission| {
            rule.ports
                .as_ref()
                .is_none_or(|all| all.iter().any(has_port))
                && rule
                    .peers
                    .as_ref()
                    .is_none_or(|all| all.iter().any(has_peer))
        };
        let policies = self
            .cluster
            .policies(subject.namespace)
            .into_iter()
            .filter(|it| it.pods.matches(subject.labels));
        let mut isolating = policies
            .filter_map(|policy| policy.admissions(direction))
            .peekable();
        isolating.peek().is_none() || isolating.flatten().any(admits)
    }
}

fn covers(block: &Block, range: &IpNet) -> bool {
    block.cidr.contains(range)
        && !block
            .except
            .iter()
            .any(|except| except.contains(range) || range.contains(except))
}

fn merge(outcomes: impl Iterator<Item = Result<Reached, Rejection>>) -> Result<Reached, Rejection> {
    let (mut all, mut rejection) = (Reached::default(), None);
    for outcome in outcomes.take(MAX_ADDRESSES) {
        match outcome {
            Ok(own) if own.are_own => return Ok(own),
            Ok(reached) => all.addresses.extend(reached.addresses),
            Err(why) => rejection = rejection.or(Some(why)),
        }
    }
    rejection
        .filter(|_| all.addresses.is_empty())
        .map_or(Ok(all), Err)
}

#[cfg(test)]
mod tests;
