//! Addresses and ports of Endpoints: grouped so that each subset is a set of addresses with all
//! ports that they share, and cut off where there are too many.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{EndpointAddress, EndpointPort, EndpointSubset};

/// More addresses are not written; who needs them all reads EndpointSlices.
pub const CAPACITY: usize = 1000;

/// One pod under one port, or under none where a headless Service has none.
#[derive(Clone, Debug)]
pub struct Offer {
    pub address: EndpointAddress,
    pub ready: bool,
    pub port: Option<EndpointPort>,
}

/// Addresses in order, each with whether it is ready.
type Addresses = BTreeMap<(String, String), (bool, EndpointAddress)>;
/// Ports in order. Without a port there is one group too.
type PortKey = Option<(String, i32, String, Option<String>)>;

fn port_key(port: &EndpointPort) -> (String, i32, String, Option<String>) {
    let text = |text: &Option<String>| text.clone().unwrap_or_default();
    (
        text(&port.name),
        port.port,
        text(&port.protocol),
        port.app_protocol.clone(),
    )
}

/// Ports with the same addresses join in one subset.
pub fn pack(offers: impl IntoIterator<Item = Offer>) -> Vec<EndpointSubset> {
    let mut by_port = BTreeMap::<PortKey, (Option<EndpointPort>, Addresses)>::new();
    for Offer {
        address,
        ready,
        port,
    } in offers
    {
        let uid = address
            .target_ref
            .as_ref()
            .and_then(|target| target.uid.clone())
            .unwrap_or_default();
        let (_, addresses) = by_port
            .entry(port.as_ref().map(port_key))
            .or_insert_with(|| (port, Addresses::new()));
        let known = addresses
            .entry((address.ip.clone(), uid))
            .or_insert((ready, address));
        // Not ready is the stronger word.
        known.0 &= ready;
    }
    let mut subsets: Vec<(Addresses, Vec<EndpointPort>)> = Vec::new();
    for (port, addresses) in by_port.into_values() {
        match subsets
            .iter_mut()
            .find(|(present, _)| *present == addresses)
        {
            Some((_, ports)) => ports.extend(port),
            None => subsets.push((addresses, port.into_iter().collect())),
        }
    }
    subsets
        .into_iter()
        .map(|(addresses, ports)| subset(addresses, ports))
        .collect()
}

fn subset(addresses: Addresses, ports: Vec<EndpointPort>) -> EndpointSubset {
    let (ready, unready): (Vec<_>, Vec<_>) = addresses.into_values().partition(|(ready, _)| *ready);
    let list = |addresses: Vec<(bool, EndpointAddress)>| {
        Some(addresses.into_iter().map(|(_, address)| address).collect())
            .filter(|list: &Vec<_>| !list.is_empty())
    };
    EndpointSubset {
        addresses: list(ready),
        not_ready_addresses: list(unready),
        ports: Some(ports).filter(|ports| !ports.is_empty()),
    }
}

/// Leaves out what is beyond the capacity: first addresses that are not ready, of each subset its
/// part. Says whether there was too much.
pub fn truncate(subsets: &mut Vec<EndpointSubset>) -> bool {
    let count = |list: &Option<Vec<_>>| list.as_ref().map_or(0, Vec::len);
    let ready: usize = subsets.iter().map(|subset| count(&subset.addresses)).sum();
    let unready: usize = subsets
        .iter()
        .map(|subset| count(&subset.not_ready_addresses))
        .sum();
    if ready + unready <= CAPACITY {
        return false;
    }
    if ready > CAPACITY {
        subsets
            .iter_mut()
            .for_each(|subset| subset.not_ready_addresses = None);
        cut(
            subsets.iter_mut().map(|subset| &mut subset.addresses),
            ready,
            CAPACITY,
        );
    } else {
        cut(
            subsets
                .iter_mut()
                .map(|subset| &mut subset.not_ready_addresses),
            unready,
            CAPACITY - ready,
        );
    }
    subsets.retain(|subset| subset.addresses.is_some() || subset.not_ready_addresses.is_some());
    true
}

/// Cuts lists of `total` addresses down to `room` in all.
fn cut<'a>(
    lists: impl Iterator<Item = &'a mut Option<Vec<EndpointAddress>>>,
    total: usize,
    room: usize,
) {
    let mut left = room;
    for list in lists {
        let Some(addresses) = list else { continue };
        let part = (addresses.len() * room).div_ceil(total).min(left);
        addresses.truncate(part);
        left -= addresses.len();
        if addresses.is_empty() {
            *list = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offer(ip: &str, port: i32, ready: bool) -> Offer {
        Offer {
            address: EndpointAddress {
                ip: ip.to_owned(),
                ..Default::default()
            },
            ready,
            port: Some(EndpointPort {
                port,
                ..Default::default()
            }),
        }
    }

    /// Ready and unready addresses, and ports, of each subset.
    fn told(subsets: &[EndpointSubset]) -> Vec<(Vec<&str>, Vec<&str>, Vec<i32>)> {
        fn ips(list: &Option<Vec<EndpointAddress>>) -> Vec<&str> {
            list.iter().flatten().map(|one| one.ip.as_str()).collect()
        }
        let ports =
            |subset: &EndpointSubset| subset.ports.iter().flatten().map(|one| one.port).collect();
        subsets
            .iter()
            .map(|one| {
                (
                    ips(&one.addresses),
                    ips(&one.not_ready_addresses),
                    ports(one),
                )
            })
            .collect()
    }

    #[test]
    fn ports_with_the_same_addresses_are_one_subset() {
        let offers = [
            offer("b", 80, true),
            offer("a", 80, true),
            offer("a", 443, true),
            offer("b", 443, true),
        ];
        assert_eq!(
            told(&pack(offers)),
            [(vec!["a", "b"], vec![], vec![80, 443])]
        );
        let offers = [
            offer("a", 80, true),
            offer("b", 80, false),
            offer("a", 443, true),
        ];
        assert_eq!(
            told(&pack(offers)),
            [
                (vec!["a"], vec!["b"], vec![80]),
                (vec!["a"], vec![], vec![443])
            ]
        );
        let portless = Offer {
            port: None,
            ..offer("a", 0, true)
        };
        assert_eq!(told(&pack([portless])), [(vec!["a"], vec![], vec![])]);
        assert_eq!(pack([]), []);
    }

    #[test]
    fn too_many_addresses_are_cut_off() {
        // (ready, unready) of each subset before and after
        type Sizes<'a> = &'a [(usize, usize)];
        let cases: [(Sizes<'_>, Sizes<'_>, bool); 5] = [
            (&[(600, 400)], &[(600, 400)], false),
            (&[(600, 500)], &[(600, 400)], true),
            (&[(1500, 10)], &[(1000, 0)], true),
            (
                &[(900, 0), (900, 5), (200, 0)],
                &[(450, 0), (450, 0), (100, 0)],
                true,
            ),
            (&[(990, 30), (0, 30)], &[(990, 5), (0, 5)], true),
        ];
        for (before, after, cut) in cases {
            let list = |count| {
                Some(vec![EndpointAddress::default(); count]).filter(|list| !list.is_empty())
            };
            let subset = |(ready, unready): &(usize, usize)| EndpointSubset {
                addresses: list(*ready),
                not_ready_addresses: list(*unready),
                ports: None,
            };
            let mut subsets: Vec<_> = before.iter().map(subset).collect();
            assert_eq!(truncate(&mut subsets), cut, "{before:?}");
            assert_eq!(
                subsets,
                after.iter().map(subset).collect::<Vec<_>>(),
                "{before:?}"
            );
        }
    }
}
