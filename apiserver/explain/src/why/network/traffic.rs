//! Connections that were dropped, rejected or refused, or had no response.
//!
//! An observation is some minutes old. So each is compared with the cluster as it is now, and one
//! whose cause is gone is not reported.

use keelson_grpc::observation::connection::Outcome;
use keelson_objects::network_policy::Direction;

use super::{connection, ports};
use crate::policies::{Fate, fate};
use crate::view::nodes::Traffic;
use crate::view::parties::{Identity, Party};
use crate::why::prelude::*;

/// Only the newest of one pod or Service are explained. A port scan has thousands.
const MAX_CONNECTIONS: usize = 20;

fn problems(inquiry: &Inquiry, object: &Meta, is_meant: impl Fn(&Traffic) -> bool) -> Vec<Problem> {
    let all = inquiry
        .sources
        .nodes()
        .traffic
        .iter()
        .filter(|traffic| is_meant(traffic))
        .take(MAX_CONNECTIONS);
    let failures = all.map(|traffic| Failure {
        inquiry,
        traffic,
        times: Times(traffic.seen),
        namespace: &object.namespace,
    });
    let mut problems = Vec::from_iter(failures.flat_map(|failure| failure.problems()));
    // Without names, all else follows.
    problems.sort_by_key(|problem| !matches!(problem.cause, Cause::Network(DnsDenied(..))));
    problems
}

/// Finds what is told only to whoever asks about the object.
fn advisories(
    inquiry: &Inquiry,
    object: &Meta,
    is_meant: impl Fn(&Traffic) -> bool,
) -> Vec<Problem> {
    let problems = if inquiry.is_direct() {
        problems(inquiry, object, is_meant)
    } else {
        Vec::new()
    };
    problems
        .into_iter()
        .map(|problem| problem.advisory(true))
        .collect()
}

pub fn outgoing(inquiry: &Inquiry, pod: &Pod) -> Vec<Problem> {
    problems(inquiry, pod, |traffic| traffic.client.is(pod))
}

/// To keep others out is what a policy is for, but nobody publishes a pod in order to keep the
/// gateway out.
pub fn incoming(inquiry: &Inquiry, pod: &Pod) -> Vec<Problem> {
    let is_gateway = |traffic: &Traffic| matches!(traffic.client.identity, Identity::Gateway);
    let mut problems = problems(inquiry, pod, |it| it.server.is(pod) && is_gateway(it));
    problems.extend(advisories(inquiry, pod, |it| {
        it.server.is(pod) && !is_gateway(it)
    }));
    problems
}

/// Finds the connections to a port that the Service does not have.
pub fn stray(inquiry: &Inquiry, service: &Service) -> Vec<Problem> {
    advisories(inquiry, service, |it| {
        it.server.is(service) && service.port(&it.port.to_string()).is_none()
    })
}

pub fn dropped_by(inquiry: &Inquiry, policy: &Meta) -> impl Iterator<Item = Problem> {
    let dropped = advisories(inquiry, policy, |traffic| {
        traffic.outcome == Outcome::Dropped
    });
    dropped
        .into_iter()
        .filter(|it| it.object == policy.to_ref() || it.involved.contains(&policy.to_ref()))
}

struct Failure<'a> {
    inquiry: &'a Inquiry<'a>,
    traffic: &'a Traffic,
    times: Times,
    /// Objects in other namespaces than this are named with theirs.
    namespace: &'a str,
}

