//! The Endpoints of one Service as they should be.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{EndpointAddress, EndpointPort, Endpoints, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_formats::family::Family;

use super::subsets::{self, Offer};
use crate::network::backends::{self, HEADLESS};
use crate::objects::{Pod, pods};

const MANAGED_BY: &str = "endpoints.kubernetes.io/managed-by";
const MANAGER: &str = "endpoint-controller";
const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";

/// Whether this controller made the Endpoints, from a Service's selector.
pub fn is_generated(endpoints: &Endpoints) -> bool {
    endpoints
        .metadata
        .labels
        .as_ref()
        .and_then(|labels| labels.get(MANAGED_BY))
        .is_some_and(|name| name == MANAGER)
}

/// What to write, if anything. `pods` are those that the Service selects, `present` its Endpoints,
/// which began to change when `triggered` says.
pub fn plan(
    service: &Service,
    pods: &[Arc<Pod>],
    of_components: Vec<Offer>,
    present: Option<&Endpoints>,
    triggered: Option<Timestamp>,
) -> Option<Endpoints> {
    // Endpoints know one family only: the Service's first.
    let family = backends::families(service)[0];
    let mut subsets = subsets::pack(
        pods.iter()
            .flat_map(|pod| offers(service, pod, family))
            .chain(of_components),
    );
    let is_over_capacity = subsets::truncate(&mut subsets);
    let mut labels = service.metadata.labels.clone().unwrap_or_default();
    labels.remove(HEADLESS);
    if backends::is_headless(service) {
        labels.insert(HEADLESS.to_owned(), String::new());
    }
    labels.insert(MANAGED_BY.to_owned(), MANAGER.to_owned());
    let metadata = present
        .map(|present| present.metadata.clone())
        .unwrap_or_else(|| ObjectMeta {
            name: service.metadata.name.clone(),
            namespace: service.metadata.namespace.clone(),
            ..Default::default()
        });
    let mut annotations = metadata.annotations.clone().unwrap_or_default();
    annotations.remove(OVER_CAPACITY);
    if is_over_capacity {
        annotations.insert(OVER_CAPACITY.to_owned(), "truncated".to_owned());
    }
    let mut wanted = Endpoints {
        metadata: ObjectMeta {
            labels: Some(labels),
            annotations: Some(annotations).filter(|annotations| !annotations.is_empty()),
            ..metadata
        },
        subsets: Some(subsets).filter(|subsets| !subsets.is_empty()),
    };
    if present == Some(&wanted) {
        return None;
    }
    wanted.metadata.annotations =
        backends::annotate(wanted.metadata.annotations.as_ref(), triggered);
    Some(wanted)
}

/// The pod under each of its ports.
fn offers(service: &Service, pod: &Pod, family: Family) -> Vec<Offer> {
    let publishes_unready = backends::publishes_unready(service);
    let is_leaving = pod.metadata.deletion_timestamp.is_some() && !publishes_unready;
    let Some(ip) = backends::address(pod, family).filter(|_| !is_leaving) else {
        return Vec::new();
    };
    let address = EndpointAddress {
        ip: ip.to_owned(),
        hostname: backends::hostname(service, pod),
        node_name: Some(pods::node_name(pod).to_owned()).filter(|name| !name.is_empty()),
        target_ref: Some(backends::target_ref(pod)),
    };
    let ready = publishes_unready || pods::is_ready(pod);
    let offer = |port| Offer {
        address: address.clone(),
        ready,
        port,
    };
    let has_ports = service
        .spec
        .as_ref()
        .and_then(|spec| spec.ports.as_ref())
        .is_some_and(|ports| !ports.is_empty());
    if !has_ports {
        return vec![offer(None)];
    }
    let port = |target: backends::Target<'_>| EndpointPort {
        name: target.port.name.clone().filter(|name| !name.is_empty()),
        port: target.number,
        protocol: Some(backends::protocol(target.port).to_owned()),
        app_protocol: target.port.app_protocol.clone(),
    };
    backends::targets(service, pod)
        .into_iter()
        .map(|target| offer(Some(port(target))))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::backends::fixtures::{pod, service};
    use crate::objects::meta;

    #[test]
    fn endpoints_say_what_the_pods_are() {
        let mut leaving = pod("leaving", 80, true).as_ref().clone();
        leaving.metadata.deletion_timestamp = Some(meta::time(jiff::Timestamp::UNIX_EPOCH));
        let pods = [
            pod("one", 80, true),
            pod("three", 80, false),
            Arc::new(leaving),
        ];
        let made = plan(&service(), &pods, Vec::new(), None, None).expect("there are none yet");
        assert_eq!(made.metadata.name.as_deref(), Some("web"));
        let labels = made.metadata.labels.as_ref().expect("labels");
        assert_eq!(labels.get(MANAGED_BY).map(String::as_str), Some(MANAGER));
        assert_eq!(labels.get(HEADLESS), None);
        let subsets = made.subsets.as_deref().expect("subsets");
        let [subset] = subsets else {
            panic!("not one subset: {subsets:?}")
        };
        let names = |list: &Option<Vec<EndpointAddress>>| -> Vec<String> {
            let targets = list
                .iter()
                .flatten()
                .filter_map(|address| address.target_ref.as_ref()?.name.clone());
            targets.collect()
        };
        assert_eq!(names(&subset.addresses), ["one"]);
        assert_eq!(names(&subset.not_ready_addresses), ["three"]);
        assert_eq!(plan(&service(), &pods, Vec::new(), Some(&made), None), None);
        assert!(plan(&service(), &pods[..1], Vec::new(), Some(&made), None).is_some());
    }

    #[test]
    fn what_is_written_says_when_it_began_and_is_not_written_for_that() {
        let time = Some(jiff::Timestamp::UNIX_EPOCH);
        let one = [pod("one", 80, true)];
        let made = plan(&service(), &one, Vec::new(), None, time).expect("there are none yet");
        assert_eq!(
            meta::annotation(&made.metadata, backends::TRIGGER),
            Some("1970-01-01T00:00:00Z")
        );
        assert_eq!(plan(&service(), &one, Vec::new(), Some(&made), None), None);
        let emptied = plan(&service(), &[], Vec::new(), Some(&made), None).expect("one less");
        assert_eq!(emptied.metadata.annotations, None);
    }

    #[test]
    fn more_than_a_thousand_are_marked() {
        let names: Vec<String> = (0..1001).map(|number| format!("pod-{number}")).collect();
        let mut pods: Vec<_> = names.iter().map(|name| pod(name, 80, true)).collect();
        let full = plan(&service(), &pods, Vec::new(), None, None).expect("there are none yet");
        assert_eq!(
            meta::annotation(&full.metadata, OVER_CAPACITY),
            Some("truncated")
        );
        assert_eq!(
            full.subsets.as_ref().expect("subsets")[0]
                .addresses
                .as_ref()
                .expect("addresses")
                .len(),
            1000
        );
        assert_eq!(plan(&service(), &pods, Vec::new(), Some(&full), None), None);
        pods.pop();
        let fits = plan(&service(), &pods, Vec::new(), Some(&full), None).expect("one less");
        assert_eq!(fits.metadata.annotations, None);
    }
}
