//! Which Service has which address of the pools. Pure, and the same for all Services at once, so
//! that two workers agree.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::Service;
use keelson_client::address_pools::Pools;
use keelson_client::{ObjectKey, key_of};
use keelson_formats::family::Family;
use keelson_host_claims::{Rank, Record, names, queue};

use super::plan;
use super::requests::{Request, sharing_key, tenant};
use crate::network::backends;

/// Why a Service has no address. None names a Service of another namespace.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum Rejection {
    #[error("there is no address pool {0:?} in the ConfigMap kube-system/load-balancer-pools")]
    NoPool(String),
    #[error(
        "the requested address {0:?} is in no address pool that the service may use, or belongs to a node or to the API"
    )]
    NotInPool(String),
    #[error("the service can have one address of each of its ipFamilies, and asks for others")]
    Families,
    #[error(
        "{0} is taken. To share it, services need the same namespace and different ports, and the same selector if their externalTrafficPolicy is Local"
    )]
    Taken(IpAddr),
    #[error(
        "the address pool has no free address: add some to the ConfigMap kube-system/load-balancer-pools"
    )]
    Exhausted,
}

pub type Assignments = BTreeMap<ObjectKey, Result<Vec<IpAddr>, Rejection>>;

fn may_share(one: &Service, other: &Service) -> bool {
    let (Some(own), Some(others)) = (&one.spec, &other.spec) else {
        return false;
    };
    let ask_for_same = || {
        let (own, others) = (Request::of(one).addresses, Request::of(other).addresses);
        own.iter().take(2).any(|address| others.contains(address))
    };
    // With the policy Local, the one node that holds the address needs pods of both.
    let same_nodes =
        !(plan::is_local(one) || plan::is_local(other)) || own.selector == others.selector;
    tenant(one) == tenant(other)
        && same_nodes
        && (sharing_key(one).is_some_and(|key| sharing_key(other) == Some(key)) || ask_for_same())
        && plan::shared_port(own, others).is_none()
}

/// Returns the rank of a Service's claim to the addresses of one IP family in its status. A Service
/// that writes another's address there ranks later.
fn holding(service: &Service, ipv6: bool) -> Rank {
    let (record, present) = (Record::of(&service.metadata), plan::present(service));
    let present = present
        .iter()
        .filter_map(|text| text.parse::<IpAddr>().ok())
        .filter(|it| it.is_ipv6() == ipv6);
    Rank::inheritable(
        present
            .map(|address| record.since(&names::balancer_ip(address)))
            .max()
            .unwrap_or_default(),
    )
}

/// Returns the rank of a Service's claim to an address that it does not have yet.
fn asking(service: &Service) -> Rank {
    Rank::asked(
        Record::of(&service.metadata)
            .since(names::LOAD_BALANCER)
            .and(Request::of(service).since),
    )
}

struct Allocator<'a> {
    pools: &'a Pools,
    reserved: &'a BTreeSet<IpAddr>,
    users: BTreeMap<IpAddr, Vec<&'a Service>>,
}

impl Allocator<'_> {
    fn is_allowed(&self, request: &Request<'_>, address: IpAddr) -> bool {
        self.pools.contains(request.pool, address) && !self.reserved.contains(&address)
    }

    fn is_available(&self, service: &Service, request: &Request<'_>, address: IpAddr) -> bool {
        let mut users = self.users.get(&address).into_iter().flatten();
        self.is_allowed(request, address) && users.all(|user| may_share(service, user))
    }

    /// The address of the family that the Service has and may keep.
    fn kept(&self, service: &Service, ipv6: bool) -> Option<IpAddr> {
        let request = Request::binding(service);
        let mut present = plan::present(service)
            .into_iter()
            .filter_map(|text| text.parse::<IpAddr>().ok());
        let address =
            present.find(|it| it.is_ipv6() == ipv6 && self.is_available(service, &request, *it))?;
        request
            .address(ipv6)
            .is_none_or(|wanted| wanted == address)
            .then_some(address)
    }

    fn new_address(&self, service: &Service, ipv6: bool) -> Result<IpAddr, Rejection> {
        let request = Request::of(service);
        if let Some(pool) = request.pool.filter(|pool| !self.pools.has_pool(pool)) {
            return Err(Rejection::NoPool(pool.to_owned()));
        }
        let is_allowed = |text: &str| {
            text.parse()
                .is_ok_and(|address| self.is_allowed(&request, address))
        };
        if let Some(text) = request.addresses.iter().find(|text| !is_allowed(text)) {
            return Err(Rejection::NotInPool(text.chars().take(64).collect()));
        }
        let families = backends::families(service).into_iter();
        if request.addresses.len()
            > families
                .filter_map(|family| request.address(family == Family::V6))
                .count()
        {
            return Err(Rejection::Families);
        }
        if let Some(address) = request.address(ipv6) {
            return self
                .is_available(service, &request, address)
                .then_some(address)
                .ok_or(Rejection::Taken(address));
        }
        let in_use = self
            .users
            .keys()
            .copied()
            .filter(|address| address.is_ipv6() == ipv6);
        let mut candidates = in_use.chain(self.pools.addresses(request.pool, ipv6));
        candidates
            .find(|address| self.is_available(service, &request, *address))
            .ok_or(Rejection::Exhausted)
    }
}