impl Failure<'_> {
    fn problems(&self) -> Vec<Problem> {
        let Traffic {
            outcome,
            client,
            server,
            seen,
            ..
        } = self.traffic;
        let is_past = |it: &Party| {
            matches!(it.identity, Identity::Gone) || it.pod().is_some_and(|it| it.is_leaving())
        };
        let mut problems = match (outcome, &server.identity) {
            _ if is_past(client) => Vec::new(),
            // A few connections go to any pod that has just ended.
            (Outcome::NoResponse, Identity::Gone)
                if self.written_in_spec().is_some() || seen.count >= 10 =>
            {
                vec![
                    self.own(PodAddressGone(self.flow()))
                        .detail(self.written_in_spec()),
                ]
            }
            _ if is_past(server) || server.pod().is_some_and(Pod::has_ended) => Vec::new(),
            (Outcome::Dropped, _) => Vec::from_iter(self.dropped()),
            (Outcome::NoEndpoint, Identity::Service(service)) => {
                self.effect_of(self.without_endpoint(service))
            }
            (Outcome::NoEndpoint, _) if self.times.is_recent() => {
                vec![self.own(UnknownService(self.flow(), self.times))]
            }
            (Outcome::NoResponse, _) if self.is_also_dropped() => Vec::new(),
            (Outcome::Refused | Outcome::NoResponse, Identity::Pod(pod)) if !pod.is_ready() => {
                self.effect_of(self.inquiry.follow_server(pod))
            }
            (Outcome::Refused, Identity::Pod(pod)) => Vec::from_iter(self.refused(pod)),
            (Outcome::Refused, _) if self.times.is_recent() => {
                vec![self.own(Refused(self.flow(), self.times))]
            }
            (
                Outcome::NoResponse,
                Identity::Pod(_) | Identity::HiddenPod(_) | Identity::Node(_),
            ) => {
                vec![self.no_response()]
            }
            (Outcome::NoResponse, _) => {
                vec![
                    self.own(NoResponseOutside(self.flow(), self.times))
                        .detail(self.written_in_spec()),
                ]
            }
            _ => Vec::new(),
        };
        for problem in &mut problems {
            problem.is_advisory = !self.times.is_ongoing()
                || matches!(problem.cause, Cause::Network(ReadyTooEarly(_)));
        }
        problems
    }

    fn no_response(&self) -> Problem {
        let Traffic { client, server, .. } = self.traffic;
        let pods = Vec::from_iter([client, server].into_iter().filter_map(Party::pod));
        let mut problem = pods.iter().map(|pod| pod.node()).fold(
            self.own(NoResponse(self.flow(), self.times)),
            Problem::involving,
        );
        if let Identity::Node(name) = &server.identity {
            problem.involved.push(Ref::new("Node", "", name));
        }
        let complete = &self.inquiry.sources.nodes().complete;
        let is_counted = pods.len() == 2
            && pods
                .iter()
                .all(|pod| complete.contains(&pod.spec.node_name));
        problem
            .ruling_out(server.pod().map(|pod| RuledOut::Server(pod.to_ref())))
            .ruling_out(is_counted.then_some(RuledOut::Policy))
    }

    fn flow(&self) -> Flow {
        let [client, server] =
            [&self.traffic.client, &self.traffic.server].map(|it| it.seen_from(self.namespace));
        Flow {
            client,
            server,
            protocol: self.traffic.protocol.into(),
            port: self.traffic.port,
        }
    }

    /// The problem is one for all clients of the server's port.
    fn own(&self, cause: NetworkCause) -> Problem {
        let Traffic {
            client,
            server,
            port,
            ..
        } = self.traffic;
        let workload = server
            .pod()
            .map(|pod| format!("{:#}", self.inquiry.workload_of(pod)));
        let object = client
            .pod()
            .or(server.pod())
            .map(|pod| pod.to_ref())
            .unwrap_or_default();
        cause.at(object).shared(format!(
            "{} {port}",
            workload.unwrap_or_else(|| server.address.to_string())
        ))
    }

    fn effect(&self) -> Detail {
        Detail::Failed(self.flow(), self.traffic.outcome, self.times)
    }

    fn effect_of(&self, problems: Vec<Problem>) -> Vec<Problem> {
        problems
            .into_iter()
            .take(3)
            .map(|problem| problem.detail(self.effect()))
            .collect()
    }

    fn written_in_spec(&self) -> Option<Detail> {
        let (pod, address) = (
            self.traffic.client.pod()?,
            self.traffic.server.address.to_string(),
        );
        let aliases = pod.spec.host_aliases.iter().map(|alias| &*alias.ip);
        let mut hosts = pod
            .containers()
            .flat_map(Container::hosts)
            .map(|(host, _)| host)
            .chain(aliases);
        hosts
            .any(|host| host == address)
            .then_some(Detail::AddressInSpec)
    }

    fn is_also_dropped(&self) -> bool {
        let ends = |it: &Traffic| (it.client.address, it.server.address, it.port);
        let mut all = self.inquiry.sources.nodes().traffic.iter();
        all.any(|other| other.outcome == Outcome::Dropped && ends(other) == ends(self.traffic))
    }

    fn dropped(&self) -> Option<Problem> {
        let Traffic { client, server, .. } = self.traffic;
        let (direction, policies) = match fate(self.inquiry, self.traffic) {
            Fate::Passes => return None,
            Fate::Unknown => return Some(self.own(PolicyDrops(self.flow(), self.times))),
            Fate::Dropped(direction, policies) => (direction, policies),
        };
        if let (Identity::NameServer, Some(pod)) = (&server.identity, client.pod()) {
            return Some(
                DnsDenied(policies.iter().collect(), pod.to_ref())
                    .at(policies[0].clone())
                    .detail(self.effect()),
            );
        }
        if direction == Direction::Ingress
            && let Some(own) = self.own_copy_of_server()
        {
            let cause = OtherCopyDenied(policies.iter().collect(), self.flow(), own);
            let problem = self.own(cause).detail(self.effect());
            return Some(policies.into_iter().fold(problem, Problem::involving));
        }
        let peer = if direction == Direction::Egress {
            server
        } else {
            client
        };
        let mut problem =
            connection::denied(self.inquiry, policies, direction, self.flow(), peer.pod());
        problem.details.insert(0, self.effect());
        Some(problem.detail(match peer.identity {
            Identity::Pod(_) => None,
            Identity::Gateway => Some(Detail::GatewayAsPeer),
            Identity::HiddenPod(_) => Some(Detail::HiddenPeer),
            _ => Some(Detail::OutsidePeer(peer.address)),
        }))
    }

    /// Finds a Service in the client's namespace with the name of one that leads to the server in
    /// another, as a staging copy has.
    fn own_copy_of_server(&self) -> Option<Ref> {
        let (client, server) = (self.traffic.client.pod()?, self.traffic.server.pod()?);
        if client.namespace == server.namespace {
            return None;
        }
        Service::each(self.inquiry.entries_if_allowed(SERVICES, &server.namespace))
            .filter(|service| service.selects(server))
            .find_map(|service| {
                self.inquiry
                    .find::<Service>(&client.namespace, &service.name)
            })
            // Replicas in several namespaces are meant to reach each other, and so is an alias.
            .filter(|own| !own.selects(client) && !own.spec.selector.is_empty())
            .map(|own| own.to_ref())
    }

    fn without_endpoint(&self, service: &Service) -> Vec<Problem> {
        let Traffic { protocol, port, .. } = *self.traffic;
        let mut serving = Pod::each(self.inquiry.behind(service)).filter(|pod| service.serves(pod));
        match service
            .spec
            .ports
            .iter()
            .filter(|own| own.port == port)
            .max_by_key(|own| own.protocol == protocol)
        {
            None => vec![ports::no_such_port(service, &port.to_string())],
            Some(own) if own.protocol != protocol => {
                vec![PortOfOtherProtocol(port, own.protocol.clone(), protocol.into()).of(service)]
            }
            Some(own) if serving.any(|pod| own.target_in(&pod).is_some()) => Vec::new(),
            Some(_) => self.inquiry.follow_server(service),
        }
    }

    fn refused(&self, pod: &Pod) -> Option<Problem> {
        let (inquiry, port, ready) = (
            self.inquiry,
            self.traffic.port,
            self.inquiry.age(pod.ready_since()),
        );
        let closed = self.own(PortClosed(self.flow(), self.times));
        let Some(listeners) = inquiry.sources.listeners(pod) else {
            let is_current = self.times.is_ongoing() && !self.times.is_before(ready);
            return is_current.then(|| self.own(Refused(self.flow(), self.times)));
        };
        // A socket of IPv6 takes both families.
        let on_port = || {
            listeners
                .iter()
                .filter(|it| it.protocol == self.traffic.protocol && i64::from(it.port) == port)
        };
        if self.traffic.server.address.is_ipv6()
            && on_port().count() > 0
            && on_port().all(|it| it.address == "0.0.0.0")
        {
            return Some(
                ListensOnIpv4(port)
                    .of(pod)
                    .keyed(port)
                    .detail(self.effect()),
            );
        }
        if ports::is_open(&listeners, self.traffic.protocol, port) {
            // Nobody expects the first version to serve from its first second.
            inquiry
                .controller(pod)?
                .annotation(REVISION)
                .filter(|revision| *revision != "1")?;
            let lasted = ready - self.times.ago();
            return (lasted >= 4 && !pod.is_probed())
                .then(|| ReadyTooEarly(Age(lasted)).of(pod).detail(self.effect()));
        }
        for service in inquiry
            .all::<Service>(&pod.namespace)
            .filter(|service| service.selects(pod))
        {
            let target = service
                .port(&port.to_string())
                .and_then(|own| own.target_in(pod));
            if let Some(target) = target.filter(|target| *target != port && service.is_headless()) {
                return Some(
                    HeadlessPort(port, target)
                        .of(&service)
                        .detail(self.effect()),
                );
            }
            if let Some(own) = service
                .spec
                .ports
                .iter()
                .find(|own| own.target_in(pod) == Some(port))
            {
                let problem =
                    ports::check(inquiry, &service, own, &ports::backends(inquiry, &service))?;
                return Some(problem.detail(self.effect()));
            }
        }
        // A Service whose targetPort has been corrected has led there, for all that is known.
        let has_ceased = self.times.ago() > 30 && self.times.is_ongoing();
        let is_starting = listeners.is_empty() && ports::is_starting(inquiry, pod);
        (!has_ceased && !is_starting).then(|| closed.detail(ports::listening(pod, &listeners)))
    }
}
