//! The addresses and ports that a Service chooses for itself, ranked the same way for the node
//! proxies and for the controller of load balancers.

use std::collections::BTreeMap;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::Service;

use crate::{Rank, Record, Since, names};

/// The `loadBalancerClass` by which a Service asks for the nodes' addresses even if there are
/// pools.
pub const NODES_CLASS: &str = "keelson.dev/nodes";
/// The type of the condition that a Service has while another has an address and port that it asks
/// for.
pub const CONFLICT: &str = "keelson.dev/AddressConflict";

/// A protocol as Services name it, and a number.
pub type Port = (String, u16);

#[derive(Debug, Default)]
pub struct Claims {
    pub ports: BTreeMap<Port, Since>,
    /// The addresses that the Service claims through `externalIPs` or its status.
    pub addresses: BTreeMap<IpAddr, Since>,
    /// For IPv4 and IPv6. A load balancer on the nodes' addresses claims its ports on all of them,
    /// also on a node that its status does not list for the moment. Else a rival would get that
    /// node whenever it is not ready.
    on_nodes: [Option<Since>; 2],
    /// It has had addresses since before claims were recorded. Of load balancers without records,
    /// those had the port.
    was_assigned: bool,
}

fn parsed<'a>(texts: impl IntoIterator<Item = &'a String>) -> impl Iterator<Item = IpAddr> {
    texts.into_iter().filter_map(|text| text.parse().ok())
}

impl Claims {
    /// An address that `is_pooled` counts only in the status of a Service that gets its addresses
    /// from the pools.
    pub fn of(service: &Service, has_pools: bool, is_pooled: impl Fn(IpAddr) -> bool) -> Claims {
        let mut claims = Claims::default();
        let Some(spec) = &service.spec else {
            return claims;
        };
        let is_balancer = spec.type_.as_deref() == Some("LoadBalancer");
        let mut labels = service.metadata.labels.iter().flatten();
        if (!is_balancer && spec.external_ips.is_none())
            || labels.any(|(label, _)| names::FOREIGN_LABELS.contains(&label.as_str()))
        {
            return claims;
        }
        let record = Record::of(&service.metadata);
        let mut families = [None; 2];
        for address in parsed(spec.cluster_ips.iter().flatten().chain(&spec.cluster_ip)) {
            families[usize::from(address.is_ipv6())] = Some(record.since(names::family(address)));
        }
        let mut add = |address: IpAddr, name: String| {
            if let Some(since) =
                families[usize::from(address.is_ipv6())].map(|it| it.and(record.since(&name)))
            {
                claims
                    .addresses
                    .entry(address)
                    .and_modify(|known| *known = since.min(*known))
                    .or_insert(since);
            }
        };
        for address in
            parsed(spec.external_ips.iter().flatten()).filter(|address| !is_pooled(*address))
        {
            add(address, names::external_ip(address));
        }
        if is_balancer {
            let assigned = service
                .status
                .iter()
                .filter_map(|status| status.load_balancer.as_ref()?.ingress.as_ref());
            let served = assigned
                .clone()
                .flatten()
                .filter(|entry| entry.ip_mode.as_deref() != Some("Proxy"));
            let may_have =
                |address: &IpAddr| spec.load_balancer_class.is_none() || !is_pooled(*address);
            for address in parsed(served.filter_map(|entry| entry.ip.as_ref())).filter(may_have) {
                add(address, names::balancer_ip(address));
            }
            claims.was_assigned =
                assigned.flatten().next().is_some() && !record.since(names::ASSIGNED).is_recorded();
            if spec
                .load_balancer_class
                .as_deref()
                .map_or(!has_pools, |class| class == NODES_CLASS)
            {
                claims.on_nodes =
                    families.map(|family| Some(family?.and(record.since(names::LOAD_BALANCER))));
            }
        }
        for port in spec.ports.iter().flatten() {
            let protocol = port.protocol.as_deref().unwrap_or("TCP");
            let since = record.since(&names::port(port.port, Some(protocol)));
            claims.ports.extend(
                u16::try_from(port.port)
                    .ok()
                    .map(|number| ((protocol.to_owned(), number), since)),
            );
        }
        claims
    }

    pub fn is_on_nodes(&self) -> bool {
        self.on_nodes.iter().any(Option::is_some)
    }

    /// Returns the rank of the Service's claim to a port on all node addresses of an IP family.
    pub fn rank_on_nodes(&self, ipv6: bool, port: &Port) -> Option<Rank> {
        let since = self.on_nodes[usize::from(ipv6)]?.and(*self.ports.get(port)?);
        Some(if self.was_assigned {
            Rank::inheritable(since)
        } else {
            Rank::asked(since)
        })
    }

    /// Returns the rank of the Service's claim to a port at one address, if it makes such a claim.
    pub fn rank(&self, address: IpAddr, is_of_node: bool, port: &Port) -> Option<Rank> {
        let named = self.addresses.get(&address).zip(self.ports.get(port));
        let named = named.map(|(address, port)| Rank::inheritable(address.and(*port)));
        named
            .into_iter()
            .chain(
                self.rank_on_nodes(address.is_ipv6(), port)
                    .filter(|_| is_of_node),
            )
            .min()
    }
}
