//! The address ranges of pods and Services. They are chosen once, when a cluster is created.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};

const fn network(a: u8, b: u8) -> Ipv4Net {
    Ipv4Net::new_assert(Ipv4Addr::new(a, b, 0, 0), 16)
}

/// In the order in which they are tried. The later ones are for machines with a route to all of 10.0.0.0/8.
const FOR_PODS: [Ipv4Net; 5] =
    [network(10, 244), network(10, 42), network(172, 26), network(172, 24), network(100, 112)];
const FOR_SERVICES: [Ipv4Net; 5] =
    [network(10, 96), network(10, 43), network(172, 27), network(172, 25), network(100, 113)];
/// Where the nodes in namespaces have their addresses.
const NODES: Ipv4Net = network(172, 29);
const NODE_MASK: u8 = 24;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ranges {
    #[serde(with = "as_text")]
    pub pods: Ipv4Net,
    #[serde(with = "as_text")]
    pub services: Ipv4Net,
    /// The prefix length of each node's part of `pods`.
    pub node_mask: u8,
}

impl Default for Ranges {
    fn default() -> Self {
        Self { pods: FOR_PODS[0], services: FOR_SERVICES[0], node_mask: NODE_MASK }
    }
}

/// A network that the machine has an address in, or a route to.
#[derive(Clone, Debug)]
pub struct Route {
    pub network: Ipv4Net,
    pub link: String,
}

#[derive(clap::Args, Default)]
#[group(id = "ranges")]
pub struct Options {
    /// Address range of pods; fixed when the cluster is created [default: 10.244.0.0/16, or another one if the machine uses that]
    #[arg(long, value_name = "CIDR", value_parser = |text: &str| cidr(text, 28))]
    cluster_cidr: Option<Ipv4Net>,

    /// Address range of Services; fixed when the cluster is created [default: 10.96.0.0/16, or another one if the machine uses that]
    #[arg(long, value_name = "CIDR", value_parser = |text: &str| cidr(text, 27))]
    service_cidr: Option<Ipv4Net>,

    /// Prefix length of each node's part of --cluster-cidr; fixed when the cluster is created [default: 24]
    #[arg(long, value_name = "BITS", value_parser = clap::value_parser!(u8).range(16..=28))]
    node_cidr_mask_size: Option<u8>,

    /// IP address of the cluster DNS, within --service-cidr [default: its tenth address]
    #[arg(long, value_name = "ADDRESS")]
    pub cluster_dns: Option<Ipv4Addr>,
}

fn cidr(text: &str, longest: u8) -> std::result::Result<Ipv4Net, String> {
    let range: Ipv4Net = text.parse().map_err(|_| "expected an IPv4 range such as 10.42.0.0/16".to_owned())?;
    let reserved =
        ["0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/3"].map(|text| text.parse().expect("a range"));
    match range {
        _ if range != range.trunc() => Err(format!("the range begins at {}", range.trunc())),
        _ if !(8..=longest).contains(&range.prefix_len()) => {
            Err(format!("expected a prefix length from 8 to {longest}"))
        }
        _ if reserved.iter().any(|other| overlap(range, *other)) => Err("these addresses are reserved".to_owned()),
        _ => Ok(range),
    }
}

fn overlap(one: Ipv4Net, other: Ipv4Net) -> bool {
    one.contains(&other) || other.contains(&one)
}

impl Options {
    /// For a new cluster: what was given, and free ranges for the rest. If none is free, [`Ranges::refuse_overlap`] says so.
    pub fn choose(&self, routes: &[Route], nodes: u8, has_namespaces: bool) -> Result<Ranges> {
        let first_free = |candidates: &[Ipv4Net], other: Option<Ipv4Net>| {
            let taken = || routes.iter().map(|route| route.network).chain(other);
            candidates
                .iter()
                .copied()
                .find(|range| !taken().any(|taken| overlap(*range, taken)))
                .unwrap_or(candidates[0])
        };
        let of_dns =
            self.cluster_dns.and_then(|address| FOR_SERVICES.into_iter().find(|range| range.contains(&address)));
        let services = self.service_cidr.or(of_dns).unwrap_or_else(|| first_free(&FOR_SERVICES, self.cluster_cidr));
        let pods = self.cluster_cidr.unwrap_or_else(|| first_free(&FOR_PODS, Some(services)));
        let ranges = Ranges { pods, services, node_mask: self.node_cidr_mask_size.unwrap_or(NODE_MASK) };
        if overlap(pods, services) {
            return Err(Error::new(format!("the pods' range {pods} overlaps the Services' range {services}"))
                .hint("give --cluster-cidr and --service-cidr separate ranges"));
        }
        if let Some(range) = [pods, services].into_iter().find(|range| has_namespaces && overlap(*range, NODES)) {
            return Err(Error::new(format!("{range} overlaps {NODES}, which nodes in namespaces use"))
                .hint("choose another range"));
        }
        ranges.has_room_for(nodes)?;
        if let Some(address) = self.cluster_dns {
            if !services.contains(&address) {
                return Err(Error::new(format!(
                    "--cluster-dns {address} lies outside of {services}, the Services' range"
                )));
            }
            if [services.network(), ranges.api_address(), services.broadcast()].contains(&address) {
                return Err(Error::new(format!("--cluster-dns {address} has another use")).hint("leave it out"));
            }
        }
        Ok(ranges)
    }

