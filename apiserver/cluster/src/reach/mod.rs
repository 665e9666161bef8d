//! How the API server reaches what runs in the cluster: Services, pods, node agents and its peers.
//!
//! A pod is reached at its address: directly, or else through its node's agent.

pub mod agents;
pub mod own;
mod pods;
pub mod servers;
mod services;
mod tunnel;
mod webhook;

use std::sync::Arc;

use apiserver_outbound::{Access, Client, Error};
use keelson_process::identity::TlsMaterial;
pub use pods::is_proxyable;
pub use services::{endpoint_of_service, pod_of_service};
pub use webhook::Webhook;

use crate::Cluster;

/// Returns a client that reaches pods too. It presents `own`, and requires `peer` as the common
/// name of the server's certificate.
pub fn client(
    cluster: &Cluster,
    access: &Access,
    own: Option<&TlsMaterial>,
    peer: Option<&str>,
) -> Result<Client, Error> {
    cluster.0.shared().clients.get(
        Arc::new(pods::Dialer(Arc::downgrade(&cluster.0))),
        access,
        own,
        peer,
    )
}
