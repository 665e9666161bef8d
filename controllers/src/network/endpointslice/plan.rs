//! The EndpointSlices of one Service: which to make, change and delete so that they say what its
//! pods are, with as few changes as possible.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointConditions, EndpointPort, EndpointSlice};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_formats::family::Family;

use super::fill::{self, Draft};
use super::hints::{self, Mode};
use super::topology::Zones;
use crate::network::backends::{self, HEADLESS};
use crate::network::slices::{self, Changes, PortSet};
use crate::objects::{Pod, meta, nodes, ownership, pods};

pub const MANAGER: &str = "endpointslice-controller.k8s.io";

/// All that a plan reads.
pub struct View<'a> {
    pub service: &'a Service,
    /// The pods that the Service selects.
    pub pods: &'a [Arc<Pod>],
    /// The slices of this controller for the Service.
    pub slices: &'a [Arc<EndpointSlice>],
    pub node: &'a dyn Fn(&str) -> Option<Arc<Node>>,
    /// What the cluster's zones can bear; only read for Services that ask for it.
    pub zones: Option<&'a Zones>,
    /// The most endpoints in one slice.
    pub limit: usize,
    /// When what is written now began to change.
    pub triggered: Option<Timestamp>,
}

#[derive(Debug, Default, PartialEq)]
pub struct Plan {
    pub changes: Changes,
    /// For each family of a Service that asks for hints by topology: whether it has them, or why
    /// not.
    pub topology: Vec<(Family, Result<(), String>)>,
    /// A pod that was left out because its node is not known.
    pub homeless: Option<String>,
}

pub fn plan(view: &View<'_>) -> Plan {
    let mut plan = Plan::default();
    let families = backends::families(view.service);
    let labels = labels(view.service);
    for family in &families {
        plan_family(view, *family, &labels, &mut plan);
    }
    let is_served = |slice: &Arc<EndpointSlice>| {
        families
            .iter()
            .any(|family| family.name() == slice.address_type)
    };
    plan.changes.delete.extend(
        view.slices
            .iter()
            .filter(|slice| !is_served(slice))
            .cloned(),
    );
    plan
}

fn plan_family(
    view: &View<'_>,
    family: Family,
    labels: &BTreeMap<String, String>,
    plan: &mut Plan,
) {
    let mut present = BTreeMap::<PortSet, Vec<Arc<EndpointSlice>>>::new();
    for slice in view
        .slices
        .iter()
        .filter(|slice| slice.address_type == family.name())
    {
        // A Service of the same name may have been there before; its slices go with it.
        if slice
            .metadata
            .owner_references
            .iter()
            .flatten()
            .any(|owner| owner.uid == meta::uid(&view.service.metadata))
        {
            present
                .entry(PortSet::new(slice.ports.as_deref().unwrap_or_default()))
                .or_default()
                .push(slice.clone());
        } else {
            plan.changes.delete.push(slice.clone());
        }
    }
    let (mut drafts, mut emptied) = (Vec::new(), Vec::new());
    for (key, (ports, endpoints)) in wanted(view, family, plan) {
        let slices = present.remove(&key).unwrap_or_default();
        drafts.extend(fill::fill(
            ports,
            endpoints,
            slices,
            labels,
            view.limit.max(1),
            &mut emptied,
        ));
    }
    emptied.extend(present.into_values().flatten());
    // A Service without endpoints has one empty slice, so that its readers know that it was
    // reconciled.
    if drafts.is_empty() {
        drafts.push(Draft::new(Vec::new(), Vec::new()));
    }
    let mode = Mode::of(view.service);
    let hinted = hints::assign(&mut drafts, mode, view.zones);
    if mode == Mode::Topology {
        plan.topology.push((family, hinted));
    }
    for mut draft in drafts {
        // A slice that is not needed any more is written anew rather than deleted.
        draft.present = draft.present.or_else(|| emptied.pop());
        match draft.present.take() {
            None => plan
                .changes
                .create
                .push(new_slice(view, family, labels, draft)),
            Some(slice) => {
                plan.changes
                    .update
                    .extend(changed(&slice, view.triggered, labels, draft))
            }
        }
    }
    plan.changes.delete.extend(emptied);
}

