//! The address ranges of pods and Services: one of each for IPv4, for IPv6, or for both. They are
//! chosen when a cluster is created, and a cluster of one family can gain the other.

#[cfg(test)]
mod tests;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use keelson_formats::family::Family;
use keelson_terminal::{Error, Result};
use serde::{Deserialize, Serialize};

use super::{OfFamily, PerFamily};

pub type Cidrs = PerFamily<IpNet>;

const fn four(a: u8, b: u8) -> IpNet {
    IpNet::new_assert(IpAddr::V4(Ipv4Addr::new(a, b, 0, 0)), 16)
}

/// Unique local addresses that read like their counterparts of IPv4.
const fn six(a: u16, b: u16, length: u8) -> IpNet {
    IpNet::new_assert(
        IpAddr::V6(Ipv6Addr::new(0xfd00, a, b, 0, 0, 0, 0, 0)),
        length,
    )
}

/// The candidate pod ranges, in the order in which they are tried. The later ones are for machines
/// with a route to all of 10.0.0.0/8.
const FOR_PODS: [IpNet; 7] = [
    four(10, 244),
    four(10, 42),
    four(172, 26),
    four(172, 24),
    four(100, 112),
    six(0x10, 0x244, 48),
    six(0x172, 0x26, 48),
];
const FOR_SERVICES: [IpNet; 7] = [
    four(10, 96),
    four(10, 43),
    four(172, 27),
    four(172, 25),
    four(100, 113),
    six(0x10, 0x96, 112),
    six(0x172, 0x27, 112),
];
/// Where the nodes in namespaces have their addresses.
const NODES: [IpNet; 2] = [four(172, 29), six(0x172, 0x29, 48)];
const RESERVED: [&str; 7] = [
    "0.0.0.0/8",
    "127.0.0.0/8",
    "169.254.0.0/16",
    "224.0.0.0/3",
    "::/8",
    "fe80::/10",
    "ff00::/8",
];
const NODE_MASK: u8 = 24;
const NODE_MASK_IPV6: u8 = 64;
/// The smallest ranges, by the bits that their addresses differ in.
const POD_BITS: u8 = 4;
const SERVICE_BITS: u8 = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ranges {
    #[serde(with = "as_text")]
    pub pods: Cidrs,
    /// The Service ranges, with the same IP families as `pods`, in the same order.
    #[serde(with = "as_text")]
    pub services: Cidrs,
    /// The prefix length of each node's part of the pods' IPv4 range.
    pub node_mask: u8,
    /// The same for IPv6, if the cluster has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_mask_ipv6: Option<u8>,
}

impl Default for Ranges {
    fn default() -> Self {
        let (pods, services) = (Cidrs::one(FOR_PODS[0]), Cidrs::one(FOR_SERVICES[0]));
        Self {
            pods,
            services,
            node_mask: NODE_MASK,
            node_mask_ipv6: None,
        }
    }
}

/// A network that the machine has an address in, or a route to.
#[derive(Clone, Debug)]
pub struct Route {
    pub network: IpNet,
    pub link: String,
}

#[derive(clap::Args, Default)]
#[group(id = "ranges")]
pub struct Options {
    /// Address range of pods; for dual stack one of IPv4 and one of IPv6, the primary first. A
    /// second one can be appended later [default: 10.244.0.0/16, for IPv6 fd00:10:244::/48, or
    /// another one if the machine uses that]
    #[arg(long, value_name = "CIDR[,CIDR]", value_parser = |text: &str| cidrs(text, POD_BITS))]
    cluster_cidr: Option<Cidrs>,

    /// Address range of Services, one for each range of --cluster-cidr [default: 10.96.0.0/16, for
    /// IPv6 fd00:10:96::/112, or another one if the machine uses that]
    #[arg(long, value_name = "CIDR[,CIDR]", value_parser = service_cidrs)]
    service_cidr: Option<Cidrs>,

    /// Prefix length of each node's part of the pods' IPv4 range; fixed with that range [default:
    /// 24]
    #[arg(long, value_name = "BITS", value_parser = clap::value_parser!(u8).range(16..=28))]
    node_cidr_mask_size: Option<u8>,

