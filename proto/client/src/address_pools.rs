//! The address pools of LoadBalancer Services: the ConfigMap `kube-system/load-balancer-pools`,
//! with one key for each pool.
//!
//! The controller assigns their addresses, and proxies announce no others, whatever a Service's
//! status says.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;

use ipnet::{IpAddrRange, IpNet, Ipv4AddrRange, Ipv6AddrRange};
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_objects::virtual_ips::{API_ANNOTATION, POOLS_NAME, POOLS_NAMESPACE};

use crate::informer::{Informer, InformerOptions};
use crate::object::annotation;

/// Ranges in all pools together.
const MAX_RANGES: usize = 1024;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pools(BTreeMap<String, Vec<RangeInclusive<IpAddr>>>);

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Invalid {
    #[error(
        "pool {pool} has the entry {entry:?}: expected an address, a range such as 192.168.1.240-192.168.1.250, or a CIDR"
    )]
    Entry { pool: String, entry: String },
    #[error("the pools have more than {MAX_RANGES} entries: join addresses to ranges")]
    TooMany,
}

/// For an informer of the one ConfigMap.
pub fn informer_options() -> InformerOptions<ConfigMap> {
    InformerOptions::default()
        .namespace(POOLS_NAMESPACE)
        .fields(format!("metadata.name={POOLS_NAME}"))
}

/// The API's own virtual IP, which no Service may have. The slice is that of the Service
/// `kubernetes`.
pub fn api_address(slice: &EndpointSlice) -> Option<IpAddr> {
    annotation(&slice.metadata, API_ANNOTATION)?.parse().ok()
}

impl Pools {
    /// There are none while the ConfigMap does not exist.
    pub fn of(informer: &Informer<ConfigMap>) -> Result<Pools, Invalid> {
        let config_map = informer.get(POOLS_NAMESPACE, POOLS_NAME);
        Pools::parse(
            config_map
                .iter()
                .flat_map(|config_map| config_map.data.iter().flatten()),
        )
    }

    /// Entries are separated by commas or line breaks, and `#` begins a comment.
    pub fn parse<'a>(
        data: impl IntoIterator<Item = (&'a String, &'a String)>,
    ) -> Result<Pools, Invalid> {
        let (mut pools, mut count) = (Pools::default(), 0);
        for (pool, text) in data {
            let text = keelson_formats::text::decode_lossy(text.as_bytes());
            let lines = text.lines().filter_map(|line| line.split('#').next());
            for entry in lines
                .flat_map(|line| line.split(','))
                .map(str::trim)
                .filter(|entry| !entry.is_empty())
            {
                let invalid = || Invalid::Entry {
                    pool: pool.clone(),
                    entry: entry.chars().take(100).collect(),
                };
                pools
                    .0
                    .entry(pool.clone())
                    .or_default()
                    .push(range(entry).ok_or_else(invalid)?);
                count += 1;
                if count > MAX_RANGES {
                    return Err(Invalid::TooMany);
                }
            }
        }
        Ok(pools)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn has_pool(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    fn ranges(&self, pool: Option<&str>) -> impl Iterator<Item = &RangeInclusive<IpAddr>> {
        self.0
            .iter()
            .filter(move |(name, _)| pool.is_none_or(|pool| pool == *name))
            .flat_map(|(_, ranges)| ranges)
    }

    /// Returns true if the address is in the named pool, or in any pool if `pool` is `None`.
    pub fn contains(&self, pool: Option<&str>, address: IpAddr) -> bool {
        self.ranges(pool).any(|range| range.contains(&address))
    }

    /// The addresses of one family that are assigned unasked, in order. Those that end in .0 or
    /// .255 are not.
    pub fn addresses(&self, pool: Option<&str>, ipv6: bool) -> impl Iterator<Item = IpAddr> {
        let ranges =
            self.ranges(pool)
                .filter_map(move |range| match (*range.start(), *range.end()) {
                    (IpAddr::V4(first), IpAddr::V4(last)) if !ipv6 => {
                        Some(IpAddrRange::from(Ipv4AddrRange::new(first, last)))
                    }
                    (IpAddr::V6(first), IpAddr::V6(last)) if ipv6 => {
                        Some(Ipv6AddrRange::new(first, last).into())
                    }
                    _ => None,
                });
        ranges.flatten().filter(
            |address| !matches!(address, IpAddr::V4(four) if matches!(four.octets()[3], 0 | 255)),
        )
    }
}

fn range(entry: &str) -> Option<RangeInclusive<IpAddr>> {
    if let Ok(subnet) = entry.parse::<IpNet>() {
        return Some(subnet.network()..=subnet.broadcast());
    }
    let (first, last) = entry.split_once('-').unwrap_or((entry, entry));
    let both = |parse: fn(&str) -> Option<IpAddr>| Some(parse(first.trim())?..=parse(last.trim())?);
    let four = both(|text| text.parse::<Ipv4Addr>().ok().map(IpAddr::from));
    four.or_else(|| both(|text| text.parse::<Ipv6Addr>().ok().map(IpAddr::from)))
        .filter(|range| !range.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Pools, Invalid> {
        Pools::parse([(&"lan".to_owned(), &text.to_owned())])
    }

    #[test]
    fn pools_are_read_as_people_write_them() {
        let pools = parse(
            "\u{feff}# spare\r\n192.0.2.254 - 192.0.3.1, 192.0.2.8/31\r\n192.0.2.7 # one\n2001:db8::/64,\n",
        );
        let pools = pools.expect("valid");
        let four: Vec<String> = pools
            .addresses(None, false)
            .map(|address| address.to_string())
            .collect();
        assert_eq!(
            four,
            [
                "192.0.2.254",
                "192.0.3.1",
                "192.0.2.8",
                "192.0.2.9",
                "192.0.2.7"
            ]
        );
        assert!(
            pools
                .addresses(Some("lan"), true)
                .nth(1)
                .is_some_and(|address| pools.contains(None, address))
        );
        assert_eq!(pools.addresses(Some("other"), false).next(), None);
        assert!(parse(" \n").is_ok_and(|pools| pools.is_empty()));
    }

    #[test]
    fn a_mistake_is_named() {
        for entry in [
            "192.0.2.9-192.0.2.1",
            "192.0.2.1-2001:db8::1",
            "192.0.2.1-9",
            "192.0.2.1/33",
            "lan",
        ] {
            assert_eq!(
                parse(entry),
                Err(Invalid::Entry {
                    pool: "lan".to_owned(),
                    entry: entry.to_owned()
                })
            );
        }
        assert_eq!(
            parse(&"192.0.2.1,".repeat(MAX_RANGES + 1)),
            Err(Invalid::TooMany)
        );
    }
}
