//! `keelson why --from POD --to SERVICE:PORT`: whether NetworkPolicies and host firewalls let a
//! connection pass, and with `--try` whether it comes about.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use apiserver_auth::request_info::RequestInfo;
use apiserver_cluster::caller::Parameters;
use keelson_objects::network_policy::{Direction, Namespaces, Peer};
use keelson_objects::status::{GroupResource, StatusError};

use super::{host_firewall, ports};
use crate::policies::{Connection, End, Verdict};
use crate::why::nodes;
use crate::why::prelude::*;

const MAX_BACKENDS: usize = 100;

/// Also returns whether they allow the connection, if there is a pod to connect to.
pub fn between(
    inquiry: &Inquiry,
    from: &Meta,
    parameters: &Parameters,
) -> Result<(Finding, Option<bool>), StatusError> {
    let pod = from
        .read::<Pod>()
        .filter(|_| from.group_and_kind() == ("", "Pod"));
    let source = End::of_pod(
        inquiry,
        pod.ok_or_else(|| StatusError::bad_request("a connection begins at a pod"))?,
    );
    let (name, namespace) = (
        parameters.get("to"),
        non_empty(parameters.get("toNamespace")).unwrap_or(&from.namespace),
    );
    let typed = name.parse::<IpAddr>().ok();
    let owner = typed.and_then(|address| service_at(inquiry, address, parameters.get("port")));
    let (name, namespace) = match (typed, &owner) {
        (_, Some(service)) => (&*service.name, &*service.namespace),
        (Some(address), None) => return to_address(inquiry, &source, address, parameters),
        (None, None) => (name, namespace),
    };
    if matches!(inquiry.entry(NAMESPACES, "", namespace), Lookup::Missing) {
        return Err(StatusError::bad_request(format!(
            "there is no namespace {namespace:?}; name a Service as SERVICE.NAMESPACE, and anything else by its IP address"
        )));
    }
    inquiry.require(RequestInfo::get("", SERVICES.1, namespace, name))?;
    for ((group, resource), namespace) in [
        (PODS, namespace),
        (POLICIES, namespace),
        (POLICIES, &from.namespace),
    ] {
        inquiry.require(RequestInfo::list(group, resource, namespace))?;
    }
    let not_found = || StatusError::not_found(&GroupResource::new("", SERVICES.1), name);
    let service: Service = inquiry.find(namespace, name).ok_or_else(not_found)?;
    let mut state = format!("cannot connect to {}", service.to_ref());
    let Some(port) = service.port(parameters.get("port")) else {
        return Ok((
            Finding::new(
                state,
                [ports::no_such_port(&service, parameters.get("port"))],
            ),
            None,
        ));
    };
    let backends = || {
        Pod::each(inquiry.behind(&service))
            .filter(|it| service.serves(it) && port.target_in(it).is_some())
    };
    let Some(first) = backends().next() else {
        let finding = inquiry.follow(&service);
        inquiry.note("Without a ready pod behind the Service there is nothing for NetworkPolicies to decide about.");
        return Ok((
            Finding::new(
                format!("{state}, which {}", finding.state),
                finding.problems,
            ),
            None,
        ));
    };
    let (mut problems, mut reasons) = (Vec::new(), BTreeSet::new());
    for target in backends()
        .take(MAX_BACKENDS)
        .map(|pod| End::of_pod(inquiry, pod))
    {
        let (protocol, port) = (&*port.protocol, port.target_in(&target.pod).unwrap_or(0));
        let connection = Connection {
            source: &source,
            target: &target,
            protocol,
            port,
        };
        let flow = || {
            let [client, server] = [from, &target.pod].map(|pod| pod.to_ref().to_string());
            Flow {
                client,
                server,
                protocol: protocol.into(),
                port,
            }
        };
        problems.extend(host_firewall::check(
            inquiry,
            &source.pod,
            &target.pod,
            flow(),
        ));
        for (direction, peer) in [
            (Direction::Egress, &target.pod),
            (Direction::Ingress, &source.pod),
        ] {
            match connection.verdict(inquiry, direction)? {
                Verdict::Allowed(reason) => drop(reasons.insert(reason)),
                Verdict::Denied(policies) => {
                    problems.push(denied(inquiry, policies, direction, flow(), Some(peer)))
                }
            }
        }
    }
    let is_allowed = problems.is_empty();
    if is_allowed {
        let reasons = Vec::from_iter(reasons).join("; ");
        state = format!(
            "is allowed to connect to {} on port {}: {reasons}",
            service.to_ref(),
            port.port
        );
    }
    problems.extend(ports::check(
        inquiry,
        &service,
        port,
        &ports::backends(inquiry, &service),
    ));
    let lookup = Connection {
        source: &source,
        target: &End::name_server(inquiry),
        protocol: "UDP",
        port: 53,
    };
    if let Verdict::Denied(policies) = lookup.verdict(inquiry, Direction::Egress)? {
        problems.push(DnsDenied(policies.iter().collect(), from.to_ref()).at(policies[0].clone()));
    }
    problems.extend(
        [&*source.pod, &first]
            .into_iter()
            .find_map(|pod| nodes::blocked_traffic(inquiry, pod)),
    );
    if parameters.get("try") == "true" {
        let own = address(&service, port, &first)?;
        let to = SocketAddr::new(typed.unwrap_or(own.ip()), own.port());
        let servers = BTreeSet::from_iter(backends().take(MAX_BACKENDS).map(|pod| pod.node()));
        let nodes = [source.pod.node()].into_iter().chain(servers);
        let failed =
            |attempt| nodes.fold(ConnectionFailed(attempt).of(&service), Problem::involving);
        state += &attempt(inquiry, &source.pod, to, is_allowed, &mut problems, failed)?;
    }
    Ok((Finding::new(state, problems), Some(is_allowed)))
}