    /// Prefix length of each node's part of the pods' IPv6 range; fixed with that range [default:
    /// 64; for a range of /64 or less, 16 more than its own, and 120 at most]
    #[arg(long, value_name = "BITS", value_parser = clap::value_parser!(u8).range(48..=124))]
    node_cidr_mask_size_ipv6: Option<u8>,

    /// IP address of the cluster DNS, within the first range of --service-cidr [default: its tenth
    /// address]
    #[arg(long, value_name = "ADDRESS")]
    pub cluster_dns: Option<IpAddr>,
}

fn cidrs(text: &str, bits: u8) -> Result<Cidrs, String> {
    Cidrs::parse(text, |text| {
        let range: IpNet = text
            .parse()
            .map_err(|_| "expected a range such as 10.42.0.0/16 or fd00:42::/56".to_owned())?;
        let (shortest, longest) = (
            if range.family() == Family::V4 { 8 } else { 32 },
            range.max_prefix_len() - bits,
        );
        match range {
            _ if range != range.trunc() => Err(format!("the range begins at {}", range.trunc())),
            _ if !(shortest..=longest).contains(&range.prefix_len()) => Err(format!(
                "expected a prefix length from {shortest} to {longest}"
            )),
            _ if RESERVED
                .iter()
                .any(|other| overlap(range, other.parse().expect("a range"))) =>
            {
                Err("these addresses are reserved".to_owned())
            }
            _ => Ok(range),
        }
    })
}

fn service_cidrs(text: &str) -> Result<Cidrs, String> {
    let ranges = cidrs(text, SERVICE_BITS)?;
    match ranges.of(Family::V6) {
        Some(range) if range.prefix_len() < 64 => {
            Err("the Services' IPv6 range is a /64 at most".to_owned())
        }
        _ => Ok(ranges),
    }
}

fn overlap(one: IpNet, other: IpNet) -> bool {
    one.contains(&other) || other.contains(&one)
}

fn nth(range: IpNet, offset: u8) -> IpAddr {
    match range.network() {
        IpAddr::V4(start) => Ipv4Addr::from_bits(start.to_bits() + u32::from(offset)).into(),
        IpAddr::V6(start) => Ipv6Addr::from_bits(start.to_bits() + u128::from(offset)).into(),
    }
}

impl Options {
    /// For a new cluster: what was given, and free ranges for the rest. If none is free,
    /// [`Ranges::refuse_overlap`] says so. `usual` are the cluster's families if no option names
    /// any.
    pub fn choose(
        &self,
        routes: &[Route],
        usual: PerFamily<Family>,
        nodes: u8,
        has_namespaces: bool,
    ) -> Result<Ranges> {
        let of_dns = self
            .cluster_dns
            .map(OfFamily::family)
            .filter(|family| *family != usual.first);
        let families = self
            .families()?
            .or(of_dns.map(PerFamily::one))
            .unwrap_or(usual);
        let ranges = self.complete(families, None, routes);
        ranges.validate(nodes, has_namespaces)?;
        self.refuse_change(&ranges, self.cluster_dns.unwrap_or(ranges.dns_address()))?;
        if let Some(address) = self.cluster_dns {
            let services = ranges.services.first;
            if !services.contains(&address) {
                return Err(Error::new(format!(
                    "--cluster-dns {address} lies outside of {services}, the Services' range"
                )));
            }
            if [
                services.network(),
                ranges.api_address(),
                services.broadcast(),
            ]
            .contains(&address)
            {
                return Err(
                    Error::new(format!("--cluster-dns {address} has another use"))
                        .hint("leave it out"),
                );
            }
        }
        Ok(ranges)
    }

    /// Whether they name a second family for a cluster that has one.
    pub fn add_a_family(&self, own: &Ranges) -> bool {
        let mut given = self.cluster_cidr.iter().chain(&self.service_cidr);
        own.pods.second.is_none() && given.any(|list| list.second.is_some())
    }

    /// For a cluster that exists, and gains its second family. What else they say is left to
    /// [`Options::refuse_change`].
    pub fn extend(
        &self,
        own: &Ranges,
        routes: &[Route],
        nodes: u8,
        has_namespaces: bool,
    ) -> Result<Ranges> {
        let first = own.primary();
        let second = Some(if first == Family::V4 {
            Family::V6
        } else {
            Family::V4
        });
        let ranges = self.complete(PerFamily { first, second }, Some(own), routes);
        ranges.validate(nodes, has_namespaces).map(|()| ranges)
    }

