//! Whether NetworkPolicies let a connection pass, by the rules that the node proxy enforces.

use std::net::IpAddr;
use std::rc::Rc;

use apiserver_auth::request_info::RequestInfo;
use apiserver_validation::fields::Fields;
use keelson_objects::network_policy::{Admission, Direction, Namespaces, Peer, Port, Protocol};
use keelson_objects::status::StatusError;
use serde_json::json;

use crate::model::{Any, NetworkPolicy, Object as _, Pod, PortRef, Texts};
use crate::objects::{NAMESPACES, POLICIES, Ref, SERVICES};
use crate::view::Visible;
use crate::view::nodes::Traffic;
use crate::view::parties::{Identity, Party};

/// To policies, the gateway of each node is a pod in kube-system with this value of the label
/// `k8s-app`.
pub const GATEWAY: &str = "keelson-gateway";

pub struct End {
    pub pod: Rc<Pod>,
    pub address: Option<IpAddr>,
    /// These are the labels of its namespace, if the caller may read that.
    namespace: Option<Texts>,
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
    /// The connection is denied by these policies, which select the pod.
    Denied(Vec<Ref>),
}

impl End {
    pub fn of_pod(view: &Visible, pod: Pod) -> End {
        let namespace = view
            .lookup::<Any>(NAMESPACES, "", &pod.namespace)
            .found()
            .map(|it| it.metadata.labels);
        End {
            address: pod.status.pod_ip.parse().ok(),
            pod: pod.into(),
            namespace,
        }
    }

    /// Only an ipBlock admits an address that is no pod's. `node` is the node that has it, if that
    /// is known.
    pub fn outside(address: IpAddr, node: &str) -> End {
        let mut pod = Pod::default();
        pod.spec.node_name = node.to_owned();
        End {
            pod: pod.into(),
            address: Some(address),
            namespace: None,
        }
    }

    /// A packet has shown what the labels of the namespace decide, so the caller need not be able
    /// to read them.
    fn unchecked(view: &Visible, pod: Rc<Pod>, address: Option<IpAddr>) -> End {
        let namespace = view
            .outline(NAMESPACES, "", &pod.namespace)
            .unwrap_or_default();
        End {
            pod,
            address,
            namespace: Some(Any::from_value(&namespace).metadata.labels),
        }
    }

    /// To policies, the node's DNS server is a pod in kube-system with the label and the ports that
    /// upstream's has.
    pub fn name_server(view: &Visible) -> End {
        let service = view.outline(SERVICES, "kube-system", "kube-dns");
        End::component(
            view,
            "kube-dns",
            service.and_then(|it| it.sub("spec").text("clusterIP").parse().ok()),
        )
    }

    fn component(view: &Visible, label: &str, address: Option<IpAddr>) -> End {
        let ports = [("dns", "UDP"), ("dns-tcp", "TCP")].map(
            |(name, protocol)| json!({ "name": name, "protocol": protocol, "containerPort": 53 }),
        );
        let pod = json!({
            "metadata": { "namespace": "kube-system", "name": label, "labels": { "k8s-app": label } },
            "spec": { "containers": [{ "ports": ports }] },
        });
        End::unchecked(view, Pod::from_value(&pod).into(), address)
    }

    fn observed(view: &Visible, party: &Party) -> End {
        let address = Some(party.address);
        match &party.identity {
            Identity::Pod(pod) | Identity::HiddenPod(pod) => {
                End::unchecked(view, pod.clone(), address)
            }
            Identity::NameServer => End::component(view, "kube-dns", address),
            Identity::Gateway => End::component(view, GATEWAY, address),
            _ => End::outside(party.address, ""),
        }
    }
}

/// What becomes of a packet that was dropped, by the policies as they are now.
pub enum Fate {
    Passes,
    Dropped(Direction, Vec<Ref>),
    /// The policies that the caller may read let the packet pass, but the caller may not read all
    /// that could apply.
    Unknown,
}

