//! Which TCPRoutes and UDPRoutes attach to which listeners, and which one of each listener has its
//! traffic.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use keelson_host_claims::{Rank, decide};

use super::references::{self, permit};
use super::{Objects, Plan, exclusive};
use crate::forward::{Forward, Forwards, PortRoute};
use crate::gateway::{Listener, PortProtocol};
use crate::meta::Problem;
use crate::route::invalid_kind;
use crate::rule::Weighted;

#[derive(Default)]
pub struct Forwarding {
    pub forwards: Forwards,
    /// Reports on the routes that have a parent of one of our classes.
    pub routes: Vec<PortRouteReport>,
}

pub struct PortRouteReport {
    pub route: Arc<PortRoute>,
    /// Each parent of ours by its index, with why it does not accept the route.
    pub parents: Vec<(usize, Option<Problem>)>,
    pub unresolved: Option<Problem>,
    /// An earlier route has the traffic of one of its listeners. Gateway API has it accepted all
    /// the same.
    pub conflict: Option<Problem>,
    /// Without the targets that it may not use.
    backends: Vec<Weighted>,
}

/// Counts the routes in the plan's reports on their listeners.
pub fn plan_forwards(objects: &Objects, routes: &[Arc<PortRoute>], plan: &mut Plan) -> Forwarding {
    let gateways = plan.gateways.iter().enumerate();
    let ours: HashMap<_, _> = gateways
        .map(|(index, report)| (report.gateway.origin.key.clone(), index))
        .collect();
    let mut forwarding = Forwarding::default();
    forwarding.forwards.exclusive = exclusive::addresses(objects).collect();
    // The ranks and report indices of the attached routes, keyed by Gateway index and listener
    // index.
    let mut attached: BTreeMap<(usize, usize), Vec<(Rank, usize)>> = BTreeMap::new();
    for route in routes {
        let mut parents = Vec::new();
        for (index, parent) in route.parents.iter().enumerate() {
            let Some(&at) = ours.get(&parent.gateway) else {
                continue;
            };
            let takes_kind = |listener: &Listener| listener.forwards == Some(route.transport);
            let found = references::listeners(
                objects,
                (parent, &route.meta.key.namespace),
                &plan.gateways[at],
                takes_kind,
            );
            for &listener in found.iter().flatten() {
                let rank = Rank::asked(route.parents_since[index]);
                attached
                    .entry((at, listener))
                    .or_default()
                    .push((rank, forwarding.routes.len()));
            }
            parents.push((index, route.rejected.clone().or(found.err())));
        }
        if !parents.is_empty() {
            let (backends, unresolved) = permitted_backends(objects, route);
            forwarding.routes.push(PortRouteReport {
                route: route.clone(),
                parents,
                unresolved,
                conflict: None,
                backends,
            });
        }
    }
    for (at, report) in plan.gateways.iter_mut().enumerate() {
        for (index, listener) in report.gateway.listeners.iter().enumerate() {
            let PortProtocol::Forwarded(transport) = listener.protocol else {
                continue;
            };
            let rivals = attached.remove(&(at, index)).unwrap_or_default();
            let first = decide(rivals.iter().copied());
            for route in BTreeSet::from_iter(rivals.into_iter().map(|(_, route)| route)) {
                let own = &mut forwarding.routes[route];
                report.listeners[index].attached_routes += u32::from(own.route.rejected.is_none());
                if Some(route) != first {
                    let message = format!(
                        "An earlier route has all traffic of the listener {}",
                        listener.name
                    );
                    own.conflict = Some(Problem::new("RouteConflict", message));
                }
            }
            for site in report
                .sites(listener)
                .into_iter()
                .filter(|_| report.listeners[index].is_served)
            {
                let backends = first
                    .map(|route| forwarding.routes[route].backends.clone())
                    .unwrap_or_default();
                let forward = Forward {
                    namespace: report.gateway.meta.key.namespace.clone(),
                    backends,
                };
                forwarding.forwards.insert(transport, site, forward);
            }
        }
    }
    forwarding
}

/// A route that is not accepted has none, and still keeps its listeners from later routes.
fn permitted_backends(objects: &Objects, route: &PortRoute) -> (Vec<Weighted>, Option<Problem>) {
    let (mut backends, mut unresolved) = (route.backends.clone(), None);
    for backend in &mut backends {
        let from = (route.transport.route_kind(), &*route.meta.key.namespace);
        let target = backend.target.as_ref().ok_or_else(invalid_kind);
        if let Err(problem) =
            target.and_then(|target| permit(objects, from, "Service", &target.service))
        {
            (backend.target, unresolved) = (None, Some(problem));
        }
    }
    backends.retain(|_| route.rejected.is_none());
    (backends, unresolved)
}
