//! The URLs, addresses and network names that follow from a cluster's settings.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use ipnet::IpNet;
use keelson_formats::family::Family;

use super::{Cluster, DOMAIN};
use crate::cluster::PerFamily;

impl Cluster {
    /// Where clients on this machine reach the store's member of this number, from 0.
    pub fn client_url(&self, index: u8) -> String {
        url(
            IpAddr::from(Ipv4Addr::LOCALHOST),
            self.ports().store_client + u16::from(index),
        )
    }

    /// Where clients on all machines with members of the store reach it.
    pub fn advertised_client_url(&self, index: u8) -> String {
        url(
            self.store_address(),
            self.ports().store_client + u16::from(index),
        )
    }

    /// Where the other members reach it.
    pub fn peer_url(&self, index: u8) -> String {
        url(
            self.store_address(),
            self.ports().store_peer + u16::from(index),
        )
    }

    fn store_address(&self) -> IpAddr {
        self.address
            .filter(|_| self.open_store)
            .unwrap_or(IpAddr::from(Ipv4Addr::LOCALHOST))
    }

    /// See [`founders`](Self::founders).
    pub fn founding_members(&self) -> u8 {
        self.founders.unwrap_or(self.members)
    }

    /// Where pods ask for names.
    pub fn dns_address(&self) -> IpAddr {
        self.cluster_dns.unwrap_or(self.ranges.dns_address())
    }

    /// Returns the DNS domain of Service names.
    pub fn domain(&self) -> &str {
        self.cluster_domain.as_deref().unwrap_or(DOMAIN)
    }

    /// The bridge on which the nodes' namespaces meet.
    pub fn bridge(&self) -> String {
        format!("keelson{}", self.slot)
    }

    /// The bridge on which a node's pods meet: the one that CNI configurations usually name.
    pub fn pod_bridge(&self) -> &'static str {
        "cnio0"
    }

    /// A node's network namespace, by the name that `ip netns` shows.
    pub fn namespace(&self, node: &str) -> String {
        format!("keelson{}-{node}", self.slot)
    }

    /// Where all processes of a trial run. It has the name of a node's, and goes as that would.
    pub fn trial_namespace(&self) -> String {
        self.namespace(&self.node_names()[0])
    }

    /// The inverse of [`Self::namespace`].
    pub(crate) fn node_of_namespace(namespace: &str) -> &str {
        namespace
            .split_once('-')
            .map_or(namespace, |(_, node)| node)
    }

    /// The families on the nodes' bridge. With IPv6 alone, IPv4 is there as a way out, such as to
    /// registries.
    pub fn bridge_families(&self) -> PerFamily<Family> {
        PerFamily {
            first: Family::V4,
            second: self.ranges.has(Family::V6).then_some(Family::V6),
        }
    }

    /// The machine's own address on the nodes' bridge, with the length of the bridge's network.
    pub fn gateway(&self, family: Family) -> IpNet {
        self.on_bridge(family, 1)
    }

    /// A node's address on the bridge; `index` counts from 0.
    pub fn node_address(&self, family: Family, index: usize) -> IpNet {
        self.on_bridge(
            family,
            u8::try_from(index + 10).expect("there are fewer than 200 nodes"),
        )
    }

    /// 172.29.SLOT.HOST/24, or with the same digits fd00:172:29:SLOT::HOST/64.
    fn on_bridge(&self, family: Family, host: u8) -> IpNet {
        let digits =
            |number: u8| u16::from_str_radix(&number.to_string(), 16).expect("three digits fit");
        match family {
            Family::V4 => IpNet::new_assert(Ipv4Addr::new(172, 29, self.slot, host).into(), 24),
            Family::V6 => IpNet::new_assert(
                Ipv6Addr::new(
                    0xfd00,
                    0x172,
                    0x29,
                    digits(self.slot),
                    0,
                    0,
                    0,
                    digits(host),
                )
                .into(),
                64,
            ),
        }
    }

    /// Where nodes in namespaces reach the API server.
    pub fn api_on_bridge(&self) -> IpAddr {
        self.gateway(self.ranges.primary()).addr()
    }

    /// Returns the addresses by which a node in a network namespace is known.
    pub fn node_addresses(&self, index: usize) -> PerFamily<IpAddr> {
        self.ranges
            .pods
            .families()
            .map(|family| self.node_address(family, index).addr())
    }

    /// What the cluster's listeners for other machines are bound to.
    pub fn any_address(&self) -> IpAddr {
        let has_ipv6 =
            self.ranges.has(Family::V6) || self.virtual_ip.is_some_and(|address| address.is_ipv6());
        if has_ipv6 { Family::V6 } else { Family::V4 }.unspecified()
    }
}

/// Returns the HTTPS URL of a listener. The address may be IPv6.
pub fn url(address: IpAddr, port: u16) -> String {
    format!("https://{}", SocketAddr::new(address, port))
}