    /// Returns the IP families of the longer CIDR list. The other list may lack the second family.
    fn families(&self) -> Result<Option<PerFamily<Family>>> {
        match [self.cluster_cidr, self.service_cidr].map(|list| list.map(Cidrs::families)) {
            [Some(pods), Some(services)] if pods.first != services.first => {
                Err(Error::new(format!(
                    "--cluster-cidr begins with {}, and --service-cidr with {}",
                    pods.first, services.first
                ))
                .hint("give both the same families in the same order"))
            }
            lists => Ok(lists
                .into_iter()
                .flatten()
                .max_by_key(|list| list.second.is_some())),
        }
    }

    /// For each family the ranges that the cluster has, else those that are given, else free ones.
    fn complete(
        &self,
        families: PerFamily<Family>,
        own: Option<&Ranges>,
        routes: &[Route],
    ) -> Ranges {
        let first_free = |candidates: &[IpNet], family: Family, other: Option<IpNet>| {
            let taken = || routes.iter().map(|route| route.network).chain(other);
            let mut candidates = candidates
                .iter()
                .copied()
                .filter(|range| range.family() == family);
            let usual = candidates
                .clone()
                .next()
                .expect("each family has candidates");
            candidates
                .find(|range| !taken().any(|taken| overlap(*range, taken)))
                .unwrap_or(usual)
        };
        let known = |own: Option<Cidrs>, given: Option<Cidrs>, family| {
            own.into_iter()
                .chain(given)
                .find_map(|list| list.of(family))
        };
        let known_pods = |family| known(own.map(|own| own.pods), self.cluster_cidr, family);
        let of_dns = self.cluster_dns.and_then(|address| {
            FOR_SERVICES
                .into_iter()
                .find(|range| range.contains(&address))
        });
        let services = families.map(|family| {
            known(
                own.map(|own| own.services),
                self.service_cidr.or(of_dns.map(Cidrs::one)),
                family,
            )
            .unwrap_or_else(|| first_free(&FOR_SERVICES, family, known_pods(family)))
        });
        let pods = families.map(|family| {
            known_pods(family).unwrap_or_else(|| first_free(&FOR_PODS, family, services.of(family)))
        });
        let own_mask = |family| own.and_then(|own| own.mask(family));
        let node_mask = own_mask(Family::V4)
            .or(self.node_cidr_mask_size)
            .unwrap_or(NODE_MASK);
        let node_mask_ipv6 = pods.of(Family::V6).map(|range| {
            let length = range.prefix_len();
            let usual = if length < NODE_MASK_IPV6 {
                NODE_MASK_IPV6
            } else {
                (length + 16).min(120)
            };
            own_mask(Family::V6)
                .or(self.node_cidr_mask_size_ipv6)
                .unwrap_or(usual)
        });
        Ranges {
            pods,
            services,
            node_mask,
            node_mask_ipv6,
        }
    }

    /// For a cluster that exists. A list may lack the second range: another machine may have added
    /// it.
    pub fn refuse_change(&self, ranges: &Ranges, dns: IpAddr) -> Result<()> {
        fn same<T: PartialEq + std::fmt::Display>(
            flag: &str,
            given: Option<T>,
            own: Option<T>,
        ) -> Result<()> {
            match (given, own) {
                (Some(given), Some(own)) if given != own => Err(Error::new(format!(
                    "this cluster's --{flag} is {own}, and cannot change"
                ))
                .hint(format!(
                    "leave {flag} out: its pods and Services have their addresses already"
                ))),
                (Some(_), None) => Err(Error::new(format!(
                    "--{flag} is for a family that the pods have no range of"
                ))
                .hint(format!(
                    "leave {flag} out, or add such a range to --cluster-cidr"
                ))),
                _ => Ok(()),
            }
        }
        let whole = |given: Option<Cidrs>, own: Cidrs| {
            given.filter(|given| *given != Cidrs::one(own.first))
        };
        same(
            "cluster-cidr",
            whole(self.cluster_cidr, ranges.pods),
            Some(ranges.pods),
        )?;
        same(
            "service-cidr",
            whole(self.service_cidr, ranges.services),
            Some(ranges.services),
        )?;
        same(
            "node-cidr-mask-size",
            self.node_cidr_mask_size,
            ranges.mask(Family::V4),
        )?;
        same(
            "node-cidr-mask-size-ipv6",
            self.node_cidr_mask_size_ipv6,
            ranges.mask(Family::V6),
        )?;
        same("cluster-dns", self.cluster_dns, Some(dns))
    }
}

