//! Which Service has which address of the pools. Pure, and the same for all Services at once, so that two workers agree.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::Service;
use keelson_client::address_pools::Pools;
use keelson_client::{ObjectKey, key_of};

use super::plan;
use crate::backends::Family;
use crate::meta;

/// The pool from which a Service wants its address.
const POOL: &str = "keelson.dev/address-pool";
/// Services of one namespace with the same value share an address.
const SHARED: &str = "keelson.dev/shared-address";

/// Why a Service has no address. None names a Service of another namespace.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum Refusal {
    #[error("there is no address pool {0:?} in the ConfigMap kube-system/load-balancer-pools")]
    NoPool(String),
    #[error("loadBalancerIP {0:?} is in no address pool that the service may use, or belongs to a node or to the API")]
    NotInPool(String),
    #[error(
        "{0} is taken. To share it, services need the same namespace and different ports, and the same selector if their externalTrafficPolicy is Local"
    )]
    Taken(IpAddr),
    #[error("the address pool has no free address: add some to the ConfigMap kube-system/load-balancer-pools")]
    Exhausted,
}

pub type Assignments = BTreeMap<ObjectKey, Result<Vec<IpAddr>, Refusal>>;

/// An empty value is as good as none.
fn annotation<'a>(service: &'a Service, key: &str) -> Option<&'a str> {
    meta::annotation(&service.metadata, key).filter(|value| !value.is_empty())
}

fn requested(service: &Service) -> Option<&str> {
    service.spec.as_ref()?.load_balancer_ip.as_deref().filter(|address| !address.is_empty())
}

fn may_share(one: &Service, other: &Service) -> bool {
    let (Some(own), Some(others)) = (&one.spec, &other.spec) else { return false };
    let same = |own: Option<&str>, others: Option<&str>| own.is_some() && own == others;
    let agree = same(annotation(one, SHARED), annotation(other, SHARED)) || same(requested(one), requested(other));
    // With the policy Local, the one node that holds the address needs pods of both.
    let same_nodes = !(plan::is_local(one) || plan::is_local(other)) || own.selector == others.selector;
    agree
        && same_nodes
        && one.metadata.namespace == other.metadata.namespace
        && plan::shared_port(own, others).is_none()
}

struct Allocator<'a> {
    pools: &'a Pools,
    reserved: &'a BTreeSet<IpAddr>,
    users: BTreeMap<IpAddr, Vec<&'a Service>>,
}

impl Allocator<'_> {
    fn is_allowed(&self, service: &Service, address: IpAddr) -> bool {
        self.pools.contains(annotation(service, POOL), address) && !self.reserved.contains(&address)
    }

    fn is_available(&self, service: &Service, address: IpAddr) -> bool {
        let mut users = self.users.get(&address).into_iter().flatten();
        self.is_allowed(service, address) && users.all(|user| may_share(service, user))
    }

    /// The address of the family that the Service has and may keep.
    fn kept(&self, service: &Service, ipv6: bool) -> Option<IpAddr> {
        let wanted = requested(service).and_then(|text| text.parse::<IpAddr>().ok());
        let wanted = wanted.filter(|wanted| wanted.is_ipv6() == ipv6);
        let mut present = plan::present(service).into_iter().filter_map(|text| text.parse::<IpAddr>().ok());
        let address = present.find(|address| address.is_ipv6() == ipv6 && self.is_available(service, *address))?;
        wanted.is_none_or(|wanted| wanted == address).then_some(address)
    }

    fn new_address(&self, service: &Service, ipv6: bool) -> Result<IpAddr, Refusal> {
        let pool = annotation(service, POOL);
        if let Some(pool) = pool.filter(|pool| !self.pools.has_pool(pool)) {
            return Err(Refusal::NoPool(pool.to_owned()));
        }
        if let Some(text) = requested(service) {
            let address = text.parse().ok().filter(|address| self.is_allowed(service, *address));
            let address = address.ok_or_else(|| Refusal::NotInPool(text.to_owned()))?;
            if address.is_ipv6() == ipv6 {
                return self.is_available(service, address).then_some(address).ok_or(Refusal::Taken(address));
            }
        }
        let in_use = self.users.keys().copied().filter(|address| address.is_ipv6() == ipv6);
        let mut candidates = in_use.chain(self.pools.addresses(pool, ipv6));
        candidates.find(|address| self.is_available(service, *address)).ok_or(Refusal::Exhausted)
    }
}

