//! What a Service asks of the address pools: by its spec, by our annotations, or by those of
//! MetalLB and kube-vip.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Service;
use keelson_host_claims::annotations::{ADDRESSES, POOL, SHARING};
use keelson_host_claims::{Record, Since, names};
use keelson_routing::published::{LABEL, NAMESPACE, SOURCE};

use crate::objects::meta;

/// The annotations that MetalLB and kube-vip write themselves.
const WRITTEN_BY_THEM: [&str; 4] = ["ip-allocated-from-pool", "vipHost", "hwaddr", "requestedIP"];

#[derive(Default)]
pub struct Request<'a> {
    /// As they are written.
    pub addresses: Vec<&'a str>,
    /// When those were asked for.
    pub since: Since,
    pub pool: Option<&'a str>,
}

impl<'a> Request<'a> {
    /// For a new address.
    pub fn of(service: &'a Service) -> Request<'a> {
        Request::read(service, |_, _| true)
    }

    /// For the address that it has. Earlier releases ignored the annotations of others, and an
    /// upgrade must not move an address.
    pub fn binding(service: &'a Service) -> Request<'a> {
        Request::read(service, |key, since| key == POOL[0] || since.is_recorded())
    }

    fn read(service: &'a Service, counts: impl Fn(&str, Since) -> bool) -> Request<'a> {
        let since = |claim: String| Record::of(&service.metadata).since(&claim);
        let first = |keys: [&str; 3]| {
            keys.into_iter().find_map(|key| {
                let value = annotation(service, key)?;
                Some((value, since(names::annotation(key, value))))
                    .filter(|(_, since)| counts(key, *since))
            })
        };
        let in_spec = service
            .spec
            .as_ref()
            .and_then(|spec| spec.load_balancer_ip.as_deref())
            .filter(|it| !it.is_empty());
        let in_spec = || in_spec.map(|address| (address, since(names::requested_ip(address))));
        let (list, since) = first(ADDRESSES).or_else(in_spec).unwrap_or_default();
        let addresses = list
            .split(',')
            .map(str::trim)
            .filter(|address| !address.is_empty())
            .collect();
        Request {
            addresses,
            since,
            pool: first(POOL).map(|(pool, _)| pool.trim()),
        }
    }

    pub fn address(&self, ipv6: bool) -> Option<IpAddr> {
        self.addresses
            .iter()
            .filter_map(|text| text.parse::<IpAddr>().ok())
            .find(|address| address.is_ipv6() == ipv6)
    }
}

/// An empty value is as good as none.
fn annotation<'a>(service: &'a Service, key: &str) -> Option<&'a str> {
    meta::annotation(&service.metadata, key).filter(|value| !value.is_empty())
}

pub fn sharing_key(service: &Service) -> Option<&str> {
    SHARING.into_iter().find_map(|key| annotation(service, key))
}

/// The namespace for which it gets its address. The gateway controller makes Services on behalf of
/// others.
pub fn tenant(service: &Service) -> &str {
    let (own, labels) = (
        meta::namespace(&service.metadata),
        service.metadata.labels.as_ref(),
    );
    let is_of_gateway = own == NAMESPACE && labels.is_some_and(|labels| labels.contains_key(LABEL));
    let source = annotation(service, SOURCE)
        .filter(|_| is_of_gateway)
        .and_then(|source| source.split_once('/'));
    source.map_or(own, |(namespace, _)| namespace)
}

/// Returns a message for `loadBalancerIP` if the Service does not get that, and for each of the
/// first few annotations of MetalLB and kube-vip that have no effect.
pub fn ignored(
    service: &Service,
    is_pooled: bool,
    given: &[String],
) -> impl Iterator<Item = String> {
    let advice = "the Service has the nodes' addresses. Create the ConfigMap kube-system/load-balancer-pools";
    let asked = service
        .spec
        .as_ref()
        .and_then(|spec| spec.load_balancer_ip.as_ref());
    let in_spec =
        asked.filter(|address| !is_pooled && !address.is_empty() && !given.contains(address));
    let keys = service
        .metadata
        .annotations
        .iter()
        .flat_map(|all| all.keys());
    let ignored = keys.filter_map(move |key| {
        let name = ["metallb.io/", "metallb.universe.tf/", "kube-vip.io/"]
            .iter()
            .find_map(|it| key.strip_prefix(it))?;
        if [ADDRESSES, POOL, SHARING]
            .as_flattened()
            .contains(&key.as_str())
        {
            (!is_pooled).then(|| format!("The annotation {key} is ignored: {advice}"))
        } else {
            (!WRITTEN_BY_THEM.contains(&name))
                .then(|| format!("The annotation {key} is not supported, and is ignored"))
        }
    });
    in_spec
        .map(|_| format!("spec.loadBalancerIP is ignored: {advice}"))
        .into_iter()
        .chain(ignored.take(5))
}
