//! Whether the pods behind a Service listen where it sends connections.
//!
//! A container may listen on a port that it does not declare, and the other way round, so the pod's
//! node is asked.

use std::collections::{BTreeSet, HashSet};
use std::net::IpAddr;

use keelson_grpc::node::listeners_response::Listener;

use crate::why::prelude::*;

/// The limit for one Service. Beyond half of it, the pods of a workload are taken to be alike.
const MAX_PODS: usize = 20;
/// Seconds in which a pod without a readiness probe may still be opening its port.
const START: i64 = 30;

fn is_local(listener: &Listener) -> bool {
    listener
        .address
        .parse()
        .is_ok_and(|address: IpAddr| address.is_loopback())
}

pub fn is_open(listeners: &[Listener], protocol: &str, port: i64) -> bool {
    listeners
        .iter()
        .any(|it| it.protocol == protocol && i64::from(it.port) == port && !is_local(it))
}

pub fn is_starting(inquiry: &Inquiry, pod: &Pod) -> bool {
    !pod.is_probed() && inquiry.age(pod.ready_since()) < START
}

pub fn listening(pod: &Pod, listeners: &[Listener]) -> Detail {
    let shown = |it: &Listener| match is_local(it) {
        true => format!("{} port {} of {} only", it.protocol, it.port, it.address),
        false => format!("{} port {}", it.protocol, it.port),
    };
    Detail::Listening(
        pod.to_ref(),
        BTreeSet::from_iter(listeners.iter().map(shown))
            .iter()
            .collect(),
    )
}

pub fn no_such_port(service: &Service, port: &str) -> Problem {
    let ports = service
        .spec
        .ports
        .iter()
        .map(|own| format!("{}{}", own.port, after(" ", &own.name)));
    let is_target = service
        .spec
        .ports
        .iter()
        .any(|own| own.target_port.to_string() == port);
    NoSuchPort(port.into(), ports.collect(), is_target).of(service)
}

/// Returns the ready pods to look at: one of each workload, and some more for a question about one
/// object.
pub fn backends(inquiry: &Inquiry, service: &Service) -> Vec<Pod> {
    let (selected, mut families) = (inquiry.behind(service), HashSet::new());
    let pods = selected.iter().enumerate().filter_map(|(index, entry)| {
        let is_wanted = !families.contains(triage::family(entry))
            || (inquiry.is_direct() && index < MAX_PODS / 2);
        let pod = is_wanted
            .then(|| Pod::parse(entry.to_json()))?
            .filter(|pod| service.serves(pod))?;
        families.insert(triage::family(entry));
        Some(pod)
    });
    inquiry.memory.hold(pods.take(MAX_PODS))
}

pub fn check(
    inquiry: &Inquiry,
    service: &Service,
    port: &ServicePort,
    pods: &[Pod],
) -> Option<Problem> {
    let pods = pods
        .iter()
        .take(MAX_PODS)
        .filter(|_| port.protocol != "SCTP");
    let listens = |pod: &&Pod| {
        port.target_in(pod)
            .zip(inquiry.sources.listeners(pod))
            .is_some_and(|(it, all)| is_open(&all, &port.protocol, it))
    };
    let well = pods.clone().find(listens);
    // A pod without the named port is no endpoint of it, which is how one Service serves several
    // workloads.
    let pods = pods.filter(|pod| well.is_none() || port.target_in(pod).is_some());
    let mut faults = pods.filter_map(|pod| Some((pod, fault(inquiry, service, port, pod, well)?)));
    let (first, mut problem) = faults.next()?;
    if let Some(well) = well {
        let wrong = [first]
            .into_iter()
            .chain(faults.map(|(pod, _)| pod))
            .map(|pod| pod.to_ref());
        problem = SelectsOtherPods(wrong.collect())
            .of(service)
            .detail(Detail::Quote(problem.message()));
        problem
            .details
            .extend([first, well].map(|pod| Detail::Labels(pod.to_ref(), List::labels(pod))));
    }
    Some(problem.keyed(port.port))
}

/// `well` is another pod of the Service, which listens on that port.
fn fault(
    inquiry: &Inquiry,
    service: &Service,
    port: &ServicePort,
    pod: &Pod,
    well: Option<&Pod>,
) -> Option<Problem> {
    let (number, protocol, backend) = (port.port, &port.protocol, pod.to_ref());
    let Some(target) = port.target_in(pod) else {
        let names = pod
            .ports(protocol)
            .filter_map(|port| non_empty(&port.name))
            .collect();
        return Some(TargetPortName(number, port.target_port.clone(), backend, names).of(service));
    };
    let listeners = inquiry.sources.listeners(pod);
    let all = Some(listeners.as_deref().unwrap_or_default())
        .filter(|all| !is_open(all, protocol, target))?;
    let mut on_target = all.iter().filter(|it| i64::from(it.port) == target);
    let is_served = |it: &Listener| {
        service
            .spec
            .ports
            .iter()
            .any(|own| own.port == number && own.protocol == it.protocol)
    };
    let others = BTreeSet::from_iter(
        all.iter()
            .filter(|it| it.protocol == *protocol && !is_local(it))
            .map(|it| it.port),
    );
    let declared = BTreeSet::from_iter(pod.ports(protocol).map(|port| port.container_port));
    let may_open_it = is_starting(inquiry, pod)
        && well.is_none_or(|it| inquiry.workload_of(it) == inquiry.workload_of(pod));
    let cause = if let Some(local) = on_target.clone().find(|it| it.protocol == *protocol) {
        ListensOnLoopback(number, target, backend, local.address.clone())
    } else if let Some(other) = on_target.find(|it| !is_served(it)) {
        TargetProtocol(target, protocol.clone(), backend, other.protocol.clone())
    } else if may_open_it && (others.is_empty() || declared.contains(&target)) {
        return None;
    } else if let Some(others) = List::if_any(others) {
        ListensElsewhere(number, target, backend, others)
    } else if let Some(ports) = List::if_any(&declared).filter(|_| !declared.contains(&target)) {
        return Some(
            TargetNotDeclared(number, target, backend, ports)
                .of(service)
                .advisory(listeners.is_none()),
        );
    } else {
        // A headless Service often has a port only because it must.
        listeners.filter(|_| !service.is_headless())?;
        NotListening(number, target, backend, pod.is_probed())
    };
    Some(cause.of(service))
}
