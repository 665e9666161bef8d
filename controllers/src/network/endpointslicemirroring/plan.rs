//! The EndpointSlices that say what hand-made Endpoints say: one for each set of ports and family.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{EndpointAddress, EndpointPort, EndpointSubset, Endpoints};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointConditions, EndpointSlice};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_formats::family::Family;

use crate::network::backends;
use crate::network::endpoints::{self, LEADER};
use crate::network::slices::{self, Changes, PortSet};
use crate::objects::{meta, ownership};

pub const MANAGER: &str = "endpointslicemirroring-controller.k8s.io";
const SKIP: &str = "endpointslice.kubernetes.io/skip-mirror";
const NOT_COPIED: [&str; 2] = [
    backends::TRIGGER,
    "kubectl.kubernetes.io/last-applied-configuration",
];

#[derive(Debug, Default, PartialEq)]
pub struct Plan {
    pub changes: Changes,
    /// Addresses that are none.
    pub invalid: usize,
    /// Addresses that were left out, the invalid ones among them.
    pub skipped: usize,
}

/// Whether the Endpoints are mirrored if their Service has no selector.
pub fn is_mirrored(endpoints: &Endpoints) -> bool {
    let skip = endpoints
        .metadata
        .labels
        .as_ref()
        .and_then(|labels| labels.get(SKIP));
    skip.is_none_or(|skip| skip != "true")
        && !endpoints::is_generated(endpoints)
        && meta::annotation(&endpoints.metadata, LEADER).is_none()
}

type Ports = Vec<k8s_openapi::api::discovery::v1::EndpointPort>;
/// Endpoints by all that tells them apart.
type Wanted = BTreeMap<
    (Family, PortSet),
    (
        Ports,
        BTreeMap<(IpAddr, Option<String>, Option<String>), Endpoint>,
    ),
>;

/// Plans the slices of these Endpoints. `slices` are those of this controller for them; of each
/// subset at most `limit` addresses are mirrored.
pub fn plan(endpoints: &Endpoints, slices: &[Arc<EndpointSlice>], limit: usize) -> Plan {
    let mut plan = Plan::default();
    let mut wanted = Wanted::new();
    for subset in endpoints.subsets.iter().flatten() {
        add(subset, limit, &mut wanted, &mut plan);
    }
    let mut spare = slices.to_vec();
    let mut missing = Vec::new();
    let mut put = |slice: Option<Arc<EndpointSlice>>, mirrored: EndpointSlice| match slice {
        Some(slice) => plan.changes.update.extend(replaced(&slice, mirrored)),
        None => plan.changes.create.push(mirrored),
    };
    for ((family, key), (ports, all)) in wanted {
        let has_ports = |slice: &Arc<EndpointSlice>| {
            slice.address_type == family.name()
                && PortSet::new(slice.ports.as_deref().unwrap_or_default()) == key
        };
        let mirrored = new_slice(
            endpoints,
            family,
            ports,
            all.into_values().take(limit).collect(),
        );
        match spare.iter().position(has_ports) {
            Some(index) => put(Some(spare.remove(index)), mirrored),
            None => missing.push(mirrored),
        }
    }
    // A slice that is not needed any more is written anew rather than deleted.
    for mirrored in missing {
        let index = spare
            .iter()
            .position(|slice| slice.address_type == mirrored.address_type);
        put(index.map(|index| spare.remove(index)), mirrored);
    }
    plan.changes.delete = spare;
    plan
}

fn add(subset: &EndpointSubset, limit: usize, wanted: &mut Wanted, plan: &mut Plan) {
    let ports: Ports = subset.ports.iter().flatten().map(port).collect();
    let key = PortSet::new(&ports);
    let ready = subset
        .addresses
        .iter()
        .flatten()
        .map(|address| (address, true));
    let unready = subset
        .not_ready_addresses
        .iter()
        .flatten()
        .map(|address| (address, false));
    let mut added = 0;
    for (address, ready) in ready.chain(unready) {
        if added == limit {
            plan.skipped += 1;
            continue;
        }
        let Ok(ip) = address.ip.parse::<IpAddr>() else {
            plan.invalid += 1;
            plan.skipped += 1;
            continue;
        };
        added += 1;
        let family = Family::of(ip);
        let (_, endpoints) = wanted
            .entry((family, key.clone()))
            .or_insert_with(|| (ports.clone(), BTreeMap::new()));
        let target = address
            .target_ref
            .as_ref()
            .and_then(|target| target.name.clone());
        endpoints.insert(
            (ip, address.hostname.clone(), target),
            endpoint(address, ready),
        );
    }
}

