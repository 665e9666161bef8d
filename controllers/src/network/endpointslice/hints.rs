//! For whom each endpoint is meant: hints by which traffic stays near where it begins.

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointHints, ForNode, ForZone};

use super::fill::Draft;
use super::topology::{self, Zones, is_ready};
use crate::objects::meta;

const TOPOLOGY_MODE: &str = "service.kubernetes.io/topology-mode";
/// The older name, which wins where both are there.
const TOPOLOGY_AWARE_HINTS: &str = "service.kubernetes.io/topology-aware-hints";

/// What a Service asks for.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Mode {
    /// Any endpoint will do.
    Anywhere,
    /// Endpoints are for their own zone, and if `node` for their own node first.
    Near { node: bool },
    /// Endpoints are shared out among the zones by their CPUs.
    Topology,
}

impl Mode {
    pub fn of(service: &Service) -> Self {
        let annotation = |name| meta::annotation(&service.metadata, name);
        if matches!(
            annotation(TOPOLOGY_AWARE_HINTS).or_else(|| annotation(TOPOLOGY_MODE)),
            Some("Auto" | "auto")
        ) {
            return Self::Topology;
        }
        match service
            .spec
            .as_ref()
            .and_then(|spec| spec.traffic_distribution.as_deref())
        {
            Some("PreferClose" | "PreferSameZone") => Self::Near { node: false },
            Some("PreferSameNode") => Self::Near { node: true },
            _ => Self::Anywhere,
        }
    }
}

/// Sets the hints of all drafts of one family. The error says why there can be none.
pub fn assign(drafts: &mut [Draft], mode: Mode, zones: Option<&Zones>) -> Result<(), String> {
    let outcome = match mode {
        Mode::Topology => topology::assign(drafts, zones),
        Mode::Anywhere | Mode::Near { .. } => Ok(()),
    };
    if mode == Mode::Topology && outcome.is_ok() {
        return Ok(());
    }
    for endpoint in drafts.iter_mut().flat_map(|draft| &mut draft.endpoints) {
        endpoint.hints = match mode {
            Mode::Near { node } if is_ready(endpoint) => near(endpoint, node),
            _ => None,
        };
    }
    outcome
}

fn near(endpoint: &Endpoint, node: bool) -> Option<EndpointHints> {
    let for_zones = endpoint.zone.clone().map(|name| vec![ForZone { name }]);
    let for_nodes = endpoint
        .node_name
        .clone()
        .filter(|_| node)
        .map(|name| vec![ForNode { name }]);
    (for_zones.is_some() || for_nodes.is_some()).then_some(EndpointHints {
        for_zones,
        for_nodes,
    })
}
