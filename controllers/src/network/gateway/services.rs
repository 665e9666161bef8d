//! The Services in `kube-system` that give Gateways and IngressClasses addresses of their own.
//! Pure.

use std::collections::{BTreeSet, HashMap};

use keelson_host_claims::annotations::{ADDRESSES, POOL};
use keelson_routing::CONTROLLER;
use keelson_routing::addresses::EXCLUSIVE;
use keelson_routing::forward::ListenerPort;
use keelson_routing::meta::Meta;
use keelson_routing::plan::Plan;
use keelson_routing::published::service_name;
use serde_json::{Value, json};

use super::published::{Wanted, metadata};
use super::view::View;

/// As many as an EndpointSlice may have.
const MAX_ENDPOINTS: usize = 1000;

pub struct Address<'a> {
    pub owner: &'a Meta,
    pub service_type: &'static str,
    pub ports: BTreeSet<ListenerPort>,
    /// What it asks of the pools.
    pub addresses: Option<String>,
    pub pool: Option<&'a str>,
    /// The owner's annotation [`EXCLUSIVE`].
    pub exclusive: Option<bool>,
}

pub fn of_gateways(plan: &Plan) -> impl Iterator<Item = Address<'_>> {
    let mut all = HashMap::new();
    // Gateways come before ListenerSets.
    for report in plan
        .gateways
        .iter()
        .filter(|report| report.rejected.is_none())
    {
        let (gateway, Some(service_type)) = (&report.gateway, report.service_type) else {
            continue;
        };
        let address = all
            .entry(gateway.parent.as_ref().unwrap_or(&gateway.meta.key))
            .or_insert_with(|| {
                let asked =
                    Vec::from_iter(gateway.addresses.iter().map(ToString::to_string)).join(",");
                let addresses = Some(asked).filter(|list| !list.is_empty());
                let (owner, exclusive) = (&gateway.meta, gateway.exclusive);
                Address {
                    owner,
                    service_type,
                    ports: BTreeSet::new(),
                    addresses,
                    pool: None,
                    exclusive,
                }
            });
        // The Gateway keeps its address while it waits for a port. A ListenerSet adds no port that
        // is not served.
        let listeners = gateway.listeners.iter().zip(&report.listeners);
        let wanted = listeners.filter(|(it, own)| {
            own.is_served || (it.rejected.is_none() && gateway.parent.is_none())
        });
        address
            .ports
            .extend(wanted.map(|(listener, _)| listener.listener_port()));
    }
    all.into_values()
        .filter(|address| !address.ports.is_empty())
}

/// Each leads to the gateway of the node at which a connection arrives, which can see the address
/// that was asked for.
pub fn wanted(all: &[Address<'_>], view: &View) -> [Wanted; 2] {
    let (mut services, mut slices) = (Wanted::new(), Wanted::new());
    for address @ Address {
        owner,
        service_type,
        ports: numbers,
        addresses,
        pool,
        ..
    } in all
    {
        let name = service_name(&owner.uid);
        let mut metadata = metadata(&name, Some(&owner.key));
        let ports = Vec::from_iter(numbers.iter().map(|(transport, port)| {
            let protocol = transport.name();
            json!({ "name": format!("{}-{port}", protocol.to_ascii_lowercase()), "port": port, "protocol": protocol })
        }));
        let mut spec =
            json!({ "type": service_type, "ports": ports, "internalTrafficPolicy": "Local" });
        if *service_type == "LoadBalancer" {
            spec["externalTrafficPolicy"] = "Local".into();
            // A cloud's load balancer connects to node ports.
            spec["allocateLoadBalancerNodePorts"] = view.has_cloud.into();
        }
        let is_ipv6 = view
            .offers
            .first()
            .is_some_and(|offer| offer.internal[0].is_ipv6());
        let mut families = vec![(name.clone(), is_ipv6)];
        if view.offers.iter().any(|offer| offer.internal.len() > 1) {
            spec["ipFamilyPolicy"] = "PreferDualStack".into();
            families.push((
                format!("{name}-{}", if is_ipv6 { "ipv4" } else { "ipv6" }),
                !is_ipv6,
            ));
        }
        let mut service = json!({ "metadata": metadata, "spec": spec });
        let mark = address.exclusive.unwrap_or(true).to_string();
        for (key, value) in [
            (ADDRESSES[0], addresses.as_deref()),
            (POOL[0], *pool),
            (EXCLUSIVE, Some(mark.as_str())),
        ] {
            service["metadata"]["annotations"][key] = json!(value);
        }
        services.insert(name.clone(), service);

        metadata["labels"]["kubernetes.io/service-name"] = name.into();
        metadata["labels"]["endpointslice.kubernetes.io/managed-by"] =
            CONTROLLER.replace('/', "-").into();
        for (name, is_ipv6) in families {
            let serving = view
                .offers
                .iter()
                .filter(|offer| numbers.iter().any(|port| offer.serves(*port)));
            let endpoints = serving.filter_map(|offer| {
                let address = offer.internal.iter().find(|address| address.is_ipv6() == is_ipv6)?;
                Some(json!({ "addresses": [address], "nodeName": offer.node, "conditions": { "ready": true } }))
            });
            let endpoints: Vec<Value> = endpoints.take(MAX_ENDPOINTS).collect();
            let family = if is_ipv6 { "IPv6" } else { "IPv4" };
            metadata["name"] = name.clone().into();
            slices.insert(
                name,
                json!({ "metadata": metadata, "addressType": family, "endpoints": endpoints, "ports": ports }),
            );
        }
    }
    [services, slices]
}