fn port(port: &EndpointPort) -> k8s_openapi::api::discovery::v1::EndpointPort {
    k8s_openapi::api::discovery::v1::EndpointPort {
        name: Some(port.name.clone().unwrap_or_default()),
        port: Some(port.port),
        protocol: Some(port.protocol.clone().unwrap_or_else(|| "TCP".to_owned())),
        app_protocol: port.app_protocol.clone(),
    }
}

fn endpoint(address: &EndpointAddress, ready: bool) -> Endpoint {
    Endpoint {
        addresses: vec![address.ip.clone()],
        conditions: Some(EndpointConditions {
            ready: Some(ready),
            ..Default::default()
        }),
        hostname: address.hostname.clone(),
        node_name: address.node_name.clone(),
        target_ref: address.target_ref.clone(),
        ..Default::default()
    }
}

fn new_slice(
    endpoints: &Endpoints,
    family: Family,
    ports: Ports,
    all: Vec<Endpoint>,
) -> EndpointSlice {
    let name = meta::name(&endpoints.metadata);
    let mut labels = endpoints.metadata.labels.clone().unwrap_or_default();
    slices::sign(&mut labels, name, MANAGER);
    let mut annotations = endpoints.metadata.annotations.clone().unwrap_or_default();
    annotations.retain(|name, _| !NOT_COPIED.contains(&name.as_str()));
    EndpointSlice {
        metadata: ObjectMeta {
            generate_name: Some(format!("{name}-")),
            namespace: endpoints.metadata.namespace.clone(),
            labels: Some(labels),
            annotations: Some(annotations).filter(|annotations| !annotations.is_empty()),
            owner_references: Some(vec![ownership::controller_reference(
                &endpoints.metadata,
                "v1",
                "Endpoints",
            )]),
            ..Default::default()
        },
        address_type: family.name().to_owned(),
        ports: Some(ports),
        endpoints: Some(all),
    }
}