/// Opens the connection, and returns what the report's state adds. `failed` makes the problem if
/// none is known.
fn attempt(
    inquiry: &Inquiry,
    from: &Pod,
    to: SocketAddr,
    is_allowed: bool,
    problems: &mut Vec<Problem>,
    failed: impl FnOnce(Detail) -> Problem,
) -> Result<String, StatusError> {
    let error = inquiry.sources.ask.dial(from, to)?;
    match (
        non_empty(&error).map(|error| Detail::Attempt(from.to_ref(), to, error.into())),
        problems.first_mut(),
    ) {
        (None, _) if is_allowed => return Ok(format!("; a connection to {to} came about")),
        (None, _) => inquiry.note(format!(
            "A connection to {to} came about, so not all of its pods deny it."
        )),
        (Some(attempt), Some(problem)) => problem.details.push(attempt),
        (Some(attempt), None) => problems.push(failed(attempt)),
    }
    Ok(String::new())
}

/// Finds the Service that has an address. Several may share an external one, each with its own
/// ports.
fn service_at(inquiry: &Inquiry, address: IpAddr, port: &str) -> Option<Service> {
    let text = address.to_string();
    inquiry
        .mentioning::<Service>("", &format!("\"{text}\""))
        .find(|service| {
            let mut external = service
                .status
                .load_balancer
                .ingress
                .iter()
                .map(|it| &it.ip)
                .chain(&service.spec.external_ips);
            service.spec.cluster_ips.contains(&text)
                || (external.any(|it| *it == text) && service.port(port).is_some())
        })
}

