//! Whether NetworkPolicies let a connection pass, by the rules that the node proxy enforces.

use std::net::IpAddr;
use std::rc::Rc;

use keelson_objects::meta;
use keelson_objects::network_policy::{Admission, Direction, Namespaces, Peer, Port, Protocol, Rules};
use keelson_objects::status::StatusError;
use serde_json::{Value, json};

use crate::fields::Fields;
use crate::objects::{NAMESPACES, Ref, Resource, SERVICES, named_port, node_of};
use crate::request_info::RequestInfo;
use crate::view::View;
use crate::view::nodes::Traffic;
use crate::view::parties::{Identity, Party};

pub const POLICIES: Resource = ("networking.k8s.io", "networkpolicies");
/// To policies, the gateway of each node is a pod in kube-system with this value of the label `k8s-app`.
pub const GATEWAY: &str = "keelson-gateway";

pub struct End {
    pub pod: Rc<Value>,
    address: Option<IpAddr>,
    /// None if the caller may not read it.
    namespace: Option<Value>,
}

pub struct Connection<'a> {
    pub source: &'a End,
    pub target: &'a End,
    pub protocol: &'a str,
    pub port: i64,
}

pub enum Verdict {
    /// With the reason.
    Allowed(String),
    /// By these, which select the pod.
    Denied(Vec<Ref>),
}

impl End {
    pub fn of_pod(view: &View, pod: &Value) -> End {
        let namespace = view.get(NAMESPACES, "", meta::namespace(pod)).found();
        End { pod: pod.clone().into(), address: pod.sub("status").text("podIP").parse().ok(), namespace }
    }

    /// To policies, the node's DNS server is a pod in kube-system with the label and the ports that upstream's has.
    pub fn name_server(view: &View) -> End {
        let service = view.outline(SERVICES, "kube-system", "kube-dns");
        End::component(view, "kube-dns", service.and_then(|it| it.sub("spec").text("clusterIP").parse().ok()))
    }

    fn component(view: &View, label: &str, address: Option<IpAddr>) -> End {
        let ports = [("dns", "UDP"), ("dns-tcp", "TCP")]
            .map(|(name, protocol)| json!({ "name": name, "protocol": protocol, "containerPort": 53 }));
        let pod = json!({
            "metadata": { "namespace": "kube-system", "name": label, "labels": { "k8s-app": label } },
            "spec": { "containers": [{ "ports": ports }] },
        });
        End {
            pod: pod.into(),
            address,
            namespace: Some(view.outline(NAMESPACES, "", "kube-system").unwrap_or_default()),
        }
    }

    /// The packet has shown what the labels of its namespace decide, so the caller need not be able to read them.
    fn observed(view: &View, party: &Party) -> End {
        let address = Some(party.address);
        match &party.identity {
            Identity::Pod(pod) | Identity::HiddenPod(pod) => {
                let namespace = Some(view.outline(NAMESPACES, "", meta::namespace(pod)).unwrap_or_default());
                End { pod: pod.clone(), address, namespace }
            }
            Identity::NameServer => End::component(view, "kube-dns", address),
            Identity::Gateway => End::component(view, GATEWAY, address),
            // Only an ipBlock admits it.
            _ => End { pod: json!({ "spec": { "hostNetwork": true } }).into(), address, namespace: None },
        }
    }
}

/// What becomes of a packet that was dropped, by the policies as they are now.
pub enum Fate {
    Passes,
    Dropped(Direction, Vec<Ref>),
    /// Those that the caller may read let it pass.
    Unknown,
}

pub fn fate(view: &View, traffic: &Traffic) -> Fate {
    let [source, target] = [&traffic.client, &traffic.server].map(|party| End::observed(view, party));
    let connection = Connection { source: &source, target: &target, protocol: traffic.protocol, port: traffic.port };
    let mut fate = Fate::Passes;
    for (direction, party) in [(Direction::Egress, &traffic.client), (Direction::Ingress, &traffic.server)] {
        match &party.identity {
            Identity::Pod(pod) if view.may_list(POLICIES, meta::namespace(pod)) => {
                if let Ok(Verdict::Denied(policies)) = connection.verdict(view, direction) {
                    return Fate::Dropped(direction, policies);
                }
            }
            Identity::Pod(_) | Identity::HiddenPod(_) => fate = Fate::Unknown,
            _ => {}
        }
    }
    fate
}

fn is_on_host(pod: &Value) -> bool {
    pod.sub("spec").flag("hostNetwork") == Some(true)
}

impl Connection<'_> {
    /// The pod that the policies select, and its peer.
    pub fn ends(&self, direction: Direction) -> (&End, &End) {
        if direction == Direction::Egress { (self.source, self.target) } else { (self.target, self.source) }
    }

    pub fn verdict(&self, view: &View, direction: Direction) -> Result<Verdict, StatusError> {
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
        for policy in view.list(POLICIES, meta::namespace(pod)) {
            let rules = Rules::new(meta::namespace(pod), policy.sub("spec"));
            let Some(admissions) = rules.admissions(direction).filter(|_| rules.pods.matches(&**pod)) else {
                continue;
            };
            for (number, admission) in (1..).zip(admissions) {
                if self.is_admitted(view, admission, peer)? {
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

    fn is_admitted(&self, view: &View, admission: &Admission, peer: &End) -> Result<bool, StatusError> {
        let own = Protocol::parse(Some(self.protocol)).unwrap_or(Protocol::Tcp);
        let is_port = |port: &Port| match port {
            Port::Any(protocol) => *protocol == own,
            Port::Range(protocol, first, last) => {
                *protocol == own && (i64::from(*first)..=i64::from(*last)).contains(&self.port)
            }
            Port::Named(protocol, name) => {
                *protocol == own && named_port(&self.target.pod, self.protocol, name) == Some(self.port)
            }
        };
        if admission.ports.as_ref().is_some_and(|ports| !ports.iter().any(is_port)) {
            return Ok(false);
        }
        let Some(peers) = &admission.peers else { return Ok(true) };
        let (namespace, address) = (meta::namespace(&peer.pod), peer.address);
        for admitted in peers {
            let is_meant = match admitted {
                Peer::Block(block) => {
                    address.is_some_and(|it| block.ranges().iter().any(|(first, last)| (*first..=*last).contains(&it)))
                }
                Peer::Pods { pods, .. } if is_on_host(&peer.pod) || !pods.matches(&*peer.pod) => false,
                Peer::Pods { namespaces: Namespaces::One(own), .. } => **own == *namespace,
                Peer::Pods { namespaces: Namespaces::Selected(selector), .. } => match &peer.namespace {
                    Some(namespace) => selector.matches(namespace),
                    None => view.require(RequestInfo::get("", NAMESPACES.1, "", namespace)).map(|()| false)?,
                },
            };
            if is_meant {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
