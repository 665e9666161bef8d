//! The endpoints of one port of a Service, and which of them this node uses.
//!
//! The rules are kube-proxy's (`CategorizeEndpoints`; KEP-1669 for terminating endpoints, KEP-2433
//! and KEP-3015 for hints).

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use k8s_openapi::api::discovery::v1 as discovery;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_nftables::IpVersion;

use super::frontend::{Protocol, Target};

/// This node, as endpoints are near to it or not.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Locality {
    pub node: String,
    /// Empty where the node's labels do not say.
    pub zone: String,
}

/// The parts of an endpoint's state that matter to the proxy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct State {
    pub ready: bool,
    pub serving: bool,
    /// Not ready since it is ending, but still serving.
    pub ending: bool,
    pub local: bool,
    for_nodes: Hint,
    for_zones: Hint,
}

/// For whom an endpoint is meant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Hint {
    #[default]
    Missing,
    Ours,
    Others,
}

impl Hint {
    fn new(names: Option<impl Iterator<Item = bool>>) -> Hint {
        let mut hint = Hint::Missing;
        for ours in names.into_iter().flatten() {
            if ours {
                return Hint::Ours;
            }
            hint = Hint::Others;
        }
        hint
    }
}

impl State {
    fn new(endpoint: &discovery::Endpoint, locality: &Locality) -> State {
        let conditions = endpoint.conditions.clone().unwrap_or_default();
        let (ready, serving) = (
            conditions.ready.unwrap_or(true),
            conditions.serving.unwrap_or(true),
        );
        let hints = endpoint.hints.as_ref();
        let nodes = hints.and_then(|hints| hints.for_nodes.as_ref());
        let zones = hints.and_then(|hints| hints.for_zones.as_ref());
        State {
            ready,
            serving,
            ending: !ready && serving && conditions.terminating == Some(true),
            local: endpoint.node_name.as_deref() == Some(&locality.node),
            for_nodes: Hint::new(
                nodes.map(|nodes| nodes.iter().map(|node| node.name == locality.node)),
            ),
            for_zones: Hint::new(
                zones.map(|zones| zones.iter().map(|zone| zone.name == locality.zone)),
            ),
        }
    }
}

/// All endpoints of one port, by their addresses.
pub type Endpoints = BTreeMap<SocketAddr, State>;

/// The endpoints that the slices have for a port of this name and protocol.
pub fn collect<'a>(
    slices: impl IntoIterator<Item = &'a EndpointSlice>,
    name: &str,
    protocol: Protocol,
    version: IpVersion,
    locality: &Locality,
) -> Endpoints {
    let mut endpoints = Endpoints::new();
    for slice in slices {
        // What names hosts has no addresses to send anything to.
        if slice.address_type != version.name() {
            continue;
        }
        let numbers = slice.ports.iter().flatten().filter(|port| {
            port.name.as_deref().unwrap_or_default() == name
                && Protocol::parse(port.protocol.as_deref()) == Some(protocol)
        });
        let numbers =
            numbers.filter_map(|port| u16::try_from(port.port?).ok().filter(|number| *number != 0));
        for number in numbers {
            for endpoint in slice.endpoints.iter().flatten() {
                let address = endpoint
                    .addresses
                    .first()
                    .and_then(|address| address.parse().ok());
                let Some(address) =
                    address.filter(|address| may_serve(address) && version.has(*address))
                else {
                    continue;
                };
                let state = State::new(endpoint, locality);
                // While an endpoint moves from one slice to another it stands in both.
                let known = endpoints
                    .entry(SocketAddr::new(address, number))
                    .or_insert(state);
                if state.ready && !known.ready {
                    *known = state;
                }
            }
        }
    }
    endpoints
}

/// Returns true if the address may be an endpoint. A user who can write EndpointSlices must not be
/// able to lead clients to what only the node itself may reach.
pub fn may_serve(address: &IpAddr) -> bool {
    let link_local = match address {
        IpAddr::V4(address) => address.is_link_local() || address.is_broadcast(),
        IpAddr::V6(address) => {
            address.is_unicast_link_local() || address.to_ipv4_mapped().is_some()
        }
    };
    !(link_local || address.is_loopback() || address.is_unspecified() || address.is_multicast())
}

fn chosen(endpoints: &Endpoints, mut choose: impl FnMut(&State) -> bool) -> Vec<SocketAddr> {
    endpoints
        .iter()
        .filter(|(_, state)| choose(state))
        .map(|(address, _)| *address)
        .collect()
}

fn any(endpoints: &Endpoints) -> bool {
    endpoints.values().any(|state| state.ready || state.ending)
}

/// For traffic policy Cluster: the ready endpoints near by if hints say which, else all ready ones,
/// else those that end.
pub fn cluster(endpoints: &Endpoints) -> Target {
    let hint = nearness(endpoints);
    let mut found = chosen(endpoints, |state| {
        state.ready && hint.is_none_or(|hint| hint(state) == Hint::Ours)
    });
    if found.is_empty() {
        found = chosen(endpoints, |state| state.ending);
    }
    if found.is_empty() {
        Target::Refuse
    } else {
        Target::Endpoints(found)
    }
}

/// For traffic policy Local: the ready endpoints of this node, else those of this node that end.
pub fn local(endpoints: &Endpoints) -> Target {
    let mut found = chosen(endpoints, |state| state.local && state.ready);
    if found.is_empty() {
        found = chosen(endpoints, |state| state.local && state.ending);
    }
    match found.is_empty() {
        false => Target::Endpoints(found),
        true if any(endpoints) => Target::Drop,
        true => Target::Refuse,
    }
}

/// The hint to go by: that for nodes before that for zones, each only if all ready endpoints have
/// it and one is for us.
fn nearness(endpoints: &Endpoints) -> Option<fn(&State) -> Hint> {
    let hints: [fn(&State) -> Hint; 2] = [|state| state.for_nodes, |state| state.for_zones];
    let ready = || endpoints.values().filter(|state| state.ready);
    hints.into_iter().find(|hint| {
        ready().all(|state| hint(state) != Hint::Missing)
            && ready().any(|state| hint(state) == Hint::Ours)
    })
}

#[cfg(test)]
mod tests;
