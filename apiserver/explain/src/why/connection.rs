//! `keelson why --from POD --to SERVICE:PORT`: whether NetworkPolicies let a connection pass, by the rules that the node proxy enforces.

use std::collections::BTreeSet;
use std::net::IpAddr;

use keelson_objects::meta;
use keelson_objects::network_policy::{Admission, Direction, Namespaces, Peer, Port, Protocol, Rules};
use keelson_objects::status::{GroupResource, StatusError};
use serde_json::{Value, json};

use super::finding::{Cause, Finding};
use super::inquiry::Inquiry;
use super::network::{self, named_port, port_of, serves, target_port};
use crate::caller::Parameters;
use crate::fields::Fields;
use crate::objects::{NAMESPACES, PODS, Ref, Resource, SERVICES, listed, node_of};
use crate::request_info::RequestInfo;
use crate::view::{parsed, selector_of};

const POLICIES: Resource = ("networking.k8s.io", "networkpolicies");
const MOST_BACKENDS: usize = 100;

struct End {
    pod: Value,
    /// None if the caller may not read it.
    namespace: Option<Value>,
}

struct Connection<'a> {
    source: &'a End,
    target: &'a End,
    protocol: Protocol,
    protocol_name: &'a str,
    port: i64,
}

enum Verdict {
    /// With the reason.
    Allowed(String),
    /// By these, which select the pod.
    Denied(Vec<Ref>),
}

pub fn between(
    inquiry: &Inquiry,
    pod: &Value,
    parameters: &Parameters,
) -> Result<(Finding, Option<bool>), StatusError> {
    if meta::kind(pod) != "Pod" {
        return Err(StatusError::bad_request("a connection begins at a pod"));
    }
    let (name, own) = (parameters.get("to"), meta::namespace(pod));
    let namespace = Some(parameters.get("toNamespace")).filter(|given| !given.is_empty()).unwrap_or(own);
    inquiry.require(RequestInfo::get("", SERVICES.1, namespace, name))?;
    for ((group, resource), namespace) in [(PODS, namespace), (POLICIES, namespace), (POLICIES, own)] {
        inquiry.require(RequestInfo::list(group, resource, namespace))?;
    }
    let service = inquiry.get(SERVICES, namespace, name).found();
    let service = service.ok_or_else(|| StatusError::not_found(&GroupResource::new("", SERVICES.1), name))?;
    let title = format!("cannot connect to {}", Ref::of(&service));
    let port = match port_of(&service, parameters.get("port")) {
        Ok(port) => port,
        Err(cause) => return Ok((Finding::new(title, [*cause]), None)),
    };
    let has_selector = service.sub("spec").entries("selector").next().is_some();
    let selected = if has_selector { inquiry.selected(PODS, namespace, &selector_of(&service)) } else { Vec::new() };
    let backends = parsed(&selected).filter(|pod| serves(&service, pod) && target_port(port, pod).is_some());
    let backends = inquiry.memory.hold(backends.take(MOST_BACKENDS));
    let Some(first) = backends.first() else {
        let finding = inquiry.follow(&service);
        inquiry.note("Without a ready pod behind the Service there is nothing for NetworkPolicies to decide about.");
        return Ok((Finding::new(format!("{title}, which {}", finding.state), finding.causes), None));
    };
    let end = |pod: &Value| {
        let namespace = inquiry.get(NAMESPACES, "", meta::namespace(pod)).found();
        End { pod: pod.clone(), namespace }
    };
    let (source, protocol_name) = (end(pod), port.text("protocol"));
    let protocol = Protocol::parse(Some(protocol_name)).unwrap_or(Protocol::Tcp);
    let (mut causes, mut reasons) = (Vec::new(), BTreeSet::new());
    for backend in &backends {
        let (target, port) = (&end(backend), target_port(port, backend).unwrap_or(0));
        let connection = Connection { source: &source, target, protocol, protocol_name, port };
        for direction in [Direction::Egress, Direction::Ingress] {
            match connection.verdict(inquiry, direction)? {
                Verdict::Allowed(reason) => drop(reasons.insert(reason)),
                Verdict::Denied(policies) => causes.push(connection.denied(direction, &policies)),
            }
        }
    }
    let is_allowed = causes.is_empty();
    causes.extend(network::ports(inquiry, &service, std::slice::from_ref(port), first));
    causes.extend(name_resolution(inquiry, &source)?);
    causes.extend([pod, first].into_iter().find_map(|pod| super::node::blocked_traffic(inquiry, pod)));
    let state = match is_allowed {
        true => format!(
            "is allowed to connect to {} on port {}: {}",
            Ref::of(&service),
            port.sub("port"),
            Vec::from_iter(reasons).join("; ")
        ),
        false => title,
    };
    Ok((Finding::new(state, causes), Some(is_allowed)))
}