/// Services keep their addresses. Then those that ask for one are served, then the others, and among equals the older one first.
/// `reserved` are the addresses of nodes and of the API.
pub fn assign<'a>(
    pools: &Pools,
    reserved: &BTreeSet<IpAddr>,
    services: impl Iterator<Item = &'a Service>,
) -> Assignments {
    let mut services: Vec<&Service> = services.collect();
    services.sort_by_cached_key(|service| (meta::created(&service.metadata), meta::key(&service.metadata)));
    let mut allocator = Allocator { pools, reserved, users: BTreeMap::new() };
    let (mut assignments, mut pending) = (Assignments::new(), Vec::new());
    let mut record = |service: &Service, outcome: Result<IpAddr, Refusal>| {
        let entry = assignments.entry(key_of(&service.metadata)).or_insert(Ok(Vec::new()));
        match (entry.as_mut(), outcome) {
            (Ok(addresses), Ok(address)) => addresses.insert(addresses.partition_point(|it| *it < address), address),
            (Ok(_), Err(refusal)) => *entry = Err(refusal),
            (Err(_), _) => {}
        }
    };
    for service in services {
        for ipv6 in Family::of_service(service).into_iter().map(|family| family == Family::IPv6) {
            let Some(address) = allocator.kept(service, ipv6) else {
                pending.push((service, ipv6));
                continue;
            };
            allocator.users.entry(address).or_default().push(service);
            record(service, Ok(address));
        }
    }
    pending.sort_by_key(|(service, _)| requested(service).is_none());
    let mut content_with_one = Vec::new();
    for (service, ipv6) in pending {
        let outcome = allocator.new_address(service, ipv6);
        if let Ok(address) = outcome {
            allocator.users.entry(address).or_default().push(service);
        }
        let policy = service.spec.as_ref().and_then(|spec| spec.ip_family_policy.as_deref());
        match outcome {
            Err(Refusal::Exhausted) if policy == Some("PreferDualStack") => content_with_one.push(service),
            outcome => record(service, outcome),
        }
    }
    for service in content_with_one {
        assignments.entry(key_of(&service.metadata)).or_insert(Err(Refusal::Exhausted));
    }
    assignments
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// What each of the Services gets; they are of the same age, so the first is served first.
    fn assigned(services: &[Value]) -> Vec<String> {
        let data = [("lan", "192.0.2.1-192.0.2.4"), ("public", "198.51.100.1")].map(|(a, b)| (a.into(), b.into()));
        let pools = Pools::parse(&BTreeMap::<String, String>::from(data)).expect("valid");
        let service = |(number, part): (usize, &Value)| {
            let mut service = json!({ "metadata": { "name": number.to_string(), "namespace": "a" },
                "spec": { "ipFamilies": ["IPv4"], "ports": [{ "port": 80 }] } });
            for (pointer, value) in part.as_object().expect("pointers") {
                *pointer.split('|').fold(&mut service, |within, key| &mut within[key]) = value.clone();
            }
            serde_json::from_value::<Service>(service).expect("a Service")
        };
        let services: Vec<Service> = services.iter().enumerate().map(service).collect();
        let assignments = assign(&pools, &[[192, 0, 2, 1].into()].into(), services.iter());
        let text = |service: &Service| match &assignments[&key_of(&service.metadata)] {
            Ok(addresses) => addresses[0].to_string(),
            Err(refusal) => format!("{refusal:?}"),
        };
        services.iter().map(text).collect()
    }

    #[test]
    fn an_address_is_kept_then_requested_then_assigned() {
        let has = json!({ "status|loadBalancer|ingress": [{ "ip": "192.0.2.3" }] });
        let asks = |address: &str| json!({ "spec|loadBalancerIP": address });
        let from = |pool: &str| json!({ "metadata|annotations": { POOL: pool } });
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
    fn a_service_that_prefers_both_families_is_content_with_one() {
        let with = |policy| json!({ "spec|ipFamilies": ["IPv6", "IPv4"], "spec|ipFamilyPolicy": policy });
        assert_eq!(assigned(&[with("PreferDualStack"), with("RequireDualStack")]), ["192.0.2.2", "Exhausted"]);
    }

    #[test]
    fn an_address_is_shared_within_a_namespace_on_different_ports() {
        let sharing =
            |port: u16| json!({ "metadata|annotations": { SHARED: "web" }, "spec|ports": [{ "port": port }] });
        let mut foreign = sharing(8080);
        foreign["metadata|namespace"] = "b".into();
        let addresses = assigned(&[sharing(80), sharing(443), sharing(443), foreign]);
        assert_eq!(addresses, ["192.0.2.2", "192.0.2.2", "192.0.2.3", "192.0.2.4"]);
    }
}