/// Services keep their addresses. Then those that ask for one are served, then the others, and
/// among equals the earlier claim. `reserved` are the addresses of nodes and of the API.
pub fn assign<'a>(
    pools: &Pools,
    reserved: &BTreeSet<IpAddr>,
    services: impl Iterator<Item = &'a Service>,
) -> Assignments {
    let services: BTreeMap<ObjectKey, &Service> =
        services.map(|it| (key_of(&it.metadata), it)).collect();
    let wanted = services.iter().flat_map(|(key, service)| {
        let families = backends::families(service)
            .into_iter()
            .map(|family| family == Family::V6);
        families.map(move |ipv6| (holding(service, ipv6), (key, ipv6)))
    });
    let mut allocator = Allocator {
        pools,
        reserved,
        users: BTreeMap::new(),
    };
    let (mut assignments, mut pending) = (Assignments::new(), Vec::new());
    let mut record = |service: &Service, outcome: Result<IpAddr, Rejection>| {
        let entry = assignments
            .entry(key_of(&service.metadata))
            .or_insert(Ok(Vec::new()));
        match (entry.as_mut(), outcome) {
            (Ok(addresses), Ok(address)) => {
                addresses.insert(addresses.partition_point(|it| *it < address), address)
            }
            (Ok(_), Err(rejection)) => *entry = Err(rejection),
            (Err(_), _) => {}
        }
    };
    for (key, ipv6) in queue(wanted) {
        let service = services[key];
        // The proxies serve a Service until it is gone, so its address is not free before.
        let is_leaving = service.metadata.deletion_timestamp.is_some();
        match allocator.kept(service, ipv6) {
            Some(address) => {
                allocator.users.entry(address).or_default().push(service);
                record(service, Ok(address));
            }
            None if is_leaving => {}
            None => pending.push((asking(service), (key, ipv6))),
        }
    }
    let mut pending: Vec<_> = queue(pending)
        .into_iter()
        .map(|(key, ipv6)| (services[key], ipv6))
        .collect();
    pending.sort_by_cached_key(|(service, _)| Request::of(service).addresses.is_empty());
    let mut content_with_one = Vec::new();
    for (service, ipv6) in pending {
        let outcome = allocator.new_address(service, ipv6);
        if let Ok(address) = outcome {
            allocator.users.entry(address).or_default().push(service);
        }
        let policy = service
            .spec
            .as_ref()
            .and_then(|spec| spec.ip_family_policy.as_deref());
        match outcome {
            Err(Rejection::Exhausted) if policy == Some("PreferDualStack") => {
                content_with_one.push(service)
            }
            outcome => record(service, outcome),
        }
    }
    for service in content_with_one {
        assignments
            .entry(key_of(&service.metadata))
            .or_insert(Err(Rejection::Exhausted));
    }
    assignments
}

#[cfg(test)]
mod tests {
    use keelson_host_claims::annotations::{ADDRESSES, POOL, SHARING};
    use keelson_host_claims::record::ANNOTATION;
    use keelson_routing::published::{LABEL, SOURCE};
    use serde_json::{Value, json};

    use super::*;

    /// What each of the Services gets; they are of the same age, so the first is served first.
    fn assigned(services: &[Value]) -> Vec<String> {
        let data = [("lan", "192.0.2.1-192.0.2.4"), ("public", "198.51.100.1")]
            .map(|(a, b)| (a.into(), b.into()));
        let pools = Pools::parse(&BTreeMap::<String, String>::from(data)).expect("valid");
        let service = |(number, part): (usize, &Value)| {
            let mut service = json!({ "metadata": { "name": number.to_string(), "namespace": "a" },
                "spec": { "ipFamilies": ["IPv4"], "ports": [{ "port": 80 }] } });
            for (pointer, value) in part.as_object().expect("pointers") {
                *pointer
                    .split('|')
                    .fold(&mut service, |within, key| &mut within[key]) = value.clone();
            }
            serde_json::from_value::<Service>(service).expect("a Service")
        };
        let services: Vec<Service> = services.iter().enumerate().map(service).collect();
        let assignments = assign(&pools, &[[192, 0, 2, 1].into()].into(), services.iter());
        let text = |service: &Service| match &assignments[&key_of(&service.metadata)] {
            Ok(addresses) => addresses[0].to_string(),
            Err(rejection) => format!("{rejection:?}"),
        };
        services.iter().map(text).collect()
    }