impl Ranges {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// The family of the cluster's own connections, and of Services that ask for none.
    pub fn primary(&self) -> Family {
        self.pods.first.family()
    }

    pub fn has(&self, family: Family) -> bool {
        self.pods.of(family).is_some()
    }

    /// The prefix length of each node's part; none if the cluster lacks the family.
    pub fn mask(&self, family: Family) -> Option<u8> {
        if family == Family::V4 {
            Some(self.node_mask)
        } else {
            self.node_mask_ipv6
        }
        .filter(|_| self.has(family))
    }

    /// Returns the cluster IP of the `kubernetes` Service.
    pub fn api_address(&self) -> IpAddr {
        nth(self.services.first, 1)
    }

    /// Returns the cluster DNS address, by convention the tenth in the Service range.
    pub fn dns_address(&self) -> IpAddr {
        nth(self.services.first, 10)
    }

    /// The options of `keelson up` that say all this.
    pub fn as_flags(&self) -> Vec<String> {
        let mut flags = vec![
            format!("--cluster-cidr={}", self.pods),
            format!("--service-cidr={}", self.services),
        ];
        flags.extend(
            self.mask(Family::V4)
                .map(|mask| format!("--node-cidr-mask-size={mask}")),
        );
        flags.extend(
            self.mask(Family::V6)
                .map(|mask| format!("--node-cidr-mask-size-ipv6={mask}")),
        );
        flags
    }

    fn validate(&self, nodes: u8, has_namespaces: bool) -> Result<()> {
        for (pods, services) in self.pods.iter().zip(self.services.iter()) {
            if overlap(pods, services) {
                return Err(Error::new(format!(
                    "the pods' range {pods} overlaps the Services' range {services}"
                ))
                .hint("give --cluster-cidr and --service-cidr separate ranges"));
            }
            for range in [pods, services].into_iter().filter(|_| has_namespaces) {
                if let Some(of_nodes) = NODES.into_iter().find(|of_nodes| overlap(range, *of_nodes))
                {
                    return Err(Error::new(format!(
                        "{range} overlaps {of_nodes}, which nodes in namespaces use"
                    ))
                    .hint("choose another range"));
                }
            }
        }
        self.has_room_for(nodes)
    }

    /// The controllers keep a bit for each node's part, and like upstream's take at most 2^16.
    pub fn has_room_for(&self, nodes: u8) -> Result<()> {
        for range in self.pods.iter() {
            let mask = self.mask(range.family()).unwrap_or(NODE_MASK_IPV6);
            if !mask
                .checked_sub(range.prefix_len())
                .is_some_and(|bits| bits <= 16 && 1_u32 << bits >= u32::from(nodes))
            {
                let ending = if range.family() == Family::V6 {
                    "-ipv6"
                } else {
                    ""
                };
                return Err(Error::new(format!("{range} cannot be divided into parts of /{mask} for {nodes} node(s)")).hint(format!(
                    "choose --cluster-cidr and --node-cidr-mask-size{ending} so that there is a part for each node, and 65536 at most"
                )));
            }
        }
        Ok(())
    }

    /// The cluster's rules would cut the machine off from a network that overlaps a range.
    pub fn refuse_overlap(&self, routes: &[Route]) -> Result<()> {
        let services = self.services.iter().map(|range| ("Services", range));
        for (what, range) in services.chain(self.pods.iter().map(|range| ("pods", range))) {
            let overlapping = routes.iter().filter(|route| overlap(range, route.network));
            if let Some(Route { network, link }) =
                overlapping.min_by_key(|route| route.network.prefix_len())
            {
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
    use serde::{Deserialize, Deserializer, Serializer};

    use super::Cidrs;

    pub fn serialize<S: Serializer>(ranges: &Cidrs, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(ranges)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Cidrs, D::Error> {
        super::cidrs(&String::deserialize(deserializer)?, super::POD_BITS)
            .map_err(serde::de::Error::custom)
    }
}