    /// For a cluster that exists.
    pub fn refuse_change(&self, ranges: &Ranges, dns: Ipv4Addr) -> Result<()> {
        fn same<T: PartialEq + std::fmt::Display>(flag: &str, given: Option<T>, own: T) -> Result<()> {
            match given {
                Some(given) if given != own => {
                    Err(Error::new(format!("this cluster's --{flag} is {own}, and cannot change"))
                        .hint(format!("leave {flag} out: its pods and Services have their addresses already")))
                }
                _ => Ok(()),
            }
        }
        same("cluster-cidr", self.cluster_cidr, ranges.pods)?;
        same("service-cidr", self.service_cidr, ranges.services)?;
        same("node-cidr-mask-size", self.node_cidr_mask_size, ranges.node_mask)?;
        same("cluster-dns", self.cluster_dns, dns)
    }
}

impl Ranges {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Of the Service `kubernetes`.
    pub fn api_address(&self) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.services.network().to_bits() + 1)
    }

    /// By custom the tenth.
    pub fn dns_address(&self) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.services.network().to_bits() + 10)
    }

    /// The controllers keep a bit for each node's part, and like upstream's take at most 2^16.
    pub fn has_room_for(&self, nodes: u8) -> Result<()> {
        match self.node_mask.checked_sub(self.pods.prefix_len()) {
            Some(bits @ ..=16) if 1_u32 << bits >= u32::from(nodes) => Ok(()),
            _ => Err(Error::new(format!("{} cannot be divided into parts of /{} for {nodes} node(s)", self.pods, self.node_mask))
                .hint("choose --cluster-cidr and --node-cidr-mask-size so that there is a part for each node, and 65536 at most")),
        }
    }

    /// The cluster's rules would cut the machine off from a network that overlaps a range.
    pub fn refuse_overlap(&self, routes: &[Route]) -> Result<()> {
        for (what, range) in [("Services", self.services), ("pods", self.pods)] {
            let overlapping = routes.iter().filter(|route| overlap(range, route.network));
            if let Some(Route { network, link }) = overlapping.min_by_key(|route| route.network.prefix_len()) {
                return Err(Error::new(format!(
                    "the cluster's range for {what}, {range}, overlaps this machine's network {network} ({link})"
                ))
                .hint(
                    "create the cluster with a free --cluster-cidr and --service-cidr, or renumber that network; \
                           with --allow-overlap the machine loses the addresses that overlap",
                ));
            }
        }
        Ok(())
    }
}

mod as_text {
    use ipnet::Ipv4Net;
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(range: &Ipv4Net, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(range)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Ipv4Net, D::Error> {
        super::cidr(&String::deserialize(deserializer)?, 28).map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn routes(networks: &[&str]) -> Vec<Route> {
        networks.iter().map(|text| Route { network: text.parse().expect("a network"), link: "eth0".into() }).collect()
    }

    #[test]
    fn the_usual_ranges_are_taken_if_they_are_free_and_else_free_ones() -> Result<()> {
        for (used, pods, services) in [
            (&["192.168.1.0/24", "10.97.0.0/16"][..], "10.244.0.0/16", "10.96.0.0/16"),
            (&["10.96.40.0/24"], "10.244.0.0/16", "10.43.0.0/16"),
            (&["10.0.0.0/8", "172.26.3.1/32"], "172.24.0.0/16", "172.27.0.0/16"),
        ] {
            let ranges = Options::default().choose(&routes(used), 1, false)?;
            assert_eq!([ranges.pods.to_string(), ranges.services.to_string()], [pods, services]);
            ranges.refuse_overlap(&routes(used))?;
        }
        let error =
            Ranges::default().refuse_overlap(&routes(&["10.244.3.1/32", "10.244.3.0/24"])).expect_err("overlaps");
        assert!(error.to_string().contains("10.244.0.0/16, overlaps this machine's network 10.244.3.0/24"), "{error}");
        Ok(())
    }

    #[test]
    fn ranges_that_cannot_work_are_refused() {
        for text in ["10.0.0.1/16", "10.0.0.0/29", "0.0.0.0/0", "127.1.0.0/16", "fd00::/64", "10.0.0.0"] {
            assert!(cidr(text, 28).is_err(), "{text}");
        }
        let range = |text| cidr(text, 28).ok();
        for options in [
            Options { cluster_cidr: range("10.0.0.0/8"), service_cidr: range("10.1.0.0/16"), ..Options::default() },
            Options { cluster_cidr: range("10.1.0.0/24"), ..Options::default() },
            Options { cluster_cidr: range("10.1.0.0/25"), ..Options::default() },
            Options { service_cidr: range("172.29.0.0/20"), ..Options::default() },
            Options { cluster_dns: Some([10, 96, 0, 1].into()), ..Options::default() },
            Options { cluster_dns: Some([10, 1, 0, 10].into()), ..Options::default() },
        ] {
            assert!(options.choose(&[], 2, true).is_err());
        }
    }
}
