//! Services: selectors that match nothing or too much, pods that are not ready, and connections
//! that are spread badly.

mod balancers;
pub mod connection;
pub mod host_firewall;
pub mod lookups;
mod name_servers;
pub mod policies;
pub mod ports;
pub mod traffic;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use keelson_grpc::observation::connection::Outcome;
use keelson_host_claims::service::CONFLICT;
use keelson_objects::selector::label::{Labels as _, Selector};

use crate::view::parties::Identity;
use crate::why::prelude::*;

/// Seconds in which a load balancer or an Ingress has an address.
pub const ADDRESS: i64 = 30;
const SLICES: Resource = ("discovery.k8s.io", "endpointslices");

pub fn service(inquiry: &Inquiry, service: &Service) -> Finding {
    let mut finding = if service.spec.r#type == "ExternalName" {
        let name = &service.spec.external_name;
        let problem = name
            .parse::<IpAddr>()
            .ok()
            .map(|_| AliasForAddress(name.clone()).of(service));
        Finding::new(format!("is a DNS alias for {name}"), problem)
    } else if service.namespace == "kube-system" && service.name == "kube-dns" {
        Finding::fine("is served by the DNS server of each node")
    } else if service.spec.selector.is_empty() {
        without_selector(inquiry, service)
    } else if inquiry.may_list_or_note(PODS, &service.namespace) {
        with_selector(inquiry, service)
    } else {
        Finding::fine("selects pods")
    };
    // If a load balancer without an address has been reported, that problem already covers the
    // conflict.
    let is_told = finding
        .problems
        .iter()
        .any(|problem| matches!(problem.cause, Cause::Network(NoAddress(_))));
    if let Some(conflict) = service
        .status
        .conditions
        .if_true(CONFLICT)
        .filter(|_| !is_told)
    {
        finding
            .problems
            .insert(0, AddressTaken(conflict.message.clone()).of(service));
    }
    finding.and(traffic::stray(inquiry, service))
}

fn with_selector(inquiry: &Inquiry, service: &Service) -> Finding {
    let ready = ports::backends(inquiry, service);
    let suspects = || {
        inquiry
            .suspects(inquiry.behind(service))
            .into_iter()
            .filter(|pod| !pod.has_ended())
    };
    if ready.is_empty() {
        return match Pod::each(inquiry.behind(service)).all(|pod| pod.has_ended()) {
            true => Finding::new("selects no pod", selects_nothing(inquiry, service)),
            false => Finding::new("has no ready pod", inquiry.follow_all(suspects())),
        };
    }
    let mut problems = Vec::from_iter(
        service
            .spec
            .ports
            .iter()
            .filter_map(|it| ports::check(inquiry, service, it, &ready)),
    );
    if inquiry.is_direct() {
        // The pods that are not ready get no connections, and so do the Service's clients no harm.
        let (serving, others): (Vec<_>, Vec<_>) = suspects().partition(Pod::is_ready);
        problems.extend(
            local_policy(inquiry, service)
                .into_iter()
                .chain(inquiry.follow_all(serving)),
        );
        if problems.is_empty() {
            problems.extend(
                mixed(inquiry, service, &ready)
                    .into_iter()
                    .chain(unbalanced(inquiry, service, &ready)),
            );
        }
        let others = others.into_iter().filter(|_| !inquiry.has_crossed());
        problems.extend(
            inquiry
                .follow_all(others)
                .into_iter()
                .map(|problem| problem.advisory(true)),
        );
    }
    if service.spec.r#type == "LoadBalancer" {
        problems.extend(balancers::check(inquiry, service));
    }
    Finding::new("has ready pods", problems)
}

/// With a traffic policy of Local, a node without a pod of the Service drops its connections. A
/// load balancer avoids such nodes.
fn local_policy(inquiry: &Inquiry, service: &Service) -> Option<Problem> {
    let field = match (
        &*service.spec.internal_traffic_policy,
        &*service.spec.external_traffic_policy,
    ) {
        ("Local", _) => "internalTrafficPolicy",
        (_, "Local") if service.spec.r#type == "NodePort" => "externalTrafficPolicy",
        _ => return None,
    };
    let serving = Pod::each(inquiry.behind(service)).filter(|pod| service.serves(pod));
    let used = BTreeSet::from_iter(serving.map(|pod| pod.spec.node_name));
    let others = inquiry.search(NODES, "", |node| !used.contains(node.name()));
    Some(
        NoLocalEndpoints(
            field,
            List::if_any(others.iter().map(|it| it.name()))?,
            used.iter().collect(),
        )
        .of(service),
    )
}

/// Finds pods of several workloads that no label marks as versions of one application.
fn mixed(inquiry: &Inquiry, service: &Service, pods: &[Pod]) -> Option<Problem> {
    const OF_VERSIONS: [&str; 6] = ["track", "version", "canary", "color", "slot", "role"];
    let is_marked = pods
        .iter()
        .flat_map(|it| it.labels.keys())
        .any(|key| OF_VERSIONS.iter().any(|it| key.ends_with(it)));
    let managed = pods.iter().filter(|pod| pod.controller().is_some());
    let workloads = BTreeMap::from_iter(managed.map(|pod| (inquiry.workload_of(pod), pod)));
    let labels = workloads
        .iter()
        .take(5)
        .map(|(workload, pod)| Detail::Labels(workload.clone(), List::labels(pod)));
    let problem = labels.fold(
        MixedWorkloads(workloads.keys().collect()).of(service),
        Problem::detail,
    );
    (workloads.len() > 1 && !is_marked && !service.is_headless()).then_some(problem)
}