/// The slice with the content of `mirrored`, if it has not that already.
fn replaced(slice: &EndpointSlice, mirrored: EndpointSlice) -> Option<EndpointSlice> {
    let metadata = ObjectMeta {
        labels: mirrored.metadata.labels,
        annotations: mirrored.metadata.annotations,
        owner_references: mirrored.metadata.owner_references,
        ..slice.metadata.clone()
    };
    let replaced = EndpointSlice {
        metadata,
        ..mirrored
    };
    (replaced != *slice).then_some(replaced)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::fixtures::object;

    fn subset(ports: &[i32], ready: &[&str], unready: &[&str]) -> EndpointSubset {
        let addresses = |ips: &[&str]| {
            let address = |ip: &&str| EndpointAddress {
                ip: (*ip).to_owned(),
                ..Default::default()
            };
            Some(ips.iter().map(address).collect::<Vec<_>>())
        };
        EndpointSubset {
            addresses: addresses(ready),
            not_ready_addresses: addresses(unready),
            ports: Some(
                ports
                    .iter()
                    .map(|port| EndpointPort {
                        port: *port,
                        ..Default::default()
                    })
                    .collect(),
            ),
        }
    }

    fn endpoints(subsets: Vec<EndpointSubset>) -> Endpoints {
        let annotations = json!({NOT_COPIED[0]: "now", "note": "mine"});
        let metadata = json!({"name": "db", "namespace": "default", "uid": "db-uid", "annotations": annotations});
        object(json!({"metadata": metadata, "subsets": subsets}))
    }

    fn stored(slices: Vec<EndpointSlice>) -> Vec<Arc<EndpointSlice>> {
        let named = |(index, mut slice): (usize, EndpointSlice)| {
            slice.metadata.generate_name = None;
            slice.metadata.name = Some(format!("db-{index}"));
            Arc::new(slice)
        };
        slices.into_iter().enumerate().map(named).collect()
    }

    /// Family, ports, and addresses with their readiness.
    fn told(slice: &EndpointSlice) -> (&str, Vec<i32>, Vec<(&str, bool)>) {
        let ports = slice
            .ports
            .iter()
            .flatten()
            .filter_map(|port| port.port)
            .collect();
        let endpoint = |endpoint: &'_ Endpoint| {
            endpoint.conditions.as_ref().and_then(|one| one.ready) == Some(true)
        };
        let all = slice
            .endpoints
            .iter()
            .flatten()
            .map(|one| (one.addresses[0].as_str(), endpoint(one)))
            .collect();
        (&slice.address_type, ports, all)
    }

    #[test]
    fn one_slice_for_each_family_and_set_of_ports() {
        let endpoints = endpoints(vec![
            subset(&[5432], &["10.0.0.2", "fd00::1"], &["10.0.0.1"]),
            subset(&[80, 443], &["10.0.0.3"], &[]),
        ]);
        let first = plan(&endpoints, &[], 1000).changes.create;
        let mut all: Vec<_> = first.iter().map(told).collect();
        all.sort();
        assert_eq!(
            all,
            [
                ("IPv4", vec![80, 443], vec![("10.0.0.3", true)]),
                (
                    "IPv4",
                    vec![5432],
                    vec![("10.0.0.1", false), ("10.0.0.2", true)]
                ),
                ("IPv6", vec![5432], vec![("fd00::1", true)]),
            ]
        );
        assert!(slices::is_managed_by(&first[0], MANAGER));
        assert_eq!(
            slices::service_key(&first[0]).as_deref(),
            Some("default/db")
        );
        assert_eq!(
            first[0].metadata.annotations,
            Some(BTreeMap::from([("note".to_owned(), "mine".to_owned())]))
        );
        assert_eq!(plan(&endpoints, &stored(first), 1000), Plan::default());
    }

    #[test]
    fn slices_are_written_anew_rather_than_deleted() {
        let before = endpoints(vec![
            subset(&[80], &["10.0.0.1"], &[]),
            subset(&[81], &["10.0.0.1"], &[]),
        ]);
        let slices = stored(plan(&before, &[], 1000).changes.create);
        let after = endpoints(vec![subset(&[90], &["10.0.0.1"], &[])]);
        let changes = plan(&after, &slices, 1000).changes;
        assert_eq!(
            (
                changes.create.len(),
                changes.update.len(),
                changes.delete.len()
            ),
            (0, 1, 1)
        );
        assert_eq!(
            told(&changes.update[0]),
            ("IPv4", vec![90], vec![("10.0.0.1", true)])
        );
    }

    #[test]
    fn what_is_left_out_is_counted() {
        let endpoints = endpoints(vec![subset(
            &[80],
            &["nowhere", "10.0.0.1", "10.0.0.2"],
            &["10.0.0.3"],
        )]);
        let plan = plan(&endpoints, &[], 2);
        assert_eq!((plan.invalid, plan.skipped), (1, 2));
        assert_eq!(told(&plan.changes.create[0]).2.len(), 2);
    }

    #[test]
    fn some_endpoints_are_not_mirrored() {
        let labelled = |name: &str, value: &str| {
            let mut endpoints = endpoints(vec![]);
            endpoints.metadata.labels = Some(BTreeMap::from([(name.to_owned(), value.to_owned())]));
            endpoints
        };
        assert!(is_mirrored(&labelled(SKIP, "false")));
        assert!(!is_mirrored(&labelled(SKIP, "true")));
        let mut lock = endpoints(vec![]);
        lock.metadata.annotations = Some(BTreeMap::from([(LEADER.to_owned(), "{}".to_owned())]));
        assert!(!is_mirrored(&lock));
    }
}
