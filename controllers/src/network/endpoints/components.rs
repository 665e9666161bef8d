//! The Endpoints of the Services that look for components' pods to scrape them.
//!
//! The API server lists the components' metrics ports for those in EndpointSlices, but Prometheus
//! reads Endpoints by default.

use k8s_openapi::api::core::v1::{EndpointAddress, EndpointPort};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_client::ObjectKey;

use super::subsets::Offer;
use crate::network::slices::SERVICE_NAME;
use crate::objects::meta;

pub const NAMESPACE: &str = "kube-system";

pub fn lists_metrics(slice: &EndpointSlice) -> bool {
    meta::namespace(&slice.metadata) == NAMESPACE
        && meta::label(&slice.metadata, "endpointslice.kubernetes.io/managed-by")
            == Some("metrics.keelson.dev")
}

pub fn service_of(slice: &EndpointSlice) -> Option<ObjectKey> {
    meta::label(&slice.metadata, SERVICE_NAME)
        .filter(|_| lists_metrics(slice))
        .map(|it| ObjectKey::new(NAMESPACE, it))
}

pub fn offers(slice: &EndpointSlice) -> Vec<Offer> {
    let port = slice.ports.iter().flatten().find_map(|port| {
        let name = port.name.clone().filter(|name| !name.is_empty());
        Some(EndpointPort {
            name,
            port: port.port?,
            protocol: port.protocol.clone(),
            app_protocol: None,
        })
    });
    let offers = slice.endpoints.iter().flatten().filter_map(|endpoint| {
        let (ip, node_name) = (
            endpoint.addresses.first()?.clone(),
            endpoint.node_name.clone(),
        );
        let address = EndpointAddress {
            ip,
            hostname: None,
            node_name,
            target_ref: endpoint.target_ref.clone(),
        };
        Some(Offer {
            address,
            ready: true,
            port: port.clone(),
        })
    });
    offers.collect()
}