/// Finds that all connections end at one of the ready pods.
fn unbalanced(inquiry: &Inquiry, service: &Service, pods: &[Pod]) -> Option<Problem> {
    /// With so many connections, chance would have sent one to another pod.
    const MANY: u64 = 12;
    /// Seconds for which the pods have been there.
    const SETTLED: i64 = 20;
    /// Seconds for which conntrack keeps a connection that has been closed.
    const TIME_WAIT: u32 = 120;
    let has_choice = pods.len() > 1
        && !service.is_headless()
        && pods.iter().all(|it| inquiry.age(it.created) >= SETTLED);
    if !has_choice || !inquiry.is_asked() || !inquiry.may_observe(&service.namespace) {
        return None;
    }
    let mut all = inquiry.sources.ask.nodes(&service.namespace, true).traffic;
    all.retain(|it| {
        let is_target = |pod: &Pod| {
            service
                .spec
                .ports
                .iter()
                .any(|port| port.target_in(pod) == Some(it.port))
        };
        // The gateway balances requests, whatever connections it has.
        !matches!(it.client.identity, Identity::Gateway)
            && pods.iter().any(|pod| it.server.is(pod) && is_target(pod))
    });
    let only = pods
        .iter()
        .find(|pod| all.iter().all(|it| it.server.is(pod)))?
        .to_ref();
    let count = |outcome| {
        all.iter()
            .filter(|it| it.outcome == outcome)
            .map(|it| it.seen.count)
            .sum::<u64>()
    };
    if service.spec.session_affinity == "ClientIP" && count(Outcome::Accepted) >= MANY {
        return Some(StickyClients(only).of(service));
    }
    let are_lasting = all
        .iter()
        .all(|it| it.outcome == Outcome::Open || it.seen.seconds_ago > TIME_WAIT);
    (are_lasting && count(Outcome::Open) > 0)
        .then(|| LastingConnections(only, count(Outcome::Open)).of(service))
}

fn without_selector(inquiry: &Inquiry, service: &Service) -> Finding {
    let label = Selector::from_labels([(&"kubernetes.io/service-name".to_owned(), &service.name)]);
    let slices = || EndpointSlice::each(inquiry.selected(SLICES, &service.namespace, &label));
    let is_built_in = service.namespace == "default" && service.name == "kubernetes";
    if slices().all(|slice| slice.endpoints.is_empty())
        && !is_built_in
        && inquiry.may_list(SLICES, &service.namespace)
    {
        return Finding::new("has no endpoints", [NoEndpoints.of(service)]);
    }
    let names = BTreeSet::from_iter(slices().flat_map(|slice| slice.ports).map(|port| port.name));
    let unmatched = service
        .spec
        .ports
        .iter()
        .find(|port| !names.is_empty() && !names.contains(&port.name));
    let names = names.iter().map(|name| format!("{name:?}")).collect();
    let problem = unmatched.map(|port| EndpointPortName(port.name.clone(), names).of(service));
    Finding::new(
        "has no selector: its EndpointSlices are managed by hand or by another controller",
        problem,
    )
}

fn selects_nothing(inquiry: &Inquiry, service: &Service) -> Vec<Problem> {
    let (selector, namespace) = (service.selector(), &service.namespace);
    // Its pods may be missing for a reason.
    let workloads = [DEPLOYMENTS, STATEFUL_SETS, DAEMON_SETS]
        .map(|it| inquiry.entries_if_allowed(it, namespace))
        .concat();
    let mut meant = Workload::each(workloads)
        .filter(|it| selector.matches(&it.spec.template.metadata.labels))
        .peekable();
    if meant.peek().is_some() {
        return inquiry.follow_all(meant);
    }
    let nearest = inquiry
        .entries(PODS, namespace)
        .into_iter()
        .max_by_key(|pod| {
            let nearness = |(key, value): (&String, &String)| {
                pod.label(key)
                    .map_or(0, |own| 1 + usize::from(own == value))
            };
            service.spec.selector.iter().map(nearness).sum::<usize>()
        });
    let nearest = Any::each(nearest)
        .next()
        .map(|pod| Detail::NearestPod(pod.to_ref(), List::labels(&pod)));
    let is_elsewhere = |pod: &Entry| pod.namespace() != namespace && selector.matches(pod);
    let elsewhere = if inquiry.is_direct() {
        inquiry.search(PODS, "", is_elsewhere)
    } else {
        Vec::new()
    };
    let elsewhere = List::if_any(BTreeSet::from_iter(
        elsewhere.iter().map(|pod| pod.namespace()),
    ));
    let problem = SelectorMatchesNothing(List::pairs(&service.spec.selector)).of(service);
    vec![
        problem
            .detail(nearest)
            .detail(elsewhere.map(Detail::MatchesElsewhere)),
    ]
}