    #[test]
    fn an_address_is_kept_then_requested_then_assigned() {
        let has = json!({ "status|loadBalancer|ingress": [{ "ip": "192.0.2.3" }] });
        let asks = |address: &str| json!({ "spec|loadBalancerIP": address });
        let from = |pool: &str| json!({ "metadata|annotations": { POOL[0]: pool } });
        let services = [
            (json!({}), "192.0.2.4"),
            (asks("192.0.2.3"), "Taken(192.0.2.3)"),
            (has.clone(), "192.0.2.3"),
            (asks("192.0.2.2"), "192.0.2.2"),
            (from("lan"), "Exhausted"),
            (has, "198.51.100.1"),
            (asks("192.0.2.1"), "NotInPool(\"192.0.2.1\")"),
            (from("wan"), "NoPool(\"wan\")"),
        ];
        let (services, expected): (Vec<_>, Vec<_>) = services.into_iter().unzip();
        assert_eq!(assigned(&services), expected);
    }

    #[test]
    fn an_address_stays_with_the_first_to_have_it_until_that_is_gone() {
        let has_since = |second: u8| {
            let record = json!({ "latest": format!("2026-01-01T00:00:0{second}Z") }).to_string();
            json!({ "status|loadBalancer|ingress": [{ "ip": "192.0.2.2" }],
                "metadata|annotations": { ANNOTATION: record } })
        };
        assert_eq!(
            assigned(&[has_since(2), has_since(1)]),
            ["192.0.2.3", "192.0.2.2"]
        );
        let mut leaving = has_since(1);
        leaving["metadata|deletionTimestamp"] = "2026-01-02T00:00:00Z".into();
        assert_eq!(assigned(&[json!({}), leaving]), ["192.0.2.3", "192.0.2.2"]);
    }

    #[test]
    fn a_service_that_prefers_both_families_is_content_with_one() {
        let with =
            |policy| json!({ "spec|ipFamilies": ["IPv6", "IPv4"], "spec|ipFamilyPolicy": policy });
        assert_eq!(
            assigned(&[with("PreferDualStack"), with("RequireDualStack")]),
            ["192.0.2.2", "Exhausted"]
        );
    }

    #[test]
    fn an_address_is_shared_within_a_namespace_on_different_ports() {
        let sharing = |port: u16| json!({ "metadata|annotations": { SHARING[0]: "web" }, "spec|ports": [{ "port": port }] });
        let mut foreign = sharing(8080);
        foreign["metadata|namespace"] = "b".into();
        let addresses = assigned(&[sharing(80), sharing(443), sharing(443), foreign]);
        assert_eq!(
            addresses,
            ["192.0.2.2", "192.0.2.2", "192.0.2.3", "192.0.2.4"]
        );
    }

    #[test]
    fn the_annotations_of_metallb_and_kube_vip_ask_for_an_address_a_pool_and_sharing() {
        let with = |key: &str, value: &str| json!({ "metadata|annotations": { key: value } });
        for key in ADDRESSES {
            let lists = ["192.0.2.4", "192.0.2.4", "192.0.2.2, 192.0.2.3", "0.0.0.0"]
                .map(|list| with(key, list));
            assert_eq!(
                assigned(&lists),
                [
                    "192.0.2.4",
                    "Taken(192.0.2.4)",
                    "Families",
                    "NotInPool(\"0.0.0.0\")"
                ]
            );
        }
        for key in POOL {
            assert_eq!(assigned(&[with(key, "public")]), ["198.51.100.1"]);
        }
        for key in SHARING {
            let mut udp = with(key, "dns");
            udp["spec|ports"] = json!([{ "port": 80, "protocol": "UDP" }]);
            assert_eq!(
                assigned(&[with(key, "dns"), udp]),
                ["192.0.2.2", "192.0.2.2"]
            );
        }
    }

    #[test]
    fn an_annotation_that_an_earlier_release_ignored_moves_no_address_until_it_is_changed() {
        for (key, value, moved) in [
            (ADDRESSES[0], "192.0.2.4", "192.0.2.4"),
            (POOL[1], "gone", "NoPool(\"gone\")"),
        ] {
            let mut service = json!({ "metadata|annotations": { key: value }, "status|loadBalancer|ingress": [{ "ip": "192.0.2.3" }] });
            assert_eq!(assigned(&[service.clone()]), ["192.0.2.3"]);
            service["metadata|annotations"][ANNOTATION] =
                json!({ "latest": "2026-01-01T00:00:00Z" })
                    .to_string()
                    .into();
            assert_eq!(assigned(&[service]), [moved]);
        }
    }

    #[test]
    fn gateways_of_different_namespaces_share_no_address() {
        let of = |source: &str, port: u16| {
            json!({ "metadata|namespace": "kube-system", "metadata|labels": { LABEL: "true" }, "spec|ports": [{ "port": port }],
                "metadata|annotations": { SOURCE: source, ADDRESSES[0]: "192.0.2.4" } })
        };
        assert_eq!(
            assigned(&[of("a/one", 80), of("a/two", 81), of("b/one", 82)]),
            ["192.0.2.4", "192.0.2.4", "Taken(192.0.2.4)"]
        );
    }
}