type Wanted = BTreeMap<PortSet, (Vec<EndpointPort>, BTreeMap<String, Endpoint>)>;

fn wanted(view: &View<'_>, family: Family, plan: &mut Plan) -> Wanted {
    let mut wanted = Wanted::new();
    for pod in view.pods {
        let Some(address) = backends::address(pod, family) else {
            continue;
        };
        let node = (view.node)(pods::node_name(pod));
        if node.is_none() && !backends::publishes_unready(view.service) {
            plan.homeless = Some(meta::name(&pod.metadata).to_owned());
            continue;
        }
        let ports = ports(view.service, pod);
        let (_, endpoints) = wanted
            .entry(PortSet::new(&ports))
            .or_insert_with(|| (ports, BTreeMap::new()));
        let endpoint = endpoint(
            view.service,
            pod,
            address,
            node.as_deref().and_then(nodes::zone),
        );
        endpoints.insert(meta::uid(&pod.metadata).to_owned(), endpoint);
    }
    wanted
}

fn endpoint(service: &Service, pod: &Pod, address: &str, zone: Option<&str>) -> Endpoint {
    let serving = pods::is_ready(pod);
    let terminating = pod.metadata.deletion_timestamp.is_some();
    Endpoint {
        addresses: vec![address.to_owned()],
        conditions: Some(EndpointConditions {
            ready: Some(backends::publishes_unready(service) || (serving && !terminating)),
            serving: Some(serving),
            terminating: Some(terminating),
        }),
        hostname: backends::hostname(service, pod),
        node_name: Some(pods::node_name(pod).to_owned()).filter(|name| !name.is_empty()),
        target_ref: Some(backends::target_ref(pod)),
        zone: zone.map(str::to_owned),
        ..Default::default()
    }
}

fn ports(service: &Service, pod: &Pod) -> Vec<EndpointPort> {
    let port = |target: backends::Target<'_>| EndpointPort {
        name: Some(target.port.name.clone().unwrap_or_default()),
        port: Some(target.number),
        protocol: Some(backends::protocol(target.port).to_owned()),
        app_protocol: target.port.app_protocol.clone(),
    };
    backends::targets(service, pod)
        .into_iter()
        .map(port)
        .collect()
}

/// The Service's own labels, and those that say whose the slice is.
fn labels(service: &Service) -> BTreeMap<String, String> {
    let mut labels = service.metadata.labels.clone().unwrap_or_default();
    labels.remove(HEADLESS);
    if backends::is_headless(service) {
        labels.insert(HEADLESS.to_owned(), String::new());
    }
    slices::sign(&mut labels, meta::name(&service.metadata), MANAGER);
    labels
}

fn new_slice(
    view: &View<'_>,
    family: Family,
    labels: &BTreeMap<String, String>,
    draft: Draft,
) -> EndpointSlice {
    let service = view.service;
    EndpointSlice {
        metadata: ObjectMeta {
            generate_name: Some(format!("{}-", meta::name(&service.metadata))),
            namespace: service.metadata.namespace.clone(),
            labels: Some(labels.clone()),
            annotations: backends::annotate(None, view.triggered),
            owner_references: Some(vec![ownership::controller_reference(
                &service.metadata,
                "v1",
                "Service",
            )]),
            ..Default::default()
        },
        address_type: family.name().to_owned(),
        ports: Some(draft.ports),
        endpoints: Some(draft.endpoints),
    }
}

/// The slice as it is to be written, if it is not so already.
fn changed(
    slice: &EndpointSlice,
    triggered: Option<Timestamp>,
    labels: &BTreeMap<String, String>,
    draft: Draft,
) -> Option<EndpointSlice> {
    let is_current = slice.metadata.labels.as_ref() == Some(labels)
        && slice.ports.as_deref().unwrap_or_default() == draft.ports
        && slice.endpoints.as_deref().unwrap_or_default() == draft.endpoints;
    (!is_current).then(|| EndpointSlice {
        metadata: ObjectMeta {
            labels: Some(labels.clone()),
            annotations: backends::annotate(slice.metadata.annotations.as_ref(), triggered),
            ..slice.metadata.clone()
        },
        address_type: slice.address_type.clone(),
        ports: Some(draft.ports),
        endpoints: Some(draft.endpoints),
    })
}

#[cfg(test)]
mod tests;