pub fn fate(view: &Visible, traffic: &Traffic) -> Fate {
    let [source, target] =
        [&traffic.client, &traffic.server].map(|party| End::observed(view, party));
    let connection = Connection {
        source: &source,
        target: &target,
        protocol: traffic.protocol,
        port: traffic.port,
    };
    let mut fate = Fate::Passes;
    for (direction, party) in [
        (Direction::Egress, &traffic.client),
        (Direction::Ingress, &traffic.server),
    ] {
        match &party.identity {
            Identity::Pod(pod) if view.may_list(POLICIES, &pod.namespace) => {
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

/// An end that is no pod has no name.
fn is_on_host(pod: &Pod) -> bool {
    pod.spec.host_network || pod.name.is_empty()
}

impl Connection<'_> {
    pub fn verdict(&self, view: &Visible, direction: Direction) -> Result<Verdict, StatusError> {
        let (End { pod, .. }, peer) = if direction == Direction::Egress {
            (self.source, self.target)
        } else {
            (self.target, self.source)
        };
        let name = direction.name();
        let is_own_node = is_on_host(&peer.pod) && pod.spec.node_name == peer.pod.spec.node_name;
        if pod.uid == peer.pod.uid || is_on_host(pod) || is_own_node {
            return Ok(Verdict::Allowed(format!(
                "no policy applies to {name} between a pod and itself or its node"
            )));
        }
        let mut isolating = Vec::new();
        for policy in view.all::<NetworkPolicy>(&pod.namespace) {
            let rules = policy.rules();
            let Some(admissions) = rules
                .admissions(direction)
                .filter(|_| rules.pods.matches(&pod.labels))
            else {
                continue;
            };
            for (number, admission) in (1..).zip(admissions) {
                if self.is_admitted(view, admission, peer)? {
                    return Ok(Verdict::Allowed(format!(
                        "{name} by rule {number} of {}",
                        policy.to_ref()
                    )));
                }
            }
            isolating.push(policy.to_ref());
        }
        Ok(if isolating.is_empty() {
            Verdict::Allowed(format!("no NetworkPolicy restricts {name}"))
        } else {
            Verdict::Denied(isolating)
        })
    }

    fn is_admitted(
        &self,
        view: &Visible,
        admission: &Admission,
        peer: &End,
    ) -> Result<bool, StatusError> {
        let own = Protocol::parse(Some(self.protocol)).unwrap_or(Protocol::Tcp);
        let is_port = |port: &Port| match port {
            Port::Any(protocol) | Port::Range(protocol, ..) | Port::Named(protocol, _)
                if *protocol != own =>
            {
                false
            }
            Port::Any(_) => true,
            Port::Range(_, first, last) => {
                (i64::from(*first)..=i64::from(*last)).contains(&self.port)
            }
            Port::Named(_, name) => {
                self.target
                    .pod
                    .port_number(self.protocol, &PortRef::Name(name.to_string()))
                    == Some(self.port)
            }
        };
        if admission
            .ports
            .as_ref()
            .is_some_and(|ports| !ports.iter().any(is_port))
        {
            return Ok(false);
        }
        let Some(peers) = &admission.peers else {
            return Ok(true);
        };
        let (namespace, address) = (&*peer.pod.namespace, peer.address);
        for admitted in peers {
            let is_meant = match admitted {
                Peer::Block(block) => address.is_some_and(|it| {
                    block
                        .ranges()
                        .iter()
                        .any(|(first, last)| (*first..=*last).contains(&it))
                }),
                Peer::Pods { pods, .. }
                    if is_on_host(&peer.pod) || !pods.matches(&peer.pod.labels) =>
                {
                    false
                }
                Peer::Pods {
                    namespaces: Namespaces::One(own),
                    ..
                } => **own == *namespace,
                Peer::Pods {
                    namespaces: Namespaces::Selected(selector),
                    ..
                } => match &peer.namespace {
                    Some(namespace) => selector.matches(namespace),
                    None => view
                        .require(RequestInfo::get("", NAMESPACES.1, "", namespace))
                        .map(|()| false)?,
                },
            };
            if is_meant {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
