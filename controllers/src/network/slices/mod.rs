//! EndpointSlices, whoever keeps them: whose a slice is, and how a plan for the slices of one
//! Service is carried out.

mod handlers;
mod write;

use std::collections::BTreeMap;

use k8s_openapi::api::discovery::v1::{EndpointPort, EndpointSlice};
use keelson_client::informer::InformerOptions;

use crate::framework::Shared;
use crate::objects::meta;

pub use handlers::follow;
pub use write::{Changes, Writer};

pub const SERVICE_NAME: &str = "kubernetes.io/service-name";
pub const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
/// The index of EndpointSlices by the Service that they belong to, as a key.
pub const SERVICE: &str = "service";

impl Shared for EndpointSlice {
    fn options() -> InformerOptions<Self> {
        InformerOptions::default().index(SERVICE, |slice| service_key(slice).into_iter().collect())
    }
}

/// The Service that the slice belongs to, as `namespace/name`.
pub fn service_key(slice: &EndpointSlice) -> Option<String> {
    meta::label(&slice.metadata, SERVICE_NAME)
        .map(|name| meta::join_key(meta::namespace(&slice.metadata), name))
}

/// Whether the slice is kept by the controller that signs with this name.
pub fn is_managed_by(slice: &EndpointSlice, manager: &str) -> bool {
    meta::label(&slice.metadata, MANAGED_BY) == Some(manager)
}

/// The labels that say whose the slices of a Service are, among those that it shares with them.
pub fn sign(labels: &mut BTreeMap<String, String>, service: &str, manager: &str) {
    labels.insert(SERVICE_NAME.to_owned(), service.to_owned());
    labels.insert(MANAGED_BY.to_owned(), manager.to_owned());
}

/// Ports as a key: endpoints are in one slice only if they agree in them, in whatever order.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct PortSet(Vec<(String, Option<i32>, String, Option<String>)>);

impl PortSet {
    pub fn new(ports: &[EndpointPort]) -> Self {
        let text = |text: &Option<String>| text.clone().unwrap_or_default();
        let key = |port: &EndpointPort| {
            (
                text(&port.name),
                port.port,
                text(&port.protocol),
                port.app_protocol.clone(),
            )
        };
        let mut ports: Vec<_> = ports.iter().map(key).collect();
        ports.sort();
        Self(ports)
    }
}
