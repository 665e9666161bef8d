//! What every part of the proxy works with: the process, the client, the node's own facts, and one
//! cache a kind.

use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Namespace, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_client::informer::{Informer, InformerOptions};
use keelson_client::{Client, ObjectKey};
use keelson_process::Process;

use crate::options::Options;

/// The index of EndpointSlices by the Service that they belong to (`namespace/name`).
pub const SERVICE: &str = "service";

/// The Service by which pods reach the API server.
pub const API: &str = "default/kubernetes";

pub fn service_of(slice: &EndpointSlice) -> Option<ObjectKey> {
    let name = slice
        .metadata
        .labels
        .as_ref()?
        .get("kubernetes.io/service-name")?;
    Some(ObjectKey::new(slice.metadata.namespace.as_deref()?, name))
}

/// Cheap to clone.
pub type Context = Arc<Parts>;

pub struct Parts {
    pub process: Process,
    pub client: Client,
    pub options: Options,
    /// The node's name.
    pub node: String,
    /// The address that the node is known by.
    pub node_ip: IpAddr,
    pub services: Informer<Service>,
    pub endpoint_slices: Informer<EndpointSlice>,
    pub namespaces: Informer<Namespace>,
}

impl Parts {
    pub fn start(process: Process, client: Client, options: Options) -> Context {
        let services = Informer::start(&client, InformerOptions::default(), &process.shutdown);
        let by_service = InformerOptions::default().index(SERVICE, |slice| {
            service_of(slice).iter().map(ToString::to_string).collect()
        });
        let endpoint_slices = Informer::start(&client, by_service, &process.shutdown);
        let namespaces = Informer::start(&client, InformerOptions::default(), &process.shutdown);
        let (node, node_ip) = (options.hostname_override.clone(), options.node_ip[0]);
        Arc::new(Parts {
            process,
            client,
            options,
            node,
            node_ip,
            services,
            endpoint_slices,
            namespaces,
        })
    }
}