/// To policies, the node's DNS server is a pod in kube-system with the label and the ports that upstream's has.
fn name_resolution(inquiry: &Inquiry, source: &End) -> Result<Option<Cause>, StatusError> {
    let ports = json!([{ "name": "dns", "protocol": "UDP", "containerPort": 53 }]);
    let address = inquiry
        .outline(SERVICES, "kube-system", "kube-dns")
        .map(|service| service.sub("spec").sub("clusterIP").clone());
    let pod = json!({
        "metadata": { "namespace": "kube-system", "labels": { "k8s-app": "kube-dns" } },
        "spec": { "containers": [{ "ports": ports }] }, "status": { "podIP": address },
    });
    let namespace = inquiry.outline(NAMESPACES, "", "kube-system");
    let target = End { pod, namespace: Some(namespace.unwrap_or_default()) };
    let connection = Connection { source, target: &target, protocol: Protocol::Udp, protocol_name: "UDP", port: 53 };
    let Verdict::Denied(policies) = connection.verdict(inquiry, Direction::Egress)? else { return Ok(None) };
    let message =
        format!("{} cannot look up names: its egress to DNS is denied by {}", Ref::of(&source.pod), listed(&policies));
    Ok(Some(Cause::new(
        "DnsDenied",
        policies[0].clone(),
        message,
        "add an egress rule for UDP and TCP port 53 to namespace kube-system",
    )))
}

fn is_on_host(pod: &Value) -> bool {
    pod.sub("spec").flag("hostNetwork") == Some(true)
}

impl Connection<'_> {
    /// The pod that the policies select, and its peer.
    fn ends(&self, direction: Direction) -> (&End, &End) {
        if direction == Direction::Egress { (self.source, self.target) } else { (self.target, self.source) }
    }

    fn verdict(&self, inquiry: &Inquiry, direction: Direction) -> Result<Verdict, StatusError> {
        let (End { pod, .. }, peer) = self.ends(direction);
        let name = direction.name();
        if meta::uid(pod) == meta::uid(&peer.pod)
            || is_on_host(pod)
            || (is_on_host(&peer.pod) && node_of(pod) == node_of(&peer.pod))
        {
            return Ok(Verdict::Allowed(format!(
                "{name} is not subject to policies between a pod and itself or its node's network"
            )));
        }
        let mut isolating = Vec::new();
        for policy in inquiry.list(POLICIES, meta::namespace(pod)) {
            let rules = Rules::new(meta::namespace(pod), policy.sub("spec"));
            let Some(admissions) = rules.admissions(direction).filter(|_| rules.pods.matches(pod)) else {
                continue;
            };
            for (number, admission) in (1..).zip(admissions) {
                if self.is_admitted(inquiry, admission, peer)? {
                    return Ok(Verdict::Allowed(format!("{name} by rule {number} of {}", Ref::of(&policy))));
                }
            }
            isolating.push(Ref::of(&policy));
        }
        Ok(if isolating.is_empty() {
            Verdict::Allowed(format!("no NetworkPolicy restricts {name}"))
        } else {
            Verdict::Denied(isolating)
        })
    }

    fn is_admitted(&self, inquiry: &Inquiry, admission: &Admission, peer: &End) -> Result<bool, StatusError> {
        let is_port = |port: &Port| match port {
            Port::Any(protocol) => *protocol == self.protocol,
            Port::Range(protocol, first, last) => {
                *protocol == self.protocol && (i64::from(*first)..=i64::from(*last)).contains(&self.port)
            }
            Port::Named(protocol, name) => {
                *protocol == self.protocol && named_port(&self.target.pod, self.protocol_name, name) == Some(self.port)
            }
        };
        if admission.ports.as_ref().is_some_and(|ports| !ports.iter().any(is_port)) {
            return Ok(false);
        }
        let Some(peers) = &admission.peers else { return Ok(true) };
        let (namespace, address) =
            (meta::namespace(&peer.pod), peer.pod.sub("status").text("podIP").parse::<IpAddr>().ok());
        for admitted in peers {
            let is_meant = match admitted {
                Peer::Block(block) => {
                    address.is_some_and(|it| block.ranges().iter().any(|(first, last)| (*first..=*last).contains(&it)))
                }
                Peer::Pods { pods, .. } if is_on_host(&peer.pod) || !pods.matches(&peer.pod) => false,
                Peer::Pods { namespaces: Namespaces::One(own), .. } => **own == *namespace,
                Peer::Pods { namespaces: Namespaces::Selected(selector), .. } => match &peer.namespace {
                    Some(namespace) => selector.matches(namespace),
                    None => inquiry.require(RequestInfo::get("", NAMESPACES.1, "", namespace)).map(|()| false)?,
                },
            };
            if is_meant {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn denied(&self, direction: Direction, policies: &[Ref]) -> Cause {
        let (End { pod, .. }, End { pod: peer, .. }) = self.ends(direction);
        let (name, port) = (direction.name(), format!("{} port {}", self.protocol_name, self.port));
        let toward = if direction == Direction::Egress { "to" } else { "from" };
        let message = format!(
            "the connection is denied by {}: no {name} rule for {} allows {port} {toward} {}",
            listed(policies),
            Ref::of(pod),
            Ref::of(peer)
        );
        let labels = peer
            .sub("metadata")
            .entries("labels")
            .filter(|(key, _)| !key.ends_with("-hash"))
            .map(|(key, value)| format!("{key}={value}"));
        let next = format!(
            "add an {name} rule for {port} (the pod's port, not the Service's) in namespace {}",
            meta::namespace(pod)
        );
        let reason = if direction == Direction::Egress { "EgressDenied" } else { "IngressDenied" };
        let detail =
            format!("{} is in namespace {}, with the labels: {}", Ref::of(peer), meta::namespace(peer), listed(labels));
        Cause::new(reason, policies[0].clone(), message, next).detail(detail)
    }
}
