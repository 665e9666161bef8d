//! Pods as the backends of a Service: which it selects, under which address and ports they serve
//! it.

#[cfg(test)]
pub mod fixtures;
mod handlers;
mod triggers;

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{ObjectReference, Service, ServicePort};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use keelson_client::informer::Snapshot;
use keelson_formats::family::Family;

use crate::objects::{Pod, meta, pods};

pub use handlers::follow_pods;
pub use triggers::{ANNOTATION as TRIGGER, Triggers, annotate};

pub const HEADLESS: &str = "service.kubernetes.io/headless";

/// The families that a Service serves, its first one first.
pub fn families(service: &Service) -> Vec<Family> {
    let spec = service.spec.as_ref();
    match spec
        .and_then(|spec| spec.ip_families.as_deref())
        .unwrap_or_default()
    {
        [] => vec![Family::of_text(
            spec.and_then(|spec| spec.cluster_ip.as_deref())
                .unwrap_or_default(),
        )],
        named => named
            .iter()
            .map(|name| {
                if name == "IPv6" {
                    Family::V6
                } else {
                    Family::V4
                }
            })
            .collect(),
    }
}

/// Whether the endpoints of the Service are found by its selector. Who makes a Service without one
/// says himself where its traffic goes.
pub fn selects_pods(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| {
        spec.type_.as_deref() != Some("ExternalName")
            && spec.selector.as_ref().is_some_and(|one| !one.is_empty())
    })
}

fn selects(service: &Service, labels: Option<&BTreeMap<String, String>>) -> bool {
    let selector = service
        .spec
        .as_ref()
        .and_then(|spec| spec.selector.as_ref())
        .filter(|one| !one.is_empty());
    selector.is_some_and(|selector| {
        selector
            .iter()
            .all(|(key, value)| labels.and_then(|labels| labels.get(key)) == Some(value))
    })
}

/// The pods that the Service selects.
pub fn selected(service: &Service, pods: &Snapshot<Pod>) -> Vec<Arc<Pod>> {
    let all = pods.namespace(meta::namespace(&service.metadata));
    all.filter(|pod| selects(service, pod.metadata.labels.as_ref()))
        .cloned()
        .collect()
}

pub fn is_headless(service: &Service) -> bool {
    let address = service
        .spec
        .as_ref()
        .and_then(|spec| spec.cluster_ip.as_deref());
    matches!(address, None | Some("" | "None"))
}

pub fn publishes_unready(service: &Service) -> bool {
    service
        .spec
        .as_ref()
        .and_then(|spec| spec.publish_not_ready_addresses)
        == Some(true)
}

/// The pod's address of that family. One that has ended has none.
pub fn address(pod: &Pod, family: Family) -> Option<&str> {
    if pods::is_finished(pod) {
        return None;
    }
    addresses(pod)
        .into_iter()
        .find(|address| Family::of_text(address) == family)
}

fn addresses(pod: &Pod) -> Vec<&str> {
    let Some(status) = pod.status.as_ref() else {
        return Vec::new();
    };
    let listed = status.pod_ips.iter().flatten().map(|one| one.ip.as_str());
    let addresses: Vec<&str> = listed.filter(|address| !address.is_empty()).collect();
    match (addresses.is_empty(), status.pod_ip.as_deref()) {
        (true, Some(address)) if !address.is_empty() => vec![address],
        _ => addresses,
    }
}

/// A pod that names this Service as its subdomain is known under its own host name.
pub fn hostname(service: &Service, pod: &Pod) -> Option<String> {
    let spec = pod.spec.as_ref()?;
    let hostname = spec.hostname.as_deref().filter(|name| !name.is_empty())?;
    let subdomain = spec.subdomain.as_deref()?;
    (subdomain == meta::name(&service.metadata)).then(|| hostname.to_owned())
}

/// What an endpoint refers to its pod by.
pub fn target_ref(pod: &Pod) -> ObjectReference {
    let ObjectMeta {
        namespace,
        name,
        uid,
        ..
    } = &pod.metadata;
    let (namespace, name, uid) = (namespace.clone(), name.clone(), uid.clone());
    ObjectReference {
        kind: Some("Pod".to_owned()),
        namespace,
        name,
        uid,
        ..Default::default()
    }
}

/// A port of a Service with its number in one pod.
pub struct Target<'a> {
    pub port: &'a ServicePort,
    pub number: i32,
}

/// The ports of a Service as this pod has them. A port that the pod does not name is left out.
pub fn targets<'a>(service: &'a Service, pod: &Pod) -> Vec<Target<'a>> {
    let ports = service
        .spec
        .iter()
        .flat_map(|spec| spec.ports.iter().flatten());
    ports
        .filter_map(|port| {
            Some(Target {
                port,
                number: number(port, pod)?,
            })
        })
        .collect()
}

pub fn protocol(port: &ServicePort) -> &str {
    port.protocol.as_deref().unwrap_or("TCP")
}

fn number(port: &ServicePort, pod: &Pod) -> Option<i32> {
    let name = match &port.target_port {
        None => return Some(port.port),
        Some(IntOrString::Int(0)) => return Some(port.port),
        Some(IntOrString::Int(number)) => return Some(*number),
        Some(IntOrString::String(name)) => name,
    };
    pod.spec
        .as_ref()?
        .lasting_containers()
        .flat_map(|container| container.ports.iter().flatten())
        .find(|one| {
            one.name.as_deref() == Some(name)
                && one.protocol.as_deref().unwrap_or("TCP") == protocol(port)
        })
        .map(|one| one.container_port)
}
