//! Decides whether a ServiceCIDR may be used, and whether it may go.

use std::net::IpAddr;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::networking::v1::ServiceCIDR;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use serde_json::{Value, json};

use crate::objects::meta;

const SPECIAL: [&str; 7] = [
    "0.0.0.0/8",
    "127.0.0.0/8",
    "169.254.0.0/16",
    "224.0.0.0/4",
    "::/127",
    "fe80::/10",
    "ff00::/8",
];

#[derive(Debug, PartialEq, Eq)]
pub enum Readiness {
    Ready,
    Overlapping(String),
    Terminating,
}

fn networks(range: &ServiceCIDR) -> impl Iterator<Item = IpNet> {
    range
        .spec
        .iter()
        .flat_map(|spec| spec.cidrs.iter().flatten())
        .filter_map(|text| text.parse().ok())
}

fn condition(range: &ServiceCIDR) -> Option<&Condition> {
    range
        .status
        .as_ref()?
        .conditions
        .as_ref()?
        .iter()
        .find(|condition| condition.type_ == "Ready")
}

/// A range that has gained a second family is checked again.
pub fn is_ready(range: &ServiceCIDR) -> bool {
    let is_current = |it: &&Condition| {
        it.observed_generation.is_none() || it.observed_generation == range.metadata.generation
    };
    range.metadata.deletion_timestamp.is_none()
        && condition(range)
            .filter(is_current)
            .is_some_and(|it| it.status == "True")
}

/// Upstream accepts any range. But nodes drop packets to a range's unused addresses, so one that
/// has the servers' addresses would cut the cluster apart, and tenants could choose these as
/// cluster IPs.
pub fn check<'a>(
    range: &ServiceCIDR,
    pod_ranges: &[IpNet],
    nodes: impl Iterator<Item = &'a Node>,
) -> Readiness {
    let own = Vec::from_iter(networks(range));
    let overlaps = |other: &IpNet| {
        own.iter()
            .any(|own| own.contains(other) || other.contains(own))
    };
    if let Some(special) = SPECIAL
        .iter()
        .filter_map(|text| text.parse().ok())
        .find(overlaps)
    {
        return Readiness::Overlapping(format!("It overlaps the special-purpose range {special}"));
    }
    if let Some(pods) = pod_ranges.iter().copied().find(overlaps) {
        return Readiness::Overlapping(format!("It overlaps {pods}, the range of pods"));
    }
    for node in nodes {
        let listed = node
            .status
            .iter()
            .flat_map(|status| status.addresses.iter().flatten());
        let addresses = listed
            .filter_map(|entry| entry.address.parse::<IpAddr>().ok())
            .map(IpNet::from);
        let subnets = node
            .spec
            .iter()
            .flat_map(|spec| spec.pod_cidrs.iter().flatten());
        if let Some(used) = addresses
            .chain(subnets.filter_map(|text| text.parse().ok()))
            .find(overlaps)
        {
            return Readiness::Overlapping(format!(
                "It overlaps {used} of the node {}",
                meta::name(&node.metadata)
            ));
        }
    }
    Readiness::Ready
}

/// Returns true if one of the cluster IPs lies in the deleted range, and in none that stays.
pub fn is_needed<'a>(
    deleted: &ServiceCIDR,
    all: impl Iterator<Item = &'a ServiceCIDR>,
    mut cluster_ips: impl Iterator<Item = IpAddr>,
) -> bool {
    let own = Vec::from_iter(networks(deleted));
    let staying = Vec::from_iter(all.filter(|range| is_ready(range)).flat_map(networks));
    let has = |networks: &[IpNet], ip: IpAddr| {
        networks.iter().any(|it| {
            it.contains(&ip) && ip != it.network() && (ip.is_ipv6() || ip != it.broadcast())
        })
    };
    cluster_ips.any(|ip| has(&own, ip) && !has(&staying, ip))
}

/// Returns the condition that has to be written, if any.
pub fn changed_condition(range: &ServiceCIDR, readiness: &Readiness) -> Option<Value> {
    let present = condition(range);
    let (status, reason, message) = match readiness {
        Readiness::Ready => ("True", "", "Kubernetes Service CIDR is ready"),
        Readiness::Overlapping(message) => ("False", "Overlapping", message.as_str()),
        // The nodes take a terminating range for one in use, so only a range that was Ready becomes
        // that.
        Readiness::Terminating if present.is_none_or(|it| it.status != "True") => return None,
        Readiness::Terminating => (
            "False",
            "Terminating",
            "There are still IPAddresses referencing the ServiceCIDR, please remove them or create a new ServiceCIDR",
        ),
    };
    let generation = range.metadata.generation;
    let is_same = present.is_some_and(|it| {
        it.status == status && it.message == message && it.observed_generation == generation
    });
    (!is_same).then(|| {
        json!({ "type": "Ready", "status": status, "reason": reason, "message": message,
            "observedGeneration": generation, "lastTransitionTime": keelson_objects::time::now_seconds() })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(cidr: &str, readiness: Option<Readiness>) -> ServiceCIDR {
        let conditions = Vec::from_iter(
            readiness.and_then(|it| changed_condition(&ServiceCIDR::default(), &it)),
        );
        let range = json!({ "metadata": {}, "spec": { "cidrs": [cidr] }, "status": { "conditions": conditions } });
        serde_json::from_value(range).expect("a ServiceCIDR")
    }

    #[test]
    fn a_range_with_addresses_of_nodes_or_pods_is_never_used() {
        let node = json!({ "metadata": {}, "status": { "addresses": [{ "type": "InternalIP", "address": "192.0.2.7" }] } });
        let node: Node = serde_json::from_value(node).expect("a node");
        let of = |cidr| {
            check(
                &range(cidr, None),
                &["10.244.0.0/16".parse().expect("a range")],
                [&node].into_iter(),
            )
        };
        assert_eq!(
            [of("10.97.0.0/16"), of("fd00::/112")],
            [Readiness::Ready, Readiness::Ready]
        );
        for cidr in [
            "10.0.0.0/8",
            "10.244.9.0/24",
            "192.0.2.0/24",
            "127.1.0.0/16",
            "::/0",
        ] {
            assert!(matches!(of(cidr), Readiness::Overlapping(_)), "{cidr}");
            assert_eq!(
                changed_condition(&range(cidr, Some(of(cidr))), &Readiness::Terminating),
                None
            );
        }
    }

    #[test]
    fn a_range_stays_until_a_ready_one_has_its_services() {
        let is_needed_beside = |other| {
            is_needed(
                &range("10.97.0.0/16", None),
                [&other].into_iter(),
                [[10, 97, 0, 255].into()].into_iter(),
            )
        };
        assert!(!is_needed_beside(range(
            "10.97.0.0/23",
            Some(Readiness::Ready)
        )));
        assert!(is_needed_beside(range("10.97.0.0/23", None)));
        assert!(
            is_needed_beside(range("10.97.0.0/24", Some(Readiness::Ready))),
            "it is that range's broadcast address"
        );
    }
}
