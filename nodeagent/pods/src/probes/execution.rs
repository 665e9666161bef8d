//! What a handler of any kind is given, and what it finds.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Container;
use nodeagent_runtime::Runtime;

/// What a single execution found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Success,
    /// Counts as success; with the text for the ProbeWarning event.
    Warning(String),
    /// With the text for the Unhealthy event.
    Failure(String),
    /// The probe itself could not be run: counts as nothing.
    Unknown(String),
}

/// Where the container is found.
#[derive(Clone)]
pub struct Target {
    pub runtime: Runtime,
    pub container_id: String,
    pub pod_ip: Option<IpAddr>,
    pub container: Container,
    /// `namespace/name`, for messages.
    pub pod: String,
}
