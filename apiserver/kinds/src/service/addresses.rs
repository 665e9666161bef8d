//! Which address a service gets.
//!
//! A range has two parts: a lower one that people choose from by hand and an upper one that the
//! server draws from, so that the two seldom meet (KEP-3070). Only when the upper part is full is
//! the lower one used.

use std::net::IpAddr;

use apiserver_registry::ClusterView;
use apiserver_validation::fields::Fields;
use ipnet::IpNet;
use rand::RngExt;
use serde_json::Value;

/// Returns the server's own ranges, and then those of the ServiceCIDRs that are `wanted`. These are
/// read only if the iterator gets there.
pub fn ranges(
    cluster: &dyn ClusterView,
    wanted: fn(&Value) -> bool,
) -> impl Iterator<Item = IpNet> {
    let further = std::iter::once_with(move || {
        let (all, mut found) = (
            cluster.list("networking.k8s.io", "servicecidrs"),
            Vec::new(),
        );
        let further = all.iter().filter(|entry| entry.name() != "kubernetes");
        for range in further
            .filter_map(|entry| entry.value().ok())
            .filter(wanted)
        {
            found.extend(
                range
                    .sub("spec")
                    .strings("cidrs")
                    .filter_map(|text| text.parse::<IpNet>().ok()),
            );
        }
        found
    });
    cluster.service_cidrs().into_iter().chain(further.flatten())
}

/// Returns true if new addresses may come from the ServiceCIDR.
pub(super) fn is_ready(range: &Value) -> bool {
    let metadata = range.sub("metadata");
    let says_ready = |condition: &Value| {
        (condition.text("type"), condition.text("status")) == ("Ready", "True")
            && condition
                .int("observedGeneration")
                .is_none_or(|checked| Some(checked) == metadata.int("generation"))
    };
    !metadata.present("deletionTimestamp")
        && range
            .sub("status")
            .items("conditions")
            .iter()
            .any(says_ready)
}

/// Offsets into the range that services can have: neither the network's own address nor, for IPv4,
/// its broadcast. Automatic allocation uses only the first 2^20 addresses of a larger range, which
/// bounds the search for a free one. Any address may be chosen by hand.
fn usable(range: IpNet) -> u128 {
    let bits = u32::from(range.max_prefix_len() - range.prefix_len()).min(20);
    let size = 1u128 << bits;
    match range {
        IpNet::V4(_) => size.saturating_sub(2),
        IpNet::V6(_) => size - 1,
    }
}

/// How many addresses are kept for choosing by hand: a sixteenth of the range, between 16 and 256.
fn static_part(size: u128) -> u128 {
    if size < 16 {
        0
    } else {
        (size / 16).clamp(16, 256).min(size)
    }
}

/// The address at an offset, counted from the first that a service can have.
fn at(range: IpNet, offset: u128) -> IpAddr {
    match range.network() {
        IpAddr::V4(network) => {
            IpAddr::V4((u32::from(network).wrapping_add(1 + offset as u32)).into())
        }
        IpAddr::V6(network) => IpAddr::V6((u128::from(network).wrapping_add(1 + offset)).into()),
    }
}

/// The address of the `kubernetes` Service.
pub fn first(range: IpNet) -> IpAddr {
    at(range, 0)
}

/// A free address, drawn at random. `is_taken` may be wrong for a moment: the claim in the store
/// decides.
pub fn draw(
    range: IpNet,
    random: &mut impl RngExt,
    is_taken: impl Fn(IpAddr) -> bool,
) -> Option<IpAddr> {
    let size = usable(range);
    let reserved = static_part(size);
    for (from, to) in [(reserved, size), (0, reserved)] {
        if from == to {
            continue;
        }
        let start = random.random_range(from..to);
        let found = (start..to)
            .chain(from..start)
            .map(|offset| at(range, offset))
            .find(|address| !is_taken(*address));
        if found.is_some() {
            return found;
        }
    }
    None
}

/// Whether a service can have this address.
pub fn belongs(range: IpNet, address: IpAddr) -> bool {
    let is_edge =
        address == range.network() || (range.addr().is_ipv4() && address == range.broadcast());
    range.contains(&address) && !is_edge
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_upper_part_is_drawn_from_first() {
        let range: IpNet = "10.96.0.0/24".parse().unwrap();
        let mut random = rand::rng();
        for _ in 0..200 {
            let IpAddr::V4(address) = draw(range, &mut random, |_| false).unwrap() else {
                panic!("an IPv4 range")
            };
            assert!((17..255).contains(&address.octets()[3]), "{address}");
        }
        let upper_is_full = |address: IpAddr| match address {
            IpAddr::V4(address) => address.octets()[3] > 16,
            IpAddr::V6(_) => true,
        };
        let IpAddr::V4(lower) = draw(range, &mut random, upper_is_full).unwrap() else {
            panic!("an IPv4 range")
        };
        assert!((1..=16).contains(&lower.octets()[3]));
        assert_eq!(draw(range, &mut random, |_| true), None);
    }

    #[test]
    fn a_huge_range_is_drawn_from() {
        let range: IpNet = "fd00:96::/48".parse().unwrap();
        assert_eq!(first(range).to_string(), "fd00:96::1");
        assert!(belongs(
            range,
            draw(range, &mut rand::rng(), |_| false).unwrap()
        ));
        assert!(belongs(range, "fd00:96:0:ffff::1".parse().unwrap()));
        assert_eq!(draw(range, &mut rand::rng(), |_| true), None);
    }

    #[test]
    fn every_address_of_a_small_range_is_found() {
        let range: IpNet = "10.0.0.0/29".parse().unwrap();
        let mut taken: Vec<IpAddr> = Vec::new();
        while let Some(address) = draw(range, &mut rand::rng(), |address| taken.contains(&address))
        {
            assert!(belongs(range, address));
            taken.push(address);
        }
        assert_eq!(taken.len(), 6);
        assert!(!belongs(range, "10.0.0.0".parse().unwrap()));
        assert!(!belongs(range, "10.0.0.7".parse().unwrap()));
        assert!(!belongs(range, "10.0.1.1".parse().unwrap()));
    }
}
