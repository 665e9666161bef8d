//! `keelson why --from POD --to SERVICE:PORT`: whether NetworkPolicies and host firewalls let a connection pass, and with `--try` whether it comes about.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use keelson_objects::network_policy::{Direction, Namespaces, Peer};
use keelson_objects::status::{GroupResource, StatusError};

use super::{host_firewall, ports};
use crate::caller::Parameters;
use crate::policies::{Connection, End, Verdict};
use crate::request_info::RequestInfo;
use crate::why::nodes;
use crate::why::prelude::*;

const MAX_BACKENDS: usize = 100;

/// Also returns whether they allow the connection, if there is a pod to connect to.
pub fn between(
    inquiry: &Inquiry,
    from: &Meta,
    parameters: &Parameters,
) -> Result<(Finding, Option<bool>), StatusError> {
    let pod = from.read::<Pod>().filter(|_| from.group_and_kind() == ("", "Pod"));
    let source = End::of_pod(inquiry, pod.ok_or_else(|| StatusError::bad_request("a connection begins at a pod"))?);
    let (name, namespace) = (parameters.get("to"), non_empty(parameters.get("toNamespace")).unwrap_or(&from.namespace));
    inquiry.require(RequestInfo::get("", SERVICES.1, namespace, name))?;
    for ((group, resource), namespace) in [(PODS, namespace), (POLICIES, namespace), (POLICIES, &from.namespace)] {
        inquiry.require(RequestInfo::list(group, resource, namespace))?;
    }
    let not_found = || StatusError::not_found(&GroupResource::new("", SERVICES.1), name);
    let service: Service = inquiry.find(namespace, name).ok_or_else(not_found)?;
    let mut state = format!("cannot connect to {}", service.to_ref());
    let Some(port) = service.port(parameters.get("port")) else {
        return Ok((Finding::new(state, [ports::no_such_port(&service, parameters.get("port"))]), None));
    };
    let backends =
        || Pod::each(inquiry.behind(&service)).filter(|it| service.serves(it) && port.target_in(it).is_some());
    let Some(first) = backends().next() else {
        let finding = inquiry.follow(&service);
        inquiry.note("Without a ready pod behind the Service there is nothing for NetworkPolicies to decide about.");
        return Ok((Finding::new(format!("{state}, which {}", finding.state), finding.problems), None));
    };
    let (mut problems, mut reasons) = (Vec::new(), BTreeSet::new());
    for target in backends().take(MAX_BACKENDS).map(|pod| End::of_pod(inquiry, pod)) {
        let (protocol, port) = (&*port.protocol, port.target_in(&target.pod).unwrap_or(0));
        let connection = Connection { source: &source, target: &target, protocol, port };
        let flow = || {
            let [client, server] = [from, &target.pod].map(|pod| pod.to_ref().to_string());
            Flow { client, server, protocol: protocol.into(), port }
        };
        problems.extend(host_firewall::check(inquiry, &source.pod, &target.pod, flow()));
        for (direction, peer) in [(Direction::Egress, &target.pod), (Direction::Ingress, &source.pod)] {
            match connection.verdict(inquiry, direction)? {
                Verdict::Allowed(reason) => drop(reasons.insert(reason)),
                Verdict::Denied(policies) => problems.push(denied(inquiry, policies, direction, flow(), Some(peer))),
            }
        }
    }
    let is_allowed = problems.is_empty();
    if is_allowed {
        let reasons = Vec::from_iter(reasons).join("; ");
        state = format!("is allowed to connect to {} on port {}: {reasons}", service.to_ref(), port.port);
    }
    problems.extend(ports::check(inquiry, &service, port, &ports::backends(inquiry, &service)));
    let lookup = Connection { source: &source, target: &End::name_server(inquiry), protocol: "UDP", port: 53 };
    if let Verdict::Denied(policies) = lookup.verdict(inquiry, Direction::Egress)? {
        problems.push(DnsDenied(policies.iter().collect(), from.to_ref()).at(policies[0].clone()));
    }
    problems.extend([&*source.pod, &first].into_iter().find_map(|pod| nodes::blocked_traffic(inquiry, pod)));
    if parameters.get("try") == "true" {
        let to = address(&service, port, &first)?;
        let error = inquiry.sources.ask.dial(&source.pod, to)?;
        match (non_empty(&error).map(|error| Detail::Attempt(from.to_ref(), to, error.into())), problems.first_mut()) {
            (None, _) if is_allowed => state += &format!("; a connection to {to} came about"),
            (None, _) => inquiry.note(format!("A connection to {to} came about, so not all of its pods deny it.")),
            (Some(attempt), Some(problem)) => problem.details.push(attempt),
            (Some(attempt), None) => problems.push(ConnectionFailed(attempt).of(&service)),
        }
    }
    Ok((Finding::new(state, problems), Some(is_allowed)))
}

/// Returns the Service's address, or for a headless one a pod's.
fn address(service: &Service, port: &ServicePort, backend: &Pod) -> Result<SocketAddr, StatusError> {
    let parse = |address: &str, port: i64| Some(SocketAddr::new(address.parse().ok()?, port.try_into().ok()?));
    let to =
        parse(&service.spec.cluster_ip, port.port).or_else(|| parse(&backend.status.pod_ip, port.target_in(backend)?));
    let to = to.filter(|_| port.protocol == "TCP");
    to.ok_or_else(|| StatusError::bad_request("only a connection to a TCP port can be tried"))
}

/// `peer` is the pod that a rule would have to select.
pub fn denied(inquiry: &Inquiry, policies: Vec<Ref>, direction: Direction, flow: Flow, peer: Option<&Pod>) -> Problem {
    let (cause, port) = (if direction == Direction::Egress { EgressDenied } else { IngressDenied }, flow.port);
    let mut problem = cause(policies.iter().collect(), flow).at(policies[0].clone()).keyed(port);
    if let Some(peer) = peer {
        let namespace = inquiry.find::<Namespace>("", &peer.namespace);
        problem
            .details
            .extend(namespace.as_ref().and_then(|it| lacking_label(inquiry, &policies, direction, peer, it)));
        let objects = [&peer.metadata].into_iter().chain(namespace.as_deref());
        problem.details.extend(objects.map(|object| Detail::Labels(object.to_ref(), List::labels(object))));
    }
    policies.into_iter().fold(problem, Problem::involving)
}

/// Finds the one label for want of which a rule does not select the peer.
fn lacking_label(
    inquiry: &Inquiry,
    policies: &[Ref],
    direction: Direction,
    pod: &Meta,
    namespace: &Meta,
) -> Option<Detail> {
    let mut near = None;
    for policy in policies.iter().filter_map(|it| inquiry.find::<NetworkPolicy>(&it.namespace, &it.name)) {
        for peer in policy.rules().admissions(direction)?.iter().flat_map(|rule| rule.peers.iter().flatten()) {
            let selectors = match peer {
                Peer::Pods { namespaces: Namespaces::Selected(within), pods } => vec![(within, namespace), (pods, pod)],
                Peer::Pods { pods, .. } if policy.namespace == pod.namespace => vec![(pods, pod)],
                _ => continue,
            };
            let all =
                selectors.into_iter().flat_map(|(it, object)| it.requirements().iter().map(move |it| (it, object)));
            let mut lacking = all.filter(|(requirement, object)| !requirement.matches(&object.labels));
            // If a rule selects the peer, it is the port that differs.
            let (label, object) = lacking.next()?;
            if lacking.next().is_none() {
                near = near.or(Some(Detail::LackingLabel(policy.to_ref(), label.to_string(), object.to_ref())));
            }
        }
    }
    near
}