/// Evaluates a TCP connection to a pod's address, or to one outside the cluster.
fn to_address(
    inquiry: &Inquiry,
    source: &End,
    address: IpAddr,
    parameters: &Parameters,
) -> Result<(Finding, Option<bool>), StatusError> {
    let port = parameters.get("port").parse::<u16>();
    let to = SocketAddr::new(
        address,
        port.map_err(|_| StatusError::bad_request("an address needs a port number"))?,
    );
    let mut pods = inquiry.mentioning::<Pod>("", &format!(r#"{{"ip":"{address}"}}"#));
    let has_it = |pod: &Pod| {
        !pod.spec.host_network
            && !pod.has_ended()
            && pod
                .status
                .pod_ips
                .iter()
                .any(|it| it.ip.parse() == Ok(address))
    };
    let pod = pods.find(has_it);
    for namespace in [&source.pod.namespace]
        .into_iter()
        .chain(pod.as_ref().map(|pod| &pod.namespace))
    {
        inquiry.require(RequestInfo::list(POLICIES.0, POLICIES.1, namespace))?;
    }
    let (from, is_pod) = (&*source.pod, pod.is_some());
    let server = pod
        .as_ref()
        .map_or(address.to_string(), |pod| pod.to_ref().to_string());
    let own_node = if from.status.host_ip.parse() == Ok(address) {
        &*from.spec.node_name
    } else {
        ""
    };
    let mut target = pod.map_or_else(
        || End::outside(address, own_node),
        |pod| End::of_pod(inquiry, pod),
    );
    target.address = Some(address);
    if !is_pod {
        inquiry.note(format!(
            "No pod or Service that you may read has the address {address}, so only egress was checked."
        ));
    }
    let connection = Connection {
        source,
        target: &target,
        protocol: "TCP",
        port: to.port().into(),
    };
    let (mut problems, mut reasons) = (Vec::new(), Vec::new());
    let sides = [
        (Direction::Egress, is_pod.then_some(&*target.pod)),
        (Direction::Ingress, Some(from)),
    ];
    for (direction, peer) in sides.into_iter().take(if is_pod { 2 } else { 1 }) {
        let flow = Flow {
            client: from.to_ref().to_string(),
            server: server.clone(),
            protocol: "TCP".into(),
            port: connection.port,
        };
        match connection.verdict(inquiry, direction)? {
            Verdict::Allowed(reason) => reasons.push(reason),
            Verdict::Denied(policies) => {
                let problem = denied(inquiry, policies, direction, flow, peer);
                problems.push(problem.detail((!is_pod).then_some(Detail::OutsidePeer(address))));
            }
        }
    }
    let is_allowed = problems.is_empty();
    let mut state = match is_allowed {
        true => format!("is allowed to connect to {to}: {}", reasons.join("; ")),
        false => format!("cannot connect to {to}"),
    };
    problems.extend(
        is_pod
            .then(|| {
                [from, &target.pod]
                    .into_iter()
                    .find_map(|pod| nodes::blocked_traffic(inquiry, pod))
            })
            .flatten(),
    );
    if parameters.get("try") == "true" {
        let failed = |attempt| match is_pod {
            true => ConnectionFailed(attempt)
                .of(from)
                .involving(from.node())
                .involving(target.pod.node()),
            false => OutsideConnectionFailed(attempt).of(from),
        };
        state += &attempt(inquiry, from, to, is_allowed, &mut problems, failed)?;
    }
    Ok((Finding::new(state, problems), Some(is_allowed)))
}

/// Returns the Service's address, or for a headless one a pod's.
fn address(
    service: &Service,
    port: &ServicePort,
    backend: &Pod,
) -> Result<SocketAddr, StatusError> {
    let parse = |address: &str, port: i64| {
        Some(SocketAddr::new(
            address.parse().ok()?,
            port.try_into().ok()?,
        ))
    };
    let to = parse(&service.spec.cluster_ip, port.port)
        .or_else(|| parse(&backend.status.pod_ip, port.target_in(backend)?));
    let to = to.filter(|_| port.protocol == "TCP");
    to.ok_or_else(|| StatusError::bad_request("only a connection to a TCP port can be tried"))
}

/// `peer` is the pod that a rule would have to select.
pub fn denied(
    inquiry: &Inquiry,
    policies: Vec<Ref>,
    direction: Direction,
    flow: Flow,
    peer: Option<&Pod>,
) -> Problem {
    let (cause, port) = (
        if direction == Direction::Egress {
            EgressDenied
        } else {
            IngressDenied
        },
        flow.port,
    );
    let mut problem = cause(policies.iter().collect(), flow)
        .at(policies[0].clone())
        .keyed(port);
    if let Some(peer) = peer {
        let namespace = inquiry.find::<Namespace>("", &peer.namespace);
        problem.details.extend(
            namespace
                .as_ref()
                .and_then(|it| lacking_label(inquiry, &policies, direction, peer, it)),
        );
        let objects = [&peer.metadata].into_iter().chain(namespace.as_deref());
        problem
            .details
            .extend(objects.map(|object| Detail::Labels(object.to_ref(), List::labels(object))));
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
    for policy in policies
        .iter()
        .filter_map(|it| inquiry.find::<NetworkPolicy>(&it.namespace, &it.name))
    {
        for peer in policy
            .rules()
            .admissions(direction)?
            .iter()
            .flat_map(|rule| rule.peers.iter().flatten())
        {
            let selectors = match peer {
                Peer::Pods {
                    namespaces: Namespaces::Selected(within),
                    pods,
                } => vec![(within, namespace), (pods, pod)],
                Peer::Pods { pods, .. } if policy.namespace == pod.namespace => vec![(pods, pod)],
                _ => continue,
            };
            let all = selectors
                .into_iter()
                .flat_map(|(it, object)| it.requirements().iter().map(move |it| (it, object)));
            let mut lacking =
                all.filter(|(requirement, object)| !requirement.matches(&object.labels));
            // If a rule selects the peer, it is the port that differs.
            let (label, object) = lacking.next()?;
            if lacking.next().is_none() {
                near = near.or(Some(Detail::LackingLabel(
                    policy.to_ref(),
                    label.to_string(),
                    object.to_ref(),
                )));
            }
        }
    }
    near
}
